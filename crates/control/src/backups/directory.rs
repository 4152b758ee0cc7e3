//! Stores backups in a directory, such as a mounted network share.

use std::collections::BTreeSet;
use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};

use bytes::Bytes;

/// Prefix and suffix of backup file names. Other files are never touched.
pub(super) const FILE_PREFIX: &str = "temps-";
pub(super) const FILE_SUFFIX: &str = ".age";
/// Number of backups to retain in a user-configured directory.
pub(super) const MAX_BACKUPS: usize = 30;

/// Saves a backup file, then deletes all but the newest `max_backups` files and the last one of as many days.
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

/// Does not create the directory: if a network share is not mounted, backups would fill the local disk.
fn write_and_prune(directory: &Path, file: &str, content: &[u8], max_backups: usize) -> io::Result<()> {
    let mut temp_file = tempfile::Builder::new().prefix(".temps-").tempfile_in(directory)?;
    temp_file.write_all(content)?;
    temp_file.as_file().sync_all()?;
    temp_file.persist(directory.join(file))?;
    let (names, mut days) = (list_backups(directory)?, BTreeSet::new());
    for (position, name) in names.iter().rev().enumerate() {
        let is_daily = days.len() < max_backups && days.insert(name.split('T').next());
        if position >= max_backups && !is_daily {
            fs::remove_file(directory.join(name))?;
        }
    }
    Ok(())
}

/// Lists the backup file names in `directory`, oldest first.
pub(super) fn list_backups(directory: &Path) -> io::Result<Vec<String>> {
    let names = fs::read_dir(directory)?.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    let mut backups: Vec<_> =
        names.filter(|name| name.starts_with(FILE_PREFIX) && name.ends_with(FILE_SUFFIX)).collect();
    backups.sort_unstable();
    Ok(backups)
}
