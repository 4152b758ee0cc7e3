//! Unpacks bundles: archives that become an instance's working directory.
//!
//! Bundles come from users and are untrusted. If any entry would be written outside the bundle or links
//! outside it, the whole bundle is refused.

use std::cell::Cell;
use std::fs::{self, File, OpenOptions, Permissions};
use std::io::{self, Read};
use std::os::unix::fs::{OpenOptionsExt, PermissionsExt};
use std::path::{Component, Path, PathBuf};
use std::time::SystemTime;

use tar::{Archive, Entry, EntryType};

use crate::compression::decompress;
use crate::files;
use crate::keyed_lock::KeyedLock;
use crate::runtime::StartError;
use crate::store::{HashingReader, resolve_depth};

const MAX_ENTRIES: u64 = 1_000_000;
/// Maximum total size of the unpacked content.
const MAX_UNPACKED_BYTES: u64 = 16 * 1024 * 1024 * 1024;
/// Maximum size of the headers before an entry's content. Long names and extended headers are read into
/// memory.
const MAX_HEADER_BYTES: u64 = 4 * 1024 * 1024;

/// The unpacked bundles, with one directory per digest. Instances share these directories, which are
/// read-only.
#[derive(Debug)]
pub(super) struct BundleCache {
    dir: PathBuf,
    /// Per-digest locks, so that two instances of a new bundle do not both unpack it.
    locks: KeyedLock,
}

impl BundleCache {
    /// Opens the bundle directory. Discards bundles unpacked before the last reboot, which may be incomplete.
    pub(super) fn open(dir: PathBuf, boot_id: &str) -> io::Result<Self> {
        let boot_file = dir.join(".boot");
        if fs::read_to_string(&boot_file).is_ok_and(|text| text == boot_id) {
            for entry in fs::read_dir(&dir)? {
                let entry = entry?;
                if entry.file_name().to_string_lossy().starts_with(".new-") {
                    files::remove_tree(&entry.path())?;
                }
            }
        } else {
            files::remove_tree(&dir)?;
            files::create_private_dir(&dir)?;
            files::write(&boot_file, boot_id.as_bytes())?;
        }
        Ok(Self { dir, locks: KeyedLock::default() })
    }

    /// Returns a bundle's directory, unpacking the bundle from `artifact` if needed. Ensures that no file has
    /// a modification time earlier than `mtime`.
    pub(super) async fn ensure_unpacked(
        &self,
        digest: &str,
        artifact: &Path,
        mtime: Option<SystemTime>,
    ) -> Result<PathBuf, StartError> {
        let _guard = self.locks.lock(digest).await;
        let bundle_dir = self.dir.join(digest);
        if bundle_dir.is_dir() {
            let root = bundle_dir.clone();
            let touch_task = tokio::task::spawn_blocking(move || match mtime {
                Some(mtime) if is_modified_before(&root, mtime) => set_mtimes(&root, mtime),
                Some(_) | None => Ok(()),
            });
            if let Err(error) = touch_task.await.map_err(io::Error::other).flatten() {
                tracing::warn!(digest, %error, "failed to update the modification times of a bundle");
            }
            return Ok(bundle_dir);
        }
        let staging_dir = self.dir.join(format!(".new-{digest}"));
        let digest = digest.to_owned();
        let artifact = artifact.to_owned();
        let target = bundle_dir.clone();
        let unpack_task = tokio::task::spawn_blocking(move || {
            files::remove_tree(&staging_dir)?;
            files::create_private_dir(&staging_dir)?;
            let mtime = mtime.unwrap_or_else(SystemTime::now);
            let result = unpack(&artifact, &digest, &staging_dir)
                .and_then(|()| set_mtimes(&staging_dir, mtime).map_err(StartError::from))
                .and_then(|()| fs::rename(&staging_dir, &target).map_err(StartError::from));
            if result.is_err() {
                files::remove_tree(&staging_dir)?;
            }
            result
        });
        unpack_task.await.map_err(|error| StartError::Failed(error.to_string()))??;
        Ok(bundle_dir)
    }

    /// Returns the path at which a bundle is unpacked.
    pub(super) fn directory(&self, digest: &str) -> PathBuf {
        self.dir.join(digest)
    }

