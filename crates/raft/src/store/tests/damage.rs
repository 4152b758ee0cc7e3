//! Simulates power failures and disk corruption. The store must either open with every acknowledged write, or
//! refuse to open and leave its files unchanged.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use rocksdb::WriteBatch;

use super::super::{LogStore, SnapshotStore};
use super::{blank_entries, log_id, open};
use crate::store::record::{LOG, META, SNAPSHOT};
use crate::types::{LogId, SnapshotMeta, Vote};

/// Environment variable that sets the distance between corrupted bytes. A value of 1 tests every byte, which
/// is slow.
const CORRUPTION_STEP_VAR: &str = "TEMPS_DAMAGE_STEP";

fn corruption_step(default: usize) -> usize {
    std::env::var(CORRUPTION_STEP_VAR).ok().and_then(|step| step.parse().ok()).unwrap_or(default)
}

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// A copy of the files of a running store.
struct StoreCopy {
    files: Files,
    /// The active write-ahead log.
    active_wal: PathBuf,
    /// Length of the acknowledged prefix of the active write-ahead log, in bytes.
    acknowledged_len: usize,
}

/// The acknowledged data: these log entries, a vote in `TERM`, and a snapshot of `SNAPSHOT_DATA`.
const ENTRY_INDEXES: Range<u64> = 5..40;
const TERM: u64 = 3;
const SNAPSHOT_DATA: &[u8] = &[7; 3000];

/// Builds a store that has SST files and two live write-ahead logs; a third log was deleted. The last few
/// writes are unacknowledged.
async fn build_store() -> StoreCopy {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    for range in [0..10, 10..20] {
        let (disk, _) = open(&path, 1).unwrap();
        LogStore::load(disk).unwrap().blocking_append(blank_entries(range)).await.unwrap();
    }
    let (disk, _) = open(&path, 1).unwrap();
    let mut log = LogStore::load(Arc::clone(&disk)).unwrap();
    log.save_vote(&Vote::new_committed(TERM, 1)).await.unwrap();
    let meta = SnapshotMeta { last_log_id: Some(log_id(1, 4)), ..SnapshotMeta::default() };
    SnapshotStore::new(Arc::clone(&disk)).save(&meta, SNAPSHOT_DATA).unwrap();
    log.purge(log_id(1, 4)).await.unwrap();
    for family in [LOG, META, SNAPSHOT] {
        disk.flush(family);
    }
    log.blocking_append(blank_entries(20..25)).await.unwrap();
    disk.flush(LOG);
    for next in 25..40 {
        log.blocking_append(blank_entries(next..next + 1)).await.unwrap();
    }
    let active_wal = read_files(&path).into_keys().filter(|file| is_log(file)).max().unwrap();
    let acknowledged_len = std::fs::read(path.join(&active_wal)).unwrap().len();
    for entry in blank_entries(40..44) {
        let mut batch = WriteBatch::default();
        disk.put(&mut batch, LOG, &entry.log_id.index.to_be_bytes(), &entry);
        disk.write(batch).unwrap();
    }
    let files = read_files(&path);
    assert!(files[&active_wal].len() > acknowledged_len + 200);
    StoreCopy { files, active_wal, acknowledged_len }
}

fn is_log(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "log")
}

/// Reads all files of a store, except those that recovery does not use: the lock file, and RocksDB's info log
/// and options. RocksDB compacts and deletes files in the background, so this repeats until two copies agree.
fn read_files(path: &Path) -> Files {
    let stable_copy = |_| try_read_files(path).filter(|files| Some(files) == try_read_files(path).as_ref());
    (0..1_000).find_map(stable_copy).expect("the store's files stop changing")
}

