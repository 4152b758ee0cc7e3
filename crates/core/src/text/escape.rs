//! Escapes untrusted text before it reaches a terminal.

use std::fmt::Write as _;

/// Escapes terminal control characters and text direction marks, in the form `\x1b` or `\u{202e}`. Tabs are
/// preserved.
#[must_use]
pub fn escape(text: &str) -> String {
    escape_bytes(text.as_bytes())
}

/// Like [`escape`], for arbitrary bytes. Invalid UTF-8 is written as `\xff`.
#[must_use]
pub fn escape_bytes(bytes: &[u8]) -> String {
    let mut out = String::with_capacity(bytes.len());
    for chunk in bytes.utf8_chunks() {
        for c in chunk.valid().chars() {
            push_escaped(&mut out, c);
        }
        for byte in chunk.invalid() {
            let _ = write!(out, "\\x{byte:02x}");
        }
    }
    out
}

/// Like [`escape`], for JSON text, using the form `\u009b`. The escaped characters can only occur inside JSON
/// strings.
#[must_use]
pub fn escape_json(json: &str) -> String {
    let mut out = String::with_capacity(json.len());
    for c in json.chars() {
        if needs_escape(c) && c != '\n' {
            for unit in c.encode_utf16(&mut [0; 2]) {
                let _ = write!(out, "\\u{unit:04x}");
            }
        } else {
            out.push(c);
        }
    }
    out
}

/// Removes control characters and escape sequences from an application's output. Text that does not fit in `max_bytes`
/// is truncated, and ends with `…`.
#[must_use]
pub fn to_printable(bytes: &[u8], max_bytes: usize) -> String {
    let text = String::from_utf8_lossy(bytes);
    let mut out = String::new();
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        let c = match c {
            '\u{1b}' => {
                skip_escape_sequence(&mut chars);
                continue;
            }
            '\t' => ' ',
            c if needs_escape(c) => continue,
            c => c,
        };
        if out.len() + c.len_utf8() > max_bytes.saturating_sub('…'.len_utf8()) {
            out.push('…');
            break;
        }
        out.push(c);
    }
    out
}

/// Skips the rest of an ANSI color or cursor sequence.
fn skip_escape_sequence(chars: &mut std::str::Chars<'_>) {
    if chars.clone().next() != Some('[') {
        return;
    }
    chars.next();
    chars.find(|c| ('@'..='~').contains(c));
}

fn push_escaped(out: &mut String, c: char) {
    // Writing to a string cannot fail.
    let _ = match c {
        '\n' => out.write_str("\\n"),
        '\r' => out.write_str("\\r"),
        c if !needs_escape(c) => out.write_char(c),
        c if c.is_ascii() => write!(out, "\\x{:02x}", u32::from(c)),
        c => write!(out, "\\u{{{:x}}}", u32::from(c)),
    };
}

/// Whether `c` is a control character, a line separator or a text direction mark.
fn needs_escape(c: char) -> bool {
    (c.is_control() && c != '\t')
        || matches!(c, '\u{200e}' | '\u{200f}' | '\u{061c}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}' | '\u{feff}')
}

#[cfg(test)]
mod tests {
    use super::{escape, escape_bytes, escape_json};

    #[test]
    fn escapes_control_and_direction_characters() {
        for (text, escaped) in [
            ("plain, Ünïcode 🦀\tand tabs", "plain, Ünïcode 🦀\tand tabs"),
            ("\x1b[2J\x1b]0;owned\x07", "\\x1b[2J\\x1b]0;owned\\x07"),
            ("a\r\nb\0", "a\\r\\nb\\x00"),
            ("\u{9b}31m\u{7f}", "\\u{9b}31m\\x7f"),
            ("abc\u{202e}fed\u{2066}", "abc\\u{202e}fed\\u{2066}"),
        ] {
            assert_eq!(escape(text), escaped);
            assert_eq!(escape_bytes(text.as_bytes()), escaped);
        }
        assert_eq!(escape_bytes(b"ok \xff\xfe\x1b"), "ok \\xff\\xfe\\x1b");
    }

    #[test]
    fn escaped_json_parses_to_same_value() {
        let value = serde_json::json!({ "text": "\u{9b}31m\x1b \u{202e}\u{feff} 🦀\n" });
        let escaped = escape_json(&value.to_string());
        assert!(escaped.chars().all(|c| !c.is_control()), "{escaped}");
        assert_eq!(serde_json::from_str::<serde_json::Value>(&escaped).unwrap(), value);
    }
}