    pub(super) async fn discard(&self, digest: &str) -> io::Result<()> {
        let _guard = self.locks.lock(digest).await;
        let path = self.dir.join(digest);
        let trash_dir = self.dir.join(format!(".new-{digest}"));
        if !path.is_dir() {
            return Ok(());
        }
        let remove_task = tokio::task::spawn_blocking(move || {
            files::remove_tree(&trash_dir)?;
            fs::rename(&path, &trash_dir)?;
            files::remove_tree(&trash_dir)
        });
        remove_task.await.map_err(io::Error::other)?
    }
}

fn is_modified_before(root: &Path, mtime: SystemTime) -> bool {
    fs::metadata(root).and_then(|root| root.modified()).is_ok_and(|modified| modified < mtime)
}

/// Sets the modification time of every file and directory in a bundle. The times in the archive depend only
/// on the content, and an old time would make browsers cache a page for too long. The root directory is
/// updated last, so its modification time shows whether the update completed.
fn set_mtimes(path: &Path, mtime: SystemTime) -> io::Result<()> {
    let kind = fs::symlink_metadata(path)?.file_type();
    if kind.is_dir() {
        for entry in fs::read_dir(path)? {
            set_mtimes(&entry?.path(), mtime)?;
        }
    }
    if kind.is_dir() || kind.is_file() {
        File::open(path)?.set_modified(mtime)?;
    }
    Ok(())
}

/// A reader that fails once its byte budget is used up.
struct LimitedReader<'a, R> {
    inner: R,
    budget: &'a Cell<u64>,
}

impl<R: Read> Read for LimitedReader<'_, R> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let n = self.inner.read(buf)?;
        let remaining_budget = self.budget.get().checked_sub(n as u64);
        self.budget.set(
            remaining_budget.ok_or_else(|| io::Error::other("the headers of a tar entry are too long"))?,
        );
        Ok(n)
    }
}

fn unpack(artifact: &Path, digest: &str, destination: &Path) -> Result<(), StartError> {
    let mut reader = HashingReader::new(File::open(artifact)?);
    let result = decompress(&mut reader)
        .map_err(StartError::from)
        .and_then(|tar_stream| extract(tar_stream, destination));
    // Check the digest before reporting any other error, because file corruption could be the real cause.
    io::copy(&mut reader, &mut io::sink())?;
    if reader.into_digest() != digest {
        return Err(StartError::Damaged);
    }
    result
}

fn extract(tar_stream: impl Read, destination: &Path) -> Result<(), StartError> {
    let byte_budget = Cell::new(MAX_HEADER_BYTES);
    let mut archive = Archive::new(LimitedReader { inner: tar_stream, budget: &byte_budget });
    let mut entry_count = 0;
    let mut total_bytes = 0_u64;
    let mut dirs = Vec::new();
    let invalid_archive_error =
        |error: io::Error| StartError::Refused(format!("the bundle is not a tar archive ({error})"));
    for entry in archive.entries().map_err(invalid_archive_error)? {
        let mut entry = entry.map_err(invalid_archive_error)?;
        entry_count += 1;
        total_bytes = total_bytes.saturating_add(entry.size());
        if entry_count > MAX_ENTRIES || total_bytes > MAX_UNPACKED_BYTES {
            return Err(StartError::Refused(format!(
                "the bundle has more than {MAX_ENTRIES} entries or {MAX_UNPACKED_BYTES} bytes"
            )));
        }
        byte_budget.set(entry.size() + MAX_HEADER_BYTES);
        extract_entry(&mut entry, destination, &mut dirs)?;
        byte_budget.set(MAX_HEADER_BYTES);
    }
    // Make the bundle read-only, because instances share it. Directories are changed last, because they had
    // to be writable during extraction.
    for dir in dirs.iter().rev().chain([&destination.to_owned()]) {
        fs::set_permissions(dir, Permissions::from_mode(0o555))?;
    }
    Ok(())
}

