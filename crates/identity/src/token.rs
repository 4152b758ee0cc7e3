//! Bearer tokens: API tokens, join tokens, one-time codes and session secrets.
//!
//! A token contains the fingerprint of the cluster's CA, so even the first connection is verified. Only the
//! holder knows the secret part; the cluster stores its hash.

use std::fmt;
use std::str::FromStr;

use base64::Engine;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use sha2::{Digest, Sha256};
use subtle::ConstantTimeEq;

use crate::secret_bytes;

/// SHA-256 of a cluster's CA certificate in DER.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Fingerprint(pub [u8; 32]);

impl fmt::Display for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&URL_SAFE_NO_PAD.encode(self.0))
    }
}

impl FromStr for Fingerprint {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        decode_part(text.trim())
            .map(Self)
            .ok_or("a fingerprint has 43 characters; was it truncated when copied?")
    }
}

impl fmt::Debug for Fingerprint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum TokenError {
    /// The text does not start with the expected prefix.
    #[error("the token must start with \"{expected}.\"")]
    WrongPrefix { expected: &'static str },
    /// The text is a different kind of token.
    #[error("expected {expected}, but got {found}")]
    WrongKind { found: &'static str, expected: &'static str },
    /// The token does not have exactly three parts.
    #[error("the token must have three parts separated by dots, but has {0}. Was it truncated when copied?")]
    PartCount(usize),
    /// A part is not 32 bytes in URL-safe base64.
    #[error("the token's {0} is damaged. Was it truncated when copied?")]
    Malformed(&'static str),
}

#[derive(Clone, PartialEq, Eq)]
struct Parts {
    fingerprint: Fingerprint,
    secret: [u8; 32],
}

impl Parts {
    fn parse(text: &str, kind: &'static str) -> Result<Self, TokenError> {
        let parts: Vec<&str> = text.trim().split('.').collect();
        let [prefix, fingerprint, secret] = parts[..] else {
            return Err(if parts[0] == kind {
                TokenError::PartCount(parts.len())
            } else {
                TokenError::WrongPrefix { expected: kind }
            });
        };
        match (kind_name(prefix), kind_name(kind)) {
            _ if prefix == kind => {}
            (Some(found), Some(expected)) => return Err(TokenError::WrongKind { found, expected }),
            _ => return Err(TokenError::WrongPrefix { expected: kind }),
        }
        Ok(Self {
            fingerprint: Fingerprint(decode_part(fingerprint).ok_or(TokenError::Malformed("fingerprint"))?),
            secret: decode_part(secret).ok_or(TokenError::Malformed("secret"))?,
        })
    }

    fn reveal(&self, kind: &str) -> String {
        format!("{kind}.{}.{}", self.fingerprint, URL_SAFE_NO_PAD.encode(self.secret))
    }

    fn hash(&self) -> String {
        hex::encode(Sha256::digest(self.secret))
    }
}

/// Returns a description of the token kind that uses this prefix.
fn kind_name(prefix: &str) -> Option<&'static str> {
    Some(match prefix {
        ApiToken::PREFIX => "an API token",
        JoinToken::PREFIX => "a join token",
        CodeSecret::PREFIX => "a code for setting a password",
        SessionSecret::PREFIX => "a session secret",
        _ => return None,
    })
}

fn decode_part(text: &str) -> Option<[u8; 32]> {
    URL_SAFE_NO_PAD.decode(text).ok()?.try_into().ok()
}

macro_rules! token {
    ($(#[$doc:meta])* $name:ident, $prefix:literal) => {
        $(#[$doc])*
        #[derive(Clone, PartialEq, Eq)]
        pub struct $name(Parts);

        impl $name {
            const PREFIX: &'static str = $prefix;

            #[must_use]
            pub fn random(cluster: Fingerprint) -> Self {
                Self(Parts { fingerprint: cluster, secret: secret_bytes::random() })
            }

            /// Derives a token from `context`. The result is the same on every retry and on every node that
            /// has `key`, and cannot be computed without `key`.
            #[must_use]
            pub fn derived(cluster: Fingerprint, key: &[u8], context: &str) -> Self {
                let secret = secret_bytes::hmac(key, &format!("{} {context}", Self::PREFIX));
                Self(Parts { fingerprint: cluster, secret })
            }

            /// Returns the CA fingerprint of the token's cluster.
            #[must_use]
            pub fn fingerprint(&self) -> Fingerprint {
                self.0.fingerprint
            }

            /// Returns a copy of the token with the same secret, pinned to another CA of the same cluster.
            #[must_use]
            pub fn with_fingerprint(&self, cluster: Fingerprint) -> Self {
                Self(Parts { fingerprint: cluster, ..self.0.clone() })
            }

            /// Returns the hex SHA-256 of the secret, which is what the cluster stores.
            #[must_use]
            pub fn hash(&self) -> String {
                self.0.hash()
            }

            /// Returns the token as text for the user. Never log it.
            #[must_use]
            pub fn reveal(&self) -> String {
                self.0.reveal(Self::PREFIX)
            }
        }

        impl FromStr for $name {
            type Err = TokenError;

            fn from_str(text: &str) -> Result<Self, TokenError> {
                Parts::parse(text, Self::PREFIX).map(Self)
            }
        }

        impl fmt::Debug for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str("***")
            }
        }
    };
}

token!(
    /// Authenticates a user or program to the API.
    ApiToken,
    "temps1"
);
token!(
    /// Authorizes a machine to join the cluster.
    JoinToken,
    "tempsjoin1"
);
token!(
    /// One-time code for setting a password.
    CodeSecret,
    "tempscode1"
);
token!(
    /// Identifies the browser session of a signed-in user.
    SessionSecret,
    "tempssession1"
);

/// The CLI sends the secret of its session like any other token.
impl From<SessionSecret> for ApiToken {
    fn from(secret: SessionSecret) -> Self {
        Self(secret.0)
    }
}

/// Compares two hashes in constant time.
#[must_use]
pub fn hashes_equal(a: &str, b: &str) -> bool {
    a.as_bytes().ct_eq(b.as_bytes()).into()
}

#[cfg(test)]
mod tests {
    use super::{ApiToken, Fingerprint, JoinToken, TokenError, hashes_equal};

