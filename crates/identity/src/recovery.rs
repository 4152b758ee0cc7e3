//! The cluster's recovery key, which the operator keeps. It decrypts backups and proves that a restore was
//! authorized.
//!
//! It is an `age` key, so the `age` tool can also decrypt backups with it. The cluster stores only two
//! derived keys: the recipient, which encrypts backups, and the verifying key, which checks signatures.

use std::fmt;
use std::str::FromStr;

use aws_lc_rs::signature::{ED25519, Ed25519KeyPair, UnparsedPublicKey};
use bech32::{Bech32, Hrp};

use crate::age::{self, AgeError};
use crate::secret_bytes;

const SECRET_KEY_PREFIX: &str = "age-secret-key-";
const PUBLIC_KEY_PREFIX: &str = "age";

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum KeyError {
    /// The input is the public key instead of the secret key.
    #[error(
        "expected the secret recovery key, but got the public key; the secret key begins with AGE-SECRET-KEY-1"
    )]
    PublicKey,
    /// The input is not a key, or has been altered.
    #[error(
        "invalid recovery key: expected 74 characters beginning with AGE-SECRET-KEY-1. Was it truncated when copied?"
    )]
    Malformed,
}

#[derive(Clone, PartialEq, Eq)]
pub struct RecoverySecret([u8; 32]);

impl fmt::Debug for RecoverySecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

impl RecoverySecret {
    #[must_use]
    pub fn random() -> Self {
        Self(secret_bytes::random())
    }

    /// Returns the key as text for the operator to store. Never log it.
    #[must_use]
    pub fn reveal(&self) -> String {
        encode_key(SECRET_KEY_PREFIX, &self.0).to_uppercase()
    }

    /// Returns the age recipient (`age1…`) that backups are encrypted for.
    #[must_use]
    pub fn recipient(&self) -> String {
        encode_key(PUBLIC_KEY_PREFIX, &age::public_key(&self.0).expect("any 32 bytes are a valid X25519 key"))
    }

    /// Returns the public key that verifies this key's signatures, in hex.
    ///
    /// Although it is a public key, keep it secret: anyone who knows it could forge a backup, because a
    /// backup is accepted as authentic if it contains this value. It cannot be derived from the age recipient
    /// or from a signature.
    #[must_use]
    pub fn verifying_key(&self) -> String {
        use aws_lc_rs::signature::KeyPair;
        hex::encode(self.signing_key().public_key())
    }

    /// Signs `text` and returns the signature in hex.
    #[must_use]
    pub fn sign(&self, text: &str) -> String {
        hex::encode(self.signing_key().sign(text.as_bytes()))
    }

    /// Decrypts a file that was encrypted for this key.
    ///
    /// # Errors
    /// See [`AgeError`].
    pub fn decrypt(&self, file: &[u8]) -> Result<Vec<u8>, AgeError> {
        age::decrypt(file, &self.0)
    }

    /// Derives a separate signing key, so that no key is used for both encryption and signing.
    fn signing_key(&self) -> Ed25519KeyPair {
        let seed = secret_bytes::hkdf(b"temps recovery", &self.0, b"signature");
        Ed25519KeyPair::from_seed_unchecked(&seed).expect("any 32 bytes are a valid Ed25519 seed")
    }
}

impl FromStr for RecoverySecret {
    type Err = KeyError;

    /// Skips the comment lines that `age-keygen` writes before the key.
    fn from_str(text: &str) -> Result<Self, KeyError> {
        let mut lines = text.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#'));
        let text = lines.next().unwrap_or_default();
        match decode_key(SECRET_KEY_PREFIX, text) {
            Some(secret) => Ok(Self(secret)),
            None if decode_key(PUBLIC_KEY_PREFIX, text).is_some() => Err(KeyError::PublicKey),
            None => Err(KeyError::Malformed),
        }
    }
}

/// Encrypts `content` so that only the recipient's secret key can decrypt it.
///
/// # Errors
/// [`AgeError::EncryptionFailed`] if `recipient` is not a valid public key.
pub fn encrypt(content: &[u8], recipient: &str) -> Result<Vec<u8>, AgeError> {
    let recipient = decode_key(PUBLIC_KEY_PREFIX, recipient).ok_or(AgeError::EncryptionFailed)?;
    age::encrypt(content, &recipient).map_err(|_| AgeError::EncryptionFailed)
}

/// Returns whether `signature` is a valid signature of `text` for the public key `verifier`.
#[must_use]
pub fn verify_signature(verifier: &str, text: &str, signature: &str) -> bool {
    let (Ok(key), Ok(signature)) = (hex::decode(verifier), hex::decode(signature)) else { return false };
    UnparsedPublicKey::new(&ED25519, key).verify(text.as_bytes(), &signature).is_ok()
}

