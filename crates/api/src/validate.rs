//! Decodes and validates the untrusted source and spec of a deploy request.
//!
//! Semantic checks of settings, including conflicts between them, happen when the log entry is applied.

use std::path::{Component, Path};

use temps_core::model::{Artifact, ArtifactKind, ClusterState, Millis, Source, Spec};
use temps_core::names::is_variable_name;
use temps_schedule::Schedule;
use tonic::Status;

use crate::context::ApiContext;
use crate::limits::{self, check_names, check_text_length};
use crate::result::ApiResult;

/// Maximum size of an encoded spec. Large enough for the 1 MiB of environment variables that a log entry may
/// contain.
const MAX_SPEC_BYTES: usize = 2 << 20;
const MAX_SOURCE_BYTES: usize = 16 << 10;
const MAX_COMMAND_BYTES: usize = 64 << 10;
const MAX_IMAGE_REFERENCE_BYTES: usize = 512;
const MAX_BUILD_TIMEOUT: Millis = 24 * 60 * 60 * 1_000;

pub(crate) fn decode_spec(encoded: &[u8]) -> ApiResult<Spec> {
    if encoded.len() > MAX_SPEC_BYTES {
        return Err(invalid_argument(format!(
            "the settings are {} bytes; the limit is {MAX_SPEC_BYTES}",
            encoded.len()
        )));
    }
    let spec: Spec = temps_wire::codec::decode(encoded).map_err(|e| {
        invalid_argument(format!(
            "the settings cannot be read: {e}; use a `temps` CLI that matches the cluster's version"
        ))
    })?;
    // The value is probably the login itself, so it must reach neither the log nor the error.
    if spec.routes.options.basic_auth.as_deref().is_some_and(|name| !is_variable_name(name)) {
        return Err(Status::invalid_argument(
            "routes.basic_auth must be the name of a variable, not the login itself; write `basic_auth = \"LOGIN\"`, and run `temps env set LOGIN=USER:PASSWORD`",
        ));
    }
    temps_core::limits::check_spec(&spec).map_err(invalid_argument)?;
    check_names("process name", spec.processes.keys())?;
    check_names("variable name", spec.variables.keys())?;
    check_names("domain", spec.routes.domains.iter())?;
    check_names("domain", spec.routes.options.redirect_from.iter())?;
    check_names("secret name", spec.secrets.iter())?;
    check_names("volume name", spec.volumes.keys())?;
    check_names("volume path", spec.volumes.values())?;
    check_names("disposable path", spec.disposable.iter())?;
    check_names("label name", spec.placement.required_labels.keys())?;
    check_names("label value", spec.placement.required_labels.values())?;
    check_text_length("placement.spread", &spec.placement.topology_key)?;
    check_text_length("routes.path_prefix", &spec.routes.path_prefix)?;
    check_text_length("health.path", &spec.health.path)?;
    check_text_length("health.host", spec.health.host.as_deref().unwrap_or_default())?;
    for process in spec.processes.values() {
        check_command_length(&process.command)?;
        check_command_length(process.check.as_deref().unwrap_or_default())?;
        check_text_length("the stop signal", process.stop_signal.as_deref().unwrap_or_default())?;
    }
    if let Some(schedule) = spec.backup.as_ref().and_then(|rules| rules.schedule.as_ref()) {
        Schedule::parse(&schedule.expression, &schedule.timezone)
            .map_err(|error| invalid_argument(format!("[backup]: {error}; {}", error.help())))?;
    }
    check_names("backup destination", spec.backup.as_ref().and_then(|rules| rules.to.as_ref()).into_iter())?;
    check_names("job name", spec.jobs.keys())?;
    for (name, job) in &spec.jobs {
        check_command_length(&job.command)?;
        check_text_length("a job's process", &job.process)?;
        Schedule::parse(&job.schedule.expression, &job.schedule.timezone)
            .map_err(|error| invalid_argument(format!("job {name:?}: {error}; {}", error.help())))?;
    }
    let preview_commands =
        spec.preview.iter().flat_map(|rules| [&rules.create_command, &rules.delete_command]);
    preview_commands.flatten().try_for_each(|command| check_command_length(command))?;
    check_command_length(spec.release.as_ref().map_or("", |release| &release.command))?;
    check_command_length(spec.smoke_test.as_ref().map_or("", |test| &test.command))?;
    Ok(spec)
}

