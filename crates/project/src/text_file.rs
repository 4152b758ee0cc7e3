//! Decodes text files as saved by common editors, Windows tools and spreadsheets.
//!
//! Accepts UTF-8, with or without a byte-order mark, and UTF-16. Line endings are normalized to LF.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

use crate::Directory;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The file contains invalid UTF-8, such as an umlaut in a legacy Windows code page.
    #[error("the file is not UTF-8 text: line {line} contains invalid bytes; save the file as UTF-8")]
    InvalidUtf8 {
        /// 1-based number of the first invalid line.
        line: usize,
    },
    /// The file looks like UTF-16 or UTF-32, but is not valid UTF-16.
    #[error("the file is not UTF-8 text")]
    InvalidUtf16,
}

/// Reads a text file.
///
/// # Errors
/// Any I/O error, or [`ErrorKind::InvalidData`] wrapping [`DecodeError`] if the file is not text.
pub fn read(path: &Path) -> Result<String> {
    decode(std::fs::read(path)?).map_err(|error| Error::new(ErrorKind::InvalidData, error))
}

/// Reads a project's text file of at most `limit` bytes.
///
/// # Errors
/// Any error from [`Directory::read`], or [`ErrorKind::InvalidData`] wrapping [`DecodeError`] if the file is
/// not text.
pub fn read_from_dir(directory: &Directory, path: &str, limit: u64) -> Result<String> {
    decode(directory.read(path, limit)?).map_err(|error| Error::new(ErrorKind::InvalidData, error))
}

/// Decodes a file's bytes.
///
/// # Errors
/// [`DecodeError`] if the bytes are not text.
pub fn decode(bytes: Vec<u8>) -> std::result::Result<String, DecodeError> {
    let text = decode_verbatim(bytes)?;
    if !text.contains('\r') {
        return Ok(text);
    }
    let text = text.replace("\r\n", "\n");
    // If the text has no LF, treat CR as a classic Mac line ending. Otherwise, keep any lone CR.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// Decodes one value, such as a password or a key, from a file or standard input.
///
/// A single line loses its line ending, because editors, `echo` and the Enter key add one. A value of
/// several lines stays as it is: OpenSSH rejects a private key without its final newline.
///
/// # Errors
/// [`DecodeError`] if the bytes are not text.
pub fn decode_value(bytes: Vec<u8>) -> std::result::Result<String, DecodeError> {
    let text = decode_verbatim(bytes)?;
    let line = text.strip_suffix('\n').map_or(&*text, |line| line.trim_end_matches('\r'));
    Ok(if line.contains('\n') { text } else { line.to_owned() })
}

/// Decodes a file's bytes, and keeps its line endings.
fn decode_verbatim(bytes: Vec<u8>) -> std::result::Result<String, DecodeError> {
    String::from_utf8(normalize_encoding(bytes)?).map_err(|e| {
        let valid_prefix = &e.as_bytes()[..e.utf8_error().valid_up_to()];
        DecodeError::InvalidUtf8 { line: 1 + valid_prefix.iter().filter(|byte| **byte == b'\n').count() }
    })
}

/// Strips any byte-order mark and converts UTF-16 to UTF-8. Other input is returned unchanged.
pub(crate) fn normalize_encoding(bytes: Vec<u8>) -> std::result::Result<Vec<u8>, DecodeError> {
    // Reject NUL characters, which appear when UTF-32 is decoded as UTF-16.
    let checked = |text: std::result::Result<String, _>| {
        let text = text.ok().filter(|text| !text.is_empty() && !text.contains('\0'));
        text.map(String::into_bytes).ok_or(DecodeError::InvalidUtf16)
    };
    match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest.to_vec()),
        [0xff, 0xfe, rest @ ..] => checked(String::from_utf16le(rest)),
        [0xfe, 0xff, rest @ ..] => checked(String::from_utf16be(rest)),
        // No byte-order mark: detect UTF-16 by a leading ASCII character paired with a NUL byte.
        [1..=0x7f, 0, ..] => checked(String::from_utf16le(&bytes)),
        [0, 1..=0x7f, ..] => checked(String::from_utf16be(&bytes)),
        _ => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::{DecodeError, decode, decode_value};

    #[test]
    fn only_a_value_of_one_line_loses_its_line_ending() {
        for (input, value) in [
            (" word \n", " word "),
            ("\u{feff}word\r\n", "word"),
            ("word\n\n", "word\n\n"),
            ("\n", ""),
            ("one\ntwo", "one\ntwo"),
            ("one\ntwo\n", "one\ntwo\n"),
            ("one\r\ntwo\r\n\r\n", "one\r\ntwo\r\n\r\n"),
            ("\nword\n", "\nword\n"),
        ] {
            assert_eq!(decode_value(input.into()).as_deref(), Ok(value), "{input:?}");
        }
    }

    #[test]
    fn decodes_all_supported_encodings() {
        let expected = "[a]\nb = \"ä🦀\"\n\n";
        let crlf_text = expected.replace('\n', "\r\n");
        let encode_utf16 = |text: &str, to_bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(to_bytes).collect()
        };
        for bytes in [
            expected.as_bytes().to_vec(),
            crlf_text.as_bytes().to_vec(),
            expected.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{crlf_text}").into_bytes(),
            encode_utf16(&format!("\u{feff}{crlf_text}"), u16::to_le_bytes),
            encode_utf16(&format!("\u{feff}{expected}"), u16::to_be_bytes),
            encode_utf16(&crlf_text, u16::to_le_bytes),
            encode_utf16(expected, u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(expected), "{bytes:?}");
        }
        assert_eq!(decode(b"a\rb\n".to_vec()).as_deref(), Ok("a\rb\n"), "a lone CR is preserved");
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    }

    #[test]
    fn rejects_invalid_text_with_line_number() {
        assert_eq!(decode(b"a\nb\nM\xfcller\n".to_vec()), Err(DecodeError::InvalidUtf8 { line: 3 }));
        let utf_32: Vec<u8> = "\u{feff}a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for bytes in [utf_32, b"\xff\xfe".to_vec(), b"\xff\xfea".to_vec(), b"\xff\xfe\x00\xd8a\x00".to_vec()]
        {
            assert_eq!(decode(bytes), Err(DecodeError::InvalidUtf16));
        }
    }
}
