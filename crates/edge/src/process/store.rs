//! Persists the latest routing table and certificates, so that an edge can serve immediately when it starts
//! without a server.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use temps_core::routing::table::{Certificates, Table};
use temps_identity::files::{self, FileMode};
use tokio::sync::{Notify, watch};
use tracing::{error, warn};

use crate::process::config::EdgeError;
use crate::process::table_file;
use crate::write_errors;

const TABLE_FILE: &str = "table.json";
const CERTIFICATES_FILE: &str = "certificates.json";

/// Locks the data directory against other edges. The lock is held as long as this edge or a successor has the
/// file open.
pub(crate) fn lock(data_dir: &Path) -> Result<File, EdgeError> {
    let path = data_dir.join("edge.lock");
    let file_error = |source| EdgeError::File { path: path.clone(), source };
    fs::create_dir_all(data_dir).map_err(file_error)?;
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path).map_err(file_error)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(EdgeError::AlreadyRunning(data_dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(file_error(source)),
    }
}

/// Loads the stored routing table. An unreadable table is treated as missing, because the server sends a new
/// one.
pub(crate) fn load(data_dir: &Path) -> Option<Table> {
    read(data_dir, TABLE_FILE, table_file::parse)
}

fn read<T>(data_dir: &Path, name: &str, parse: fn(&[u8]) -> serde_json::Result<T>) -> Option<T> {
    let path = data_dir.join(name);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            warn!(path = %path.display(), %error, "cannot read a file in the data directory");
            return None;
        }
    };
    parse(&bytes)
        .map_err(|error| warn!(path = %path.display(), %error, "a file in the data directory is corrupt"))
        .ok()
}

pub(crate) fn load_certificates(data_dir: &Path) -> Certificates {
    read(data_dir, CERTIFICATES_FILE, |bytes| serde_json::from_slice(bytes)).unwrap_or_default()
}

/// Stores the certificates for an edge that starts without a server.
pub(crate) fn save_certificates(data_dir: &Path, certificates: &Certificates) {
    // Owner-only, because the file contains private keys.
    let save = || {
        files::write_atomically(
            &data_dir.join(CERTIFICATES_FILE),
            &serde_json::to_vec(certificates)?,
            FileMode::OwnerOnly,
        )
    };
    if let Err(error) = write_errors::record("its copy of the certificates", save()) {
        error!(%error, "cannot save the certificates");
    }
}

pub(crate) type SequencedTable = Option<(u64, Table)>;

/// Saves each new routing table and publishes its sequence number in `saved_seq`. A table is acknowledged
/// only after it is saved, so that after a crash the edge does not use an instance that it reported as
/// removed from routing.
pub(crate) async fn save_tables(
    data_dir: std::path::PathBuf,
    mut tables: watch::Receiver<SequencedTable>,
    saved_seq: Arc<AtomicU64>,
    wakeup: Arc<Notify>,
) {
    let mut file_state = None;
    while tables.changed().await.is_ok() {
        let Some((seq, table)) = tables.borrow_and_update().clone() else { continue };
        let path = data_dir.join(TABLE_FILE);
        let previous_state = file_state.take();
        let task = tokio::task::spawn_blocking(move || {
            let result = table_file::write(&path, previous_state, table);
            write_errors::record("its copy of the routing table", result).inspect_err(|error| {
                // Keep serving, but remove the outdated file: responding with 503 after a crash is better
                // than using stale routes.
                error!(%error, "cannot save the routing table");
                if let Err(error) = fs::remove_file(&path) {
                    error!(%error, "cannot remove the outdated routing table file");
                }
            })
        });
        match task.await {
            Ok(result) => file_state = result.ok(),
            Err(_) => error!("the task that saves the routing table failed"),
        }
        saved_seq.store(seq, Ordering::Release);
        wakeup.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use temps_core::routing::table::Table;

    use super::{load, lock, table_file};
    use crate::EdgeError;

    #[test]
    fn loads_stored_table_and_ignores_corrupt_one() {
        let directory = tempfile::tempdir().unwrap();
        assert!(load(directory.path()).is_none());
        let mut table = Table { index: 7, ..Table::default() };
        table.peers.insert(
            temps_core::model::NodeId(2),
            temps_core::routing::table::Peer {
                address: "h:1".to_owned(),
                ..temps_core::routing::table::Peer::default()
            },
        );
        table_file::write(&directory.path().join("table.json"), None, table.clone()).unwrap();
        assert_eq!(load(directory.path()), Some(table));
        std::fs::write(directory.path().join("table.json"), b"{\"index\": 7, \"rou").unwrap();
        assert!(load(directory.path()).is_none());
    }

    #[test]
    fn allows_one_edge_per_directory() {
        let directory = tempfile::tempdir().unwrap();
        let first_lock = lock(directory.path()).unwrap();
        assert!(matches!(lock(directory.path()), Err(EdgeError::AlreadyRunning(_))));
        drop(first_lock);
        assert!(lock(directory.path()).is_ok());
    }
}
