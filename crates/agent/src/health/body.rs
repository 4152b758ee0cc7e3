//! Turns the body of a failed health check into a few lines of plain text.

mod html;

use std::borrow::Cow;
use std::io::Read;

use flate2::read::{GzDecoder, ZlibDecoder};
use temps_core::text::escape::to_printable;

use crate::mask::{FRAGMENT_BYTES, MIN_SECRET_BYTES, SecretMask};

/// Maximum size of a body, both before and after decompression. It is this large because error pages often
/// begin with long style sheets.
pub(super) const MAX_BODY_BYTES: usize = 64 * 1024;
const MAX_TEXT_BYTES: usize = 2 * 1024;
const MAX_TEXT_LINES: usize = 30;
/// Limits the decoder's memory to 8 MiB, the largest window that HTTP allows.
const MAX_ZSTD_WINDOW_LOG: u32 = 23;

/// The start of a response body, as it was received.
#[derive(Default)]
pub(super) struct Body {
    pub(super) bytes: Vec<u8>,
    pub(super) is_complete: bool,
    /// The `Content-Type` header in lowercase; empty if there is none.
    pub(super) content_type: String,
    /// The `Content-Encoding` header in lowercase; empty if there is none.
    pub(super) encoding: String,
}

impl Body {
    /// Returns the first lines of text, with secrets masked. If there is no text to show, the error describes
    /// the body, such as `an empty body`.
    pub(super) fn excerpt(&self, secrets: &[Vec<u8>]) -> Result<Vec<String>, &'static str> {
        if self.bytes.is_empty() {
            return Err(if self.is_complete {
                "an empty body"
            } else {
                "a body that did not arrive in time"
            });
        }
        let (bytes, is_complete) = self.decompress().ok_or("a compressed body that cannot be shown")?;
        let mut text = String::from_utf8_lossy(&bytes).into_owned();
        if is_binary(&text) {
            return Err("a binary body");
        }
        if self.content_type.contains("html") || html::is_document(&text) {
            // Mask secrets that contain `<` or `&` before converting the HTML to text. The conversion could
            // alter such a secret, which would then no longer be recognized.
            for secret in secrets.iter().filter_map(|secret| str::from_utf8(secret).ok()) {
                if secret.len() >= MIN_SECRET_BYTES && secret.contains(['<', '&']) {
                    text = text.replace(secret, "***");
                }
            }
            text = html::to_text(&text);
        }
        let printable = |bytes: &[u8]| {
            let lines = bytes.split(|byte| matches!(byte, b'\n' | b'\r'));
            lines.map(|line| to_printable(line, usize::MAX)).collect::<Vec<_>>().join("\n")
        };
        let mask = SecretMask::with_fragments(secrets.iter().map(|secret| printable(secret).into_bytes()));
        let mut text = mask.apply(&printable(text.as_bytes()));
        if !is_complete {
            // Drop the end of a truncated body. It may hold the start of a secret, too short to be masked.
            let end = text.len().saturating_sub(FRAGMENT_BYTES).max(text.rfind('\n').unwrap_or(0));
            text.truncate((0..=end).rfind(|at| text.is_char_boundary(*at)).unwrap_or(0));
        }
        let lines = text.lines().map(str::trim_end).filter(|line| !line.is_empty()).map(str::to_owned);
        let excerpt = first_lines(lines, is_complete);
        if excerpt.is_empty() { Err("a body that has no text") } else { Ok(excerpt) }
    }

    /// Returns the decompressed bytes, and whether they are the whole body. Health checks do not ask for
    /// compression, but some applications compress their responses anyway.
    fn decompress(&self) -> Option<(Cow<'_, [u8]>, bool)> {
        let input = self.bytes.as_slice();
        let decoder: Box<dyn Read + '_> = match self.encoding.as_str() {
            "" | "identity" => return Some((Cow::Borrowed(input), self.is_complete)),
            "gzip" | "x-gzip" => Box::new(GzDecoder::new(input)),
            "deflate" => Box::new(ZlibDecoder::new(input)),
            "zstd" => {
                let mut decoder = zstd::stream::read::Decoder::with_buffer(input).ok()?;
                decoder.window_log_max(MAX_ZSTD_WINDOW_LOG).ok()?;
                Box::new(decoder)
            }
            _ => return None,
        };
        let mut output = Vec::new();
        let result = decoder.take(MAX_BODY_BYTES as u64).read_to_end(&mut output);
        let is_complete = result.is_ok_and(|len| len < MAX_BODY_BYTES);
        (is_complete || !output.is_empty()).then_some((Cow::Owned(output), is_complete))
    }
}

/// Whether more than a fifth of the text is unprintable. Some unprintable characters are allowed, because
/// accented letters in Latin-1 text are invalid UTF-8, and so count as unprintable.
fn is_binary(text: &str) -> bool {
    let is_odd = |c: &char| *c == '\u{fffd}' || c.is_control() && !c.is_whitespace() && *c != '\u{1b}';
    text.chars().filter(is_odd).count() > text.chars().count() / 5
}

/// Returns as many of the first lines as fit the size limits. Adds `…` at the end if text was left out.
fn first_lines(lines: impl Iterator<Item = String>, is_complete: bool) -> Vec<String> {
    let mut kept = Vec::new();
    let mut free_bytes = MAX_TEXT_BYTES;
    for line in lines {
        if kept.len() == MAX_TEXT_LINES || line.len() > free_bytes {
            let max_bytes = if kept.len() == MAX_TEXT_LINES { 0 } else { free_bytes };
            kept.push(to_printable(line.as_bytes(), max_bytes));
            return kept;
        }
        free_bytes -= line.len();
        kept.push(line);
    }
    if !is_complete && !kept.is_empty() {
        kept.push("…".to_owned());
    }
    kept
}

#[cfg(test)]
mod tests;
