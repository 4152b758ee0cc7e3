//! Encrypts ("seals") secrets stored in the replicated log, such as certificate keys, so that a copy of the
//! log does not reveal them.
//!
//! The encryption key is derived from the cluster's CA key. Every node has the CA key, but it is never
//! written to the log.

use std::fmt;

use aws_lc_rs::aead::{AES_256_GCM, Aad, NONCE_LEN, Nonce, RandomizedNonceKey};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::model::{Redacted, VolumeKeyId};

use crate::{NodeIdentity, secret_bytes};

/// Version prefix of encrypted secrets.
const FORMAT_PREFIX: &str = "v1:";

/// Purpose label for encrypting certificate keys. Labels are the cipher's associated data, so they must never
/// change.
pub const CERT_KEY_PURPOSE: &str = "the key of a certificate";
/// Purpose label for encrypting the ACME account.
pub const ACME_PURPOSE: &str = "the account with a server of ACME";
/// Purpose label for encrypting the key of a rotated CA.
pub const CA_KEY_PURPOSE: &str = "the key of a certificate authority";
/// Purpose label for encrypting notification channel secrets.
pub const CHANNEL_PURPOSE: &str = "the secret of a notification";
/// Purpose label for encrypting DNS provider credentials.
pub const DNS_PURPOSE: &str = "the credentials for records of DNS";

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{purpose} cannot be decrypted: it is damaged, or was encrypted by another cluster")]
pub struct SealError {
    purpose: &'static str,
}

/// Encrypts and decrypts secrets with a key that all nodes of a cluster share.
#[derive(Clone)]
pub struct Seal {
    key: [u8; 32],
}

impl fmt::Debug for Seal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Seal")
    }
}

impl Seal {
    /// Derives the cluster's encryption key from the CA key.
    #[must_use]
    pub fn from_identity(identity: &NodeIdentity) -> Self {
        Self::from_ca_key(&identity.ca_key_pem)
    }

    #[must_use]
    pub fn from_ca_key(key_pem: &str) -> Self {
        Self { key: secret_bytes::hkdf(b"temps seal", key_pem.as_bytes(), b"v1") }
    }

    /// Derives secret bytes for `purpose`. The result is the same on every node and cannot be guessed outside
    /// the cluster.
    #[must_use]
    pub fn derive(&self, purpose: &str) -> [u8; 32] {
        secret_bytes::hmac(&self.key, purpose)
    }

    /// Derives a password for the restic repositories that hold volume backups. The result for a given `key`
    /// must never change, or existing backups could no longer be opened.
    #[must_use]
    pub fn volume_password(&self, key: VolumeKeyId) -> String {
        let suffix = if key == 0 { String::new() } else { format!(", key {key}") };
        hex::encode(self.derive(&format!("the backups of volumes{suffix}")))
    }

    /// Encrypts `secret`. It can only be decrypted with the same `purpose`.
    ///
    /// # Errors
    /// [`SealError`] if the system's random number generator fails.
    pub fn seal(&self, purpose: &'static str, secret: &str) -> Result<Redacted, SealError> {
        let ciphertext = self.seal_bytes(purpose, secret.into()).ok_or(SealError { purpose })?;
        Ok(Redacted(format!("{FORMAT_PREFIX}{}", STANDARD.encode(ciphertext))))
    }

    /// Decrypts a secret that [`Seal::seal`] encrypted.
    ///
    /// # Errors
    /// [`SealError`] if the value was not encrypted by this cluster for this purpose.
    pub fn open(&self, purpose: &'static str, ciphertext: &Redacted) -> Result<String, SealError> {
        let seal_error = || SealError { purpose };
        let text = ciphertext.0.strip_prefix(FORMAT_PREFIX).ok_or_else(seal_error)?;
        let bytes = STANDARD.decode(text).map_err(|_| seal_error())?;
        String::from_utf8(self.open_bytes(purpose, bytes).ok_or_else(seal_error)?).map_err(|_| seal_error())
    }

    /// Encrypts `bytes`, and returns a random nonce, the ciphertext and its tag. Returns `None` if the
    /// system's random number generator fails.
    #[must_use]
    pub fn seal_bytes(&self, purpose: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, &self.key).ok()?;
        let (nonce, tag) = key.seal_in_place_separate_tag(Aad::from(purpose.as_bytes()), &mut bytes).ok()?;
        Some([&nonce.as_ref()[..], &bytes, tag.as_ref()].concat())
    }

    /// Decrypts the output of [`Seal::seal_bytes`]. Returns `None` if it is damaged, or was sealed by another
    /// cluster or for another purpose.
    #[must_use]
    pub fn open_bytes(&self, purpose: &str, mut bytes: Vec<u8>) -> Option<Vec<u8>> {
        let key = RandomizedNonceKey::new(&AES_256_GCM, &self.key).ok()?;
        let nonce = Nonce::try_assume_unique_for_key(bytes.get(..NONCE_LEN)?).ok()?;
        Some(key.open_in_place(nonce, Aad::from(purpose.as_bytes()), &mut bytes[NONCE_LEN..]).ok()?.to_vec())
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::{NodeId, Redacted};

    use super::Seal;
    use crate::NodeIdentity;

    fn new_cluster_seal() -> Seal {
        Seal::from_identity(&NodeIdentity::bootstrap("test", NodeId(1)).unwrap())
    }

    #[test]
    fn decrypts_only_with_same_purpose_and_cluster() {
        let cluster_seal = new_cluster_seal();
        let ciphertext = cluster_seal.seal("a key", "secret é").unwrap();
        assert!(!ciphertext.0.contains("secret"));
        assert_ne!(
            cluster_seal.seal("a key", "secret é").unwrap(),
            ciphertext,
            "equal secrets must have different ciphertexts"
        );
        assert_eq!(cluster_seal.open("a key", &ciphertext).as_deref(), Ok("secret é"));
        assert!(cluster_seal.open("an account", &ciphertext).is_err());
        assert!(new_cluster_seal().open("a key", &ciphertext).is_err());
        for invalid_text in
            ["", "v1:", "v1:AAAA", "v1:%%", "v2:AAAA", &format!("{}A", ciphertext.0), &ciphertext.0[..30]]
        {
            let error = cluster_seal.open("a key", &Redacted(invalid_text.to_owned())).unwrap_err();
            assert!(error.to_string().starts_with("a key cannot be decrypted"), "{invalid_text}");
        }
        let mut tampered_text = ciphertext.0.clone();
        tampered_text.replace_range(20..21, if &tampered_text[20..21] == "A" { "B" } else { "A" });
        assert!(cluster_seal.open("a key", &Redacted(tampered_text)).is_err());
    }
}
