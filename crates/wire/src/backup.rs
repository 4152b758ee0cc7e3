//! The backup file format: everything needed to restore a cluster, encrypted with the public recovery key.
//!
//! A backup is a file in the `age` encryption format. It contains a magic line followed by zstd-compressed
//! MessagePack with the cluster state, the CA certificate and the CA key. Images, logs and volumes are not
//! included.
//!
//! Anybody who knows the public recovery key can encrypt such a file. So a backup is accepted only if its
//! state contains the recovery key's verifier, a value that only the cluster and the key's owner know.

use std::collections::BTreeMap;
use std::io::Read;

use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};
use temps_core::command::LOG_FORMAT;
use temps_core::model::{ClusterState, EnvironmentId, Millis, NodeId, ProjectId};
use temps_identity::recovery::{RecoverySecret, encrypt};
use temps_identity::recovery_files::RecoveryFiles;
use temps_identity::seal::Seal;
use temps_identity::{AgeError, ClusterCa};

use crate::codec;

const MAGIC: &[u8] = b"temps backup 1\n";
/// Maximum size of the decompressed cluster state.
const MAX_STATE_BYTES: u64 = 4 << 30;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Backup {
    /// Creation time in Unix milliseconds.
    pub created_at: Millis,
    /// Version of Temps that created the backup.
    pub program_version: String,
    pub ca: ClusterCa,
    pub state: ClusterState,
}

/// The part of a backup that every version can read, whatever the log format of its state.
#[derive(Clone, Debug)]
pub struct BackupHeader {
    /// Creation time in Unix milliseconds.
    pub created_at: Millis,
    pub program_version: String,
    /// The number of recoveries that preceded this backup.
    pub era: u32,
    /// The time at which the recovery key was set, in Unix milliseconds.
    pub key_set_at: Millis,
    pub files: RecoveryFiles,
    log_format: u16,
}

/// What a backup contains, for display. Reading it does not need the large decoder of the whole state.
#[derive(Debug, PartialEq, Eq)]
pub struct BackupSummary {
    /// Creation time in Unix milliseconds.
    pub created_at: Millis,
    pub program_version: String,
    pub domain: String,
    pub node_names: Vec<String>,
    pub project_count: usize,
    pub environment_count: usize,
}

#[derive(Debug, thiserror::Error)]
pub enum BackupError {
    /// `age` encryption or decryption failed.
    #[error("cannot open the backup: {0}")]
    Encryption(#[from] AgeError),
    #[error(
        "backups are encrypted, and this cluster has no recovery key yet; create one with `temps cluster recovery-key`"
    )]
    NoKey,
    #[error("the backup is from another cluster, which was given only the public part of this recovery key")]
    Foreign,
    /// The backup was created by a newer version of Temps.
    #[error("the backup was created by temps {program_version}, but version {} is installed; upgrade to {program_version} or newer", env!("CARGO_PKG_VERSION"))]
    TooNew {
        /// Version of Temps that created the backup.
        program_version: String,
    },
    /// The file decrypts, but its content is not a backup or is corrupt.
    #[error("the file is damaged or is not a temps backup: {0}")]
    Corrupt(String),
}

#[derive(Serialize)]
struct PayloadRef<'a> {
    version: u16,
    #[serde(rename = "taken")]
    created_at_ms: Millis,
    #[serde(rename = "program")]
    temps_version: &'a str,
    ca: &'a str,
    ca_key: &'a str,
    hash: String,
    state: &'a ClusterState,
}

/// The fields that are decoded first, because the rest of the backup may be in a newer format. Later versions
/// must keep these fields.
#[derive(Deserialize)]
struct StoredHeader {
    version: u16,
    taken: Millis,
    program: String,
    ca_key: String,
    state: StoredOrigin,
}

#[derive(Deserialize)]
struct StoredOrigin {
    recovery_key: Option<StoredKey>,
    era: Option<StoredEra>,
}

