//! Instance logs: standard output and standard error, stored line by line.
//!
//! Each line has the form `<Unix ms> out <bytes>`. The marker is `err` for standard error, and `out+` or
//! `err+` for a partial line that continues in the next line of the same stream. The application's bytes are
//! stored verbatim and never interpreted. The newest lines are in `log`, older ones in `log.1` and `log.2`.

mod last_line;
mod masked;
mod read;
mod retained;
mod write;

use bytes::Bytes;
use temps_core::model::Millis;
use temps_core::text::log_stream::LogStream;

pub(crate) use last_line::LastLineBuffer;
pub(crate) use masked::{masked_lines, masked_tail};
pub(crate) use read::{MAX_TAIL_LINE_BYTES, lines_with_fallback, read_failure_line, to_printable, to_text};
pub use read::{Start, Until, last_lines, lines};
pub(crate) use retained::RetainedLogs;
pub(crate) use write::{LineSplitter, RotatedLog};

/// File names of a log, newest first.
pub(crate) const LOG_FILES: [&str; 3] = ["log", "log.1", "log.2"];

/// Size at which a log file is rotated.
pub(crate) const MAX_FILE_BYTES: u64 = 10 * 1024 * 1024;

/// Maximum length of a stored log line. Longer lines are split into parts.
pub(crate) const MAX_LINE_BYTES: usize = 16 * 1024;

/// Number of trailing log lines reported with a failure.
pub(crate) const TAIL_LINES: usize = 20;

pub(crate) const GAP_TEXT: &str = "lines may be missing here, because the log grew faster than it was read";

/// The output stream that a line was written to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Source {
    Out,
    Err,
    /// The response to a failed health check. These lines are never split into partial lines.
    Check,
    /// Stands in for lines that were deleted before they were read. It is never stored.
    Notice,
}

impl From<Source> for LogStream {
    fn from(source: Source) -> Self {
        match source {
            Source::Out => Self::Out,
            Source::Err => Self::Err,
            Source::Check => Self::Check,
            Source::Notice => Self::Notice,
        }
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogLine {
    /// When the line was written, in Unix milliseconds by the node's wall clock.
    pub at: Millis,
    pub source: Source,
    /// `false` for a partial line that continues in the next line from the same source.
    pub is_complete: bool,
    /// The content, without the trailing newline.
    pub bytes: Bytes,
}

impl LogLine {
    /// Returns the notice that lines are missing after the one at `at`.
    pub(crate) fn gap(at: Millis) -> Self {
        Self { at, source: Source::Notice, is_complete: true, bytes: format!("temps: {GAP_TEXT}").into() }
    }

    fn encode(at: Millis, source: Source, is_complete: bool, bytes: &[u8], buf: &mut Vec<u8>) {
        let stream_marker = match (source, is_complete) {
            (Source::Out, true) => " out ",
            (Source::Out, false) => " out+ ",
            (Source::Err, true) => " err ",
            (Source::Err, false) => " err+ ",
            (Source::Check, _) => " check ",
            (Source::Notice, _) => return,
        };
        buf.extend_from_slice(at.to_string().as_bytes());
        buf.extend_from_slice(stream_marker.as_bytes());
        buf.extend_from_slice(bytes);
        buf.push(b'\n');
    }

    /// Parses a stored line, excluding its newline. Returns `None` if the line is malformed, which can happen
    /// if the disk was full.
    fn decode(line: &Bytes) -> Option<Self> {
        let timestamp_end = line.iter().position(|b| *b == b' ')?;
        let marker_end =
            timestamp_end + 1 + line.get(timestamp_end + 1..)?.iter().position(|b| *b == b' ')?;
        let (source, is_complete) = match &line[timestamp_end + 1..marker_end] {
            b"out" => (Source::Out, true),
            b"out+" => (Source::Out, false),
            b"err" => (Source::Err, true),
            b"err+" => (Source::Err, false),
            b"check" => (Source::Check, true),
            _ => return None,
        };
        let at = std::str::from_utf8(&line[..timestamp_end]).ok()?.parse().ok()?;
        Some(Self { at, source, is_complete, bytes: line.slice(marker_end + 1..) })
    }
}

#[cfg(test)]
mod tests;
