//! Generates the messages and services of `proto/`, without `protoc`.

use std::error::Error;
use std::path::Path;

/// What messages of the HTTP API have, too. `default`: what is not sent has no value, as in gRPC.
const JSON: &str = "#[derive(serde::Serialize, serde::Deserialize, utoipa::ToSchema)]\n\
                    #[serde(default, deny_unknown_fields)]";

/// What a choice between messages has.
const CHOICE: &str = "#[derive(serde::Serialize, serde::Deserialize, utoipa::ToSchema)]\n\
                      #[serde(rename_all = \"snake_case\", deny_unknown_fields)]";

/// Bytes that are text as far as they can be.
const TEXT: &str = "#[serde(with = \"crate::text\")] #[schema(value_type = String, default = \"\")]";

/// Messages with bytes that are not for people; the HTTP API has other ways to send what they carry.
const BINARY: [&str; 4] = ["BackupChunk", "BundleChunk", "CommandInput", "DeployRequest"];

/// Messages that carry secrets, or bytes of others that do; their `Debug` is written in `src/proto.rs`.
const SECRET: [&str; 29] = [
    ".temps.v1.AcmeDns",
    ".temps.v1.AddAddressRequest",
    ".temps.v1.AddBackupPlaceRequest",
    ".temps.v1.AddDomainRequest",
    ".temps.v1.AddNotificationResponse",
    ".temps.v1.ArtifactChunk",
    ".temps.v1.BundleChunk",
    ".temps.v1.CommandInput",
    ".temps.v1.ConnectRepositoryRequest",
    ".temps.v1.ConnectRepositoryResponse",
    ".temps.v1.CreateJoinTokenResponse",
    ".temps.v1.CreateTokenResponse",
    ".temps.v1.DeployRequest",
    ".temps.v1.EmailReceiver",
    ".temps.v1.JoinRequest",
    ".temps.v1.JoinResponse",
    ".temps.v1.ListVariablesResponse",
    ".temps.v1.NewSecret",
    ".temps.v1.PersonCode",
    ".temps.v1.Preview",
    ".temps.v1.ProposeRequest",
    ".temps.v1.RaftMessage",
    ".temps.v1.SetAcmeRequest",
    ".temps.v1.SetRegistryRequest",
    ".temps.v1.SetSecretsRequest",
    ".temps.v1.SetVariablesRequest",
    ".temps.v1.SlackReceiver",
    ".temps.v1.StartCommand",
    ".temps.v1.WebhookReceiver",
];

/// What nodes ask of each other's log. It is a service of its own in Rust, so that the log answers it itself; on the wire it
/// is part of `Peer`, where the first release has it.
const CONSENSUS: [&str; 4] = ["Raft", "RaftStream", "Propose", "ReadIndex"];

fn main() -> Result<(), Box<dyn Error>> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../proto");
    let dir = root.join("temps/v1");
    rerun_if_changed(&dir)?;
    let files: Result<Vec<_>, _> =
        std::fs::read_dir(&dir)?.map(|entry| entry.map(|entry| entry.path())).collect();
    let mut files = files?;
    files.retain(|file| file.extension().is_some_and(|extension| extension == "proto"));
    // The same code whatever order the directory has.
    files.sort();
    let mut descriptors = protox::compile(&files, [&root])?;
    let mut consensus = descriptors.clone();
    for file in &mut consensus.file {
        file.service.retain(|service| service.name() == "Peer");
        for peer in &mut file.service {
            peer.method.retain(|method| CONSENSUS.contains(&method.name()));
        }
    }
    for peer in descriptors.file.iter_mut().flat_map(|file| &mut file.service) {
        peer.method
            .retain(|method| peer.name.as_deref() != Some("Peer") || !CONSENSUS.contains(&method.name()));
    }
    let place = Path::new(&std::env::var("OUT_DIR")?).join("consensus");
    std::fs::create_dir_all(&place)?;
    tonic_prost_build::configure()
        .out_dir(place)
        .extern_path(".temps.v1", "crate::proto")
        .compile_fds(consensus)?;
    let mut generated = tonic_prost_build::configure()
        .bytes(".temps.v1")
        .btree_map(".temps.v1")
        .skip_debug(SECRET)
        .type_attribute(".temps.v1.AddNotificationRequest.receiver", CHOICE)
        .field_attribute(".temps.v1.LogLine.text", TEXT)
        .field_attribute(".temps.v1.CommandOutput.text", TEXT);
    for file in descriptors.file.iter().filter(|file| !file.name().ends_with("/peer.proto")) {
        for message in file.message_type.iter().filter(|message| !BINARY.contains(&message.name())) {
            generated = generated.message_attribute(format!(".temps.v1.{}", message.name()), JSON);
        }
    }
    generated.compile_fds(descriptors)?;
    Ok(())
}

/// All files below a directory count.
fn rerun_if_changed(file: &Path) -> std::io::Result<()> {
    use std::io::Write;
    writeln!(std::io::stdout(), "cargo::rerun-if-changed={}", file.display())
}
