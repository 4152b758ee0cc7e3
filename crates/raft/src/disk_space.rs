//! Monitors free space on the disk that holds the Raft log.
//!
//! A failed write forces the store to close. So when space runs low, a node accepts only the log entries that
//! keep the cluster running. The reserved space is enough for a long period of such entries.

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use openraft::EntryPayload;
use parking_lot::Mutex;
use temps_core::text;

use crate::types::LogEntry;

/// Free space below which non-essential writes are refused.
const RESERVED_BYTES: u64 = 32 << 20;
/// Free space required at startup, because opening the store writes new files.
const MIN_STARTUP_BYTES: u64 = 16 << 20;
/// How long the result of a free-space check is cached. A system call for every log entry could cost as much
/// as processing the entry.
const CACHE_TTL: Duration = Duration::from_millis(20);
const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// A cached free-space check for the log's disk.
#[derive(Debug)]
pub(crate) struct DiskSpace {
    data_dir: PathBuf,
    /// Time of the last check, and the error message if the disk was full.
    last_check: Mutex<Option<(Instant, Option<String>)>>,
}

impl DiskSpace {
    pub(crate) fn new(data_dir: &Path) -> Self {
        Self { data_dir: data_dir.to_owned(), last_check: Mutex::default() }
    }

    /// Returns an error message if the disk is too full for non-essential writes.
    pub(crate) fn low_space_error(&self) -> Option<String> {
        let mut last_check = self.last_check.lock();
        if let Some((checked_at, space_error)) = &*last_check
            && checked_at.elapsed() < CACHE_TTL
        {
            return space_error.clone();
        }
        let space_error = check_free_space(&self.data_dir, RESERVED_BYTES);
        let was_full = last_check.as_ref().is_some_and(|(_, space_error)| space_error.is_some());
        match &space_error {
            Some(reason) if !was_full => {
                tracing::error!(reason, "this node refuses new writes until disk space is freed")
            }
            None if was_full => tracing::info!("disk space is available again; resuming writes"),
            Some(_) | None => {}
        }
        *last_check = Some((Instant::now(), space_error.clone()));
        space_error
    }
}

/// Returns whether a log entry can be postponed while the disk is full. Raft-internal entries, node reports
/// and planner steps are never postponed: without them, the cluster could not keep a leader or report the
/// full disk.
pub(crate) fn is_deferrable(entry: &LogEntry) -> bool {
    matches!(&entry.payload, EntryPayload::Normal(shared_entry) if !shared_entry.0.command.is_idempotent())
}

/// Waits until the data directory has enough free disk space to start a node. Logs once if it has to wait.
pub async fn wait_for_disk_space(data_dir: &Path) {
    let mut has_logged = false;
    while let Some(reason) = check_free_space(data_dir, MIN_STARTUP_BYTES) {
        if !has_logged {
            tracing::error!(reason, "the disk is full; this node starts as soon as there is space");
            has_logged = true;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns an error message if fewer than `required_bytes` are free. Returns `None` if the check itself
/// fails, because a later write will report the problem.
fn check_free_space(data_dir: &Path, required_bytes: u64) -> Option<String> {
    let fs_stats = nix::sys::statvfs::statvfs(data_dir).ok()?;
    let free_bytes = fs_stats.blocks_available().saturating_mul(fs_stats.fragment_size());
    (free_bytes < required_bytes).then(|| {
        let free = text::bytes(free_bytes);
        let needed = text::bytes(required_bytes);
        format!("the disk of {} is full: {free} free, {needed} needed; free some space", data_dir.display())
    })
}
