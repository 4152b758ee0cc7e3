//! Reads and writes the files of a backup destination that is a directory, such as a mounted network share.
//! All functions do blocking I/O.

use std::fs;
use std::io::{self, ErrorKind};
use std::path::Path;
use std::time::UNIX_EPOCH;

use temps_identity::files::AtomicWrite;

use crate::StoredObject;

/// Writes a file below `root`. Fails if `root` is missing, because it may be a network share that is not
/// mounted. Creating it would let the backups fill the local disk.
pub fn put(root: &Path, key: &str, content: &[u8]) -> io::Result<()> {
    let path = root.join(key);
    let dir = path.parent().unwrap_or(root);
    fs::metadata(root)?;
    fs::create_dir_all(dir)?;
    AtomicWrite::default().write(&path, content)
}

pub(crate) fn get(path: &Path, max_bytes: usize) -> io::Result<Option<Vec<u8>>> {
    match fs::metadata(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
        Ok(metadata) if metadata.len() > max_bytes as u64 => {
            Err(io::Error::other(format!("{} is larger than {max_bytes} bytes", path.display())))
        }
        // Reject devices and pipes, because they have no length and reading them may never end.
        Ok(metadata) if !metadata.is_file() => {
            Err(io::Error::other(format!("{} is not a regular file", path.display())))
        }
        _ => fs::read(path).map(Some),
    }
}

/// Lists the files whose paths begin with `prefix`. Does not descend into subdirectories.
pub fn list(root: &Path, prefix: &str) -> io::Result<Vec<StoredObject>> {
    let (dir, start) = prefix.rsplit_once('/').unwrap_or(("", prefix));
    let entries = match fs::read_dir(root.join(dir)) {
        Err(error) if error.kind() == ErrorKind::NotFound && root.is_dir() => return Ok(Vec::new()),
        result => result?,
    };
    let mut objects = Vec::new();
    for entry in entries {
        let entry = entry?;
        let Some(name) = entry.file_name().into_string().ok().filter(|name| name.starts_with(start)) else {
            continue;
        };
        let Some(metadata) = entry.metadata().ok().filter(|metadata| !metadata.is_dir()) else { continue };
        let since_epoch = metadata.modified().ok().and_then(|time| time.duration_since(UNIX_EPOCH).ok());
        objects.push(StoredObject {
            name,
            bytes: metadata.len(),
            modified_at: since_epoch.and_then(|time| time.as_millis().try_into().ok()),
        });
    }
    Ok(objects)
}

#[cfg(all(test, unix))]
mod tests {
    #[test]
    fn refuses_to_read_a_link_to_a_device() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("package");
        std::os::unix::fs::symlink("/dev/null", &path).unwrap();
        assert!(super::get(&path, 10).unwrap_err().to_string().ends_with("is not a regular file"));
    }
}
