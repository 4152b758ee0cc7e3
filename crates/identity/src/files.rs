//! Atomic writes of files: after a crash, a file has either its old or its new content.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
#[cfg(unix)]
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::Path;

use tempfile::Builder;

/// Who may read a file. On Windows, files inherit the access rights of their directory instead.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum FileMode {
    /// Mode 0644.
    WorldReadable,
    /// Mode 0600.
    #[default]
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

    #[cfg_attr(windows, expect(unused_variables))]
    fn apply(self, file: &File) -> io::Result<()> {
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

/// The location of the temporary file, which receives the new content and is then renamed to the target.
#[derive(Clone, Copy, Debug, Default)]
pub enum TempFile<'a> {
    /// A hidden file with a random name beside the target, so that writers may run concurrently.
    #[default]
    Unique,
    /// A file with a random name in this directory, which must be on the target's file system.
    UniqueIn(&'a Path),
    /// `NAME.new` beside the target, for files with a single writer. If a crash leaves this file behind, the
    /// next write replaces it.
    Fixed,
}

/// Selects what a write syncs to disk before it returns.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Durability {
    /// Syncs nothing. A power failure may leave the file incomplete.
    None,
    /// Syncs only the file. A power failure may bring back the old file.
    Content,
    /// Syncs the file, and its directory if possible. Some network file systems cannot sync a directory.
    #[default]
    BestEffort,
    /// Syncs the file and its directory.
    Full,
}

/// The options of an atomic write. The defaults suit any directory, including one on a network file system.
#[derive(Clone, Copy, Debug, Default)]
pub struct AtomicWrite<'a> {
    pub mode: FileMode,
    pub temp_file: TempFile<'a>,
    pub durability: Durability,
}

impl AtomicWrite<'_> {
    /// Replaces the file at `path`. A symlink is replaced, and not followed.
    ///
    /// # Errors
    /// Fails if the file cannot be written. The old file then remains, and the temporary file is removed.
    pub fn write(self, path: &Path, content: &[u8]) -> io::Result<()> {
        self.write_with(path, |file| file.write_all(content)).map(drop)
    }

    /// Like [`Self::write`], but `fill` writes the content. Returns the new file.
    ///
    /// # Errors
    /// Also fails if `fill` does.
    pub fn write_with(self, path: &Path, fill: impl FnOnce(&mut File) -> io::Result<()>) -> io::Result<File> {
        let (Some(dir), Some(name)) = (path.parent(), path.file_name()) else {
            return Err(io::Error::new(io::ErrorKind::InvalidInput, "the path has no file name"));
        };
        let dir = if dir.as_os_str().is_empty() { Path::new(".") } else { dir };
        let mut temp_file = match self.temp_file {
            TempFile::Unique => Builder::new().prefix(".temps-").tempfile_in(dir)?,
            TempFile::UniqueIn(temp_dir) => Builder::new().tempfile_in(temp_dir)?,
            TempFile::Fixed => {
                let mut temp_name = name.to_owned();
                temp_name.push(".new");
                let _ = fs::remove_file(dir.join(&temp_name));
                Builder::new().prefix(&temp_name).rand_bytes(0).tempfile_in(dir)?
            }
        };
        // Skip `chmod` for `OwnerOnly`, because the file is created with mode 0600 and some network shares
        // reject `chmod`.
        if self.mode != FileMode::OwnerOnly {
            self.mode.apply(temp_file.as_file())?;
        }
        fill(temp_file.as_file_mut())?;
        if self.durability != Durability::None {
            temp_file.as_file().sync_all()?;
        }
        let file = temp_file.persist(path)?;
        // Windows cannot sync a directory.
        if cfg!(unix) && matches!(self.durability, Durability::BestEffort | Durability::Full) {
            let result = sync_dir(dir);
            if self.durability == Durability::Full {
                result?;
            }
        }
        Ok(file)
    }
}

/// Atomically replaces the file at `path`, and syncs the change to disk. The caller must be the file's only
/// writer.
///
/// # Errors
/// Fails if the file cannot be written; the old file then remains.
pub fn write_atomically(path: &Path, content: &[u8], mode: FileMode) -> io::Result<()> {
    AtomicWrite { mode, temp_file: TempFile::Fixed, durability: Durability::Full }.write(path, content)
}

/// Syncs a directory, so that renames within it survive a power loss.
///
/// # Errors
/// Fails on Windows and on some network file systems, which cannot sync a directory.
pub fn sync_dir(path: &Path) -> io::Result<()> {
    File::open(path)?.sync_all()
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

#[cfg(all(test, unix))]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};
    use std::{fs, io};

    use super::{AtomicWrite, FileMode, TempFile, write_atomically};

    #[test]
    fn sets_the_mode_first_and_cleans_up_after_a_failure() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("file");
        fs::write(&path, "old").unwrap();
        for temp_file in [TempFile::Unique, TempFile::UniqueIn(dir.path()), TempFile::Fixed] {
            for (mode, bits) in [(FileMode::OwnerOnly, 0o600), (FileMode::WorldReadable, 0o644)] {
                let result =
                    AtomicWrite { mode, temp_file, ..AtomicWrite::default() }.write_with(&path, |file| {
                        assert_eq!(file.metadata()?.permissions().mode() & 0o777, bits);
                        Err(io::ErrorKind::StorageFull.into())
                    });
                assert_eq!(result.unwrap_err().kind(), io::ErrorKind::StorageFull);
                assert_eq!(fs::read_to_string(&path).unwrap(), "old");
                assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 1);
            }
        }
    }

    #[test]
    fn replaces_symlinks_and_leftovers_without_following_them() {
        let dir = tempfile::tempdir().unwrap();
        let [path, leftover, other] = ["file", "file.new", "other"].map(|name| dir.path().join(name));
        fs::write(&other, "other").unwrap();
        symlink(&other, &path).unwrap();
        symlink(&other, &leftover).unwrap();
        write_atomically(&path, b"new", FileMode::OwnerOnly).unwrap();
        assert!(!leftover.exists());
        assert_eq!([path, other].map(|path| fs::read_to_string(path).unwrap()), ["new", "other"]);
    }
}
