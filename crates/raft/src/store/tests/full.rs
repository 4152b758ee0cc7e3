//! A disk that fills up while the store writes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};

use super::super::snapshot::SMALL;
use super::super::{LogStore, Snapshots};
use super::small_disk::SmallDisk;
use super::{blanks, id, open};
use crate::types::{SnapshotMeta, Vote};

/// What was acknowledged.
#[derive(Debug, Default, PartialEq, Eq)]
struct Told {
    term: u64,
    entries: u64,
    snapshot: u64,
}

/// Writes votes, entries and snapshots until the disk is full.
async fn write(path: &Path, told: &mut Told) -> io::Result<()> {
    let (disk, _) = open(path, 1)?;
    let snapshots = Snapshots::new(Arc::clone(&disk));
    let mut log = LogStore::load(disk)?;
    loop {
        log.save_vote(&Vote::new_committed(told.term + 1, 1)).await?;
        told.term += 1;
        log.blocking_append(blanks(told.entries..told.entries + 50)).await?;
        told.entries += 50;
        let last_log_id = Some(id(1, told.entries - 1));
        let meta = SnapshotMeta { last_log_id, ..SnapshotMeta::default() };
        // Noise, as it is packed before it is written.
        let length = if told.term.is_multiple_of(2) { SMALL + 1 } else { 300_000 };
        let noise: Vec<u8> = (0..length).map(|_| rand::random()).collect();
        snapshots.save(&meta, &noise)?;
        told.snapshot = told.entries;
    }
}

async fn check(path: &Path, told: &Told) {
    let (disk, _) = open(path, 1).unwrap();
    let snapshot = Snapshots::new(Arc::clone(&disk)).load().unwrap();
    let of = snapshot.and_then(|found| found.meta.last_log_id).map_or(0, |last| last.index + 1);
    let mut log = LogStore::load(disk).unwrap();
    let entries = log.try_get_log_entries(..).await.unwrap().len() as u64;
    let term = log.read_vote().await.unwrap().map_or(0, |vote| vote.leader_id.term);
    // A write that failed may be there all the same.
    assert!(
        term >= told.term && entries >= told.entries && of >= told.snapshot,
        "{term}, {entries} and {of} of {told:?}"
    );
}

#[tokio::test]
async fn a_full_disk_loses_nothing_that_was_acknowledged() {
    let directory = tempfile::tempdir().unwrap();
    let test = "a_full_disk_loses_nothing_that_was_acknowledged";
    let Some(disk) = SmallDisk::mount(test, directory.path(), 48) else { return };
    let path = directory.path().join("raft");
    let mut told = Told::default();
    for round in 0..4 {
        disk.fill(round * 3_456_789);
        // Starting again does not help, and does not harm.
        for _ in 0..3 {
            let why = write(&path, &mut told).await.unwrap_err().to_string();
            assert!(why.contains("No space left on device"), "{why}");
        }
        disk.clear();
        check(&path, &told).await;
    }
    assert!(told.snapshot > 0, "{told:?}");
}
