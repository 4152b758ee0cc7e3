//! What BuildKit tells of its steps, as lines of a log. Steps run side by side: where the output of one follows that of another, the line
//! that names it comes again.

use std::collections::BTreeMap;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use prost::Message;

use super::super::log::BuildLog;
use crate::images::is_internal;

/// How the name of what the engine does for itself begins.
const INTERNAL: &str = "[internal] ";
/// How the step begins that fetches what a Dockerfile names by `# syntax=`.
const FRONTEND: &str = "resolve image config for ";

/// A message `moby.buildkit.v1.StatusResponse`, without what is of no use here.
#[derive(Clone, PartialEq, Message)]
struct Status {
    #[prost(message, repeated, tag = "1")]
    steps: Vec<Step>,
    #[prost(message, repeated, tag = "3")]
    output: Vec<Output>,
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
    started: Option<Moment>,
    #[prost(string, tag = "7")]
    error: String,
}

#[derive(Clone, PartialEq, Message)]
struct Moment {
    #[prost(int64, tag = "1")]
    seconds: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Output {
    #[prost(string, tag = "1")]
    step: String,
    #[prost(bytes = "vec", tag = "4")]
    text: Vec<u8>,
}

/// Steps by digest.
#[derive(Default)]
pub(super) struct Progress {
    names: BTreeMap<String, String>,
    cached: Vec<String>,
    /// Of which step the last line is.
    last: String,
}

impl Progress {
    /// Takes one message, as base64. Fails if a step uses the image of a release: that may be any project's. BuildKit announces
    /// such a step, with all arguments expanded, before anything reads from the image.
    pub(super) fn take(&mut self, text: &str, log: &mut BuildLog) -> Result<(), String> {
        let message = STANDARD.decode(text).ok().and_then(|bytes| Status::decode(&*bytes).ok());
        let Some(message) = message else { return Ok(()) };
        if message.steps.iter().filter_map(|step| image_in(&step.name)).any(is_internal) {
            return Err("the Dockerfile uses an image that Temps keeps for a release; use an image from a registry, or one \
                        that an operator has tagged"
                .to_owned());
        }
        for step in message.steps {
            self.step(step, log);
        }
        for output in message.output {
            if self.last != output.step
                && let Some(name) = self.names.get(&output.step)
            {
                log.note(name);
                self.last = output.step;
            }
            log.pass(&output.text);
        }
        Ok(())
    }

    fn step(&mut self, step: Step, log: &mut BuildLog) {
        let is_shown = !step.name.starts_with(INTERNAL);
        if step.started.is_some() && !self.names.contains_key(&step.digest) {
            if is_shown {
                log.note(&step.name);
                self.last.clone_from(&step.digest);
            }
            self.names.insert(step.digest.clone(), step.name.clone());
        }
        if step.cached && is_shown && !self.cached.contains(&step.digest) {
            log.note(&format!("{}: unchanged", step.name));
            self.cached.push(step.digest.clone());
        }
        // Other steps are called off when one fails.
        if !step.error.is_empty() && !step.error.contains("context canceled") {
            log.steps.lacks_frontend |= step.name.starts_with(FRONTEND);
            if is_shown {
                log.steps.at(instruction(&step.name));
            }
        }
    }
}

/// `RUN make` of `[build 3/4] RUN make`.
fn instruction(name: &str) -> &str {
    let behind = name.strip_prefix('[').and_then(|rest| rest.split_once("] "));
    behind.map_or(name, |(_, instruction)| instruction)
}

/// The image that a step resolves or reads, also for `COPY --from` and `RUN --mount`.
fn image_in(name: &str) -> Option<&str> {
    ["FROM ", "load metadata for ", FRONTEND].iter().find_map(|words| instruction(name).strip_prefix(words))
}

#[cfg(test)]
mod tests {
    use super::instruction;

    #[test]
    fn a_step_is_named_by_its_instruction() {
        assert_eq!(instruction("[build 3/4] RUN make"), "RUN make");
        assert_eq!(instruction("exporting to image"), "exporting to image");
    }
}
