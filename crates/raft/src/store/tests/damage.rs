//! Files of a store as a power failure or a bad disk leaves them: the store opens with everything that was
//! acknowledged, or it is refused and left as it is.

use std::collections::BTreeMap;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use openraft::RaftLogReader;
use openraft::storage::{RaftLogStorage, RaftLogStorageExt};
use rocksdb::WriteBatch;

use super::super::disk::{LOG, META, SNAPSHOT};
use super::super::{LogStore, Snapshots};
use super::{blanks, id, open};
use crate::types::{LogId, SnapshotMeta, Vote};

/// How many bytes lie between two that are damaged; with 1 each is, which takes long.
const STEP: &str = "TEMPS_DAMAGE_STEP";

fn step(usual: usize) -> usize {
    std::env::var(STEP).ok().and_then(|step| step.parse().ok()).unwrap_or(usual)
}

type Files = BTreeMap<PathBuf, Vec<u8>>;

/// The files of a store while it is in use.
struct Store {
    files: Files,
    /// The file with the newest writes.
    newest: PathBuf,
    /// How much of it was acknowledged.
    acknowledged: usize,
}

/// What the store acknowledged: log entries from 5 to 39, this vote, and a snapshot of this.
const ENTRIES: Range<u64> = 5..40;
const TERM: u64 = 3;
const SNAPSHOT_OF: &[u8] = &[7; 3000];

/// A store with tables, a log of writes that is gone, two that are not, and some writes at the end that nobody
/// was told of.
async fn store() -> Store {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    for range in [0..10, 10..20] {
        let (disk, _) = open(&path, 1).unwrap();
        LogStore::load(disk).unwrap().blocking_append(blanks(range)).await.unwrap();
    }
    let (disk, _) = open(&path, 1).unwrap();
    let mut log = LogStore::load(Arc::clone(&disk)).unwrap();
    log.save_vote(&Vote::new_committed(TERM, 1)).await.unwrap();
    let meta = SnapshotMeta { last_log_id: Some(id(1, 4)), ..SnapshotMeta::default() };
    Snapshots::new(Arc::clone(&disk)).save(&meta, SNAPSHOT_OF).unwrap();
    log.purge(id(1, 4)).await.unwrap();
    for family in [LOG, META, SNAPSHOT] {
        disk.flush(family);
    }
    log.blocking_append(blanks(20..25)).await.unwrap();
    disk.flush(LOG);
    for next in 25..40 {
        log.blocking_append(blanks(next..next + 1)).await.unwrap();
    }
    let newest = files(&path).into_keys().filter(|file| is_log(file)).max().unwrap();
    let acknowledged = std::fs::read(path.join(&newest)).unwrap().len();
    for entry in blanks(40..44) {
        let mut batch = WriteBatch::default();
        disk.put(&mut batch, LOG, &entry.log_id.index.to_be_bytes(), &entry);
        disk.write(batch).unwrap();
    }
    let files = files(&path);
    assert!(files[&newest].len() > acknowledged + 200);
    Store { files, newest, acknowledged }
}

fn is_log(file: &Path) -> bool {
    file.extension().is_some_and(|extension| extension == "log")
}

/// All files of a store but those that nobody reads: the log of RocksDB for people, and its options.
fn files(path: &Path) -> Files {
    let files = std::fs::read_dir(path).unwrap().map(|entry| entry.unwrap().path());
    let named = files.map(|file| (PathBuf::from(file.file_name().unwrap()), std::fs::read(&file).unwrap()));
    let is_read = |name: &Path| {
        let name = name.to_string_lossy();
        !["LOG", "OPTIONS", "held"].iter().any(|start| name.starts_with(start))
    };
    named.filter(|(name, _)| is_read(name)).collect()
}

/// What became of a store.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum End {
    Opened,
    Refused,
}