#[derive(Deserialize)]
struct StoredKey {
    verifier: String,
    set: Millis,
}

#[derive(Deserialize)]
struct StoredEra {
    number: u32,
}

#[derive(Deserialize)]
struct StoredSummary {
    domain: String,
    nodes: BTreeMap<NodeId, StoredNode>,
    projects: BTreeMap<ProjectId, IgnoredAny>,
    environments: BTreeMap<EnvironmentId, IgnoredAny>,
}

#[derive(Deserialize)]
struct StoredNode {
    name: String,
}

#[derive(Deserialize)]
struct Payload<State> {
    #[serde(rename = "taken")]
    created_at_ms: Millis,
    #[serde(rename = "program")]
    temps_version: String,
    ca: String,
    ca_key: String,
    hash: String,
    state: State,
}

impl Backup {
    /// Creates a backup of the cluster state and the cluster's CA. `created_at` is wall-clock time in Unix
    /// milliseconds.
    #[must_use]
    pub fn new(ca: ClusterCa, state: ClusterState, created_at: Millis) -> Self {
        Self { created_at, program_version: env!("CARGO_PKG_VERSION").to_owned(), ca, state }
    }

    /// Encodes the backup and encrypts it for the cluster's own recovery key.
    ///
    /// # Errors
    /// [`BackupError::NoKey`] if the cluster has no recovery key.
    pub fn write_with_recovery_key(&self) -> Result<Vec<u8>, BackupError> {
        self.write(&self.state.recovery_key.as_ref().ok_or(BackupError::NoKey)?.recipient)
    }

    /// Encodes the backup and encrypts it for the public key `recipient`.
    ///
    /// # Errors
    /// [`BackupError`] if `recipient` is not a valid key.
    pub fn write(&self, recipient: &str) -> Result<Vec<u8>, BackupError> {
        let payload = PayloadRef {
            version: self.state.version,
            created_at_ms: self.created_at,
            temps_version: &self.program_version,
            ca: &self.ca.cert_pem,
            ca_key: &self.ca.key_pem,
            hash: self.state.hash(),
            state: &self.state,
        };
        let encoded = codec::encode(&payload);
        // Verify now that the payload decodes, because the encrypted file cannot be checked without the
        // secret key.
        if !codec::decode::<Payload<ClusterState>>(&encoded).is_ok_and(|decoded| decoded.state == self.state)
        {
            return Err(BackupError::Corrupt(
                "the cluster state differs from the original after being encoded and decoded".to_owned(),
            ));
        }
        let mut content = MAGIC.to_vec();
        zstd::stream::copy_encode(&*encoded, &mut content, 0).map_err(|e| corrupt_error(&e))?;
        Ok(encrypt(&content, recipient)?)
    }

    /// Decrypts and decodes a backup, and verifies its origin and the hash of the cluster state.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn read(file: &[u8], key: &RecoverySecret) -> Result<Self, BackupError> {
        let Payload { created_at_ms: created_at, temps_version: program_version, ca, ca_key, hash, state } =
            read_payload::<ClusterState>(file, key)?;
        // Compare hashes only within one Temps version, because other versions may have different fields.
        if program_version == env!("CARGO_PKG_VERSION") && state.hash() != hash {
            return Err(corrupt_error(&"its cluster state does not match the stored hash"));
        }
        Ok(Self { created_at, program_version, ca: ClusterCa { cert_pem: ca, key_pem: ca_key }, state })
    }
}

impl BackupHeader {
    /// Decrypts a backup, and verifies its origin.
    ///
    /// # Errors
    /// See [`BackupError`]. A backup from a newer version of Temps is not an error.
    pub fn read(file: &[u8], key: &RecoverySecret) -> Result<Self, BackupError> {
        open(file, key).map(|(header, _)| header)
    }
}

