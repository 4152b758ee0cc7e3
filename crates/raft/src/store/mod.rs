//! A node's persistent storage: the log, the vote and the latest snapshot.
//!
//! This module does not interpret entries or state.

mod cipher;
mod disk;
mod framing;
mod log;
mod record;
mod snapshot;
mod sync;
mod sync_marker;
mod tail_cache;

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::EntryPayload;
use rocksdb::WriteBatch;
use temps_core::command::LOG_FORMAT;

use crate::types::{LogId, SnapshotMeta, Vote};
use disk::{Disk, Records};
use record::{META, SNAPSHOT};

pub(crate) use crate::types::LogEntry;
pub use cipher::StoreKey;
pub(crate) use disk::Disk as Database;
pub(crate) use log::LogStore;
pub(crate) use record::RecordError;
pub(crate) use snapshot::SnapshotStore;

#[cfg(test)]
mod tests;

const OWNER_KEY: &[u8] = b"owner";
const VOTE_KEY: &[u8] = b"vote";
const COMMITTED_KEY: &[u8] = b"committed";
const PURGED_KEY: &[u8] = b"purged";

/// Identifies a store and the node that owns it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub(crate) struct StoreOwner {
    pub(crate) node: u64,
    /// A random ID generated when the store was created.
    pub(crate) store: u64,
}

/// Opens or creates the store of `node` at `path`, and verifies every record in it.
///
/// This detects a damaged record at startup, instead of weeks later when a follower needs the record.
pub(crate) fn open(path: &Path, node: u64, key: &StoreKey) -> io::Result<(Arc<Database>, StoreOwner)> {
    let (disk, owner) = Disk::open(path, key, verify_records)?;
    let owner = owner.map_or_else(|| create_owner(&disk, node), Ok)?;
    disk.encrypt_existing()?;
    Ok((Arc::new(disk), owner))
}

/// Verifies all records and returns the store's owner, or `None` if the store is new.
fn verify_records(records: &Records) -> io::Result<Option<StoreOwner>> {
    let record_count = records.verify_checksums(META)? + records.verify_checksums(SNAPSHOT)?;
    let owner = records.get::<StoreOwner>(META, OWNER_KEY)?;
    if owner.is_none() && record_count > 0 {
        return Err(corruption_error("the store's owner record is missing"));
    }
    check_log(records)?;
    Ok(owner)
}

fn create_owner(disk: &Disk, node: u64) -> io::Result<StoreOwner> {
    let owner = StoreOwner { node, store: rand::random() };
    let mut batch = WriteBatch::default();
    disk.put(&mut batch, META, OWNER_KEY, &owner);
    disk.write_durable(batch)?;
    Ok(owner)
}

/// Checks that every log entry decodes and that the log has no gaps.
fn check_log(records: &Records) -> io::Result<()> {
    let last_purged: Option<LogId> = records.get(META, PURGED_KEY)?;
    let first_index = last_purged.map_or(0, |id| id.index + 1);
    for (index, record) in (first_index..).zip(records.log_entries(&[])) {
        let (key, entry, _) = record?;
        if let EntryPayload::Normal(shared_entry) = &entry.payload
            && shared_entry.0.version > LOG_FORMAT
        {
            return Err(
                RecordError::newer_log_format(format!("log entry {index}"), shared_entry.0.version).into()
            );
        }
        if *key != index.to_be_bytes() || entry.log_id.index != index {
            let reason = format!("log entry {index} is missing; found entry {} instead", entry.log_id.index);
            return Err(corruption_error(&reason));
        }
    }
    Ok(())
}

/// Returns this node's last vote.
pub(crate) fn read_vote(disk: &Disk) -> io::Result<Option<Vote>> {
    disk.get(META, VOTE_KEY)
}

/// Durably replaces the log, snapshot and vote.
pub(crate) fn replace_contents(
    disk: &Disk,
    (meta, data): (&SnapshotMeta, &[u8]),
    vote: &Vote,
) -> io::Result<()> {
    let mut batch = WriteBatch::default();
    disk.remove_entries(&mut batch, 0..u64::MAX);
    snapshot::put(disk, &mut batch, meta, data);
    disk.put(&mut batch, META, PURGED_KEY, &meta.last_log_id);
    disk.put(&mut batch, META, COMMITTED_KEY, &meta.last_log_id);
    disk.put(&mut batch, META, VOTE_KEY, vote);
    disk.write_durable(batch)
}

fn corruption_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