fn extract_entry(
    entry: &mut Entry<'_, impl Read>,
    root: &Path,
    dirs: &mut Vec<PathBuf>,
) -> Result<(), StartError> {
    let display_path = String::from_utf8_lossy(&entry.path_bytes()).into_owned();
    let entry_error =
        |reason: &str| StartError::Refused(format!("entry {display_path:?} of the bundle {reason}"));
    let kind = entry.header().entry_type();
    if matches!(kind, EntryType::XGlobalHeader) {
        return Ok(());
    }
    let path = normalize(&entry.path()?).ok_or_else(|| entry_error("has a path outside of the bundle"))?;
    let Some(parent) = path.parent() else {
        // This entry is the bundle's root directory.
        return if kind.is_dir() { Ok(()) } else { Err(entry_error("has no name")) };
    };
    make_dirs(root, parent, dirs).map_err(|error| entry_error(&error.to_string()))?;
    let target = root.join(&path);
    match kind {
        EntryType::Directory => {
            make_dirs(root, &path, dirs).map_err(|error| entry_error(&error.to_string()))?;
        }
        EntryType::Regular | EntryType::Continuous | EntryType::GNUSparse => write_file(entry, &target)?,
        EntryType::Symlink => {
            let link = entry.link_name()?.ok_or_else(|| entry_error("has no link target"))?;
            if !link_stays_in_bundle(parent, &link) {
                return Err(entry_error("links outside of the bundle"));
            }
            files::remove_file(&target)?;
            std::os::unix::fs::symlink(&link, &target)?;
        }
        EntryType::Link => {
            let link = entry.link_name()?.ok_or_else(|| entry_error("has no link target"))?;
            let link_target = normalize(&link).ok_or_else(|| entry_error("links outside of the bundle"))?;
            let is_file = is_reached_without_links(root, &link_target)
                && fs::symlink_metadata(root.join(&link_target)).is_ok_and(|m| m.is_file());
            if !is_file {
                return Err(entry_error("is a hard link whose target is not a regular file in the bundle"));
            }
            files::remove_file(&target)?;
            fs::hard_link(root.join(&link_target), &target)?;
        }
        _ => return Err(entry_error("is not a file, directory or link")),
    }
    Ok(())
}

/// Returns the path without `.` components, or `None` if it is absolute or contains `..`.
fn normalize(path: &Path) -> Option<PathBuf> {
    let mut normalized_path = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => normalized_path.push(name),
            Component::CurDir => {}
            Component::ParentDir | Component::RootDir | Component::Prefix(_) => return None,
        }
    }
    Some(normalized_path)
}

/// Returns whether a symlink's target stays inside the bundle. `parent` is the symlink's directory, and its
/// path contains no symlinks. `..` is allowed only at the start of the target, so no intermediate symlink can
/// lead outside.
fn link_stays_in_bundle(parent: &Path, link: &Path) -> bool {
    resolve_depth(link, parent.components().count()).is_some()
}

fn is_reached_without_links(root: &Path, path: &Path) -> bool {
    let mut current_path = root.to_owned();
    let Some(parent) = path.parent() else { return false };
    parent.components().all(|component| {
        current_path.push(component);
        fs::symlink_metadata(&current_path).is_ok_and(|m| m.is_dir())
    })
}

/// Creates all directories of a path. Fails if an existing component is a symlink or a file.
fn make_dirs(root: &Path, path: &Path, dirs: &mut Vec<PathBuf>) -> io::Result<()> {
    let mut current_path = root.to_owned();
    for component in path.components() {
        current_path.push(component);
        match fs::symlink_metadata(&current_path) {
            Ok(metadata) if metadata.is_dir() => {}
            Ok(_) => return Err(io::Error::other("has a parent path that is not a directory")),
            Err(_) => {
                fs::create_dir(&current_path)?;
                dirs.push(current_path.clone());
            }
        }
    }
    Ok(())
}

fn write_file(entry: &mut Entry<'_, impl Read>, target: &Path) -> Result<(), StartError> {
    files::remove_file(target)?;
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(target)?;
    io::copy(entry, &mut file)?;
    let mode = entry.header().mode().unwrap_or(0o644);
    file.set_permissions(Permissions::from_mode(0o444 | mode & 0o111))?;
    Ok(())
}

#[cfg(test)]
mod tests;
