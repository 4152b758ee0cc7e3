//! Converts BuildKit progress messages to log lines. Steps run in parallel, so a step's name is repeated
//! whenever the output switches to that step.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;
use temps_core::text::docker::DockerMessage;

use super::super::log::BuildLog;
use super::BuildRequest;
use crate::images::{ImageManager, WriteGuard, is_internal_image};

/// Name prefix of the engine's internal steps.
const INTERNAL_PREFIX: &str = "[internal] ";
/// Name prefix of the step that fetches the frontend named by `# syntax=`.
const FRONTEND_PREFIX: &str = "resolve image config for ";

/// The fields of `moby.buildkit.v1.StatusResponse` that this module uses.
#[derive(Clone, PartialEq, Message)]
struct StatusResponse {
    #[prost(message, repeated, tag = "1")]
    steps: Vec<Step>,
    #[prost(message, repeated, tag = "3")]
    output: Vec<StepOutput>,
}

#[derive(Clone, PartialEq, Message)]
struct Step {
    #[prost(string, tag = "1")]
    digest: String,
    #[prost(string, tag = "3")]
    name: String,
    #[prost(bool, tag = "4")]
    cached: bool,
    #[prost(message, optional, tag = "5")]
    started: Option<Timestamp>,
    #[prost(message, optional, tag = "6")]
    completed: Option<Timestamp>,
    #[prost(string, tag = "7")]
    error: String,
}

#[derive(Clone, PartialEq, Message)]
struct Timestamp {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
struct StepOutput {
    #[prost(string, tag = "1")]
    step: String,
    #[prost(int64, tag = "3")]
    stream: i64,
    #[prost(bytes = "vec", tag = "4")]
    text: Vec<u8>,
}

/// Progress of a build's steps, which are identified by digest.
pub(super) struct ProgressParser<'a> {
    images: &'a ImageManager,
    is_preview: bool,
    /// The images that the build may be pulling, by reference.
    base_images: BTreeMap<String, WriteGuard<'a>>,
    names: BTreeMap<String, String>,
    cached_digests: Vec<String>,
    /// Digest of the step that produced the last log line.
    last_step: String,
}

impl<'a> ProgressParser<'a> {
    pub(super) fn new(images: &'a ImageManager, request: &BuildRequest<'_>) -> Self {
        Self {
            images,
            is_preview: request.is_preview,
            base_images: BTreeMap::new(),
            names: BTreeMap::new(),
            cached_digests: Vec::new(),
            last_step: String::new(),
        }
    }

    /// Handles one base64-encoded progress message. Fails if a build step uses a release's image, which could
    /// belong to another project. The check runs in time because BuildKit announces each step, with its
    /// arguments expanded, before it reads the image.
    pub(super) fn handle_message(&mut self, encoded: &str, log: &mut BuildLog) -> Result<(), String> {
        let message = STANDARD.decode(encoded).ok().and_then(|bytes| StatusResponse::decode(&*bytes).ok());
        let Some(message) = message else { return Ok(()) };
        if message.steps.iter().filter_map(|step| referenced_image(&step.name)).any(is_internal_image) {
            return Err("the Dockerfile uses the internal image of a Temps release; use an image from a registry, or one \
                        that an operator has tagged"
                .to_owned());
        }
        for step in &message.steps {
            if let Some(image) =
                registry_image(&step.name).filter(|image| !self.base_images.contains_key(*image))
            {
                let guard = self
                    .images
                    .record_base_image(image)
                    .map_err(|error| format!("the base image cannot be recorded: {error}"))?;
                self.base_images.insert(image.to_owned(), guard);
            }
            // A preview's base images are recorded already, without the digests that were added to their names.
            let base_image =
                step.name.strip_prefix("[internal] load metadata for ").filter(|_| !self.is_preview);
            log.steps.base_images.extend(base_image.map(str::to_owned));
            self.update(step, log);
        }
        for output in message.output {
            if self.last_step != output.step
                && let Some(name) = self.names.get(&output.step)
            {
                log.write_status(name);
                self.last_step.clone_from(&output.step);
            }
            log.write_output(&output.step, output.stream, &output.text);
        }
        for step in message.steps.iter().filter(|step| step.completed.is_some()) {
            log.flush_output(Some(&step.digest));
        }
        Ok(())
    }

    fn update(&mut self, step: &Step, log: &mut BuildLog) {
        let is_user_step = !step.name.starts_with(INTERNAL_PREFIX);
        if step.started.is_some() && !self.names.contains_key(&step.digest) {
            if is_user_step {
                log.write_status(&step.name);
                self.last_step.clone_from(&step.digest);
            }
            self.names.insert(step.digest.clone(), step.name.clone());
        }
        if step.cached && is_user_step && !self.cached_digests.contains(&step.digest) {
            log.write_status(&format!("{}: unchanged", step.name));
            self.cached_digests.push(step.digest.clone());
        }
        // When one step fails, the others are cancelled; ignore their errors.
        if !step.error.is_empty() && !DockerMessage::Cancelled.matches(&step.error) {
            log.steps.base_missing |= step.name.contains("internal] load metadata for ");
            log.steps.frontend_missing |= step.name.starts_with(FRONTEND_PREFIX);
            if is_user_step {
                // Mask secrets before the step's text is truncated, because a truncated secret might not be
                // recognized.
                log.steps.failed_step = Some(log.mask.apply(step_instruction(&step.name)));
            }
        }
    }
}

/// Returns the frontend that a step fetches.
fn frontend(name: &str) -> Option<&str> {
    let image = step_instruction(name).strip_prefix(FRONTEND_PREFIX)?;
    Some(image.strip_prefix("docker-image://").unwrap_or(image))
}

/// Strips the stage prefix from a step name: `[build 3/4] RUN make` becomes `RUN make`.
fn step_instruction(name: &str) -> &str {
    let parts = name.strip_prefix('[').and_then(|rest| rest.split_once("] "));
    parts.map_or(name, |(_, instruction)| instruction)
}

/// Returns the image that a build step references, including references in `COPY --from` and `RUN --mount`.
fn referenced_image(name: &str) -> Option<&str> {
    let image =
        ["FROM ", "load metadata for "].iter().find_map(|prefix| step_instruction(name).strip_prefix(prefix));
    image.or_else(|| frontend(name))
}

/// Returns the base image or frontend that a step loads. Returns `None` unless the reference has a digest,
/// which shows that the image comes from a registry.
fn registry_image(name: &str) -> Option<&str> {
    let image =
        ["FROM ", "docker-image://"].iter().find_map(|prefix| step_instruction(name).strip_prefix(prefix));
    image.filter(|image| image.contains('@'))
}

#[cfg(test)]
mod tests {
    use super::step_instruction;

    #[test]
    fn extracts_instruction_from_step_name() {
        assert_eq!(step_instruction("[build 3/4] RUN make"), "RUN make");
        assert_eq!(step_instruction("exporting to image"), "exporting to image");
    }
}
