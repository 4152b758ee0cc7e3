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
use record::{LOG, META, SNAPSHOT};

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
    let mut next_index = last_purged.map_or(0, |id| id.index + 1);
    let mut gap_error = None;
    let mut format_error = None;
    records.scan(LOG, &[], |key, entry: LogEntry, _| {
        if let EntryPayload::Normal(shared_entry) = &entry.payload
            && shared_entry.0.version > LOG_FORMAT
        {
            format_error = Some(RecordError::newer_log_format(
                format!("log entry {next_index}"),
                shared_entry.0.version,
            ));
            return false;
        }
        if key != next_index.to_be_bytes() || entry.log_id.index != next_index {
            gap_error = Some(format!(
                "log entry {next_index} is missing; found entry {} instead",
                entry.log_id.index
            ));
            return false;
        }
        next_index += 1;
        true
    })?;
    if let Some(format_error) = format_error {
        return Err(format_error.into());
    }
    gap_error.map_or(Ok(()), |reason| Err(corruption_error(&reason)))
}

/// Calls `visit` with each entry of the log, in order.
pub(crate) fn read_log(disk: &Disk, mut visit: impl FnMut(LogEntry)) -> io::Result<()> {
    disk.scan(LOG, &[], |_, entry, _| {
        visit(entry);
        true
    })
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
    disk.remove_range(&mut batch, LOG, 0_u64.to_be_bytes(), u64::MAX.to_be_bytes());
    snapshot::put(disk, &mut batch, meta, data);
    disk.put(&mut batch, META, PURGED_KEY, &meta.last_log_id);
    disk.put(&mut batch, META, COMMITTED_KEY, &meta.last_log_id);
    disk.put(&mut batch, META, VOTE_KEY, vote);
    disk.write_durable(batch)
}

fn corruption_error(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}
