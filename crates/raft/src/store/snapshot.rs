//! Stores the latest snapshot atomically, and never replaces it with an older one.

use std::io;
use std::sync::Arc;

use openraft::Snapshot as RaftSnapshot;
use parking_lot::Mutex;
use rocksdb::WriteBatch;
use temps_wire::codec;

use super::corruption_error;
use super::disk::Disk;
use super::record::SNAPSHOT;
use crate::types::{Snapshot, SnapshotMeta};

const META_KEY: &[u8] = b"about";
const DATA_KEY: &[u8] = b"data";
/// Maximum size of a snapshot written through the write-ahead log. A larger snapshot would delay log appends.
pub(super) const MAX_WAL_SNAPSHOT_BYTES: usize = 1024 * 1024;

/// Storage for the latest snapshot. Clones share the same storage.
#[derive(Clone)]
pub(crate) struct SnapshotStore {
    disk: Arc<Disk>,
    /// Prevents a race between a locally built snapshot and one installed from the leader.
    lock: Arc<Mutex<()>>,
}

impl SnapshotStore {
    pub(crate) fn new(disk: Arc<Disk>) -> Self {
        Self { disk, lock: Arc::new(Mutex::new(())) }
    }

    pub(crate) fn load(&self) -> io::Result<Option<Snapshot>> {
        let _guard = self.lock.lock();
        let Some(meta) = self.disk.get::<SnapshotMeta>(SNAPSHOT, META_KEY)? else { return Ok(None) };
        match self.disk.get_bytes(SNAPSHOT, DATA_KEY)? {
            None => Err(corruption_error("the snapshot data is missing")),
            Some(data) => Ok(Some(RaftSnapshot { meta, snapshot: data.into() })),
        }
    }

    /// Saves a snapshot durably. This call blocks.
    pub(crate) fn save(&self, meta: &SnapshotMeta, data: &[u8]) -> io::Result<()> {
        let _guard = self.lock.lock();
        let stored_meta: Option<SnapshotMeta> = self.disk.get(SNAPSHOT, META_KEY)?;
        if stored_meta.is_some_and(|stored_meta| stored_meta.last_log_id > meta.last_log_id) {
            return Ok(());
        }
        if data.len() > MAX_WAL_SNAPSHOT_BYTES {
            return self.disk.ingest_table(SNAPSHOT, &[(META_KEY, &codec::encode(meta)), (DATA_KEY, data)]);
        }
        let mut batch = WriteBatch::default();
        put(&self.disk, &mut batch, meta, data);
        self.disk.write_durable(batch)
    }
}

/// Adds a snapshot to a RocksDB write batch.
pub(super) fn put(disk: &Disk, batch: &mut WriteBatch, meta: &SnapshotMeta, data: &[u8]) {
    disk.put(batch, SNAPSHOT, META_KEY, meta);
    disk.put_bytes(batch, SNAPSHOT, DATA_KEY, data);
}
