//! Keeps a power loss from leaving a damaged image in use.
//!
//! An engine does not sync the layers that it writes, so it may list an image whose files are empty. An import is
//! therefore recorded until the engine's disk is synced, and nothing runs from the image before that.

use std::collections::BTreeSet;
use std::fs::File;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::time::Duration;

use super::ImageManager;
use crate::files;
use crate::mutex::lock;

/// A disk that takes longer must not block all deployments.
const SYNC_TIMEOUT: Duration = Duration::from_secs(120);

/// The digests of the artifacts whose import has begun, but is not known to be on the disk.
#[derive(Debug)]
pub(super) struct UnsyncedImports {
    file: PathBuf,
    digests: Mutex<BTreeSet<String>>,
    /// Those that an earlier server has left. The machine may have lost power since.
    interrupted: Mutex<BTreeSet<String>>,
}

impl UnsyncedImports {
    pub(super) fn open(file: PathBuf) -> io::Result<Self> {
        let digests: BTreeSet<_> = files::read_json(&file)?.value().unwrap_or_default();
        Ok(Self { file, interrupted: Mutex::new(digests.clone()), digests: Mutex::new(digests) })
    }

    pub(super) fn contains(&self, digest: &str) -> bool {
        lock(&self.digests).contains(digest)
    }

    pub(super) fn interrupted(&self) -> BTreeSet<String> {
        lock(&self.interrupted).clone()
    }

    pub(super) fn begin(&self, digest: &str) -> io::Result<()> {
        let mut digests = lock(&self.digests);
        digests.insert(digest.to_owned());
        files::write_json(&self.file, &*digests)?;
        self.file.parent().map_or(Ok(()), files::sync_dir)
    }

    pub(super) fn end(&self, digest: &str) -> io::Result<()> {
        lock(&self.interrupted).remove(digest);
        let mut digests = lock(&self.digests);
        digests.remove(digest);
        files::write_json(&self.file, &*digests)
    }
}

impl ImageManager {
    /// Waits until what the engine has written is on its disks.
    pub(crate) async fn sync_engine_disks(&self) {
        let dirs = self.storage_dirs().await;
        let task = tokio::task::spawn_blocking(move || {
            // Syncing all file systems is the last resort, because it also waits for network shares.
            if dirs.is_empty() || !dirs.iter().all(|dir| sync_file_system(dir).is_some()) {
                rustix::fs::sync();
            }
        });
        if tokio::time::timeout(SYNC_TIMEOUT, task).await.is_err() {
            tracing::warn!("the engine's disk is slow to sync, so a power loss now could damage an image");
        }
    }
}

/// Only root can open the engine's directory, but any directory of its file system will do.
fn sync_file_system(dir: &Path) -> Option<()> {
    let device = dir.metadata().ok()?.dev();
    let mut readable_dirs = dir.ancestors().filter_map(|dir| File::open(dir).ok());
    rustix::fs::syncfs(readable_dirs.find(|dir| dir.metadata().is_ok_and(|meta| meta.dev() == device))?).ok()
}
