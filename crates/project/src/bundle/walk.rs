//! Lists a directory's files in the same order on every machine, skipping files that disappear during the
//! walk.

use std::collections::BTreeSet;
use std::ffi::{OsStr, OsString};
use std::io::{self, Error, ErrorKind};
use std::path::{Path, PathBuf};

use cap_std::fs::{FileType, Metadata};

use super::checkout::Checkout;
use super::contents::{self, LineEndings};
use super::left_out::GitIgnored;
use super::patterns::PathKind;
use super::plan::{Inclusion, PackPlan, add_generated_files};
use super::{BundleError, link};
use crate::Directory;
use crate::directory::with_forward_slashes;

/// Files that the Finder and Windows Explorer leave in directories.
const FILE_MANAGER_FILES: [&str; 3] = [".DS_Store", "Thumbs.db", "desktop.ini"];
/// Start of the `._NAME` files in which macOS stores extended attributes on other file systems.
const APPLE_DOUBLE_MAGIC: &[u8] = b"\x00\x05\x16\x07";
/// Maximum length of a symbolic link's target on Linux.
const MAX_LINK_BYTES: u64 = 4_096;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum EntryKind {
    Directory,
    File {
        /// The path on disk, relative to the root.
        source: PathBuf,
        /// The size as it is packed.
        bytes: u64,
        executable: bool,
        line_endings: LineEndings,
    },
    /// A symbolic link and its target.
    Link(PathBuf),
    /// A generated file and its contents.
    Generated(Vec<u8>),
}

/// A file, directory or link to pack.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    /// The path in the archive, with `/` as its separator on every system.
    pub(super) path: PathBuf,
    pub(super) kind: EntryKind,
}

/// An entry's paths in the archive and on disk, both relative to the root.
#[derive(Default)]
struct Location {
    path: PathBuf,
    source: PathBuf,
}

/// A directory on the traversal stack.
struct StackFrame {
    /// Entries not visited yet, sorted by name in descending order.
    unvisited: Vec<Location>,
    /// Set to the directory's path if archiving the directory is deferred until one of its descendants is
    /// included.
    deferred_path: Option<PathBuf>,
}

/// Returns all entries under `root` that are not excluded, sorted by name, with each directory before its
/// contents. Generated files come last. Also returns what was left out because Git ignores it.
pub(super) fn walk(root: &Directory, plan: &PackPlan) -> Result<(Vec<Entry>, GitIgnored), BundleError> {
    let rules = plan.load_rules(root)?;
    let checkout = Checkout::load(root);
    let list = |directory: &Location| list_dir(root, &checkout, directory);
    let (mut entries, mut git_ignored) = (Vec::new(), Vec::new());
    // Use an explicit stack so that maliciously deep directories cannot overflow the call stack.
    let mut stack = vec![StackFrame { unvisited: list(&Location::default())?, deferred_path: None }];
    while let Some(frame) = stack.last_mut() {
        let Some(location) = frame.unvisited.pop() else {
            stack.pop();
            continue;
        };
        let metadata = match root.symlink_metadata(&location.source) {
            Ok(metadata) => metadata,
            Err(error) if is_not_found(&error) => continue,
            Err(error) => return Err(BundleError::from_io(root, &location.source, error)),
        };
        if metadata.is_file() && is_system_metadata(root, &location.source) {
            continue;
        }
        let path_kind = if metadata.is_dir() { PathKind::Directory } else { PathKind::Other };
        match rules.classify(&location.path, path_kind)? {
            Inclusion::Exclude => {}
            Inclusion::GitIgnored => git_ignored.push((location.path, path_kind)),
            Inclusion::Descend => match list(&location) {
                Ok(unvisited) => stack.push(StackFrame { unvisited, deferred_path: Some(location.path) }),
                // Ignore the error, because the directory is excluded anyway.
                Err(BundleError::PermissionDenied { .. }) => {}
                Err(error) => return Err(error),
            },
            Inclusion::Include => {
                let kind = match entry_kind(root, &checkout, &location, &metadata) {
                    Err(BundleError::Read { source, .. }) if is_not_found(&source) => continue,
                    kind => kind?,
                };
                let parents = stack.iter_mut().filter_map(|frame| frame.deferred_path.take());
                entries.extend(parents.map(|path| Entry { path, kind: EntryKind::Directory }));
                if kind == EntryKind::Directory {
                    stack.push(StackFrame { unvisited: list(&location)?, deferred_path: None });
                }
                entries.push(Entry { path: location.path, kind });
            }
        }
    }
    add_generated_files(plan, &mut entries);
    Ok((entries, rules.git_ignored(&git_ignored)))
}