fn check_command_length(line: &str) -> ApiResult<()> {
    if line.len() <= MAX_COMMAND_BYTES {
        return Ok(());
    }
    Err(invalid_argument(format!(
        "a command may be at most {MAX_COMMAND_BYTES} bytes; put longer commands in a script"
    )))
}

/// Decodes and validates a deployment source. Does not check whether the referenced bundle or image exists.
pub(crate) fn decode_source(encoded: &[u8]) -> ApiResult<Source> {
    if encoded.len() > MAX_SOURCE_BYTES {
        return Err(invalid_argument(format!(
            "the source description is {} bytes; the limit is {MAX_SOURCE_BYTES}",
            encoded.len()
        )));
    }
    let source: Source = temps_wire::codec::decode(encoded).map_err(|e| {
        invalid_argument(format!(
            "the source description cannot be read: {e}; use a `temps` CLI that matches the cluster's version"
        ))
    })?;
    match &source {
        Source::Bundle { bundle } => check_bundle_artifact(bundle)?,
        Source::Build { context, dockerfile, timeout, .. } => {
            check_bundle_artifact(context)?;
            check_dockerfile_path(dockerfile)?;
            if !(1..=MAX_BUILD_TIMEOUT).contains(timeout) {
                return Err(invalid_argument(format!(
                    "the build timeout is {timeout} ms; it must be positive and at most 24 h"
                )));
            }
        }
        Source::Image { reference: name, id, node: _ } => {
            check_image_reference(name)?;
            check_image_id(id)?;
        }
    }
    Ok(source)
}

/// Validates a reference to a bundle uploaded with `PutBundle`.
fn check_bundle_artifact(artifact: &Artifact) -> ApiResult<()> {
    limits::check_bundle(&artifact.digest, artifact.bytes)?;
    match artifact.kind {
        ArtifactKind::Bundle => Ok(()),
        ArtifactKind::Image { .. } => Err(invalid_argument(
            "an image cannot be deployed as a bundle; specify it with --image instead".to_owned(),
        )),
    }
}

/// Checks that the Dockerfile path, which is passed to the engine, stays inside the build context.
fn check_dockerfile_path(path: &str) -> ApiResult<()> {
    check_text_length("the path of the Dockerfile", path)?;
    let is_inside_context =
        |component: Component<'_>| matches!(component, Component::Normal(_) | Component::CurDir);
    if !path.is_empty()
        && !path.contains(char::is_control)
        && Path::new(path).components().all(is_inside_context)
    {
        return Ok(());
    }
    Err(invalid_argument(format!(
        "the Dockerfile path {path:?} is not inside the source directory; use a relative path without `..`, such as \"Dockerfile\""
    )))
}

/// Checks that an image reference is safe to pass to an engine or registry.
pub(crate) fn check_image_reference(name: &str) -> ApiResult<()> {
    if !name.is_empty()
        && name.len() <= MAX_IMAGE_REFERENCE_BYTES
        && name.bytes().all(|b| b.is_ascii_graphic())
    {
        return Ok(());
    }
    let truncated_name: String = name.chars().take(64).collect();
    Err(invalid_argument(format!(
        "{truncated_name:?} is not a valid image name; use a name of 1 to {MAX_IMAGE_REFERENCE_BYTES} visible characters, such as \"registry.example.com/app:1.2\""
    )))
}

fn check_image_id(id: &str) -> ApiResult<()> {
    if id.strip_prefix("sha256:").is_some_and(|digest| limits::check_digest_format(digest).is_ok()) {
        return Ok(());
    }
    Err(invalid_argument(
        "an image ID must be `sha256:` followed by 64 lower-case hexadecimal digits; get the ID with the `ResolveImage` API call"
            .to_owned(),
    ))
}

/// Checks that the node named in an image source belongs to the cluster.
pub(crate) async fn check_image_node(context: &ApiContext, source: &Source) -> ApiResult<()> {
    let Source::Image { reference, node, .. } = source else { return Ok(()) };
    let has_node = |state: &ClusterState| state.nodes.contains_key(node);
    // A node that just joined may not be in the local state yet.
    if has_node(&context.ledger.state()) || has_node(&*context.read_fresh().await?) {
        return Ok(());
    }
    Err(invalid_argument(format!(
        "the image {reference} refers to {node}, which is not a node of this cluster; resolve the image name again and retry the deployment"
    )))
}