    const CLUSTER: Fingerprint = Fingerprint([7; 32]);

    #[test]
    fn token_round_trips_through_text() {
        let token = ApiToken::random(CLUSTER);
        let parsed_token: ApiToken = format!(" {}\n", token.reveal()).parse().unwrap();
        assert_eq!(parsed_token, token);
        assert_eq!(parsed_token.fingerprint(), CLUSTER);
        assert!(hashes_equal(&parsed_token.hash(), &token.hash()));
        assert!(!hashes_equal(&parsed_token.hash(), &ApiToken::random(CLUSTER).hash()));
        assert!(token.reveal().starts_with("temps1."));
        assert!(JoinToken::random(CLUSTER).reveal().starts_with("tempsjoin1."));
    }

    #[test]
    fn debug_output_redacts_token() {
        let token = JoinToken::random(CLUSTER);
        assert_eq!(format!("{token:?}"), "***");
        assert_eq!(format!("{:?}", Some(ApiToken::random(CLUSTER))), "Some(***)");
    }

    #[test]
    fn derived_token_depends_on_key_context_and_kind() {
        let token = ApiToken::derived(CLUSTER, b"key", "t1/k");
        assert_eq!(token, ApiToken::derived(CLUSTER, b"key", "t1/k"));
        assert_ne!(token, ApiToken::derived(CLUSTER, b"key", "t1/l"));
        assert_ne!(token, ApiToken::derived(CLUSTER, b"other", "t1/k"));
        assert_ne!(token.hash(), JoinToken::derived(CLUSTER, b"key", "t1/k").hash());
    }

    #[test]
    fn reports_why_token_is_invalid() {
        let valid_token = ApiToken::random(CLUSTER).reveal();
        let (head, secret) = valid_token.rsplit_once('.').unwrap();
        let cases = [
            (String::new(), TokenError::WrongPrefix { expected: "temps1" }),
            ("hello".to_owned(), TokenError::WrongPrefix { expected: "temps1" }),
            ("a.b.c".to_owned(), TokenError::WrongPrefix { expected: "temps1" }),
            (head.to_owned(), TokenError::PartCount(2)),
            (format!("{valid_token}.x"), TokenError::PartCount(4)),
            (valid_token[..valid_token.len() - 1].to_owned(), TokenError::Malformed("secret")),
            (format!("{head}.{secret}A"), TokenError::Malformed("secret")),
            (format!("{head}.{}", "é".repeat(20)), TokenError::Malformed("secret")),
            (format!("temps1.AAAA.{secret}"), TokenError::Malformed("fingerprint")),
            (
                JoinToken::random(CLUSTER).reveal(),
                TokenError::WrongKind { found: "a join token", expected: "an API token" },
            ),
        ];
        for (text, expected) in cases {
            assert_eq!(text.parse::<ApiToken>(), Err(expected), "{text:?}");
        }
    }
}