/// Opens a copy of the files and checks that everything acknowledged is there, or that nothing was changed.
async fn end(files: &Files, what: &str) -> End {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path();
    for (name, bytes) in files {
        std::fs::write(path.join(name), bytes).unwrap();
    }
    let disk = match open(path, 1) {
        Ok((disk, _)) => disk,
        Err(error) => {
            let error = crate::OpenError::of_store(path, &error).to_string();
            assert!(error.contains("is damaged") && error.contains("let it join again"), "{what}: {error}");
            assert!(self::files(path) == *files, "{what}: {error}, and files were changed");
            return End::Refused;
        }
    };
    let snapshot = Snapshots::new(Arc::clone(&disk)).load().unwrap();
    assert_eq!(snapshot.map(|found| found.snapshot.bytes.to_vec()).as_deref(), Some(SNAPSHOT_OF), "{what}");
    let mut log = LogStore::load(disk).unwrap();
    assert_eq!(log.read_vote().await.unwrap(), Some(Vote::new_committed(TERM, 1)), "{what}");
    let found: Vec<LogId> = log.try_get_log_entries(..).await.unwrap().iter().map(|e| e.log_id).collect();
    let acknowledged: Vec<LogId> = ENTRIES.map(|index| id(1, index)).collect();
    assert!(found.starts_with(&acknowledged), "{what}: {found:?}");
    End::Opened
}

#[tokio::test]
async fn a_torn_end_that_nobody_was_told_of_is_repaired() {
    let store = store().await;
    let whole = &store.files[&store.newest];
    for at in (store.acknowledged..=whole.len()).step_by(step(37)) {
        let rest = whole.len() - at;
        let noise: Vec<u8> = (0..rest).map(|n| (n * 151 + at) as u8 | 1).collect();
        for (end_of_file, bytes) in [
            ("nothing", Vec::new()),
            ("zeros", vec![0; rest]),
            ("many zeros", vec![0; 40_000]),
            ("noise", noise),
        ] {
            let mut files = store.files.clone();
            files.insert(store.newest.clone(), [&whole[..at], &bytes].concat());
            let what = format!("{end_of_file} from {at} on");
            assert_eq!(end(&files, &what).await, End::Opened, "{what}");
        }
    }
}

#[tokio::test]
async fn an_end_that_was_acknowledged_is_missed() {
    let store = store().await;
    let whole = &store.files[&store.newest];
    for at in (0..store.acknowledged).rev().step_by(step(61)) {
        for zeros in [0, whole.len() - at] {
            let mut files = store.files.clone();
            files.insert(store.newest.clone(), [&whole[..at], &vec![0; zeros]].concat());
            let what = format!("cut at {at} of {}, then {zeros} zeros", store.acknowledged);
            assert_eq!(end(&files, &what).await, End::Refused, "{what}");
        }
    }
}

/// RocksDB does not come to an end where a record has such a type.
#[tokio::test]
async fn records_of_another_type_hold_up_no_start() {
    let store = store().await;
    let mut refused = 0;
    for (name, whole) in
        store.files.iter().filter(|(name, _)| is_log(name) || name.to_string_lossy().starts_with("MANIFEST"))
    {
        for at in (0..whole.len()).filter(|at| whole[*at] == 1).step_by(step(3)) {
            let mut files = store.files.clone();
            files.get_mut(name).unwrap()[at] = 5;
            let what = format!("byte {at} of {} is 5", name.display());
            refused += usize::from(end(&files, &what).await == End::Refused);
        }
    }
    assert!(refused > 20, "only {refused} damages were noticed");
}

#[tokio::test]
async fn damage_anywhere_loses_nothing_that_was_acknowledged() {
    let store = store().await;
    let mut refused = 0;
    for (name, whole) in &store.files {
        let mut damages = vec![(format!("{} is gone", name.display()), None)];
        for at in (0..whole.len()).step_by(step(whole.len() / 8 + 1)) {
            let mut flipped = whole.clone();
            flipped[at] ^= 1 << (at % 8);
            damages.push((format!("byte {at} of {} is flipped", name.display()), Some(flipped)));
            damages.push((format!("{} is cut at {at}", name.display()), Some(whole[..at].to_vec())));
        }
        for (what, bytes) in damages {
            let mut files = store.files.clone();
            files.remove(name);
            files.extend(bytes.map(|bytes| (name.clone(), bytes)));
            refused += usize::from(end(&files, &what).await == End::Refused);
        }
    }
    assert!(refused > 40, "only {refused} damages were noticed");
}
