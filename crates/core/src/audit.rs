//! Hash chain of the audit log. Each entry stores a hash of its content and of the previous hash, which makes
//! changed, removed and inserted entries detectable.
//!
//! The hash covers, in order: `temps audit 1`, the previous hash, index, wall time, kind, name, address,
//! operation, project, object, outcome and reason. Each field is encoded as text (numbers in decimal),
//! prefixed with its byte length as a big-endian `u64`. A missing field is an empty string.

mod retention;

use sha2::{Digest, Sha256};

use crate::model::{AuditEntry, AuditOutcome, Index};

/// Maximum number of recent entries. These are kept without gaps, so that their hash chain can be verified.
/// At about 300 bytes each, they add 1.5 MB to a snapshot.
pub const MAX_ENTRIES: usize = 5_000;

/// Formats a caller's name and address for [`crate::command::Entry::actor`].
#[must_use]
pub fn format_actor(name: &str, address: Option<&str>) -> String {
    address.map_or_else(|| name.to_owned(), |address| format!("{name}{ADDRESS_SEPARATOR}{address}"))
}

/// Inverse of [`format_actor`]. Names contain no spaces.
pub(crate) fn parse_actor(actor: &str) -> (&str, Option<&str>) {
    actor.rsplit_once(ADDRESS_SEPARATOR).map_or((actor, None), |(name, address)| (name, Some(address)))
}

const ADDRESS_SEPARATOR: &str = " from ";

impl AuditOutcome {
    /// Returns the outcome's label and, for a refusal, the reason.
    #[must_use]
    pub fn label_and_reason(&self) -> (&'static str, &str) {
        match self {
            Self::Done => ("done", ""),
            Self::NoChange => ("no change", ""),
            Self::Refused { reason } => ("refused", reason),
        }
    }
}

/// Computes an entry's hash, in hex, given the hash of the previous entry.
#[must_use]
pub fn hash(prev_hash: &str, entry: &AuditEntry) -> String {
    let AuditEntry {
        index,
        wall_time,
        kind,
        actor,
        address,
        operation,
        project,
        object,
        outcome,
        actor_id: _,
        hash: _,
    } = entry;
    let mut sha = Sha256::new();
    let mut hash_field = |hash_field: &str| {
        sha.update((hash_field.len() as u64).to_be_bytes());
        sha.update(hash_field);
    };
    let (outcome, reason) = outcome.label_and_reason();
    hash_field("temps audit 1");
    hash_field(prev_hash);
    for number in [index, wall_time] {
        hash_field(&number.to_string());
    }
    for part in [kind.as_str(), actor, address.as_deref().unwrap_or_default(), operation] {
        hash_field(part);
    }
    for part in [project.as_deref().unwrap_or_default(), object, outcome, reason] {
        hash_field(part);
    }
    hex::encode(sha.finalize())
}

/// Verifies entries in order, starting from `prev_hash`, and returns the last hash.
///
/// # Errors
/// The index of the first entry whose hash does not match. That entry or an earlier one was altered.
pub fn verify_chain<'a>(
    prev_hash: &str,
    entries: impl IntoIterator<Item = &'a AuditEntry>,
) -> Result<String, Index> {
    let mut last_hash = prev_hash.to_owned();
    for entry in entries {
        if hash(&last_hash, entry) != entry.hash {
            return Err(entry.index);
        }
        last_hash.clone_from(&entry.hash);
    }
    Ok(last_hash)
}
