//! Text as people, editors, Windows and spreadsheets save it.
//!
//! It may be UTF-8 with or without a byte-order mark, or UTF-16. The result has line feeds only.

use std::io::{Error, ErrorKind, Result};
use std::path::Path;

use crate::Directory;

/// Why a file cannot be read as text.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotText {
    /// Something in it is not UTF-8, such as an umlaut in an older code page of Windows.
    #[error("it is not text in UTF-8: line {line} has other bytes; save the file as UTF-8")]
    Utf8 {
        /// The number of the first such line, from 1.
        line: usize,
    },
    /// It says that it is UTF-16 or UTF-32, and cannot be read as UTF-16.
    #[error("it is not text in UTF-8")]
    Wide,
}

/// Reads a text file.
///
/// # Errors
/// Those of reading, and [`ErrorKind::InvalidData`] with [`NotText`] where it is no text.
pub fn read(path: &Path) -> Result<String> {
    decode(std::fs::read(path)?).map_err(|why| Error::new(ErrorKind::InvalidData, why))
}

/// Reads a text file of a project, of at most `limit` bytes.
///
/// # Errors
/// Those of [`Directory::read`], and [`ErrorKind::InvalidData`] with [`NotText`] where it is no text.
pub fn read_in(directory: &Directory, path: &str, limit: u64) -> Result<String> {
    decode(directory.read(path, limit)?).map_err(|why| Error::new(ErrorKind::InvalidData, why))
}

/// The text of a file's bytes.
///
/// # Errors
/// [`NotText`] where they are none.
pub fn decode(bytes: Vec<u8>) -> std::result::Result<String, NotText> {
    let text = String::from_utf8(unmarked(bytes)?).map_err(|e| {
        let good = &e.as_bytes()[..e.utf8_error().valid_up_to()];
        NotText::Utf8 { line: 1 + good.iter().filter(|byte| **byte == b'\n').count() }
    })?;
    if !text.contains('\r') {
        return Ok(text);
    }
    let text = text.replace("\r\n", "\n");
    // Without any line feed, lines end as they did on old Macs. Elsewhere a carriage return is content.
    Ok(if text.contains('\n') { text } else { text.replace('\r', "\n") })
}

/// The bytes without a byte-order mark, and UTF-16 as UTF-8; all others as they are.
pub(crate) fn unmarked(bytes: Vec<u8>) -> std::result::Result<Vec<u8>, NotText> {
    let wide = |content: &[u8], unit: fn([u8; 2]) -> u16| {
        let (pairs, rest) = content.as_chunks::<2>();
        let text: std::result::Result<String, _> =
            char::decode_utf16(pairs.iter().map(|pair| unit(*pair))).collect();
        match text {
            // A character of UTF-32 would be one of UTF-16 and a NUL.
            Ok(text) if rest.is_empty() && !text.is_empty() && !text.contains('\0') => Ok(text.into_bytes()),
            Ok(_) | Err(_) => Err(NotText::Wide),
        }
    };
    match bytes.as_slice() {
        [0xef, 0xbb, 0xbf, rest @ ..] => Ok(rest.to_vec()),
        [0xff, 0xfe, rest @ ..] => wide(rest, u16::from_le_bytes),
        [0xfe, 0xff, rest @ ..] => wide(rest, u16::from_be_bytes),
        // Without a mark: text begins with a letter, and its other half is a NUL, which no text has.
        [1..=0x7f, 0, ..] => wide(&bytes, u16::from_le_bytes),
        [0, 1..=0x7f, ..] => wide(&bytes, u16::from_be_bytes),
        _ => Ok(bytes),
    }
}

#[cfg(test)]
mod tests {
    use super::{NotText, decode};

    #[test]
    fn however_a_text_is_saved_it_is_the_same_text() {
        let clean = "[a]\nb = \"ä🦀\"\n\n";
        let windows = clean.replace('\n', "\r\n");
        let units = |text: &str, bytes: fn(u16) -> [u8; 2]| -> Vec<u8> {
            text.encode_utf16().flat_map(bytes).collect()
        };
        for bytes in [
            clean.as_bytes().to_vec(),
            windows.as_bytes().to_vec(),
            clean.replace('\n', "\r").into_bytes(),
            format!("\u{feff}{windows}").into_bytes(),
            units(&format!("\u{feff}{windows}"), u16::to_le_bytes),
            units(&format!("\u{feff}{clean}"), u16::to_be_bytes),
            units(&windows, u16::to_le_bytes),
            units(clean, u16::to_be_bytes),
        ] {
            assert_eq!(decode(bytes.clone()).as_deref(), Ok(clean), "{bytes:?}");
        }
        assert_eq!(decode(b"a\rb\n".to_vec()).as_deref(), Ok("a\rb\n"), "content stays as it is");
        assert_eq!(decode(Vec::new()).as_deref(), Ok(""));
    }

    #[test]
    fn what_is_no_text_is_refused_with_its_line() {
        assert_eq!(decode(b"a\nb\nM\xfcller\n".to_vec()), Err(NotText::Utf8 { line: 3 }));
        let utf_32: Vec<u8> = "\u{feff}a\n".chars().flat_map(|c| u32::from(c).to_le_bytes()).collect();
        for bytes in [utf_32, b"\xff\xfe".to_vec(), b"\xff\xfea".to_vec(), b"\xff\xfe\x00\xd8a\x00".to_vec()]
        {
            assert_eq!(decode(bytes), Err(NotText::Wide));
        }
    }
}
