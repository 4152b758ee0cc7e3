//! Recognizes Temps's own keys and tokens in a file, so that they are never packed.

use std::collections::BTreeSet;
use std::sync::LazyLock;

use regex::bytes::Regex;

use crate::text_file;

/// Larger files are not examined. The files in which Temps saves keys and tokens have a few hundred bytes.
pub(super) const MAX_FILE_BYTES: u64 = 16 << 10;
/// A secret with fewer different characters is a placeholder, such as `xxx…`. A random one has about 30.
const MIN_DISTINCT_CHARACTERS: usize = 16;

/// The formats of `identity/token.rs` and `identity/recovery.rs`. The groups are a token's kind, its secret,
/// and a recovery key's secret.
static CREDENTIAL: LazyLock<Regex> = LazyLock::new(|| {
    let token = r"temps(join|code|session)?1\.[\w-]{43}\.([\w-]{43})";
    let key = r"(?:AGE-SECRET-KEY-1|age-secret-key-1)([[:alnum:]]{58})";
    Regex::new(&format!("(?-u){token}|{key}")).expect("the pattern should be valid")
});

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Credential {
    RecoveryKey,
    ApiToken,
    JoinToken,
    /// A code for setting a password, or the secret of a browser session.
    SignInSecret,
}

impl Credential {
    /// Returns the first complete key or token in a file's contents.
    pub(super) fn find(contents: &[u8]) -> Option<Self> {
        // `>` writes UTF-16 in Windows PowerShell.
        let is_utf16 = matches!(contents, [0xff, 0xfe, ..] | [0xfe, 0xff, ..]);
        let decoded = is_utf16.then(|| text_file::normalize_encoding(contents.to_vec()).ok()).flatten();
        CREDENTIAL.captures_iter(decoded.as_deref().unwrap_or(contents)).find_map(|groups| {
            let group = |index| groups.get(index).map(|group| group.as_bytes());
            let (credential, secret) = match (group(1), group(2)) {
                (_, None) => (Self::RecoveryKey, group(3)?),
                (None, Some(secret)) => (Self::ApiToken, secret),
                (Some(b"join"), Some(secret)) => (Self::JoinToken, secret),
                (Some(_), Some(secret)) => (Self::SignInSecret, secret),
            };
            (BTreeSet::from_iter(secret).len() >= MIN_DISTINCT_CHARACTERS).then_some(credential)
        })
    }

    #[must_use]
    pub fn describe(self) -> &'static str {
        match self {
            Self::RecoveryKey => "a recovery key",
            Self::ApiToken => "a Temps API token",
            Self::JoinToken => "a Temps join token",
            Self::SignInSecret => "a Temps sign-in secret",
        }
    }
}