fn try_read_files(path: &Path) -> Option<Files> {
    let names = std::fs::read_dir(path).unwrap().map(|entry| PathBuf::from(entry.unwrap().file_name()));
    let is_relevant = |name: &Path| {
        let name = name.to_string_lossy();
        !["LOG", "OPTIONS", "held"].iter().any(|prefix| name.starts_with(prefix))
    };
    names
        .filter(|name| is_relevant(name))
        .map(|name| std::fs::read(path.join(&name)).ok().map(|bytes| (name, bytes)))
        .collect()
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum OpenOutcome {
    Opened,
    Refused,
}

/// Opens a store from a copy of `files`. If the store opens, it must have all acknowledged data. Otherwise,
/// no file may have changed.
async fn try_open(files: &Files, case: &str) -> OpenOutcome {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    for (name, bytes) in files {
        std::fs::write(path.join(name), bytes).unwrap();
    }
    let disk = match open(path, 1) {
        Ok((disk, _)) => disk,
        Err(error) => {
            let error = crate::OpenError::from_io(path, &error).to_string();
            assert!(
                error.contains("is damaged") && error.contains("let the node join again"),
                "{case}: {error}"
            );
            assert!(
                self::read_files(path) == *files,
                "{case}: files were modified although opening failed with {error}"
            );
            return OpenOutcome::Refused;
        }
    };
    let snapshot = SnapshotStore::new(Arc::clone(&disk)).load().unwrap();
    assert_eq!(
        snapshot.map(|snapshot| snapshot.snapshot.bytes.to_vec()).as_deref(),
        Some(SNAPSHOT_DATA),
        "{case}"
    );
    let mut log = LogStore::load(disk).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(TERM, 1)), "{case}");
    let log_ids: Vec<LogId> = log.try_get_log_entries(..).await.unwrap().iter().map(|e| e.log_id).collect();
    let acknowledged_ids: Vec<LogId> = ENTRY_INDEXES.map(|index| log_id(1, index)).collect();
    assert!(log_ids.starts_with(&acknowledged_ids), "{case}: {log_ids:?}");
    OpenOutcome::Opened
}

#[tokio::test]
async fn repairs_torn_unacknowledged_tail() {
    let store = build_store().await;
    let original_bytes = &store.files[&store.active_wal];
    for offset in (store.acknowledged_len..=original_bytes.len()).step_by(corruption_step(37)) {
        let remaining_len = original_bytes.len() - offset;
        let noise: Vec<u8> = (0..remaining_len).map(|n| (n * 151 + offset) as u8 | 1).collect();
        for (tail, bytes) in [
            ("nothing", Vec::new()),
            ("zeros", vec![0; remaining_len]),
            ("many zeros", vec![0; 40_000]),
            ("noise", noise),
        ] {
            let mut files = store.files.clone();
            files.insert(store.active_wal.clone(), [&original_bytes[..offset], &bytes].concat());
            let case = format!("{tail} after offset {offset}");
            assert_eq!(try_open(&files, &case).await, OpenOutcome::Opened, "{case}");
        }
    }
}

#[tokio::test]
async fn detects_loss_of_acknowledged_tail() {
    let store = build_store().await;
    let original_bytes = &store.files[&store.active_wal];
    for offset in (0..store.acknowledged_len).rev().step_by(corruption_step(61)) {
        for zeros in [0, original_bytes.len() - offset] {
            let mut files = store.files.clone();
            files.insert(store.active_wal.clone(), [&original_bytes[..offset], &vec![0; zeros]].concat());
            let case = format!("truncated at {offset} of {}, then {zeros} zeros", store.acknowledged_len);
            assert_eq!(try_open(&files, &case).await, OpenOutcome::Refused, "{case}");
        }
    }
}

/// RocksDB would hang on a record with a recycled-file type.
#[tokio::test]
async fn recycled_record_type_does_not_hang_startup() {
    let store = build_store().await;
    let mut refused_count = 0;
    for (name, original_bytes) in
        store.files.iter().filter(|(name, _)| is_log(name) || name.to_string_lossy().starts_with("MANIFEST"))
    {
        for offset in (0..original_bytes.len())
            .filter(|offset| original_bytes[*offset] == 1)
            .step_by(corruption_step(3))
        {
            let mut files = store.files.clone();
            files.get_mut(name).unwrap()[offset] = 5;
            let case = format!("byte {offset} of {} is 5", name.display());
            refused_count += usize::from(try_open(&files, &case).await == OpenOutcome::Refused);
        }
    }
    assert!(refused_count > 20, "only {refused_count} corruptions were detected");
}

#[tokio::test]
async fn corruption_never_silently_loses_acknowledged_writes() {
    let store = build_store().await;
    let mut refused_count = 0;
    for (name, original_bytes) in &store.files {
        let mut cases = vec![(format!("{} is missing", name.display()), None)];
        for offset in (0..original_bytes.len()).step_by(corruption_step(original_bytes.len() / 8 + 1)) {
            let mut corrupted_bytes = original_bytes.clone();
            corrupted_bytes[offset] ^= 1 << (offset % 8);
            cases.push((format!("byte {offset} of {} is flipped", name.display()), Some(corrupted_bytes)));
            cases.push((
                format!("{} is truncated at {offset}", name.display()),
                Some(original_bytes[..offset].to_vec()),
            ));
        }
        for (case, bytes) in cases {
            let mut files = store.files.clone();
            files.remove(name);
            files.extend(bytes.map(|bytes| (name.clone(), bytes)));
            refused_count += usize::from(try_open(&files, &case).await == OpenOutcome::Refused);
        }
    }
    assert!(refused_count > 40, "only {refused_count} corruptions were detected");
}
