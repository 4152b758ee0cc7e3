//! Replaces secret values in a program's output with `***`.
//!
//! This module finds and replaces text. [`forms`] decides which texts reveal a secret, and
//! [`crate::secrets`] which values are secret for an instance.

mod forms;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;

use aho_corasick::{AhoCorasick, AhoCorasickKind, Input, MatchKind};
use bytes::Bytes;

pub(crate) use self::forms::url_passwords;

/// Minimum length that a line of a secret must have to be masked. Shorter text, such as `1`, `8080` or
/// `false`, occurs all over a log.
pub(crate) const MIN_SECRET_BYTES: usize = 6;
/// Length from which [`SecretMask::with_fragments`] masks a part of a secret.
pub(crate) const FRAGMENT_BYTES: usize = 16;
/// A longer text is searched in pieces of this length, so that a stream never has to hold back more.
const MAX_PATTERN_BYTES: usize = 256;
/// In a longer secret, only consecutive fragments are searched, because each fragment costs memory.
const MAX_FRAGMENTED_BYTES: usize = 4 << 10;
/// Length at which an unterminated line is released.
const MAX_PENDING_BYTES: usize = 16 << 10;
const REPLACEMENT: &[u8] = b"***";

#[derive(Default)]
pub(crate) struct SecretMask {
    /// `None` if there is nothing to mask.
    searcher: Option<AhoCorasick>,
    /// The last bytes of each pattern, with the pattern's length.
    endings: Vec<([u8; MIN_SECRET_BYTES], usize)>,
}

/// Output of one stream that cannot be shown yet, because it may end in the middle of a secret.
#[derive(Default)]
pub(crate) struct PendingOutput {
    bytes: Vec<u8>,
    /// Number of bytes at the start of `bytes` that belong to a secret that has already been masked.
    masked_len: usize,
    /// Whether earlier output is missing, so that `bytes` may begin in the middle of a secret.
    lacks_start: bool,
}

impl PendingOutput {
    /// Begins a stream whose earlier output is not known, such as the tail of a log.
    pub(crate) fn after_gap() -> Self {
        Self { lacks_start: true, ..Self::default() }
    }
}

impl SecretMask {
    /// Masks only whole secrets. If it masked their parts, somebody who can make an application log a text,
    /// such as the path of a request, could extend a known prefix by one guessed character at a time.
    pub(crate) fn new(secrets: impl IntoIterator<Item = Vec<u8>>) -> Self {
        Self::of_patterns(secrets.into_iter().flat_map(|secret| whole_patterns(&secret)).collect())
    }

    /// Also masks the parts of a secret that a program has truncated. Use it only for output that no
    /// visitor can influence.
    pub(crate) fn with_fragments(secrets: impl IntoIterator<Item = Vec<u8>>) -> Self {
        let mut patterns = BTreeSet::new();
        for secret in secrets {
            let step = if secret.len() <= MAX_FRAGMENTED_BYTES { 1 } else { FRAGMENT_BYTES - 1 };
            patterns.extend(forms::lines(&secret).flat_map(|line| pieces(line, FRAGMENT_BYTES, step)));
            patterns.extend(whole_patterns(&secret));
        }
        Self::of_patterns(patterns)
    }

    fn of_patterns(patterns: BTreeSet<Vec<u8>>) -> Self {
        let build = || {
            // A DFA would be faster without a prefilter, but a mask is built for each reading of a log.
            let mut builder = AhoCorasick::builder();
            builder.match_kind(MatchKind::LeftmostLongest).kind(Some(AhoCorasickKind::ContiguousNFA));
            builder.build(&patterns).expect("an environment's secrets are far below the searcher's limits")
        };
        // The end of a URL is ordinary text, and its secret parts are patterns of their own.
        let endings = patterns.iter().filter(|pattern| !forms::has_url(pattern));
        Self {
            searcher: (!patterns.is_empty()).then(build),
            endings: endings.filter_map(|pattern| Some((*pattern.last_chunk()?, pattern.len()))).collect(),
        }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.searcher.is_none()
    }

