//! Reads and creates files at paths that come from the imported repository, which may be a stranger's.

use std::fs::{self, File};
use std::io;
use std::path::{Component, Path, PathBuf};

use super::Dependency;
use super::limits::{Budget, MAX_FILE_BYTES, MAX_LISTED_ENTRIES};
use crate::{ProjectError, text_file};

/// Directories of version control systems. They hold credentials, and settings that run programs. `git~1` is
/// the short name of `.git` on Windows.
const CONTROL_DIRECTORIES: [&str; 5] = [".git", "git~1", ".hg", ".jj", ".svn"];

/// The directory whose files may end up in the result.
pub(super) struct Repository(PathBuf);

impl Repository {
    /// Returns the Git repository that contains `directory`, or else the directory itself.
    pub(super) fn around(directory: &Path) -> Self {
        let directory = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
        // A repository of dotfiles does not make the whole home directory part of a project.
        let home = std::env::home_dir().and_then(|home| home.canonicalize().ok());
        let mut candidates = directory.ancestors().take_while(|path| Some(*path) != home.as_deref());
        Self(candidates.find(|path| path.join(".git").exists()).unwrap_or(&directory).to_owned())
    }

    /// Returns whether `path` leads to an existing file that is not one of the repository's.
    pub(super) fn excludes(&self, path: &Path) -> bool {
        path.canonicalize().is_ok_and(|path| !path.strip_prefix(&self.0).is_ok_and(is_ordinary))
    }

    /// Reads a text file of the repository.
    pub(super) fn read(&self, path: &Path) -> Result<String, String> {
        if self.excludes(path) {
            return Err(format!(
                "it leads outside the project's files in {}; copy the file there",
                self.0.display()
            ));
        }
        read_file(path)
    }
}

impl Dependency {
    /// Checks that the dependency's files would be created below `root`, the application's directory.
    ///
    /// # Errors
    /// [`ProjectError`] if a path leads through a symbolic link, or into `.git`.
    pub fn check_destination(&self, root: &Path) -> Result<(), ProjectError> {
        let directory = PathBuf::from(&self.directory);
        let copies = self.missing_copies(root).map(|(path, _)| path);
        match [directory].into_iter().chain(copies).find(|path| !is_destination(root, path)) {
            None => Ok(()),
            Some(path) => Err(ProjectError::new(format!(
                "cannot create {}: the path leads through a symbolic link, or into .git",
                root.join(path).display()
            ))
            .help("remove the link, or choose another directory with `-o`")),
        }
    }

    /// Copies the files that the dependency's directory lacks. Call [`Self::check_destination`] first.
    ///
    /// # Errors
    /// Any I/O error, with the path of the copy.
    pub fn copy_files(&self, root: &Path) -> io::Result<()> {
        for (path, source) in self.missing_copies(root) {
            let path = root.join(path);
            let copy = || {
                path.parent().map_or(Ok(()), fs::create_dir_all)?;
                io::copy(&mut File::open(source)?, &mut File::create_new(&path)?)
            };
            copy().map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))?;
        }
        Ok(())
    }

    /// Returns the path below `root` and the source of each copy that does not exist yet.
    fn missing_copies(&self, root: &Path) -> impl Iterator<Item = (PathBuf, &PathBuf)> {
        let copies =
            self.files_to_copy.iter().map(|(name, source)| (Path::new(&self.directory).join(name), source));
        copies.filter(move |(path, _)| !root.join(path).exists())
    }
}

/// Returns whether the import may create `path` in `root`.
pub(super) fn is_destination(root: &Path, path: &Path) -> bool {
    let mut current = root.to_owned();
    for part in path {
        current.push(part);
        match current.symlink_metadata() {
            Ok(metadata) if metadata.is_symlink() => return false,
            Ok(_) => {}
            Err(_) => break,
        }
    }
    is_ordinary(path)
}

/// Returns whether a relative path has neither `..` nor a directory such as `.git`.
fn is_ordinary(path: &Path) -> bool {
    path.components().all(|component| {
        let Component::Normal(name) = component else { return false };
        // File systems of macOS ignore some invisible characters, and Windows ignores final dots and spaces.
        let name = name.to_string_lossy().replace(|c: char| !c.is_ascii(), "").to_ascii_lowercase();
        !CONTROL_DIRECTORIES.contains(&name.trim_end_matches(['.', ' ']))
    })
}

/// Reads a text file of limited size, wherever it is.
pub(super) fn read_file(path: &Path) -> Result<String, String> {
    let metadata = fs::metadata(path).map_err(|reason| reason.to_string())?;
    if !metadata.is_file() {
        return Err("it is not a file".to_owned());
    }
    if metadata.len() > MAX_FILE_BYTES {
        return Err(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20));
    }
    text_file::read(path).map_err(|reason| reason.to_string())
}

/// Reads `path` if it is a text file of at most `limit` bytes, and the budget allows it.
pub(super) fn read_small_file(path: &Path, limit: usize, budget: &mut Budget) -> Option<String> {
    let metadata = fs::metadata(path).ok().filter(fs::Metadata::is_file)?;
    let size = usize::try_from(metadata.len()).ok().filter(|size| *size <= limit)?;
    budget.spend(size).ok()?;
    text_file::read(path).ok()
}

/// Lists up to `MAX_LISTED_ENTRIES` entries of `directory`, omitting hidden files such as `.gitkeep`.
pub(super) fn list_entries(directory: &Path) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten().take(MAX_LISTED_ENTRIES);
    entries
        .filter(|entry| !entry.file_name().as_encoded_bytes().starts_with(b"."))
        .map(|entry| entry.path())
        .collect()
}

/// Returns a sample of the entries up to two levels below `directory`, without its direct subdirectories.
pub(super) fn list_files(directory: &Path) -> Vec<PathBuf> {
    let (directories, files): (Vec<_>, Vec<_>) =
        list_entries(directory).into_iter().partition(|path| path.is_dir());
    files
        .into_iter()
        .chain(directories.iter().flat_map(|path| list_entries(path)))
        .take(MAX_LISTED_ENTRIES)
        .collect()
}
