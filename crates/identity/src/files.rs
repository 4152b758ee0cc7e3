//! Atomic writes of small files: after a crash, a file has either its old or its new content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

/// Who may read a file. On Windows, files inherit the access rights of their directory instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FileMode {
    /// Mode 0644.
    WorldReadable,
    /// Mode 0600.
    OwnerOnly,
}

impl FileMode {
    /// Opens or creates a file, and gives it this mode.
    ///
    /// # Errors
    /// Fails if the file cannot be opened, or the user does not own it.
    pub fn open(self, options: &mut OpenOptions, path: &Path) -> io::Result<File> {
        #[cfg(unix)]
        options.mode(self.bits());
        let file = options.open(path)?;
        // `open` does not change the mode of an existing file.
        self.apply(&file)?;
        Ok(file)
    }

    /// Gives an open file this mode.
    ///
    /// # Errors
    /// Fails if the user does not own the file.
    #[cfg_attr(windows, expect(unused_variables))]
    pub fn apply(self, file: &File) -> io::Result<()> {
        #[cfg(unix)]
        file.set_permissions(fs::Permissions::from_mode(self.bits()))?;
        Ok(())
    }

    #[cfg(unix)]
    fn bits(self) -> u32 {
        match self {
            Self::WorldReadable => 0o644,
            Self::OwnerOnly => 0o600,
        }
    }
}

/// Replaces the file atomically, and returns once the change is durable.
///
/// # Errors
/// Fails if the file cannot be written; the old file then remains.
pub fn write_atomically(path: &Path, content: &[u8], file_mode: FileMode) -> io::Result<()> {
    let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"));
    };
    let mut temp_name = name.to_owned();
    temp_name.push(".new");
    let temp_path = dir.join(temp_name);
    let mut file = file_mode.open(OpenOptions::new().write(true).create(true).truncate(true), &temp_path)?;
    file.write_all(content)?;
    file.sync_all()?;
    fs::rename(&temp_path, path)?;
    // Windows cannot sync a directory.
    if cfg!(unix) { File::open(dir)?.sync_all() } else { Ok(()) }
}

/// Returns the file's mode if anyone but its owner has access to it. Windows has no modes.
#[must_use]
#[cfg_attr(windows, expect(unused_variables))]
pub fn exposed_mode(metadata: &fs::Metadata) -> Option<u32> {
    #[cfg(unix)]
    if metadata.permissions().mode() & 0o077 != 0 {
        return Some(metadata.permissions().mode() & 0o777);
    }
    None
}