impl BackupSummary {
    /// Decrypts a backup and verifies its origin. The encryption is authenticated, so any change to the file
    /// is detected. Unlike [`Backup::read`], this does not prove that this version can decode every record.
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn read(file: &[u8], key: &RecoverySecret) -> Result<Self, BackupError> {
        let Payload { created_at_ms, temps_version, state, .. } = read_payload::<StoredSummary>(file, key)?;
        Ok(Self {
            created_at: created_at_ms,
            program_version: temps_version,
            domain: state.domain,
            node_names: state.nodes.into_values().map(|node| node.name).collect(),
            project_count: state.projects.len(),
            environment_count: state.environments.len(),
        })
    }
}

impl From<Backup> for BackupSummary {
    fn from(Backup { created_at, program_version, state, .. }: Backup) -> Self {
        Self {
            created_at,
            program_version,
            domain: state.domain,
            node_names: state.nodes.values().map(|node| node.name.clone()).collect(),
            project_count: state.projects.len(),
            environment_count: state.environments.len(),
        }
    }
}

/// Opens a backup whose log format this version knows, and decodes its state as `State`.
fn read_payload<State: DeserializeOwned>(
    file: &[u8],
    key: &RecoverySecret,
) -> Result<Payload<State>, BackupError> {
    let (header, bytes) = open(file, key)?;
    if header.log_format > LOG_FORMAT {
        return Err(BackupError::TooNew { program_version: header.program_version });
    }
    codec::decode(&bytes).map_err(|e| corrupt_error(&e))
}

/// Decrypts a backup, checks that it contains the verifier of `key`, and returns its header and encoded
/// payload.
fn open(file: &[u8], key: &RecoverySecret) -> Result<(BackupHeader, Vec<u8>), BackupError> {
    let content = key.decrypt(file)?;
    let compressed =
        content.strip_prefix(MAGIC).ok_or_else(|| corrupt_error(&"its header is not recognized"))?;
    let decompress = || zstd::stream::Decoder::new(compressed).map(|reader| reader.take(MAX_STATE_BYTES));
    let verifier = key.verifying_key();
    // Search the stream for the verifier before decompressing it into memory, so that a forged file cannot
    // exhaust memory.
    if !decompress()
        .and_then(|reader| contains(reader, verifier.as_bytes()))
        .map_err(|e| corrupt_error(&e))?
    {
        return Err(BackupError::Foreign);
    }
    let mut bytes = Vec::new();
    decompress().and_then(|mut reader| reader.read_to_end(&mut bytes)).map_err(|e| corrupt_error(&e))?;
    let StoredHeader { version, taken, program, ca_key, state } =
        codec::decode(&bytes).map_err(|e| corrupt_error(&e))?;
    let own_key = state.recovery_key.filter(|stored| stored.verifier.eq_ignore_ascii_case(&verifier));
    let own_key = own_key.ok_or(BackupError::Foreign)?;
    let header = BackupHeader {
        created_at: taken,
        program_version: program,
        era: state.era.map_or(0, |era| era.number),
        key_set_at: own_key.set,
        files: RecoveryFiles::new(Seal::from_ca_key(&ca_key), &own_key.verifier),
        log_format: version,
    };
    Ok((header, bytes))
}

/// Searches a stream in constant memory, ignoring case.
fn contains(mut reader: impl Read, text: &[u8]) -> std::io::Result<bool> {
    let mut buffer = Vec::new();
    while reader.by_ref().take(1 << 16).read_to_end(&mut buffer)? > 0 {
        if buffer.windows(text.len()).any(|window| window.eq_ignore_ascii_case(text)) {
            return Ok(true);
        }
        buffer.drain(..buffer.len().saturating_sub(text.len()));
    }
    Ok(false)
}

fn corrupt_error(error: &dyn std::fmt::Display) -> BackupError {
    BackupError::Corrupt(error.to_string())
}

#[cfg(test)]
mod tests {
    use temps_core::model::{ClusterState, NodeId, RecoveryKey};
    use temps_identity::recovery::{RecoverySecret, encrypt};
    use temps_identity::{AgeError, NodeIdentity};