    pub(crate) fn apply(&self, message: &str) -> String {
        String::from_utf8_lossy(&self.finish(&mut PendingOutput::default(), Bytes::from(message.to_owned())))
            .into_owned()
    }

    /// Adds `bytes` to a stream, and returns the masked output that can be shown now.
    pub(crate) fn feed(&self, pending: &mut PendingOutput, bytes: &[u8]) -> Vec<u8> {
        let lines_len = bytes.iter().rposition(is_line_end).map_or(0, |at| pending.bytes.len() + at + 1);
        pending.bytes.extend_from_slice(bytes);
        let is_too_long = pending.bytes.len() - lines_len >= MAX_PENDING_BYTES;
        self.take(pending, if is_too_long { pending.bytes.len() - MAX_PATTERN_BYTES } else { lines_len })
    }

    /// Adds the last `bytes` of a line or a stream, and returns all remaining output, masked.
    pub(crate) fn finish(&self, pending: &mut PendingOutput, bytes: Bytes) -> Bytes {
        let has_secret = || self.searcher.as_ref().is_some_and(|searcher| searcher.is_match(&bytes[..]));
        if pending.bytes.is_empty() && !pending.lacks_start && !has_secret() {
            return bytes;
        }
        pending.bytes.extend_from_slice(&bytes);
        let len = pending.bytes.len();
        self.take(pending, len).into()
    }

    /// Removes the first `len` pending bytes, and returns them masked.
    fn take(&self, pending: &mut PendingOutput, len: usize) -> Vec<u8> {
        if len == 0 {
            return Vec::new();
        }
        let mut output = Vec::with_capacity(len);
        let bytes = pending.bytes.as_slice();
        let mut done = pending.masked_len;
        if std::mem::take(&mut pending.lacks_start) {
            done = self.len_of_cut_secret(bytes);
            output.extend_from_slice(if done > 0 { REPLACEMENT } else { b"" });
        }
        let find = |from| self.searcher.as_ref()?.find(Input::new(bytes).range(from..));
        let mut from = 0;
        while let Some(found) = find(from).filter(|found| found.start() < len) {
            let context = forms::context_len(&bytes[found.range()]);
            if found.start() + context >= done {
                output.extend_from_slice(&bytes[done..found.start() + context]);
                output.extend_from_slice(REPLACEMENT);
            }
            done = done.max(found.end() - context);
            // Secrets may overlap.
            from = found.start() + 1;
        }
        output.extend_from_slice(&bytes[done.min(len)..len]);
        pending.masked_len = done.saturating_sub(len);
        pending.bytes.drain(..len);
        output
    }

    /// Returns the number of leading bytes that may be the rest of a secret. It compares only the secret's
    /// ending, so that the result reveals nothing about the bytes before that.
    fn len_of_cut_secret(&self, bytes: &[u8]) -> usize {
        let end_of = |(ending, len): &([u8; MIN_SECRET_BYTES], usize)| {
            let start = bytes[..bytes.len().min(len - 1)].windows(ending.len()).rposition(|w| w == ending)?;
            Some(start + ending.len())
        };
        self.endings.iter().filter_map(end_of).max().unwrap_or(0)
    }
}

fn whole_patterns(secret: &[u8]) -> Vec<Vec<u8>> {
    // The pieces overlap, so that they are replaced as one.
    forms::of(secret).iter().flat_map(|form| pieces(form, MAX_PATTERN_BYTES, MAX_PATTERN_BYTES - 1)).collect()
}

/// Covers `text` with pieces of `len` bytes, which begin `step` bytes apart. A shorter text is one piece.
fn pieces(text: &[u8], len: usize, step: usize) -> impl Iterator<Item = Vec<u8>> {
    let len = len.min(text.len());
    let last = text.len() - len;
    (0..last).step_by(step).chain([last]).map(move |start| text[start..start + len].to_vec())
}

fn is_line_end(byte: &u8) -> bool {
    matches!(byte, b'\n' | b'\r')
}
