//! Masks secret values in build output and in health check responses.
//!
//! Each line of a secret is matched separately, and so is any long substring of a line. A secret is therefore
//! masked even if a program indents, quotes or truncates it. Encoded secrets, such as base64, are not
//! recognized.

use std::ops::Range;

/// Minimum length that a line of a secret must have to be masked. Shorter text, such as `1` or `}`, occurs
/// all over a log.
pub(crate) const MIN_PATTERN_BYTES: usize = 4;
/// Maximum length of a search pattern. A longer line of a secret is masked wherever this many of its
/// consecutive bytes appear. The limit also bounds the work per byte of output.
pub(crate) const MAX_PATTERN_BYTES: usize = 16;
/// Maximum length of an unterminated line that is buffered before it is logged.
const MAX_PENDING_BYTES: usize = 16 << 10;
const REPLACEMENT: &[u8] = b"***";

#[derive(Default)]
pub(crate) struct SecretMask {
    text: Vec<u8>,
    /// The byte strings to mask, as ranges of `text`, sorted by their content.
    patterns: Vec<Range<usize>>,
}

/// Output of one stream that cannot be logged yet, because it may end in the middle of a secret.
#[derive(Default)]
pub(crate) struct PendingOutput {
    bytes: Vec<u8>,
    /// Number of bytes at the start of `bytes` that belong to a secret that has already been masked.
    masked_len: usize,
}

impl SecretMask {
    pub(crate) fn new(secrets: impl Iterator<Item = Vec<u8>>) -> Self {
        let mut text = Vec::new();
        let mut patterns = Vec::new();
        for secret in secrets {
            for line in secret
                .split(is_line_end)
                .map(<[u8]>::trim_ascii)
                .filter(|line| line.len() >= MIN_PATTERN_BYTES)
            {
                let first = text.len();
                let len = line.len().min(MAX_PATTERN_BYTES);
                text.extend_from_slice(line);
                patterns.extend((first..=text.len() - len).map(|start| start..start + len));
            }
        }
        patterns.sort_unstable_by_key(|pattern| &text[pattern.clone()]);
        Self { text, patterns }
    }

    pub(crate) fn apply(&self, message: &str) -> String {
        String::from_utf8_lossy(&self.finish(PendingOutput { bytes: message.into(), masked_len: 0 }))
            .into_owned()
    }

    /// Adds `bytes` to a stream, and returns the masked output that can be logged now.
    pub(crate) fn feed(&self, pending: &mut PendingOutput, bytes: &[u8]) -> Vec<u8> {
        let lines_len = bytes.iter().rposition(is_line_end).map_or(0, |at| pending.bytes.len() + at + 1);
        pending.bytes.extend_from_slice(bytes);
        let is_too_long = pending.bytes.len() - lines_len > MAX_PENDING_BYTES;
        self.take(pending, if is_too_long { pending.bytes.len() - MAX_PATTERN_BYTES } else { lines_len })
    }

    /// Masks and returns the remaining output of a stream that has ended.
    pub(crate) fn finish(&self, mut pending: PendingOutput) -> Vec<u8> {
        let len = pending.bytes.len();
        self.take(&mut pending, len)
    }

    fn take(&self, pending: &mut PendingOutput, len: usize) -> Vec<u8> {
        let mut output = Vec::with_capacity(len);
        for at in 0..len {
            let match_len = self.longest_match(&pending.bytes[at..]);
            if pending.masked_len == 0 {
                output.extend_from_slice(if match_len > 0 { REPLACEMENT } else { &pending.bytes[at..=at] });
            }
            pending.masked_len = pending.masked_len.max(match_len).saturating_sub(1);
        }
        pending.bytes.drain(..len);
        output
    }

    /// Returns the length of the longest pattern with which `bytes` starts, or 0.
    fn longest_match(&self, bytes: &[u8]) -> usize {
        let content = |pattern: &Range<usize>| &self.text[pattern.clone()];
        let mut longest = 0;
        for prefix in (MIN_PATTERN_BYTES..=MAX_PATTERN_BYTES).map_while(|len| bytes.get(..len)) {
            match self.patterns.binary_search_by_key(&prefix, content) {
                Ok(_) => longest = prefix.len(),
                Err(next)
                    if self.patterns.get(next).is_some_and(|next| content(next).starts_with(prefix)) => {}
                Err(_) => break,
            }
        }
        longest
    }
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}

#[cfg(test)]
mod tests {
    use super::{MAX_PENDING_BYTES, PendingOutput, SecretMask};

    #[test]
    fn masks_secrets_however_the_output_is_split() {
        let secrets = [
            "hunter2",
            "r2d2",
            "{\r\n  first line\r\n  second line\r\n}",
            "0123456789abcdefghijklmn",
            "1",
            "",
        ];
        let mask = SecretMask::new(secrets.into_iter().map(Vec::from));
        let filler = "x".repeat(MAX_PENDING_BYTES - 20);
        for (text, expected) in [
            ("+ test -n hunter2\nhunter 1\n", "+ test -n ***\nhunter 1\n"),
            ("hunter2d2", "***"),
            ("> first line\n> second line", "> ***\n> ***"),
            ("0123456789abcdefghi…", "***…"),
            (&format!("{filler}0123456789abcdefghijklmn."), &format!("{filler}***.")),
        ] {
            assert_eq!(mask.apply(text), expected);
            for size in [1, 2, 5, 1_000] {
                let mut pending = PendingOutput::default();
                let mut output: Vec<_> =
                    text.as_bytes().chunks(size).flat_map(|chunk| mask.feed(&mut pending, chunk)).collect();
                output.extend(mask.finish(pending));
                assert_eq!(String::from_utf8_lossy(&output), expected, "in chunks of {size}");
            }
        }
    }
}
