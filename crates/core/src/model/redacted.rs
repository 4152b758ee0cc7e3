//! A string that must not appear in logs.

use std::fmt;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// Precedes the Base64 form of a secret file that is not text. U+FFFF is reserved for such internal use.
const BINARY_PREFIX: &str = "\u{ffff}base64:";

/// A value that must not be printed, such as the value of an environment variable.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Redacted(pub String);

impl Redacted {
    /// Stores the content of a secret file. Text is stored unchanged, so that older versions can read it.
    #[must_use]
    pub fn from_file_content(content: Vec<u8>) -> Self {
        let bytes = match String::from_utf8(content) {
            Ok(text) if !text.starts_with(BINARY_PREFIX) => return Self(text),
            Ok(text) => text.into_bytes(),
            Err(error) => error.into_bytes(),
        };
        Self(format!("{BINARY_PREFIX}{}", STANDARD.encode(bytes)))
    }

    /// Reverses [`Self::from_file_content`].
    #[must_use]
    pub fn file_content(&self) -> Vec<u8> {
        let decoded = self.0.strip_prefix(BINARY_PREFIX).and_then(|text| STANDARD.decode(text).ok());
        decoded.unwrap_or_else(|| self.0.as_bytes().to_vec())
    }

    pub(crate) fn is_binary(&self) -> bool {
        self.0.starts_with(BINARY_PREFIX)
    }
}

impl fmt::Debug for Redacted {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

#[cfg(test)]
mod tests {
    use super::Redacted;

    #[test]
    fn file_content_survives_unchanged() {
        for content in [&b""[..], b"text\r\n", b"\xfe\xed\xfe\xed\0\0", "\u{ffff}base64:AAAA".as_bytes()] {
            assert_eq!(Redacted::from_file_content(content.to_vec()).file_content(), content);
        }
        assert_eq!(Redacted::from_file_content(b"text\n".to_vec()).0, "text\n");
    }
}
