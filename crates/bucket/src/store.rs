//! A common interface to both kinds of backup destination: buckets and directories.

use std::io::{self, Cursor};
use std::path::Path;

use bytes::Bytes;
use temps_core::model::{BackupTarget, Millis};

use crate::{Bucket, Error, ErrorKind, directory};

/// A client for a bucket or a directory. Object keys are relative to the destination, and use `/` as the
/// separator. Every method fails if the destination is unavailable or rejects the request. Clones share their
/// connections.
#[derive(Clone, Debug)]
pub struct ObjectStore {
    target: BackupTarget,
    bucket: Result<Bucket, String>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    /// The last segment of the key.
    pub name: String,
    pub bytes: u64,
    /// The time of the last modification, in Unix milliseconds.
    pub modified_at: Option<Millis>,
}

impl ObjectStore {
    /// Creates a client. If `target` is invalid, the error is returned later, by every operation.
    #[must_use]
    pub fn new(target: BackupTarget) -> Self {
        Self { bucket: Bucket::new(&target), target }
    }

    #[must_use]
    pub fn target(&self) -> &BackupTarget {
        &self.target
    }

    /// Replaces an object atomically.
    pub async fn put(&self, key: &str, content: Bytes) -> Result<(), Error> {
        match &self.target {
            BackupTarget::Directory { path } => {
                on_disk(path, key, move |root, key| directory::put(root, key, &content)).await
            }
            BackupTarget::Bucket { .. } => self.bucket()?.put(key, Cursor::new(content)).await,
        }
    }

    /// Reads an object. Returns `None` if it does not exist, and fails if it is larger than `max_bytes`.
    pub async fn get(&self, key: &str, max_bytes: usize) -> Result<Option<Vec<u8>>, Error> {
        match &self.target {
            BackupTarget::Directory { path } => {
                on_disk(path, key, move |root, key| directory::get(&root.join(key), max_bytes)).await
            }
            BackupTarget::Bucket { .. } => self.bucket()?.get(key, max_bytes).await,
        }
    }

    /// Lists the objects whose keys begin with `prefix`. Does not descend into subdirectories.
    pub async fn list(&self, prefix: &str) -> Result<Vec<StoredObject>, Error> {
        match &self.target {
            BackupTarget::Directory { path } => on_disk(path, prefix, directory::list).await,
            BackupTarget::Bucket { .. } => self.bucket()?.list(prefix).await,
        }
    }

    pub async fn delete(&self, key: &str) -> Result<(), Error> {
        match &self.target {
            BackupTarget::Directory { path } => {
                on_disk(path, key, |root, key| std::fs::remove_file(root.join(key))).await
            }
            BackupTarget::Bucket { .. } => self.bucket()?.delete(key).await,
        }
    }

    /// Tests the permission to delete, which volumes, databases and images need. The object does not exist, so a
    /// refusal leaves nothing behind. In a directory, the permission to write includes it.
    pub async fn test_deletion(&self) -> Result<(), Error> {
        match &self.target {
            BackupTarget::Directory { .. } => Ok(()),
            BackupTarget::Bucket { .. } => self.bucket()?.delete("images/deletion-test").await,
        }
    }

    fn bucket(&self) -> Result<&Bucket, Error> {
        self.bucket.as_ref().map_err(Error::other)
    }
}

async fn on_disk<T: Send + 'static>(
    root: &str,
    key: &str,
    work: impl FnOnce(&Path, &str) -> io::Result<T> + Send + 'static,
) -> Result<T, Error> {
    let (dir, key) = (root.to_owned(), key.to_owned());
    run_blocking(move || work(Path::new(&dir), &key)).await.map_err(|error| {
        let is_denied = error.kind() == io::ErrorKind::PermissionDenied;
        Error::new(if is_denied { ErrorKind::Denied } else { ErrorKind::Other }, format!("{root}: {error}"))
    })
}

pub(crate) async fn run_blocking<T: Send + 'static>(
    work: impl FnOnce() -> io::Result<T> + Send + 'static,
) -> io::Result<T> {
    tokio::task::spawn_blocking(work).await?
}
