//! Stores backups in a directory, such as a mounted network share.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use temps_bucket::{backup_names, directory};

/// Number of backups to retain in a user-configured directory.
pub(super) const MAX_BACKUPS: usize = 30;

/// Saves a backup file and prunes old ones. Keeps the newest `max_backups` files. Also keeps the last file of
/// each day, for the `max_backups` most recent days that have a backup. The files of other clusters are neither
/// counted nor deleted.
pub(super) async fn save(
    directory: PathBuf,
    file: String,
    content: Bytes,
    max_backups: usize,
) -> Result<(), String> {
    let task = tokio::task::spawn_blocking(move || {
        write_and_prune(&directory, &file, &content, max_backups)
            .map_err(|e| format!("{}: {e}", directory.display()))
    });
    task.await.map_err(|e| e.to_string())?
}

fn write_and_prune(directory: &Path, file: &str, content: &[u8], max_backups: usize) -> io::Result<()> {
    match directory::put(directory, file, content) {
        Ok(()) => prune(directory, file, max_backups),
        Err(error) if matches!(error.kind(), ErrorKind::StorageFull | ErrorKind::QuotaExceeded) => {
            prune(directory, file, max_backups)?;
            directory::put(directory, file, content)
        }
        Err(error) => Err(error),
    }
}

/// Deletes old backups to make space for `new_file`. `new_file` counts towards the limit even before it
/// exists, so repeated failures to write it do not delete more backups.
fn prune(directory: &Path, new_file: &str, max_backups: usize) -> io::Result<()> {
    let own =
        list_backups(directory)?.into_iter().filter(|name| backup_names::is_in_history_of(name, new_file));
    let names: BTreeSet<_> = own.chain([new_file.to_owned()]).collect();
    let mut days = BTreeSet::new();
    for (position, name) in names.iter().rev().enumerate() {
        let is_daily = days.len() < max_backups && days.insert(name.split('T').next());
        if position >= max_backups && !is_daily && name != new_file {
            fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

/// Lists the backup file names in `directory`, oldest first. Omits all other files, so that pruning never
/// deletes them.
pub(super) fn list_backups(directory: &Path) -> io::Result<Vec<String>> {
    let files = backup_names::select(directory::list(directory, backup_names::PREFIX)?);
    Ok(files.into_iter().map(|file| file.name).collect())
}
