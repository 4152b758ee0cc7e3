//! Lists the files of a directory, in the same order on every machine. Vanished files are left out.

use std::io::{Error, ErrorKind};
use std::path::{Path, PathBuf};

use cap_std::fs::{FileTypeExt, Metadata, PermissionsExt};

use super::ignore::Sort;
use super::plan::{Fate, Plan, add_made};
use super::{BundleError, link};
use crate::Directory;

/// What an entry is.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum What {
    Directory,
    /// With its size in bytes, and whether it can be executed.
    File {
        bytes: u64,
        executable: bool,
    },
    /// With its target.
    Link(PathBuf),
    /// A generated file, with its content.
    Made(Vec<u8>),
}

/// Something that is packed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// Relative to the top.
    pub(super) path: PathBuf,
    pub(super) what: What,
}

/// A directory that is being looked into.
struct Open {
    /// The paths in it, the first by name last.
    left: Vec<PathBuf>,
    /// Its own path, if it is only packed once something in it is.
    waits: Option<PathBuf>,
}

/// Everything in `root` that is not left out, each directory before its content, sorted by name. Generated
/// files come last.
pub(super) fn walk(root: &Directory, plan: &Plan) -> Result<Vec<Entry>, BundleError> {
    let rules = plan.rules(root)?;
    let mut entries = Vec::new();
    // A stack instead of recursion: a hostile depth of directories is no problem.
    let mut open = vec![Open { left: listing(root, Path::new(""))?, waits: None }];
    while let Some(directory) = open.last_mut() {
        let Some(path) = directory.left.pop() else {
            open.pop();
            continue;
        };
        let metadata = match root.symlink_metadata(&path) {
            Ok(metadata) => metadata,
            Err(error) if vanished(&error) => continue,
            Err(error) => return Err(BundleError::read(root, &path, error)),
        };
        let sort = if metadata.is_dir() { Sort::Directory } else { Sort::Other };
        match rules.fate(&path, sort) {
            Fate::Out => {}
            Fate::OnlyInside => match listing(root, &path) {
                Ok(left) => open.push(Open { left, waits: Some(path) }),
                // It was to stay out anyway.
                Err(BundleError::Forbidden { .. }) => {}
                Err(error) => return Err(error),
            },
            Fate::In => {
                let Some(what) = what(root, &path, &metadata)? else { continue };
                let above = open.iter_mut().filter_map(|directory| directory.waits.take());
                entries.extend(above.map(|path| Entry { path, what: What::Directory }));
                if what == What::Directory {
                    open.push(Open { left: listing(root, &path)?, waits: None });
                }
                entries.push(Entry { path, what });
            }
        }
    }
    add_made(plan, &mut entries);
    Ok(entries)
}

/// Whether a file has vanished since it was listed, as servers and editors may change the directory.
pub(super) fn vanished(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// The paths in a directory, the first by name last.
fn listing(root: &Directory, directory: &Path) -> Result<Vec<PathBuf>, BundleError> {
    let mut paths: Vec<_> = match root.names(directory) {
        Ok(names) => names.into_iter().map(|name| directory.join(name)).collect(),
        Err(error) if vanished(&error) && !directory.as_os_str().is_empty() => Vec::new(),
        Err(error) => return Err(BundleError::read(root, directory, error)),
    };
    paths.sort_by(|a, b| b.as_os_str().as_encoded_bytes().cmp(a.as_os_str().as_encoded_bytes()));
    Ok(paths)
}

/// What an entry is; nothing where it is a link that has vanished.
fn what(root: &Directory, path: &Path, metadata: &Metadata) -> Result<Option<What>, BundleError> {
    let kind = metadata.file_type();
    let special = |kind| Err(BundleError::Special { path: path.to_owned(), kind });
    if kind.is_dir() {
        return Ok(Some(What::Directory));
    }
    if kind.is_file() {
        let executable = metadata.permissions().mode() & 0o111 != 0;
        return Ok(Some(What::File { bytes: metadata.len(), executable }));
    }
    if kind.is_symlink() {
        let target = match root.read_link(path) {
            Ok(target) => target,
            Err(error) if vanished(&error) => return Ok(None),
            Err(error) => return Err(BundleError::read(root, path, error)),
        };
        return match link::inside(root, path, &target) {
            Some(target) => Ok(Some(What::Link(target))),
            None => Err(BundleError::Escapes { path: path.to_owned(), target }),
        };
    }
    if kind.is_fifo() {
        special("named pipe")
    } else if kind.is_socket() {
        special("socket")
    } else {
        special("device")
    }
}
