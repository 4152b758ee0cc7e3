//! Parses build output to track the current step, the created layers and the resulting image.

use std::collections::BTreeSet;

use temps_core::text::docker::step_exit_code;

use crate::store::is_image_id;

/// A step's text is truncated to this many characters in an error message.
const MAX_STEP_CHARS: usize = 120;
/// Maximum number of bytes buffered for one line.
const MAX_LINE_BYTES: usize = 4 * 1024;

/// Parser state for the output of one build.
#[derive(Debug, Default)]
pub(super) struct StepParser {
    line: String,
    /// The instruction currently running.
    step: Option<String>,
    /// Whether the step's layer already existed, in which case it may belong to another build.
    is_reused: bool,
    /// Layers created by this build, oldest first.
    layers: Vec<String>,
    image: Option<String>,
    /// Whether fetching the frontend named by `# syntax=` failed.
    pub(super) frontend_missing: bool,
    /// Whether looking up a base image failed.
    pub(super) base_missing: bool,
    /// The base images, as the Dockerfile names them.
    pub(super) base_images: BTreeSet<String>,
}

impl StepParser {
    /// Consumes a chunk of build output.
    pub(super) fn feed(&mut self, text: &str) {
        for part in text.split_inclusive('\n') {
            if self.line.len() < MAX_LINE_BYTES {
                self.line.push_str(part);
            }
            if part.ends_with('\n') {
                let line = std::mem::take(&mut self.line);
                self.parse_line(line.trim());
            }
        }
    }

    /// Records an image ID reported by the legacy builder. The last ID reported is that of the final image.
    pub(super) fn set_image(&mut self, id: String) {
        if is_image_id(&id) {
            self.image = Some(id);
        }
    }

    /// Records the image ID reported by BuildKit, which leaves no intermediate images to remove.
    pub(super) fn set_buildkit_image(&mut self, id: &str) {
        if is_image_id(id) {
            self.image = Some(id.to_owned());
            self.layers.push(id.trim_start_matches("sha256:").to_owned());
        }
    }

    pub(super) fn set_failed_step(&mut self, step: &str) {
        self.step = Some(step.to_owned());
    }

    pub(super) fn image(&self) -> Option<String> {
        self.image.clone()
    }

    /// Returns the layers created by this build, newest first.
    pub(super) fn created_layers(&self) -> Vec<String> {
        self.layers.iter().rev().cloned().collect()
    }

    /// Formats an engine error message, naming the step that failed.
    pub(super) fn describe_error(&mut self, message: &str) -> String {
        self.feed("\n");
        let Some(step) = &self.step else { return message.to_owned() };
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

    fn parse_line(&mut self, line: &str) {
        if let Some(step) = parse_instruction(line) {
            self.step = Some(step.to_owned());
            self.is_reused =
                step.split_whitespace().next().is_some_and(|word| word.eq_ignore_ascii_case("from"));
        } else if let Some(result) = line.strip_prefix("---> ") {
            let is_layer_id =
                (12..=64).contains(&result.len()) && result.bytes().all(|b| b.is_ascii_hexdigit());
            if result == "Using cache" {
                self.is_reused = true;
            } else if is_layer_id && self.step.is_some() && !self.is_reused {
                self.layers.push(result.to_owned());
            }
        }
    }
}

/// Extracts the instruction from a step line: `Step 2/3 : RUN make` gives `RUN make`.
fn parse_instruction(line: &str) -> Option<&str> {
    let (step_counter, step) = line.strip_prefix("Step ")?.split_once(" : ")?;
    let (index, total) = step_counter.split_once('/')?;
    (index.parse::<u32>().is_ok() && total.parse::<u32>().is_ok()).then_some(step)
}

#[cfg(test)]
mod tests {
    use super::StepParser;

    fn parse(text: &str) -> StepParser {
        let mut steps = StepParser::default();
        // Output arrives in arbitrary chunks.
        for chunk in text.as_bytes().chunks(5) {
            steps.feed(std::str::from_utf8(chunk).expect("ASCII"));
        }
        steps
    }

    #[test]
    fn error_names_the_failed_step() {
        let mut steps = parse(
            "Step 1/3 : FROM base\n ---> 0123456789ab\nStep 2/3 : RUN make\n ---> Running in 99aa99aa99aa\nno rule\n",
        );
        let engine_error = "The command '/bin/sh -c make' returned a non-zero code: 2";
        assert_eq!(steps.describe_error(engine_error), "the step `RUN make` failed with exit code 2");
        assert_eq!(steps.describe_error("no such file"), "the step `RUN make` failed: no such file");
        assert_eq!(parse("").describe_error("unknown instruction: RUNN"), "unknown instruction: RUNN");
        let long_message =
            parse(&format!("Step 1/1 : RUN {}\n", "x".repeat(500))).describe_error(engine_error);
        assert!(long_message.len() < 200 && long_message.contains("xx…` failed"), "{long_message}");
    }

    #[test]
    fn records_only_layers_created_by_this_build() {
        let steps = parse(
            "Step 1/4 : FROM base\n ---> 0123456789ab\nStep 2/4 : COPY a /\n ---> Using cache\n ---> 111111111111\n\
             Step 3/4 : COPY b /\n ---> 222222222222\nStep 4/4 : CMD x\n ---> Running in 444444444444\n\
             Removing intermediate container 444444444444\n ---> 333333333333\nSuccessfully built 333333333333\n",
        );
        assert_eq!(steps.created_layers(), ["333333333333", "222222222222"]);
    }

    #[test]
    fn build_output_cannot_set_the_image_id() {
        let mut steps = parse("Step 1/1 : RUN evil\nsha256:1\n");
        steps.set_image("latest".to_owned());
        assert_eq!(steps.image(), None);
        steps.set_image(format!("sha256:{}", "a".repeat(64)));
        assert_eq!(steps.image(), Some(format!("sha256:{}", "a".repeat(64))));
    }
}
