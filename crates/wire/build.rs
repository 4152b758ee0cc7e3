//! Generates the messages and services of `proto/`, without `protoc`.

use std::error::Error;
use std::path::Path;

/// Attributes for messages that the HTTP API also uses. With `default`, omitted fields get their default
/// value, as in gRPC.
const JSON_ATTRS: &str = "#[derive(serde::Serialize, serde::Deserialize, utoipa::ToSchema)]\n\
                    #[serde(default, deny_unknown_fields)]";

/// Attributes for `oneof` enums.
const ONEOF_ATTRS: &str = "#[derive(serde::Serialize, serde::Deserialize, utoipa::ToSchema)]\n\
                      #[serde(rename_all = \"snake_case\", deny_unknown_fields)]";

/// Attributes for byte fields that are serialized as text.
const BYTES_AS_TEXT_ATTRS: &str =
    "#[serde(with = \"crate::text\")] #[schema(value_type = String, default = \"\")]";

/// Messages with binary payloads. They have no JSON form; the HTTP API transfers their content separately.
const BINARY_MESSAGES: [&str; 6] =
    ["BackupChunk", "BundleBase", "BundleChunk", "BundleDeltaChunk", "CommandInput", "DeployRequest"];

/// Messages that carry secrets, directly or in encoded payloads. `src/proto.rs` implements `Debug` for them.
const SECRET_MESSAGES: [&str; 35] = [
    ".temps.v1.AcmeDns",
    ".temps.v1.AddAddressRequest",
    ".temps.v1.AddBackupPlaceRequest",
    ".temps.v1.AddDomainRequest",
    ".temps.v1.AddNotificationResponse",
    ".temps.v1.ArtifactChunk",
    ".temps.v1.BundleChunk",
    ".temps.v1.BundleDeltaChunk",
    ".temps.v1.CommandInput",
    ".temps.v1.ConnectRepositoryRequest",
    ".temps.v1.ConnectRepositoryResponse",
    ".temps.v1.CreateJoinTokenResponse",
    ".temps.v1.CreateTokenResponse",
    ".temps.v1.DatabaseUrl",
    ".temps.v1.DeployRequest",
    ".temps.v1.EmailReceiver",
    ".temps.v1.JoinRequest",
    ".temps.v1.JoinResponse",
    ".temps.v1.ListVariablesResponse",
    ".temps.v1.LogInRequest",
    ".temps.v1.LogInResponse",
    ".temps.v1.NewSecret",
    ".temps.v1.PersonCode",
    ".temps.v1.Preview",
    ".temps.v1.ProposeRequest",
    ".temps.v1.RaftMessage",
    ".temps.v1.SetAcmeRequest",
    ".temps.v1.SetRecoveryKeyRequest",
    ".temps.v1.SetRegistryRequest",
    ".temps.v1.SetSecretsRequest",
    ".temps.v1.SetVariablesRequest",
    ".temps.v1.SlackReceiver",
    ".temps.v1.StartCommand",
    ".temps.v1.WebhookReceiver",
    ".temps.v1.VolumeKey",
];

/// The Raft RPCs. They are generated as a separate service, so that the Raft crate can implement them. On the
/// wire they remain part of `Peer`, for compatibility with the first Temps release.
const CONSENSUS_METHODS: [&str; 4] = ["Raft", "RaftStream", "Propose", "ReadIndex"];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    let dir = root.join("temps/v1");
    rerun_if_changed(&dir)?;
    let files: Result<Vec<_>, _> =
        std::fs::read_dir(&dir)?.map(|entry| entry.map(|entry| entry.path())).collect();
    let mut files = files?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    // Sort so that the generated code does not depend on directory order.
    files.sort();
    let mut descriptors = protox::compile(&files, [&root])?;
    let mut consensus_descriptors = descriptors.clone();
    for file in &mut consensus_descriptors.file {
        file.service.retain(|service| service.name() == "Peer");
        for peer in &mut file.service {
            peer.method.retain(|method| CONSENSUS_METHODS.contains(&method.name()));
        }
    }
    for service in descriptors.file.iter_mut().flat_map(|file| &mut file.service) {
        service.method.retain(|method| {
            service.name.as_deref() != Some("Peer") || !CONSENSUS_METHODS.contains(&method.name())
        });
    }
    let out_dir = Path::new(&std::env::var("OUT_DIR")?).join("consensus");
    std::fs::create_dir_all(&out_dir)?;
    tonic_prost_build::configure()
        .out_dir(out_dir)
        .extern_path(".temps.v1", "crate::proto")
        .compile_fds(consensus_descriptors)?;
    let mut builder = tonic_prost_build::configure()
        .bytes(".temps.v1")
        .btree_map(".temps.v1")
        .skip_debug(SECRET_MESSAGES)
        .type_attribute(".temps.v1.AddNotificationRequest.receiver", ONEOF_ATTRS)
        .field_attribute(".temps.v1.LogLine.text", BYTES_AS_TEXT_ATTRS)
        .field_attribute(".temps.v1.CommandOutput.text", BYTES_AS_TEXT_ATTRS);
    for file in descriptors.file.iter().filter(|file| !file.name().ends_with("/peer.proto")) {
        for message in file.message_type.iter().filter(|message| !BINARY_MESSAGES.contains(&message.name())) {
            builder = builder.message_attribute(format!(".temps.v1.{}", message.name()), JSON_ATTRS);
        }
    }
    builder.compile_fds(descriptors)?;
    Ok(())
}

/// Tells Cargo to rerun this script when `file` changes. If `file` is a directory, Cargo watches all files in
/// it.
fn rerun_if_changed(file: &Path) -> std::io::Result<()> {
    use std::io::Write;
    writeln!(std::io::stdout(), "cargo::rerun-if-changed={}", file.display())
}
