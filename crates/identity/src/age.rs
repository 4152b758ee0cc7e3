//! Single-recipient file encryption in the age format (version 1, X25519). The `age` tool can decrypt these
//! files.
//!
//! Implemented here because the `age` crate would add a second cryptography implementation to the binary. The
//! format is frozen, and tests check interoperability with the `age` tool in both directions.

use aws_lc_rs::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};
use aws_lc_rs::agreement::{PrivateKey, UnparsedPublicKey, X25519, agree};
use aws_lc_rs::error::Unspecified;
use aws_lc_rs::{hmac, rand};
use base64::Engine;
use base64::engine::general_purpose::STANDARD_NO_PAD;

use crate::secret_bytes::hkdf;

const VERSION_LINE: &str = "age-encryption.org/v1";
const STANZA_TYPE: &str = "X25519";
const WRAP_KEY_LABEL: &[u8] = b"age-encryption.org/v1/X25519";
/// Lengths in bytes of the file key and of the nonce that starts the payload.
const FILE_KEY_LEN: usize = 16;
const FILE_NONCE_LEN: usize = 16;
/// The payload is encrypted in chunks of this many bytes, each followed by an authentication tag.
const CHUNK_LEN: usize = 64 * 1024;
const TAG_LEN: usize = 16;
/// Maximum header size; large enough for many recipients.
const MAX_HEADER_BYTES: usize = 64 * 1024;

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AgeError {
    #[error("the file is not in the age format")]
    NotAge,
    #[error("the file was encrypted for another key")]
    WrongKey,
    #[error("the file is damaged or truncated")]
    Corrupt,
    /// The system's random number generator failed, or the recipient is not a valid key.
    #[error("encryption failed")]
    EncryptionFailed,
}

impl From<Unspecified> for AgeError {
    fn from(_: Unspecified) -> Self {
        Self::Corrupt
    }
}

fn cipher(key: &[u8; 32]) -> Result<LessSafeKey, Unspecified> {
    Ok(LessSafeKey::new(UnboundKey::new(&CHACHA20_POLY1305, key)?))
}

fn random_bytes<const N: usize>() -> Result<[u8; N], Unspecified> {
    let mut bytes = [0; N];
    rand::fill(&mut bytes)?;
    Ok(bytes)
}

/// Computes the X25519 shared secret from one side's secret key and the other side's public key.
fn shared_secret(secret: &[u8; 32], public_key: &[u8]) -> Result<Vec<u8>, Unspecified> {
    let key = PrivateKey::from_private_key(&X25519, secret).map_err(|_| Unspecified)?;
    agree(&key, UnparsedPublicKey::new(&X25519, public_key), Unspecified, |shared| Ok(shared.to_vec()))
}

pub(crate) fn public_key(secret: &[u8; 32]) -> Result<[u8; 32], Unspecified> {
    let key = PrivateKey::from_private_key(&X25519, secret).map_err(|_| Unspecified)?;
    let public_key = key.compute_public_key().map_err(|_| Unspecified)?;
    public_key.as_ref().try_into().map_err(|_| Unspecified)
}

/// Encrypts `content` so that only the recipient's secret key can decrypt it.
pub(crate) fn encrypt(content: &[u8], recipient: &[u8; 32]) -> Result<Vec<u8>, Unspecified> {
    let file_key: [u8; FILE_KEY_LEN] = random_bytes()?;
    let ephemeral_secret: [u8; 32] = random_bytes()?;
    let ephemeral_key = public_key(&ephemeral_secret)?;
    let salt = [&ephemeral_key[..], recipient].concat();
    let wrap_key = hkdf(&salt, &shared_secret(&ephemeral_secret, recipient)?, WRAP_KEY_LABEL);
    let mut body = file_key.to_vec();
    let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
    cipher(&wrap_key)?.seal_in_place_append_tag(nonce, Aad::empty(), &mut body)?;
    let ephemeral_key = STANDARD_NO_PAD.encode(ephemeral_key);
    let body = STANDARD_NO_PAD.encode(body);
    let header = format!("{VERSION_LINE}\n-> {STANZA_TYPE} {ephemeral_key}\n{body}\n---");
    let mac = STANDARD_NO_PAD.encode(hmac::sign(&mac_key(&file_key), header.as_bytes()));

    let nonce: [u8; FILE_NONCE_LEN] = random_bytes()?;
    let key = cipher(&hkdf(&nonce, &file_key, b"payload"))?;
    let mut file = format!("{header} {mac}\n").into_bytes();
    file.reserve(FILE_NONCE_LEN + content.len() + TAG_LEN * (content.len() / CHUNK_LEN + 1));
    file.extend_from_slice(&nonce);
    let mut chunks = content.chunks(CHUNK_LEN).peekable();
    let mut counter = 0;
    loop {
        let chunk = chunks.next().unwrap_or_default();
        let is_last = chunks.peek().is_none();
        let start = file.len();
        file.extend_from_slice(chunk);
        let tag =
            key.seal_in_place_separate_tag(chunk_nonce(counter, is_last), Aad::empty(), &mut file[start..]);
        file.extend_from_slice(tag?.as_ref());
        if is_last {
            return Ok(file);
        }
        counter += 1;
    }
}

