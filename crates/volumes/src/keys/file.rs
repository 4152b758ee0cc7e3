//! restic's key files. Each has the repository's master key, encrypted with one password.
//!
//! The format is that of "Keys, Encryption and MAC" in restic's design document: scrypt, AES-256-CTR and Poly1305-AES.

use aws_lc_rs::cipher::{AES_128, AES_256, EncryptingKey, EncryptionContext, UnboundCipherKey};
use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{SHA256, digest};
use base64::prelude::{BASE64_STANDARD, Engine};
use jiff::Timestamp;
use poly1305::Poly1305;
use poly1305::universal_hash::KeyInit;
use serde::{Deserialize, Serialize};
use tokio::sync::Semaphore;

/// The scrypt parameters for key files that Temps writes. The cost is low, because Temps's passwords have 256
/// random bits and need no stretching.
const COST: Cost = Cost { n: 128, r: 8, p: 1 };
/// Limits on the scrypt cost of a key file that Temps reads: its memory use, and that times its passes (`p`).
/// restic's own key files use at most 60 MiB, and as many passes as it can compute in half a second. On a busy
/// machine, it may choose little memory and many passes.
const MAX_MEMORY_BYTES: u128 = 64 << 20;
const MAX_WORK_BYTES: u128 = 64 * MAX_MEMORY_BYTES;

/// The key that encrypts all data in one repository.
#[derive(PartialEq, Eq)]
pub(super) struct MasterKey(Vec<u8>);

#[derive(Clone, Serialize, Deserialize)]
pub(super) struct KeyFile {
    created: String,
    /// A label for the key. It is neither encrypted nor authenticated.
    pub(super) username: String,
    hostname: String,
    kdf: String,
    #[serde(flatten)]
    cost: Cost,
    salt: String,
    data: String,
}

/// The parameters of scrypt.
#[derive(Clone, Copy, Serialize, Deserialize)]
struct Cost {
    #[serde(rename = "N")]
    n: u32,
    r: u32,
    p: u32,
}

/// The keys for AES-256, for the MAC's AES-128, and for Poly1305.
struct PasswordKeys([u8; 64]);

/// Returns the name under which a repository stores a file with this content: the content's SHA-256 in hex.
pub(super) fn name_of(content: &[u8]) -> String {
    hex::encode(digest(&SHA256, content))
}

impl MasterKey {
    /// Returns the content of a new key file.
    pub(super) fn to_file(&self, password: &str, username: String) -> Vec<u8> {
        let (salt, nonce) = (rand::random::<[u8; 64]>(), rand::random());
        let encrypt = |keys: PasswordKeys| {
            let ciphertext = keys.apply_cipher(nonce, &self.0)?;
            Some([&nonce[..], &ciphertext, &keys.mac(nonce, &ciphertext)?].concat())
        };
        let data = PasswordKeys::derive(password, &salt, COST).and_then(encrypt);
        let file = KeyFile {
            created: Timestamp::now().to_string(),
            username,
            hostname: "temps".to_owned(),
            kdf: "scrypt".to_owned(),
            cost: COST,
            salt: BASE64_STANDARD.encode(salt),
            data: BASE64_STANDARD.encode(data.expect("the cost and the lengths of the keys are valid")),
        };
        serde_json::to_vec(&file).expect("a key file is valid JSON")
    }
}

impl KeyFile {
    /// Decrypts the master key. Returns `None` if the password is wrong or the file is damaged.
    pub(super) async fn open(&self, password: String) -> Option<MasterKey> {
        // Decrypt one file at a time, because the scrypt parameters that restic chooses need tens of
        // megabytes.
        static ONE_AT_A_TIME: Semaphore = Semaphore::const_new(1);
        let file = self.clone();
        let permit = ONE_AT_A_TIME.acquire().await;
        let decrypt = move || {
            let _permit = permit;
            file.decrypt(&password)
        };
        tokio::task::spawn_blocking(decrypt).await.ok()?
    }

    fn decrypt(&self, password: &str) -> Option<MasterKey> {
        let keys = PasswordKeys::derive(password, &BASE64_STANDARD.decode(&self.salt).ok()?, self.cost)?;
        let data = BASE64_STANDARD.decode(&self.data).ok()?;
        let (nonce, rest) = data.split_first_chunk()?;
        let (ciphertext, mac) = rest.split_last_chunk::<16>()?;
        verify_slices_are_equal(mac, &keys.mac(*nonce, ciphertext)?).ok()?;
        keys.apply_cipher(*nonce, ciphertext).map(MasterKey)
    }
}

impl PasswordKeys {
    fn derive(password: &str, salt: &[u8], Cost { n, r, p }: Cost) -> Option<Self> {
        let memory_bytes = 128 * u128::from(r) * (u128::from(n) + u128::from(p));
        if !n.is_power_of_two()
            || memory_bytes > MAX_MEMORY_BYTES
            || memory_bytes * u128::from(p) > MAX_WORK_BYTES
        {
            return None;
        }
        let mut keys = [0; 64];
        let parameters = scrypt::Params::new(n.ilog2() as u8, r, p).ok()?;
        scrypt::scrypt(password.as_bytes(), salt, &parameters, &mut keys).ok()?;
        Some(Self(keys))
    }

    /// Encrypts or decrypts, which is the same in counter mode.
    fn apply_cipher(&self, nonce: [u8; 16], input: &[u8]) -> Option<Vec<u8>> {
        let key = EncryptingKey::ctr(UnboundCipherKey::new(&AES_256, &self.0[..32]).ok()?).ok()?;
        let mut output = input.to_vec();
        key.less_safe_encrypt(&mut output, EncryptionContext::Iv128(nonce.into())).ok()?;
        Some(output)
    }

    fn mac(&self, mut nonce: [u8; 16], ciphertext: &[u8]) -> Option<[u8; 16]> {
        let key = EncryptingKey::ecb(UnboundCipherKey::new(&AES_128, &self.0[32..48]).ok()?).ok()?;
        key.encrypt(&mut nonce).ok()?;
        let mac = Poly1305::new_from_slice(&[&self.0[48..], &nonce].concat()).ok()?;
        Some(mac.compute_unpadded(ciphertext).into())
    }
}

#[cfg(test)]
mod tests {
    use super::{Cost, KeyFile, MasterKey, PasswordKeys};

    #[test]
    fn accepts_many_passes_over_little_memory() {
        assert!(PasswordKeys::derive("right", b"salt", Cost { n: 16, r: 8, p: 300 }).is_some());
    }

    #[test]
    fn opens_only_intact_files_of_bounded_cost_with_their_password() {
        let content = String::from_utf8(MasterKey(b"master".into()).to_file("right", String::new())).unwrap();
        let open = |content: &str, password| {
            serde_json::from_str::<KeyFile>(content).unwrap().decrypt(password).map(|key| key.0)
        };
        assert_eq!(open(&content, "right").unwrap(), b"master");
        assert_eq!(open(&content, "wrong"), None);
        for (from, to) in [
            (r#""N":128"#, r#""N":0"#),
            (r#""N":128"#, r#""N":2147483648"#),
            (r#""r":8"#, r#""r":0"#),
            (r#""r":8"#, r#""r":4294967295"#),
            (r#""p":1"#, r#""p":60000"#),
            (r#""data":""#, r#""data":"AAAA"#),
            (r#""data":""#, r#""data":"","other":""#),
        ] {
            assert_eq!(open(&content.replace(from, to), "right"), None, "{to}");
        }
    }
}
