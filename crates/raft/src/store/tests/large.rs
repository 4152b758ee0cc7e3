//! Snapshots that are too large for the write-ahead log.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::RaftLogStorageExt;
use temps_core::version::SECRETS;

use super::super::disk::UNFINISHED;
use super::super::snapshot::SMALL;
use super::{LogStore, Snapshots, blanks, id, open};
use crate::types::SnapshotMeta;

const TEXT: &[u8] = b"CANARY-7f3a91";

fn files(path: &Path, ending: &str) -> Vec<Vec<u8>> {
    let all = fs::read_dir(path).unwrap().map(|file| file.unwrap().path());
    all.filter(|file| file.to_string_lossy().ends_with(ending)).map(|file| fs::read(file).unwrap()).collect()
}

#[tokio::test]
async fn large_and_small_snapshots_replace_each_other_and_the_log_stays_whole() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    for (round, length) in (0..).zip([100, 2 * SMALL, 2 * SMALL + 100, 200, 2 * SMALL]) {
        let (disk, _) = open(&path, 1).unwrap();
        let snapshots = Snapshots::new(Arc::clone(&disk));
        snapshots.note_version(SECRETS).unwrap();
        let mut log = LogStore::load(disk).unwrap();
        let meta = SnapshotMeta { last_log_id: Some(id(1, 2 * round)), ..SnapshotMeta::default() };
        let data = TEXT.repeat(length / TEXT.len());
        log.blocking_append(blanks(2 * round..2 * round + 1)).await.unwrap();
        snapshots.save(&meta, b"one that is only in the write-ahead log").unwrap();
        snapshots.save(&meta, &data).unwrap();
        log.blocking_append(blanks(2 * round + 1..2 * round + 2)).await.unwrap();
        drop((log, snapshots));
        assert!(files(&path, ".log").concat().len() < SMALL, "entries had to wait for the snapshot");
        assert!(!files(&path, "").concat().windows(TEXT.len()).any(|part| part == TEXT), "it is in clear");
        fs::write(path.join(UNFINISHED), "what a crash has cut short").unwrap();

        let (disk, _) = open(&path, 1).unwrap();
        let found = Snapshots::new(Arc::clone(&disk)).load().unwrap().unwrap();
        assert!(found.meta == meta && found.snapshot.bytes == data, "round {round}");
        let entries = LogStore::load(disk).unwrap().try_get_log_entries(..).await.unwrap();
        assert_eq!(entries.len() as u64, 2 * round + 2);
        assert!(!path.join(UNFINISHED).exists());
    }
}