    use super::{Backup, BackupError, BackupSummary, LOG_FORMAT, MAGIC, contains};

    fn backup(version: u16, key: &RecoverySecret) -> Backup {
        let (recipient, verifier) = (key.recipient(), key.verifying_key());
        let recovery_key = Some(RecoveryKey { recipient, verifier, set_at: 1, set_by: "ada".to_owned() });
        let domain = "example.com".to_owned();
        let state = ClusterState { index: 7, domain, version, recovery_key, ..ClusterState::default() };
        let ca = NodeIdentity::bootstrap("test", NodeId(1)).unwrap().ca();
        Backup { created_at: 9, program_version: env!("CARGO_PKG_VERSION").to_owned(), ca, state }
    }

    #[test]
    fn round_trips_and_rejects_invalid_backups() {
        let key = RecoverySecret::random();
        let original = backup(LOG_FORMAT, &key);
        let file = original.write(&key.recipient()).unwrap();
        assert_eq!(Backup::read(&file, &key).unwrap(), original);
        assert!(
            !file.windows(11).any(|bytes| bytes == b"example.com"),
            "the backup must not contain plaintext"
        );
        for index in (0..file.len()).step_by(97) {
            let mut corrupt_file = file.clone();
            corrupt_file[index] ^= 4;
            assert!(Backup::read(&corrupt_file, &key).is_err(), "byte {index}");
            assert!(BackupSummary::read(&corrupt_file, &key).is_err(), "byte {index}");
        }
        let result = Backup::read(&file, &RecoverySecret::random());
        assert!(matches!(result, Err(BackupError::Encryption(AgeError::WrongKey))));
        for content in [&b"holiday photos"[..], MAGIC, &[MAGIC, b"x"].concat()] {
            let file = encrypt(content, &key.recipient()).unwrap();
            assert!(matches!(Backup::read(&file, &key), Err(BackupError::Corrupt(_))));
        }
        let newer_file = backup(LOG_FORMAT + 1, &key).write(&key.recipient()).unwrap();
        assert!(matches!(Backup::read(&newer_file, &key), Err(BackupError::TooNew { .. })));
        assert!(matches!(BackupSummary::read(&newer_file, &key), Err(BackupError::TooNew { .. })));
    }

    #[test]
    fn public_key_is_not_enough_to_write_a_backup() {
        let key = RecoverySecret::random();
        let foreign = backup(LOG_FORMAT, &RecoverySecret::random());
        let keyless = Backup { state: ClusterState::default(), ..foreign.clone() };
        for forged in [foreign, keyless, backup(LOG_FORMAT + 1, &RecoverySecret::random())] {
            let file = forged.write(&key.recipient()).unwrap();
            assert!(matches!(Backup::read(&file, &key), Err(BackupError::Foreign)));
            assert!(matches!(BackupSummary::read(&file, &key), Err(BackupError::Foreign)));
        }
    }

    #[test]
    fn verifier_is_found_across_the_blocks_of_a_stream() {
        for offset in (1 << 16) - 4..=1 << 16 {
            assert!(contains(&*[vec![0; offset], b"ABC".to_vec()].concat(), b"abc").unwrap(), "{offset}");
        }
    }

    #[test]
    fn backups_of_released_versions_prove_their_origin_and_match_their_summary() {
        for version in ["0.7.0", "0.15.0", "0.16.0", "0.17.0"] {
            let read = |name: &str| std::fs::read(format!("../../tests/released/{version}/{name}")).unwrap();
            let key = String::from_utf8(read("recovery.key")).unwrap().parse().unwrap();
            let backup = Backup::read(&read("backup.age"), &key).unwrap();
            assert_eq!(backup.program_version, version);
            assert_eq!(BackupSummary::read(&read("backup.age"), &key).unwrap(), backup.into());
        }
    }
}
