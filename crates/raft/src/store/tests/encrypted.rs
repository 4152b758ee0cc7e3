//! Tests that the store's files reveal nothing without the key.

use std::fs;
use std::path::Path;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::storage::RaftLogStorageExt;
use openraft::{EntryPayload, RaftLogReader};
use rocksdb::WriteBatch;
use temps_core::command::{Command, Entry};
use temps_core::model::Redacted;
use temps_core::version::FIRST_FORMAT;
use temps_wire::codec;

use super::{LogStore, StoreKey, log_id, open};
use crate::store::record::{LOG, encode_plain};
use crate::types::{LogEntry, SharedEntry};

const CANARY: &str = "CANARY-7f3a91";

fn entry(index: u64, version: u16) -> LogEntry {
    let command = Command::SetVariables {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        set: [("KEY".to_owned(), Redacted(CANARY.to_owned()))].into(),
        remove: Vec::new(),
    };
    let entry = Entry { version, clock: 1, wall_time: 1, key: None, actor: "ann".to_owned(), command };
    LogEntry::new(log_id(1, index), EntryPayload::Normal(SharedEntry(Arc::new(entry))))
}

/// Returns whether any file contains the test's marker string in plaintext. The string is short enough that
/// compression leaves it unchanged.
fn contains_plaintext(path: &Path) -> bool {
    fs::read_dir(path).unwrap().any(|file| {
        let bytes = fs::read(file.unwrap().path()).unwrap();
        bytes.windows(CANARY.len()).any(|window| window == CANARY.as_bytes())
    })
}

async fn append(path: &Path, index: u64, version: u16) {
    let mut log = LogStore::load(open(path, 1).unwrap().0).unwrap();
    log.blocking_append([entry(index, version)]).await.unwrap();
}

async fn entry_count(path: &Path) -> usize {
    let mut log = LogStore::load(open(path, 1).unwrap().0).unwrap();
    log.try_get_log_entries(..).await.unwrap().len()
}

#[tokio::test]
async fn new_cluster_stores_no_plaintext() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    append(&path, 0, FIRST_FORMAT).await;
    assert!(!contains_plaintext(&path));
    assert_eq!(entry_count(&path).await, 1);
    let result = super::super::open(&path, 1, &StoreKey::derive("other"));
    let error = result.err().expect("a different key must not open the store").to_string();
    assert!(error.contains("key of another node"), "{error}");
}

#[tokio::test]
async fn plaintext_records_of_the_first_version_are_encrypted_at_the_start() {
    let directory = tempfile::tempdir().unwrap();
    let path = directory.path().join("raft");
    let (disk, key) = (open(&path, 1).unwrap().0, 0_u64.to_be_bytes());
    let mut batch = WriteBatch::default();
    batch.put_cf(disk.family(LOG), key, encode_plain(LOG, &key, &codec::encode(&entry(0, FIRST_FORMAT))));
    disk.write_durable(batch).unwrap();
    drop(disk);
    assert!(contains_plaintext(&path));
    assert_eq!(entry_count(&path).await, 1);
    assert!(!contains_plaintext(&path));
    assert_eq!(entry_count(&path).await, 1);
}