/// Returns whether the file disappeared after it was listed. Servers and editors may change the directory at
/// any time.
pub(super) fn is_not_found(error: &Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory)
}

/// Returns the entries of a directory, sorted by name in descending order.
fn list_dir(
    root: &Directory,
    checkout: &Checkout,
    directory: &Location,
) -> Result<Vec<Location>, BundleError> {
    let names: BTreeSet<_> = match root.entry_names(&directory.source) {
        Ok(names) => names.into_iter().collect(),
        Err(error) if is_not_found(&error) && !directory.source.as_os_str().is_empty() => BTreeSet::new(),
        Err(error) => return Err(BundleError::from_io(root, &directory.source, error)),
    };
    let mut taken_names = names.clone();
    let locate = |name: &OsString| {
        let committed_name = checkout.committed_name(&directory.path, name);
        // Some file systems can hold both spellings of a name.
        let packed_name = if taken_names.insert(committed_name.clone()) { &committed_name } else { name };
        Location {
            path: with_forward_slashes(directory.path.join(packed_name)),
            source: directory.source.join(name),
        }
    };
    let mut locations: Vec<_> = names.iter().map(locate).collect();
    locations
        .sort_by(|a, b| b.path.as_os_str().as_encoded_bytes().cmp(a.path.as_os_str().as_encoded_bytes()));
    Ok(locations)
}

/// Returns whether the operating system created the file for its own use.
fn is_system_metadata(root: &Directory, path: &Path) -> bool {
    let name = path.file_name().and_then(OsStr::to_str).unwrap_or_default();
    FILE_MANAGER_FILES.contains(&name)
        || (name.starts_with("._") && contents::starts_with(root, path, APPLE_DOUBLE_MAGIC))
}

fn entry_kind(
    root: &Directory,
    checkout: &Checkout,
    Location { path, source }: &Location,
    metadata: &Metadata,
) -> Result<EntryKind, BundleError> {
    let read_error = |error| BundleError::from_io(root, source, error);
    let link_to = |target: PathBuf| match link::relative_target(root, source, &target) {
        Some(target) => Ok(EntryKind::Link(with_forward_slashes(target))),
        None => Err(BundleError::LinkEscapes { path: path.clone(), target }),
    };
    let (file_type, git_file) = (metadata.file_type(), checkout.file(path));
    if file_type.is_dir() {
        Ok(EntryKind::Directory)
    } else if file_type.is_symlink() {
        link_to(root.read_link(source).map_err(read_error)?)
    } else if !file_type.is_file() {
        Err(BundleError::SpecialFile { path: path.clone(), kind: special_file_kind(file_type) })
    } else if git_file.is_emulated_link {
        let target = root.read_verbatim(source, MAX_LINK_BYTES).map_err(read_error)?;
        link_to(String::from_utf8_lossy(&target).into_owned().into())
    } else {
        let (line_endings, bytes) = if git_file.converts_crlf {
            let (mut reader, _) = contents::open(root, source, LineEndings::Lf).map_err(read_error)?;
            (LineEndings::Lf, io::copy(&mut reader, &mut io::sink()).map_err(read_error)?)
        } else {
            (LineEndings::Unchanged, metadata.len())
        };
        // Drives without permissions, such as Windows drives under WSL, report mode 0777 for every file.
        let mode = unix_mode(metadata).filter(|mode| !(checkout.ignores_modes() && mode & 0o777 == 0o777));
        let is_program =
            || [&b"#!"[..], b"\x7fELF"].iter().any(|magic| contents::starts_with(root, source, magic));
        let executable = match mode {
            Some(mode) => mode & 0o111 != 0 || git_file.executable == Some(true),
            None => git_file.executable.unwrap_or_else(is_program),
        };
        Ok(EntryKind::File { source: source.clone(), bytes, executable, line_endings })
    }
}

#[cfg(unix)]
fn unix_mode(metadata: &Metadata) -> Option<u32> {
    Some(cap_std::fs::PermissionsExt::mode(&metadata.permissions()))
}

#[cfg(windows)]
fn unix_mode(_: &Metadata) -> Option<u32> {
    None
}

#[cfg(unix)]
fn special_file_kind(file_type: FileType) -> &'static str {
    use cap_std::fs::FileTypeExt;

    if file_type.is_fifo() {
        "named pipe"
    } else if file_type.is_socket() {
        "socket"
    } else {
        "device"
    }
}

#[cfg(windows)]
fn special_file_kind(_: FileType) -> &'static str {
    "device"
}
