//! File helpers, including atomic writes of small files.

use std::fs;
use std::io;
use std::os::unix::fs::{DirBuilderExt, PermissionsExt};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;
pub(crate) use temps_identity::files::sync_dir;
use temps_identity::files::{AtomicWrite, Durability};
use tokio::runtime::{Handle, RuntimeFlavor};

/// Runs blocking disk I/O after moving this thread's other tasks to another worker. Otherwise, a busy disk
/// could delay this node's heartbeats long enough to trigger timeouts on other nodes.
fn blocking_io<T>(f: impl FnOnce() -> T) -> T {
    match Handle::try_current().map(|runtime| runtime.runtime_flavor()) {
        Ok(RuntimeFlavor::MultiThread) => tokio::task::block_in_place(f),
        _ => f(),
    }
}

/// Atomically replaces a file. Readers never see partial content, even if this process crashes. Does not sync
/// the directory, because that would slow down starting and stopping instances. Call [`sync_dir`] if the
/// change must survive a power loss.
pub(crate) fn write(path: &Path, bytes: &[u8]) -> io::Result<()> {
    let write = |durability| AtomicWrite { durability, ..AtomicWrite::default() }.write(path, bytes);
    // An empty file cannot be partially written, so it needs no sync.
    if bytes.is_empty() { write(Durability::None) } else { blocking_io(|| write(Durability::Content)) }
}

/// Like [`write`], but serializes `value` as JSON.
pub(crate) fn write_json(path: &Path, value: &impl Serialize) -> io::Result<()> {
    write(path, &serde_json::to_vec(value)?)
}

/// Result of reading a JSON file.
#[derive(Debug)]
pub(crate) enum JsonFile<T> {
    Missing,
    /// The file cannot be parsed.
    Corrupt,
    Value(T),
}

impl<T> JsonFile<T> {
    pub(crate) fn value(self) -> Option<T> {
        match self {
            JsonFile::Value(value) => Some(value),
            JsonFile::Missing | JsonFile::Corrupt => None,
        }
    }
}

/// Reads and parses a JSON file.
///
/// # Errors
/// Fails if the file exists but cannot be read.
pub(crate) fn read_json<T: DeserializeOwned>(path: &Path) -> io::Result<JsonFile<T>> {
    match fs::read(path) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes).map_or(JsonFile::Corrupt, JsonFile::Value)),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(JsonFile::Missing),
        Err(error) => Err(error),
    }
}

/// Creates a directory and its parents, accessible only to this user.
pub(crate) fn create_private_dir(path: &Path) -> io::Result<()> {
    fs::DirBuilder::new().recursive(true).mode(0o700).create(path)
}

/// Removes a file. Succeeds if it does not exist.
pub(crate) fn remove_file(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Removes a directory tree, including read-only directories. Succeeds if the path does not exist.
///
/// # Errors
/// Fails if a file cannot be removed.
pub fn remove_tree(path: &Path) -> io::Result<()> {
    blocking_io(|| match fs::remove_dir_all(path) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
            make_writable(path)?;
            fs::remove_dir_all(path)
        }
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        other => other,
    })
}

fn make_writable(path: &Path) -> io::Result<()> {
    fs::set_permissions(path, fs::Permissions::from_mode(0o700))?;
    for entry in fs::read_dir(path)? {
        let entry = entry?;
        if entry.file_type()?.is_dir() {
            make_writable(&entry.path())?;
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::mpsc;

    use crate::testing::WAIT_TIMEOUT;

    #[tokio::test(flavor = "multi_thread", worker_threads = 1)]
    async fn blocking_io_does_not_stall_other_tasks() {
        let task = tokio::spawn(async {
            let (tx, rx) = mpsc::channel();
            tokio::spawn(async move { tx.send(()) });
            super::blocking_io(|| rx.recv_timeout(WAIT_TIMEOUT))
        });
        assert_eq!(task.await.expect("no panic"), Ok(()));
    }
}
