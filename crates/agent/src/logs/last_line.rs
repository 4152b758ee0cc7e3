//! Keeps the last line that a health check command has printed.

use super::to_text;

/// Maximum number of bytes kept from the start of one line.
const MAX_LINE_BYTES: usize = 4 * 1024;

/// Tracks the last non-empty line of a stream.
#[derive(Debug, Default)]
pub(crate) struct LastLineBuffer {
    complete_line: Vec<u8>,
    partial_line: Vec<u8>,
}

impl LastLineBuffer {
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        for part in bytes.split_inclusive(|b| *b == b'\n') {
            let remaining_bytes = MAX_LINE_BYTES.saturating_sub(self.partial_line.len());
            self.partial_line.extend_from_slice(&part[..part.len().min(remaining_bytes)]);
            if part.ends_with(b"\n") {
                let line = std::mem::take(&mut self.partial_line);
                if !line.trim_ascii().is_empty() {
                    self.complete_line = line;
                }
            }
        }
    }

    pub(crate) fn text(&self) -> String {
        let line =
            if self.partial_line.trim_ascii().is_empty() { &self.complete_line } else { &self.partial_line };
        to_text(line.trim_ascii())
    }
}

#[cfg(test)]
mod tests {
    use super::{LastLineBuffer, MAX_LINE_BYTES};

    #[test]
    fn finds_last_line_across_chunk_boundaries() {
        let mut last_line = LastLineBuffer::default();
        assert_eq!(last_line.text(), "");
        for part in [&b"one\ntw"[..], b"o\n", b"\n  \n"] {
            last_line.push(part);
        }
        assert_eq!(last_line.text(), "two");
        last_line.push(b"three");
        assert_eq!(last_line.text(), "three");
        last_line.push(&vec![b'x'; 10 * MAX_LINE_BYTES]);
        assert!(last_line.partial_line.len() <= MAX_LINE_BYTES);
    }
}
