//! Records which images a power loss could damage.
//!
//! The engine does not sync the layers that it writes, so after a power loss it may list an image whose files
//! are empty. Each import, pull and build is therefore recorded until the engine's disk has been synced. A
//! record from an earlier boot triggers a [repair](super::repair).

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::ImageManager;
use crate::files;
use crate::host::proc;

/// Maximum wait for a sync, so that a slow disk does not block all deployments.
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);

/// The imports, pulls and builds that have begun, but whose layers may not have been synced to disk yet.
#[derive(Debug)]
pub(super) struct UnsyncedWrites {
    file: PathBuf,
    records: Mutex<BTreeMap<RecordId, Record>>,
    last_id: AtomicU64,
}

pub(super) type RecordId = u64;

#[derive(Debug, Serialize, Deserialize)]
struct Record {
    boot_id: String,
    operation: Operation,
    /// Start time of the operation. Set only while its [`WriteGuard`] exists.
    #[serde(skip)]
    running_since: Option<Instant>,
}

/// An operation that makes the engine write layers.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Operation {
    Import(Import),
    Pull(Pull),
    Build,
    /// A build's use of the base image with this reference. The build pulls the image if the engine lacks it.
    BaseImage(String),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Import {
    pub(super) tag: String,
    pub(super) image_id: String,
    /// The digests of the layers that the image has in the engine, from the bottom up.
    pub(super) layers: Vec<String>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Pull {
    pub(super) reference: String,
    /// The image that had this name before the pull.
    pub(super) previous_id: Option<String>,
    /// Number of times that a repair has failed to finish the pull.
    pub(super) failed_attempts: u32,
}

/// Held while an operation runs. Once it is dropped, the next sync removes the operation's record.
pub(crate) struct WriteGuard<'a> {
    writes: &'a UnsyncedWrites,
    id: RecordId,
}

impl Record {
    /// Whether the record is from an earlier boot. Unsynced data can be lost only across a reboot, because
    /// the page cache survives a restart of the server process.
    fn predates_boot(&self) -> bool {
        self.boot_id != proc::boot_id()
    }
}

impl UnsyncedWrites {
    pub(super) fn open(file: PathBuf) -> io::Result<Self> {
        let records: BTreeMap<_, _> = files::read_json(&file)?.value().unwrap_or_default();
        let last_id = AtomicU64::new(records.keys().max().copied().unwrap_or_default());
        Ok(Self { file, records: Mutex::new(records), last_id })
    }

    pub(super) fn begin(&self, operation: Operation) -> io::Result<WriteGuard<'_>> {
        let id = self.last_id.fetch_add(1, Ordering::Relaxed).wrapping_add(1);
        let record = Record { boot_id: proc::boot_id(), operation, running_since: Some(Instant::now()) };
        let guard = WriteGuard { writes: self, id };
        self.update(|records| drop(records.insert(id, record)))?;
        Ok(guard)
    }

    pub(super) fn has_import(&self, tag: &str) -> bool {
        self.records
            .lock()
            .values()
            .any(|record| matches!(&record.operation, Operation::Import(import) if import.tag == tag))
    }

    /// Returns the operations that a power loss may have interrupted.
    pub(super) fn interrupted(&self) -> Vec<(RecordId, Operation)> {
        let records = self.records.lock();
        let interrupted = records.iter().filter(|(_, record)| record.predates_boot());
        interrupted.map(|(id, record)| (*id, record.operation.clone())).collect()
    }

    /// Returns the start time of the running build, if there is one.
    pub(super) fn build_start(&self) -> Option<Instant> {
        self.records
            .lock()
            .values()
            .filter(|record| matches!(record.operation, Operation::Build))
            .find_map(|record| record.running_since)
    }

    pub(super) fn needs_repair(&self) -> bool {
        self.records.lock().values().any(Record::predates_boot)
    }

    /// Returns the operations that finished during the current boot and are waiting for a disk sync.
    pub(super) fn ended(&self) -> Vec<RecordId> {
        let records = self.records.lock();
        let ended =
            records.iter().filter(|(_, record)| record.running_since.is_none() && !record.predates_boot());
        ended.map(|(id, _)| *id).collect()
    }

    pub(super) fn replace(&self, id: RecordId, operation: Operation) {
        self.update_or_warn(|records| {
            records.entry(id).and_modify(|record| record.operation = operation);
        });
    }

    pub(super) fn remove(&self, ids: &[RecordId]) {
        self.update_or_warn(|records| records.retain(|id, _| !ids.contains(id)));
    }

    /// Updates the records, and logs an error instead of returning it. Use this only if the worst result of a
    /// lost update is an unnecessary repair.
    fn update_or_warn(&self, change: impl FnOnce(&mut BTreeMap<RecordId, Record>)) {
        if let Err(error) = self.update(change) {
            tracing::warn!(%error, "cannot save the list of unsynced images");
        }
    }

    fn update(&self, change: impl FnOnce(&mut BTreeMap<RecordId, Record>)) -> io::Result<()> {
        let mut records = self.records.lock();
        change(&mut records);
        files::write_json(&self.file, &*records)?;
        self.file.parent().map_or(Ok(()), files::sync_dir)
    }
}

impl Drop for WriteGuard<'_> {
    fn drop(&mut self) {
        self.writes.records.lock().entry(self.id).and_modify(|record| record.running_since = None);
    }
}

impl ImageManager {
    pub(crate) fn record_build(&self) -> io::Result<WriteGuard<'_>> {
        self.unsynced_writes.begin(Operation::Build)
    }

    pub(crate) fn record_base_image(&self, reference: &str) -> io::Result<WriteGuard<'_>> {
        self.unsynced_writes.begin(Operation::BaseImage(reference.to_owned()))
    }

    /// Records `operation`, runs `work`, and then syncs the engine's disks. Fails if the record cannot be
    /// saved.
    pub(super) async fn write_durably<T>(
        &self,
        operation: Operation,
        work: impl Future<Output = T>,
    ) -> io::Result<T> {
        let guard = self.unsynced_writes.begin(operation)?;
        let output = work.await;
        drop(guard);
        self.sync_engine_disks().await;
        Ok(output)
    }

    /// Syncs the engine's disks, and then removes the records of the operations that ended before the sync.
    pub(crate) async fn sync_engine_disks(&self) {
        let ended = self.unsynced_writes.ended();
        let dirs = self.storage_dirs().await;
        let task = tokio::task::spawn_blocking(move || {
            // Fall back to syncing all file systems if the engine's file systems cannot be synced
            // individually. This is a last resort, because a global sync also waits for network shares.
            if dirs.is_empty() || !dirs.iter().all(|dir| sync_file_system(dir).is_some()) {
                rustix::fs::sync();
            }
        });
        if tokio::time::timeout(SYNC_TIMEOUT, task).await.is_err() {
            tracing::warn!("the engine's disk is slow to sync, so a power loss now could damage an image");
        }
        self.unsynced_writes.remove(&ended);
    }
}

/// Syncs the file system that contains `dir`. Only root can open the engine's directory, so this uses the
/// nearest readable ancestor on the same file system.
fn sync_file_system(dir: &Path) -> Option<()> {
    let device = dir.metadata().ok()?.dev();
    let mut readable_dirs = dir.ancestors().filter_map(|dir| File::open(dir).ok());
    rustix::fs::syncfs(readable_dirs.find(|dir| dir.metadata().is_ok_and(|meta| meta.dev() == device))?).ok()
}
