//! Tests a disk that fills up while the store is writing.

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::super::snapshot::MAX_WAL_SNAPSHOT_BYTES;
use super::super::{LogStore, SnapshotStore};
use super::small_disk::SmallDisk;
use super::{blank_entries, log_id, open};
use crate::types::{SnapshotMeta, Vote};

#[derive(Debug, Default, PartialEq, Eq)]
struct AckedWrites {
    term: u64,
    entries: u64,
    snapshot: u64,
}

/// Writes votes, entries and snapshots until the disk is full.
async fn write_until_full(path: &Path, acked: &mut AckedWrites) -> io::Result<()> {
    let (disk, _) = open(path, 1)?;
    let snapshots = SnapshotStore::new(Arc::clone(&disk));
    let mut log = LogStore::load(disk)?;
    loop {
        log.save_vote(&Vote::new_committed(acked.term + 1, 1)).await?;
        acked.term += 1;
        log.blocking_append(blank_entries(acked.entries..acked.entries + 50)).await?;
        acked.entries += 50;
        let last_log_id = Some(log_id(1, acked.entries - 1));
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        // Use random bytes, because the data is compressed before it is written.
        let length = if acked.term.is_multiple_of(2) { MAX_WAL_SNAPSHOT_BYTES + 1 } else { 300_000 };
        let mut noise = vec![0; length];
        StdRng::seed_from_u64(acked.term).fill_bytes(&mut noise);
        snapshots.save(&meta, &noise)?;
        acked.snapshot = acked.entries;
    }
}

async fn assert_writes_persisted(path: &Path, acked: &AckedWrites) {
    let (disk, _) = open(path, 1).unwrap();
    let snapshot = SnapshotStore::new(Arc::clone(&disk)).load().unwrap();
    let index_after_snapshot =
        snapshot.and_then(|snapshot| snapshot.meta.last_log_id).map_or(0, |last| last.index + 1);
    let mut log = LogStore::load(disk).unwrap();
    let entries = log.try_get_log_entries(..).await.unwrap().len() as u64;
    let term = log.read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term);
    // A failed write may still have been persisted.
    assert!(
        term >= acked.term && entries >= acked.entries && index_after_snapshot >= acked.snapshot,
        "term {term}, {entries} entries, snapshot end {index_after_snapshot}; acknowledged: {acked:?}"
    );
}

#[tokio::test]
#[ignore = "needs root"]
async fn full_disk_loses_no_acknowledged_writes() {
    let directory = tempfile::tempdir().unwrap();
    let disk = SmallDisk::mount(directory.path(), 48);
    let path = directory.path().join("raft");
    let mut acked = AckedWrites::default();
    for round in 0..4 {
        disk.fill(round * 3_456_789);
        // Restarting neither fixes the error nor damages the store.
        for _ in 0..3 {
            let error = write_until_full(&path, &mut acked).await.unwrap_err().to_string();
            assert!(error.contains("No space left on device"), "{error}");
        }
        disk.remove_filler();
        assert_writes_persisted(&path, &acked).await;
    }
    assert!(acked.snapshot > 0, "{acked:?}");
}
