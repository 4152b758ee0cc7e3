//! Runs openraft's storage test suite, plus tests for corruption and reopening.

mod damage;
mod encrypted;
mod full;
mod large;
#[path = "../../tests/group/small_disk.rs"]
mod small_disk;

use std::io;
use std::path::Path;
use std::sync::Arc;

use openraft::alias::LeaderIdOf;
use openraft::entry::RaftEntry;
use openraft::errors::ErrorSource;
use openraft::storage::{IOFlushed, RaftLogStorage, RaftLogStorageExt};
use openraft::testing::log::{StoreBuilder, Suite};
use openraft::{RaftLogReader, StorageError};
use tempfile::TempDir;

use super::record::{LOG, META, SNAPSHOT};
use super::{Database, LogStore, SnapshotStore, StoreKey, StoreOwner};
use crate::failed_entries::{Applier, FailedEntries};
use crate::state_machine::{AppliedState, StateMachine};
use crate::types::{LogEntry, LogId, SnapshotMeta, TypeConfig, Vote};

fn open(path: &Path, node: u64) -> io::Result<(Arc<Database>, StoreOwner)> {
    super::open(path, node, &StoreKey::derive("test"))
}

struct Builder;

impl StoreBuilder<TypeConfig, LogStore, StateMachine, TempDir> for Builder {
    async fn build(&self) -> Result<(TempDir, LogStore, StateMachine), StorageError<TypeConfig>> {
        let directory = tempfile::tempdir().expect("a temporary directory");
        let (disk, _) = open(&directory.path().join("raft"), 0).map_err(|e| storage_error(&e))?;
        let snapshots = SnapshotStore::new(Arc::clone(&disk));
        let entries =
            FailedEntries::open(directory.path(), Applier::default()).map_err(|e| storage_error(&e))?;
        let state = Arc::new(AppliedState::new(Arc::new(entries)));
        let machine = StateMachine::load(snapshots, state).map_err(|e| storage_error(&e))?;
        Ok((directory, LogStore::load(disk).map_err(|e| storage_error(&e))?, machine))
    }
}

fn storage_error(error: &io::Error) -> StorageError<TypeConfig> {
    StorageError::read(openraft::impls::BoxedErrorSource::from_string(error))
}

#[tokio::test(flavor = "multi_thread")]
async fn passes_openraft_storage_suite() {
    Suite::test_all(Builder).await.unwrap();
}

fn log_id(term: u64, index: u64) -> LogId {
    LogId::new(LeaderIdOf::<TypeConfig> { term, node_id: 1 }, index)
}

fn blank_entries(indexes: std::ops::Range<u64>) -> Vec<LogEntry> {
    indexes.map(|index| LogEntry::new_blank(log_id(1, index))).collect()
}

async fn populate_store(path: &Path) {
    let (disk, _) = open(path, 1).unwrap();
    let mut log = LogStore::load(disk).unwrap();
    log.save_vote(&Vote::new_committed(1, 1)).await.unwrap();
    log.blocking_append(blank_entries(0..10)).await.unwrap();
    log.save_committed(Some(log_id(1, 7))).await.unwrap();
}

#[tokio::test]
async fn reopened_store_retains_all_data() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    populate_store(&path).await;
    let owner = {
        let (disk, owner) = open(&path, 1).unwrap();
        let mut log = LogStore::load(disk).unwrap();
        assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(1, 1)));
        assert_eq!(log.read_committed().await.unwrap(), Some(log_id(1, 7)));
        assert_eq!(log.try_get_log_entries(..).await.unwrap().len(), 10);
        log.purge(log_id(1, 4)).await.unwrap();
        log.truncate_after(Some(log_id(1, 8))).await.unwrap();
        owner
    };
    let (disk, reopened_owner) = open(&path, 1).unwrap();
    assert_eq!(reopened_owner, owner);
    let mut log = LogStore::load(disk).unwrap();
    let state = log.get_log_state().await.unwrap();
    assert_eq!((state.last_purged_log_id, state.last_log_id), (Some(log_id(1, 4)), Some(log_id(1, 8))));
    let indexes: Vec<u64> =
        log.try_get_log_entries(..).await.unwrap().iter().map(|e| e.log_id.index).collect();
    assert_eq!(indexes, [5, 6, 7, 8]);
}