fn encode_key(prefix: &'static str, key: &[u8; 32]) -> String {
    bech32::encode::<Bech32>(Hrp::parse_unchecked(prefix), key)
        .expect("a 32-byte key fits in a bech32 string")
}

fn decode_key(prefix: &str, text: &str) -> Option<[u8; 32]> {
    let (hrp, bytes) = bech32::decode(text).ok()?;
    (hrp.to_lowercase() == prefix).then(|| bytes.try_into().ok()).flatten()
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::process::{Command, Stdio};

    use super::{AgeError, KeyError, RecoverySecret, encrypt, verify_signature};

    /// A secret key generated by `age-keygen`, and its recipient.
    const KEY: &str = "AGE-SECRET-KEY-1GFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPYYSJZGFPQ4EGAEX";
    const RECIPIENT: &str = "age1zvkyg2lqzraa2lnjvqej32nkuu0ues2s82hzrye869xeexvn73equnujwj";

    #[test]
    fn keys_use_age_format() {
        let known_key: RecoverySecret = KEY.parse().unwrap();
        assert_eq!(known_key.recipient(), RECIPIENT);
        assert_eq!(known_key.reveal(), KEY);
        let secret = RecoverySecret::random();
        let file = format!("# created: today\n# public key: {}\n{}\n", secret.recipient(), secret.reveal());
        assert_eq!(file.parse(), Ok(secret.clone()));
        assert_eq!(secret.recipient().parse::<RecoverySecret>(), Err(KeyError::PublicKey));
        for text in ["", "temps1.a.b", &KEY[..70], &KEY.replace("GFPQ4", "GFPQ5")] {
            assert_eq!(text.parse::<RecoverySecret>(), Err(KeyError::Malformed), "{text}");
        }
        assert_eq!(format!("{secret:?}"), "***");
    }

    #[test]
    fn decrypts_only_intact_file_with_matching_key() {
        let (secret, other_secret) = (RecoverySecret::random(), RecoverySecret::random());
        for length in [0, 1, 65_535, 65_536, 65_537, 200_000] {
            let content: Vec<u8> = (0..length).map(|n: u32| n.to_le_bytes()[0]).collect();
            let file = encrypt(&content, &secret.recipient()).unwrap();
            assert_eq!(secret.decrypt(&file).as_deref(), Ok(&*content), "{length}");
            assert_eq!(other_secret.decrypt(&file), Err(AgeError::WrongKey));
            for removed_bytes in [1, 16, 17, 65_552] {
                assert!(
                    secret.decrypt(&file[..file.len().saturating_sub(removed_bytes)]).is_err(),
                    "length {length}, {removed_bytes} bytes removed"
                );
            }
            for index in [0, 30, 100, 150, 180, file.len() - 1] {
                let mut corrupt_file = file.clone();
                corrupt_file[index] ^= 1;
                assert!(secret.decrypt(&corrupt_file).is_err(), "length {length}, byte {index} flipped");
            }
        }
        assert_eq!(secret.decrypt(b"PK\x03\x04"), Err(AgeError::NotAge));
        assert_eq!(encrypt(b"x", "age1nobody"), Err(AgeError::EncryptionFailed));
    }

    #[test]
    #[ignore = "needs age"]
    fn interoperates_with_age_tool() {
        let (secret, dir) = (RecoverySecret::random(), tempfile::tempdir().unwrap());
        let key_path = dir.path().join("key");
        std::fs::write(&key_path, secret.reveal() + "\n").unwrap();
        let run_age = |arguments: &[&str], input: &[u8]| {
            let mut age = Command::new("age")
                .args(arguments)
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .expect("age is installed");
            let (mut stdin, input) = (age.stdin.take().unwrap(), input.to_vec());
            let writer = std::thread::spawn(move || stdin.write_all(&input));
            let output = age.wait_with_output().unwrap();
            writer.join().unwrap().unwrap();
            assert!(output.status.success());
            output.stdout
        };
        let content = vec![7; 150_000];
        let file = encrypt(&content, &secret.recipient()).unwrap();
        assert_eq!(run_age(&["-d", "-i", key_path.to_str().unwrap()], &file), content);
        let age_output = run_age(&["-r", &secret.recipient()], &content);
        assert_eq!(secret.decrypt(&age_output), Ok(content));
    }

    #[test]
    fn signature_verifies_only_for_same_key_and_text() {
        let (secret, other_secret) = (RecoverySecret::random(), RecoverySecret::random());
        let signature = secret.sign("era 1");
        assert!(verify_signature(&secret.verifying_key(), "era 1", &signature));
        assert!(!verify_signature(&secret.verifying_key(), "era 2", &signature));
        assert!(!verify_signature(&other_secret.verifying_key(), "era 1", &signature));
        assert!(
            !verify_signature("", "era 1", "") && !verify_signature(&secret.verifying_key(), "era 1", "zz")
        );
    }
}