fn invalid_argument(message: String) -> Status {
    Status::invalid_argument(message)
}

#[cfg(test)]
mod tests {
    use temps_core::model::{Artifact, ArtifactKind, NodeId, Source, Spec};
    use temps_wire::codec;

    use super::{decode_source, decode_spec};

    #[test]
    fn rejects_a_login_in_place_of_a_variable_without_repeating_it() {
        let mut spec = Spec::default();
        spec.routes.options.basic_auth = Some("anna:canary".to_owned());
        let error = decode_spec(&codec::encode(&spec)).unwrap_err();
        assert!(
            error.message().contains("name of a variable") && !error.message().contains("canary"),
            "{error}"
        );
    }

    fn bundle_of_size(bytes: u64) -> Artifact {
        Artifact { digest: "a".repeat(64), bytes, kind: ArtifactKind::Bundle }
    }

    fn build_source(dockerfile: &str, timeout: u64) -> Source {
        Source::Build {
            context: bundle_of_size(10),
            dockerfile: dockerfile.to_owned(),
            timeout,
            options: Default::default(),
        }
    }

    fn image_source(reference: &str, id: &str) -> Source {
        Source::Image { reference: reference.to_owned(), id: id.to_owned(), node: NodeId(1) }
    }

    fn error_message(input: &Source) -> String {
        let status = decode_source(&codec::encode(input)).unwrap_err();
        assert_eq!(status.code(), tonic::Code::InvalidArgument);
        status.message().to_owned()
    }

    #[test]
    fn accepts_valid_sources_unchanged() {
        let id = format!("sha256:{}", "b".repeat(64));
        for input in [
            Source::Bundle { bundle: bundle_of_size(1) },
            build_source("Dockerfile", 1),
            build_source("./deploy/Dockerfile.prod", 24 * 3_600_000),
            build_source("..hidden/Dockerfile", 600_000),
            image_source("registry.example.com:5000/team/app:1.2@sha256:0", &id),
            image_source(&"x".repeat(512), &id),
        ] {
            assert_eq!(decode_source(&codec::encode(&input)).unwrap(), input);
        }
    }

    #[test]
    fn rejects_invalid_sources_with_clear_errors() {
        let id = format!("sha256:{}", "b".repeat(64));
        let invalid_digest_artifact = Artifact { digest: "../../etc/passwd".to_owned(), ..bundle_of_size(1) };
        let image_artifact = Artifact {
            kind: ArtifactKind::Image { id: id.clone(), total_bytes: 7, architecture: None },
            ..bundle_of_size(1)
        };
        for (input, expected) in [
            (Source::Bundle { bundle: invalid_digest_artifact }, "64 lower-case hexadecimal digits"),
            (Source::Bundle { bundle: bundle_of_size(0) }, "between 1 byte and"),
            (Source::Bundle { bundle: bundle_of_size(u64::MAX) }, "between 1 byte and"),
            (Source::Bundle { bundle: image_artifact }, "--image"),
            (build_source("", 1), "is not inside"),
            (build_source("/etc/passwd", 1), "is not inside"),
            (build_source("a/../../Dockerfile", 1), "without `..`"),
            (build_source("Docker\nfile", 1), "is not inside"),
            (build_source(&"d".repeat(257), 1), "the limit is 256"),
            (build_source("Dockerfile", 0), "must be positive"),
            (build_source("Dockerfile", 24 * 3_600_000 + 1), "at most 24 h"),
            (image_source("", &id), "1 to 512 visible characters"),
            (image_source("app 1.2", &id), "1 to 512 visible characters"),
            (image_source("app\u{1b}[31m", &id), "1 to 512 visible characters"),
            (image_source(&"x".repeat(513), &id), "1 to 512 visible characters"),
            (image_source("app", &"b".repeat(64)), "`sha256:` followed by 64"),
            (image_source("app", &id.to_uppercase()), "`sha256:` followed by 64"),
            (image_source("app", ""), "`sha256:` followed by 64"),
        ] {
            let message = error_message(&input);
            assert!(message.contains(expected), "{message:?} should contain {expected:?}");
        }
    }

    #[test]
    fn rejects_undecodable_bytes() {
        for bytes in [&b""[..], b"\xc0", &[0x91; 10_000], &[0; 20_000]] {
            let status = decode_source(bytes).unwrap_err();
            assert_eq!(status.code(), tonic::Code::InvalidArgument, "{}", status.message());
        }
    }
}
