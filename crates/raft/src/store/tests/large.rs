//! Snapshots that are too large for the write-ahead log.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorageExt;

use super::super::disk::PENDING_SST_FILE;
use super::super::snapshot::MAX_WAL_SNAPSHOT_BYTES;
use super::{LogStore, SnapshotStore, blank_entries, log_id, open};
use crate::types::SnapshotMeta;

const CANARY: &[u8] = b"CANARY-7f3a91";

fn read_files_with_suffix(path: &Path, suffix: &str) -> Vec<Vec<u8>> {
    let paths = fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
    paths
        .filter(|file| file.to_string_lossy().ends_with(suffix))
        .map(|file| fs::read(file).unwrap())
        .collect()
}

#[tokio::test]
async fn large_and_small_snapshots_replace_each_other_without_log_loss() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    for (round, length) in (0..).zip([
        100,
        2 * MAX_WAL_SNAPSHOT_BYTES,
        2 * MAX_WAL_SNAPSHOT_BYTES + 100,
        200,
        2 * MAX_WAL_SNAPSHOT_BYTES,
    ]) {
        let (disk, _) = open(&path, 1).unwrap();
        let snapshots = SnapshotStore::new(Arc::clone(&disk));
        let mut log = LogStore::load(disk).unwrap();
        let meta = SnapshotMeta { last_log_id: Some(log_id(1, 2 * round)), ..SnapshotMeta::default() };
        let data = CANARY.repeat(length / CANARY.len());
        log.blocking_append(blank_entries(2 * round..2 * round + 1)).await.unwrap();
        snapshots.save(&meta, b"one that is only in the write-ahead log").unwrap();
        snapshots.save(&meta, &data).unwrap();
        log.blocking_append(blank_entries(2 * round + 1..2 * round + 2)).await.unwrap();
        drop((log, snapshots));
        assert!(
            read_files_with_suffix(&path, ".log").concat().len() < MAX_WAL_SNAPSHOT_BYTES,
            "the snapshot went through the write-ahead log"
        );
        assert!(
            !read_files_with_suffix(&path, "").concat().windows(CANARY.len()).any(|window| window == CANARY),
            "the snapshot is stored in plaintext"
        );
        fs::write(path.join(PENDING_SST_FILE), "what a crash has cut short").unwrap();

        let (disk, _) = open(&path, 1).unwrap();
        let loaded_snapshot = SnapshotStore::new(Arc::clone(&disk)).load().unwrap().unwrap();
        assert!(loaded_snapshot.meta == meta && loaded_snapshot.snapshot.bytes == data, "round {round}");
        let entries = LogStore::load(disk).unwrap().try_get_log_entries(..).await.unwrap();
        assert_eq!(entries.len() as u64, 2 * round + 2);
        assert!(!path.join(PENDING_SST_FILE).exists());
    }
}
