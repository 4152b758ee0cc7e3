//! Output and exit handling shared by the demo and the chaos runs.

use std::io::Write;
use std::process::ExitCode;

use serde_json::Value;

use crate::error::Result;
use crate::wait;

/// Prints progress to stdout, or to stderr if stdout is reserved for JSON output.
#[derive(Clone, Copy, Debug)]
pub struct Console {
    json: bool,
}

/// The result of a demo or chaos run.
#[derive(Debug)]
pub struct Verdict {
    /// The output for `--json`.
    pub json: Value,
    /// Descriptions of what went wrong. Empty on success.
    pub failures: Vec<String>,
}

impl Console {
    /// Prints one or more lines.
    pub fn print(self, text: &str) {
        let text = format!("{}\n", text.trim_end());
        // There is nowhere to report a closed output stream.
        let _ = if self.json {
            std::io::stderr().write_all(text.as_bytes())
        } else {
            std::io::stdout().write_all(text.as_bytes())
        };
    }
}

/// Runs a program and converts its verdict to an exit code. On an interrupt, the program cleans up and fails.
pub fn run(json: bool, program: impl FnOnce(Console) -> Result<Verdict>) -> ExitCode {
    let console = Console { json };
    let verdict = wait::fail_on_signals().and_then(|()| program(console));
    let mut failures = match &verdict {
        Ok(verdict) => verdict.failures.clone(),
        Err(error) => vec![error.to_string()],
    };
    if let (true, Ok(verdict)) = (json, &verdict) {
        let result = writeln!(std::io::stdout(), "{}", verdict.json);
        failures.extend(result.err().map(|error| error.to_string()));
    }
    for failure in &failures {
        let _ = writeln!(std::io::stderr(), "FAILED: {failure}");
    }
    if failures.is_empty() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
