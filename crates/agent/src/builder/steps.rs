//! What a build's progress messages have shown: its base images, the step that failed, and the resulting image.

use std::collections::BTreeSet;

use temps_core::text::docker::step_exit_code;

use crate::store::is_image_id;

/// A step's text is truncated to this many characters in an error message.
const MAX_STEP_CHARS: usize = 120;

#[derive(Debug, Default)]
pub(super) struct Steps {
    /// The instruction that failed.
    pub(super) failed_step: Option<String>,
    pub(super) image: Option<String>,
    /// Whether fetching the frontend named by `# syntax=` failed.
    pub(super) frontend_missing: bool,
    /// Whether looking up a base image failed.
    pub(super) base_missing: bool,
    /// The base images, as the Dockerfile names them.
    pub(super) base_images: BTreeSet<String>,
}

impl Steps {
    pub(super) fn set_image(&mut self, id: &str) {
        if is_image_id(id) {
            self.image = Some(id.to_owned());
        }
    }

    /// Formats an engine error message, naming the step that failed.
    pub(super) fn describe_error(&self, message: &str) -> String {
        let Some(step) = &self.failed_step else { return message.to_owned() };
        // Strip the secret mounts and `export` statements from a generated step, so that truncation does not
        // cut off the actual command.
        let secret_exports =
            step.rsplit_once("%.}\"; }; ").filter(|(before, _)| before.contains("/run/secrets/"));
        let step = secret_exports.map_or_else(|| step.clone(), |(_, command)| format!("RUN … {command}"));
        let truncated_step: String = step.chars().take(MAX_STEP_CHARS).collect();
        let ellipsis = if step.chars().nth(MAX_STEP_CHARS).is_some() { "…" } else { "" };
        match step_exit_code(message) {
            Some(code) => format!("the step `{truncated_step}{ellipsis}` failed with exit code {code}"),
            None => format!("the step `{truncated_step}{ellipsis}` failed: {message}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Steps;

    #[test]
    fn error_names_the_failed_step() {
        let describe = |step: Option<&str>, message| {
            Steps { failed_step: step.map(str::to_owned), ..Steps::default() }.describe_error(message)
        };
        let engine_error = "process \"/bin/sh -c make\" did not complete successfully: exit code: 2";
        assert_eq!(describe(Some("RUN make"), engine_error), "the step `RUN make` failed with exit code 2");
        assert_eq!(describe(Some("RUN make"), "no such file"), "the step `RUN make` failed: no such file");
        assert_eq!(describe(None, "unknown instruction: RUNN"), "unknown instruction: RUNN");
        let long_message = describe(Some(&format!("RUN {}", "x".repeat(500))), engine_error);
        assert!(long_message.len() < 200 && long_message.contains("xx…` failed"), "{long_message}");
    }

    #[test]
    fn image_must_be_an_id() {
        let mut steps = Steps::default();
        steps.set_image("latest");
        assert_eq!(steps.image, None);
        let id = format!("sha256:{}", "a".repeat(64));
        steps.set_image(&id);
        assert_eq!(steps.image, Some(id));
    }
}