/// Decrypts a file that was encrypted for this secret key.
pub(crate) fn decrypt(file: &[u8], secret: &[u8; 32]) -> Result<Vec<u8>, AgeError> {
    let head = &file[..file.len().min(MAX_HEADER_BYTES)];
    if !head.starts_with(VERSION_LINE.as_bytes()) {
        return Err(AgeError::NotAge);
    }
    let header_end = head.windows(5).position(|bytes| bytes == b"\n--- ").ok_or(AgeError::Corrupt)?;
    let (header, rest) = file.split_at(header_end + 4);
    let line_end = rest.iter().position(|byte| *byte == b'\n').ok_or(AgeError::Corrupt)?;
    let stored_mac = STANDARD_NO_PAD.decode(&rest[1..line_end]).map_err(|_| AgeError::Corrupt)?;
    let text = std::str::from_utf8(header).map_err(|_| AgeError::Corrupt)?;
    let file_key = unwrap_file_key(text, secret)?;
    hmac::verify(&mac_key(&file_key), header, &stored_mac).map_err(|_| AgeError::Corrupt)?;

    let payload = &rest[line_end + 1..];
    let (nonce, mut ciphertext) = payload.split_at_checked(FILE_NONCE_LEN).ok_or(AgeError::Corrupt)?;
    let key = cipher(&hkdf(nonce, &file_key, b"payload"))?;
    let mut content = Vec::with_capacity(ciphertext.len());
    let mut counter = 0;
    loop {
        let (chunk, remaining) = ciphertext.split_at(ciphertext.len().min(CHUNK_LEN + TAG_LEN));
        let is_last = remaining.is_empty();
        let mut chunk = chunk.to_vec();
        let plaintext = key.open_in_place(chunk_nonce(counter, is_last), Aad::empty(), &mut chunk)?;
        // Only an empty file may end with an empty chunk.
        if plaintext.is_empty() && counter > 0 {
            return Err(AgeError::Corrupt);
        }
        content.extend_from_slice(plaintext);
        if is_last {
            return Ok(content);
        }
        ciphertext = remaining;
        counter += 1;
    }
}

/// Finds the header stanza for this secret key and decrypts the file key from it.
fn unwrap_file_key(header: &str, secret: &[u8; 32]) -> Result<[u8; FILE_KEY_LEN], AgeError> {
    let recipient = public_key(secret)?;
    let mut lines = header.lines();
    while let Some(line) = lines.next() {
        let Some(ephemeral_key) = line.strip_prefix("-> X25519 ") else { continue };
        let ephemeral_key = STANDARD_NO_PAD.decode(ephemeral_key).map_err(|_| AgeError::Corrupt)?;
        let mut body =
            lines.next().and_then(|body| STANDARD_NO_PAD.decode(body).ok()).ok_or(AgeError::Corrupt)?;
        let salt = [&ephemeral_key[..], &recipient].concat();
        let wrap_key = hkdf(&salt, &shared_secret(secret, &ephemeral_key)?, WRAP_KEY_LABEL);
        let nonce = Nonce::assume_unique_for_key([0; NONCE_LEN]);
        if let Ok(key) = cipher(&wrap_key)?.open_in_place(nonce, Aad::empty(), &mut body) {
            return <[u8; FILE_KEY_LEN]>::try_from(&*key).map_err(|_| AgeError::Corrupt);
        }
    }
    Err(AgeError::WrongKey)
}

fn mac_key(file_key: &[u8]) -> hmac::Key {
    hmac::Key::new(hmac::HMAC_SHA256, &hkdf(b"", file_key, b"header"))
}

/// Builds a chunk's nonce: an 11-byte big-endian counter followed by a last-chunk flag.
fn chunk_nonce(counter: u64, is_last: bool) -> Nonce {
    let mut bytes = [0; NONCE_LEN];
    bytes[3..11].copy_from_slice(&counter.to_be_bytes());
    bytes[11] = u8::from(is_last);
    Nonce::assume_unique_for_key(bytes)
}
