//! The last table and the last certificates, kept on disk so that an edge that starts alone serves at once.

use std::fs::{self, File, OpenOptions, TryLockError};
use std::io;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use temps_core::table::{Certificates, Table};
use temps_identity::files::{self, Readers};
use tokio::sync::{Notify, watch};
use tracing::{error, warn};

use crate::process::config::EdgeError;
use crate::process::table_file;

const TABLE: &str = "table.json";
const CERTIFICATES: &str = "certificates.json";

/// Makes this the only edge of the directory, as long as the file is open, also in an edge that takes over.
pub(crate) fn lock(data_dir: &Path) -> Result<File, EdgeError> {
    let path = data_dir.join("edge.lock");
    let refuse = |source| EdgeError::File { path: path.clone(), source };
    fs::create_dir_all(data_dir).map_err(refuse)?;
    let file = OpenOptions::new().create(true).truncate(false).write(true).open(&path).map_err(refuse)?;
    match file.try_lock() {
        Ok(()) => Ok(file),
        Err(TryLockError::WouldBlock) => Err(EdgeError::Running(data_dir.to_owned())),
        Err(TryLockError::Error(source)) => Err(refuse(source)),
    }
}

/// The last table. One that cannot be read is worth as much as none: the server sends another.
pub(crate) fn load(data_dir: &Path) -> Option<Table> {
    read(data_dir, TABLE, table_file::parse)
}

fn read<T>(data_dir: &Path, name: &str, parse: fn(&[u8]) -> serde_json::Result<T>) -> Option<T> {
    let path = data_dir.join(name);
    let bytes = match fs::read(&path) {
        Ok(bytes) => bytes,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
        Err(error) => {
            warn!(path = %path.display(), %error, "what was kept cannot be read");
            return None;
        }
    };
    parse(&bytes).map_err(|error| warn!(path = %path.display(), %error, "what was kept is damaged")).ok()
}

/// The last certificates.
pub(crate) fn load_certificates(data_dir: &Path) -> Certificates {
    read(data_dir, CERTIFICATES, |bytes| serde_json::from_slice(bytes)).unwrap_or_default()
}

/// Keeps them for an edge that starts alone.
pub(crate) fn save_certificates(data_dir: &Path, certificates: &Certificates) {
    // Their keys are nobody else's business.
    let save =
        || files::replace(&data_dir.join(CERTIFICATES), &serde_json::to_vec(certificates)?, Readers::Owner);
    if let Err(error) = save() {
        error!(%error, "the certificates cannot be saved");
    }
}

/// A table and its number.
pub(crate) type Numbered = Option<(u64, Table)>;

/// Saves the newest table whenever there is one, and notes its number. No table is acknowledged before it is
/// saved: after a crash an edge must not serve an instance again that it said it had withdrawn.
pub(crate) async fn keep(
    data_dir: std::path::PathBuf,
    mut tables: watch::Receiver<Numbered>,
    saved: Arc<AtomicU64>,
    news: Arc<Notify>,
) {
    let mut written = None;
    while tables.changed().await.is_ok() {
        let Some((seq, table)) = tables.borrow_and_update().clone() else { continue };
        let (path, before) = (data_dir.join(TABLE), written.take());
        let saving = tokio::task::spawn_blocking(move || {
            table_file::write(&path, before, table).inspect_err(|error| {
                // Serving goes on. Without a table an edge answers 503 after a crash, which is better than
                // serving what is no longer true.
                error!(%error, "the table cannot be saved");
                if let Err(error) = fs::remove_file(&path) {
                    error!(%error, "nor can the one before be removed");
                }
            })
        });
        match saving.await {
            Ok(result) => written = result.ok(),
            Err(_) => error!("saving the table failed"),
        }
        saved.store(seq, Ordering::Release);
        news.notify_one();
    }
}

#[cfg(test)]
mod tests {
    use super::{load, lock, table_file};
    use crate::EdgeError;
    use temps_core::table::Table;

    #[test]
    fn a_table_survives_and_a_damaged_one_is_none() {
        let directory = tempfile::tempdir().unwrap();
        assert!(load(directory.path()).is_none());
        let mut table = Table { index: 7, ..Table::default() };
        table.peers.insert(
            temps_core::model::NodeId(2),
            temps_core::table::Peer { address: "h:1".to_owned(), ..temps_core::table::Peer::default() },
        );
        table_file::write(&directory.path().join("table.json"), None, table.clone()).unwrap();
        assert_eq!(load(directory.path()), Some(table));
        std::fs::write(directory.path().join("table.json"), b"{\"index\": 7, \"rou").unwrap();
        assert!(load(directory.path()).is_none());
    }

    #[test]
    fn one_edge_for_each_directory() {
        let directory = tempfile::tempdir().unwrap();
        let first = lock(directory.path()).unwrap();
        assert!(matches!(lock(directory.path()), Err(EdgeError::Running(_))));
        drop(first);
        assert!(lock(directory.path()).is_ok());
    }
}
