//! The on-disk record format: a format version, a checksum and the payload.
//!
//! Encrypted records use the same framing, so a build without encryption reports them as too new instead of
//! damaged.
//!
//! The checksum also covers the column family and key, so a record found under the wrong key counts as
//! damaged.

use std::borrow::Cow;

use sha2::{Digest, Sha256};
use temps_core::command::LOG_FORMAT;

use super::cipher::StoreKey;

/// Format of plaintext records.
const PLAINTEXT_FORMAT: u8 = 1;
/// Format version of encrypted records. This is the newest supported version; a store with a newer one is
/// refused.
const ENCRYPTED_FORMAT: u8 = 2;
/// Length of the truncated SHA-256, which is enough to detect accidental corruption.
const CHECKSUM_LEN: usize = 8;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum RecordError {
    /// The record's bytes differ from those written.
    #[error("{record} is damaged: {reason}")]
    Damaged {
        /// Human-readable name of the record.
        record: String,
        reason: String,
    },
    /// The record was written by a newer version.
    #[error("{record} has {kind} {found}, but this version only supports up to {supported}")]
    NewerVersion {
        /// Human-readable name of the record.
        record: String,
        /// Which format is too new: the record format or the log format.
        kind: &'static str,
        found: u16,
        /// The newest version that this build supports.
        supported: u16,
    },
}

impl RecordError {
    /// Returns the error for a record whose log format, `found`, is newer than this build supports.
    pub(crate) fn newer_log_format(record: String, found: u16) -> Self {
        Self::NewerVersion { record, kind: "log format", found, supported: LOG_FORMAT }
    }
}

impl From<RecordError> for std::io::Error {
    fn from(error: RecordError) -> Self {
        Self::new(std::io::ErrorKind::InvalidData, error)
    }
}

/// Encrypts and frames `bytes` for storage under `key` in column family `family`.
pub(crate) fn encode(family: &str, key: &[u8], bytes: &[u8], cipher: &StoreKey) -> Vec<u8> {
    frame_record(ENCRYPTED_FORMAT, family, key, &cipher.encrypt(&associated_data(family, key), bytes))
}

/// Frames `bytes` with a checksum only.
pub(crate) fn encode_plain(family: &str, key: &[u8], bytes: &[u8]) -> Vec<u8> {
    frame_record(PLAINTEXT_FORMAT, family, key, bytes)
}

fn frame_record(format: u8, family: &str, key: &[u8], bytes: &[u8]) -> Vec<u8> {
    let mut record = Vec::with_capacity(1 + CHECKSUM_LEN + bytes.len());
    record.push(format);
    record.extend_from_slice(&checksum(format, family, key, bytes));
    record.extend_from_slice(bytes);
    record
}

pub(crate) fn is_encrypted(record: &[u8]) -> bool {
    record.first() == Some(&ENCRYPTED_FORMAT)
}

/// Verifies a stored record and returns its decrypted payload.
pub(crate) fn decode<'a>(
    family: &str,
    key: &[u8],
    record: &'a [u8],
    cipher: Option<&StoreKey>,
) -> Result<Cow<'a, [u8]>, RecordError> {
    let damaged_error =
        |reason: &str| RecordError::Damaged { record: name(family, key), reason: reason.to_owned() };
    let (format, rest) = record.split_first().ok_or_else(|| damaged_error("the record is empty"))?;
    let (stored_checksum, bytes) =
        rest.split_at_checked(CHECKSUM_LEN).ok_or_else(|| damaged_error("the record is truncated"))?;
    if stored_checksum != checksum(*format, family, key, bytes) {
        return Err(damaged_error("the checksum does not match"));
    }
    if *format > ENCRYPTED_FORMAT {
        return Err(RecordError::NewerVersion {
            record: name(family, key),
            kind: "format",
            found: (*format).into(),
            supported: ENCRYPTED_FORMAT.into(),
        });
    }
    if *format == PLAINTEXT_FORMAT {
        return Ok(Cow::Borrowed(bytes));
    }
    let plaintext = cipher.and_then(|cipher| cipher.decrypt(&associated_data(family, key), bytes));
    plaintext
        .map(Cow::Owned)
        .ok_or_else(|| damaged_error("the record was encrypted with the key of another node"))
}

/// Returns a human-readable name for a record.
pub(crate) fn name(family: &str, key: &[u8]) -> String {
    match <[u8; 8]>::try_from(key) {
        Ok(index) if family == LOG => format!("log entry {}", u64::from_be_bytes(index)),
        Ok(_) | Err(_) => format!("{family} record {:?}", String::from_utf8_lossy(key)),
    }
}

/// Returns the associated data that binds an encrypted record to its column family and key.
fn associated_data(family: &str, key: &[u8]) -> Vec<u8> {
    [family.as_bytes(), b"/", key].concat()
}

fn checksum(format: u8, family: &str, key: &[u8], bytes: &[u8]) -> [u8; CHECKSUM_LEN] {
    let mut hash = Sha256::new();
    hash.update([format]);
    for part in [family.as_bytes(), key] {
        hash.update((part.len() as u64).to_be_bytes());
        hash.update(part);
    }
    hash.update(bytes);
    let digest = hash.finalize();
    let mut sum = [0; CHECKSUM_LEN];
    sum.copy_from_slice(&digest[..CHECKSUM_LEN]);
    sum
}

/// Column family of log entries, keyed by index.
pub(crate) const LOG: &str = "log";

/// Column family of the vote, the last committed and last purged log IDs, and the store's owner.
pub(crate) const META: &str = "meta";

/// Column family of the latest snapshot.
pub(crate) const SNAPSHOT: &str = "snapshot";

#[cfg(test)]
mod tests {
    use super::{RecordError, StoreKey, decode, encode, encode_plain};

    #[test]
    fn detects_any_flipped_bit_and_names_record() {
        let key = 57_u64.to_be_bytes();
        let cipher = StoreKey::derive("a");
        assert_detects_corruption(&key, &encode_plain("log", &key, b"hello"), None);
        assert_detects_corruption(&key, &encode("log", &key, b"hello", &cipher), Some(&cipher));
    }

    fn assert_detects_corruption(key: &[u8], record: &[u8], cipher: Option<&StoreKey>) {
        assert_eq!(*decode("log", key, record, cipher).unwrap(), *b"hello");
        for offset in 0..record.len() {
            for bit in 0..8 {
                let mut corrupted = record.to_vec();
                corrupted[offset] ^= 1 << bit;
                let error = decode("log", key, &corrupted, cipher).unwrap_err();
                assert!(error.to_string().starts_with("log entry 57 "), "{error}");
            }
        }
        for end in 0..record.len() {
            assert!(decode("log", key, &record[..end], cipher).is_err(), "truncated at {end}");
        }
    }

    #[test]
    fn rejects_record_under_wrong_key() {
        let record = encode_plain("meta", b"vote", b"hello");
        assert!(matches!(decode("meta", b"committed", &record, None), Err(RecordError::Damaged { .. })));
        assert!(matches!(decode("snapshot", b"vote", &record, None), Err(RecordError::Damaged { .. })));
    }

    #[test]
    fn decrypts_only_with_matching_key() {
        let (store_key, wrong_key) = (StoreKey::derive("a"), StoreKey::derive("b"));
        let record = encode("meta", b"vote", b"hello", &store_key);
        assert!(!record.windows(5).any(|bytes| bytes == b"hello"));
        for cipher in [None, Some(&wrong_key)] {
            let reason = decode("meta", b"vote", &record, cipher).unwrap_err().to_string();
            assert!(reason.contains("key of another node"), "{reason}");
        }
    }
}