#[tokio::test]
async fn error_identifies_corrupt_record() {
    let cases: [(&str, Vec<u8>, &str); 3] = [
        (LOG, 6_u64.to_be_bytes().to_vec(), "log entry 6 is damaged"),
        (META, b"vote".to_vec(), "\"vote\" is damaged"),
        (META, b"owner".to_vec(), "\"owner\" is damaged"),
    ];
    for (family, key, expected) in cases {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("raft");
        populate_store(&path).await;
        let (disk, _) = open(&path, 1).unwrap();
        disk.corrupt(family, &key, 12);
        drop(disk);
        let error = open(&path, 1).map(|_| ()).unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::InvalidData);
        assert!(error.to_string().contains(expected), "{error}");
    }
}

#[tokio::test]
async fn error_identifies_corrupt_snapshot() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    let (disk, _) = open(&path, 1).unwrap();
    let snapshots = SnapshotStore::new(Arc::clone(&disk));
    snapshots.save(&SnapshotMeta::default(), &[7; 100]).unwrap();
    disk.corrupt(SNAPSHOT, b"data", 50);
    assert!(snapshots.load().is_err());
    drop((snapshots, disk));
    let error = open(&path, 1).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("snapshot record \"data\" is damaged"), "{error}");
}

#[tokio::test]
async fn rejects_corrupt_write_ahead_log() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    populate_store(&path).await;
    let paths = std::fs::read_dir(&path).unwrap().map(|entry| entry.unwrap().path());
    let wal = paths
        .filter(|file| file.extension().is_some_and(|e| e == "log"))
        .max_by_key(|file| std::fs::metadata(file).unwrap().len());
    let wal = wal.unwrap();
    let mut bytes = std::fs::read(&wal).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 0x01;
    std::fs::write(&wal, bytes).unwrap();
    let error = open(&path, 1).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("acknowledged writes cannot be read"), "{error}");
}

#[tokio::test]
async fn error_identifies_missing_entry() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    populate_store(&path).await;
    let (disk, _) = open(&path, 1).unwrap();
    let mut batch = rocksdb::WriteBatch::default();
    disk.remove_entries(&mut batch, 3..5);
    disk.write(batch).unwrap();
    {
        let mut log = LogStore::load(Arc::clone(&disk)).unwrap();
        assert!(log.try_get_log_entries(0..9).await.is_err());
    }
    drop(disk);
    let error = open(&path, 1).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("log entry 3 is missing"), "{error}");
}

#[tokio::test]
async fn older_snapshot_never_replaces_newer() {
    let directory = tempfile::tempdir().unwrap();
    let (disk, _) = open(&directory.path().join("raft"), 1).unwrap();
    let snapshots = SnapshotStore::new(disk);
    let meta = |index| SnapshotMeta { last_log_id: Some(log_id(1, index)), ..SnapshotMeta::default() };
    snapshots.save(&meta(20), b"new").unwrap();
    snapshots.save(&meta(10), b"old").unwrap();
    assert_eq!(&snapshots.load().unwrap().unwrap().snapshot.bytes[..], b"new");
}

#[tokio::test]
async fn limits_batch_size_for_large_entries() {
    let directory = tempfile::tempdir().unwrap();
    let (disk, _) = open(&directory.path().join("raft"), 1).unwrap();
    let mut log = LogStore::load(disk).unwrap();
    let large_entry = |index| {
        let entry = temps_core::command::Entry {
            version: 1,
            clock: 0,
            wall_time: 0,
            key: None,
            actor: "x".repeat(700_000),
            command: temps_core::command::Command::CreateProject { name: "shop".to_owned() },
        };
        LogEntry::new_normal(log_id(1, index), crate::types::SharedEntry(Arc::new(entry)))
    };
    log.append((0..4).map(large_entry).collect::<Vec<_>>(), IOFlushed::noop()).await.unwrap();
    assert_eq!(log.limited_get_log_entries(0, 4).await.unwrap().len(), 1);
    assert_eq!(log.try_get_log_entries(0..4).await.unwrap().len(), 4);
    assert!(log.limited_get_log_entries(2, 2).await.unwrap().is_empty());
}

#[tokio::test]
async fn rejects_concurrent_open() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    let (disk, _) = open(&path, 1).unwrap();
    let error = open(&path, 1).map(|_| ()).unwrap_err();
    assert!(error.to_string().contains("locked by another process"), "{error}");
    drop(disk);
    open(&path, 1).unwrap();
}

#[tokio::test]
async fn store_is_readable_only_by_owner() {
    use std::os::unix::fs::PermissionsExt;
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    populate_store(&path).await;
    assert_eq!(std::fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o700);
}
