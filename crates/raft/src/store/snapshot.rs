//! The newest snapshot: written whole or not at all, and never replaced by an older one.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use openraft::Snapshot as RaftSnapshot;
use rocksdb::WriteBatch;
use temps_wire::codec;

use super::damaged;
use super::disk::{Disk, SNAPSHOT};
use crate::types::{Snapshot, SnapshotMeta};

const ABOUT: &[u8] = b"about";
const DATA: &[u8] = b"data";
/// Entries of the log wait for a snapshot of at most so many bytes.
pub(super) const SMALL: usize = 1024 * 1024;

/// The place of the newest snapshot. Clones are the same place.
#[derive(Clone)]
pub(crate) struct Snapshots {
    disk: Arc<Disk>,
    /// Keeps a snapshot built here and one installed from the leader from overtaking each other.
    writing: Arc<Mutex<()>>,
}

impl Snapshots {
    /// The snapshots of an opened store.
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Self { disk, writing: Arc::new(Mutex::new(())) }
    }

    /// The newest snapshot.
    pub(crate) fn load(&self) -> io::Result<Option<Snapshot>> {
        let _reading = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(meta) = self.disk.get::<SnapshotMeta>(SNAPSHOT, ABOUT)? else { return Ok(None) };
        match self.disk.get_bytes(SNAPSHOT, DATA)? {
            None => Err(damaged("the data of the snapshot is missing")),
            Some(data) => Ok(Some(RaftSnapshot { meta, snapshot: data.into() })),
        }
    }

    /// To be called before a snapshot is saved that needs this version of entries.
    pub(crate) fn note_version(&self, version: u16) -> io::Result<()> {
        super::note_version(&self.disk, version)
    }

    /// Makes a snapshot durable. Blocks.
    pub(crate) fn save(&self, meta: &SnapshotMeta, data: &[u8]) -> io::Result<()> {
        let _writing = self.writing.lock().unwrap_or_else(PoisonError::into_inner);
        let newest: Option<SnapshotMeta> = self.disk.get(SNAPSHOT, ABOUT)?;
        if newest.is_some_and(|newest| newest.last_log_id > meta.last_log_id) {
            return Ok(());
        }
        if data.len() > SMALL {
            return self.disk.write_table(SNAPSHOT, &[(ABOUT, &codec::encode(meta)), (DATA, data)]);
        }
        let mut batch = WriteBatch::default();
        put(&self.disk, &mut batch, meta, data);
        self.disk.write_durable(batch)
    }
}

/// Adds a snapshot to a batch.
pub(super) fn put(disk: &Disk, batch: &mut WriteBatch, meta: &SnapshotMeta, data: &[u8]) {
    disk.put(batch, SNAPSHOT, ABOUT, meta);
    disk.put_bytes(batch, SNAPSHOT, DATA, data);
}
