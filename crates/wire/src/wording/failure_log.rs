//! Selects the lines of a failed instance's log to show in the deployment's failure summary.

use std::collections::BTreeSet;

use temps_core::text::escape::to_printable;
use temps_core::text::log_level::LogLevel;

use crate::proto::LogLine;
use crate::states::LogStream;

/// Number of lines that are searched for errors.
pub(super) const FETCHED_LINES: u32 = 500;
/// Number of trailing lines that are shown. It is enough for a typical stack trace and the application's shutdown
/// messages.
const SHOWN_LINES: usize = 40;
const MAX_EARLIER_ERRORS: usize = 5;
const MAX_LINE_BYTES: usize = 1_000;

/// The response that failed a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct FailedResponse {
    /// The request and the status, such as `GET http://shop.example.com/ answered 500:`.
    pub heading: String,
    /// The start of the body, as plain text.
    pub body: Vec<String>,
}

/// The parts of an instance's log that may explain its failure.
#[derive(Debug, Default)]
pub(super) struct LogExcerpt {
    pub(super) response: Option<FailedResponse>,
    /// The first lines of the errors that precede `last_lines`, such as the message above a long stack trace.
    pub(super) earlier_errors: Vec<String>,
    pub(super) last_lines: Vec<String>,
    /// Why lines are missing, if the read has failed.
    pub(super) notice: Option<String>,
}

impl LogExcerpt {
    pub(super) fn new(lines: &[LogLine]) -> Self {
        let (mut check, mut notice, mut output) = (Vec::new(), None, Vec::new());
        for line in lines {
            match LogStream::from_name(&line.stream) {
                Some(LogStream::Check) => check.push(to_printable(&line.text, usize::MAX)),
                Some(LogStream::Notice) => notice = Some(without_prefix(&printable(line), "temps: ")),
                Some(LogStream::Request) => {}
                Some(LogStream::Out | LogStream::Err) | None => output.push(line),
            }
        }
        let response = check.split_first().map(|(heading, body)| FailedResponse {
            heading: without_prefix(heading, "temps: health check "),
            body: body.iter().map(|line| without_prefix(line, "  ")).collect(),
        });
        let (earlier, last) = output.split_at(output.len().saturating_sub(SHOWN_LINES));
        let last_lines: Vec<_> = last.iter().copied().map(printable).collect();
        Self { response, earlier_errors: other_errors(earlier, &last_lines), last_lines, notice }
    }
}

/// Returns the most recent error lines. Omits duplicates, and lines that are already in `shown`.
fn other_errors(lines: &[&LogLine], shown: &[String]) -> Vec<String> {
    // Compare without digits, because repeats of an error differ in their timestamps and durations.
    let without_digits = |line: &String| line.replace(|c: char| c.is_ascii_digit(), "");
    let mut seen: BTreeSet<_> = shown.iter().map(without_digits).collect();
    let errors = lines.iter().rev().copied().map(printable).filter(|line| {
        !line.starts_with(' ')
            && LogLevel::detect(line.as_bytes()) == LogLevel::Error
            && seen.insert(without_digits(line))
    });
    let mut errors: Vec<_> = errors.take(MAX_EARLIER_ERRORS).collect();
    errors.reverse();
    errors
}

fn printable(line: &LogLine) -> String {
    to_printable(&line.text, MAX_LINE_BYTES)
}

fn without_prefix(line: &str, prefix: &str) -> String {
    line.strip_prefix(prefix).unwrap_or(line).to_owned()
}
