//! Writes a bundle's compressed tar archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};
use temps_core::text;

use super::contents::{self, LineEndings};
use super::credentials::{self, Credential};
use super::plan::PackPlan;
use super::progress::{ProgressCallback, ProgressCounter};
use super::walk::{Entry, EntryKind, is_not_found, walk};
use super::{Bundle, BundleError, MAX_BUNDLE_BYTES, mtime};
use crate::Directory;

/// The compression level must not change, because that would change the digest of every bundle.
const ZSTD_LEVEL: i32 = 3;
/// Maximum number of packing attempts. Packing is retried if a file is truncated while being read.
const MAX_ATTEMPTS: usize = 5;

/// Packs a directory. `progress` receives the bytes read so far and the total, and returns whether to
/// continue. Every file is read twice.
///
/// # Errors
/// [`BundleError`] if an entry cannot be deployed, or if the `progress` callback cancels packing.
pub fn pack(
    root: &Directory,
    plan: &PackPlan,
    mut progress: impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Bundle, BundleError> {
    pack_with_limit(root, plan, MAX_BUNDLE_BYTES, &mut progress)
}

pub(super) fn pack_with_limit(
    root: &Directory,
    plan: &PackPlan,
    limit: u64,
    progress: &mut ProgressCallback<'_>,
) -> Result<Bundle, BundleError> {
    for _ in 1..MAX_ATTEMPTS {
        match pack_once(root, plan, limit, progress) {
            Err(BundleError::Changed { .. }) => {}
            result => return result,
        }
    }
    pack_once(root, plan, limit, progress)
}

fn pack_once(
    root: &Directory,
    plan: &PackPlan,
    limit: u64,
    progress: &mut ProgressCallback<'_>,
) -> Result<Bundle, BundleError> {
    if !root.is_dir() {
        return Err(BundleError::NotADirectory { path: root.path().to_owned() });
    }
    let (mut entries, git_ignored) = walk(root, plan)?;
    let mut credentials = BTreeMap::new();
    let mut counter = ProgressCounter { bytes_read: 0, total: 0, progress };
    // The mtime must not depend on a file that is left out, so it is computed again if one is found.
    let (mtime, watched_files) = loop {
        (counter.bytes_read, counter.total) = (0, entries.iter().map(entry_size).sum::<u64>() * 2);
        let known_count = credentials.len();
        let summary = mtime::from_contents((root, plan), &entries, &mut counter, |entry, contents| {
            if entry_size(entry) <= credentials::MAX_FILE_BYTES {
                credentials.extend(Credential::find(contents).map(|found| (entry.path.clone(), found)));
            }
        })?;
        if credentials.len() == known_count {
            break summary;
        }
        entries.retain(|entry| !credentials.contains_key(&entry.path));
    };
    if !entries.iter().any(|entry| matches!(entry.kind, EntryKind::File { .. } | EntryKind::Link(_))) {
        return Err(BundleError::Empty { path: root.path().to_owned() });
    }
    let mut file_count = entries.iter().filter(|entry| entry.kind != EntryKind::Directory).count();
    let write_error = |source| BundleError::Write { source };
    let encoder = tempfile::tempfile().and_then(|file| compressor(file, limit)).map_err(write_error)?;
    let mut archive = Builder::new(encoder);
    for entry in &entries {
        let append_result = append_entry(&mut archive, root, entry, mtime, &mut counter);
        file_count -= usize::from(!append_result.map_err(|e| map_limit_error(e, limit, &entries))?);
    }
    let finish_error = |source| map_limit_error(BundleError::Write { source }, limit, &entries);
    let writer = archive.into_inner().map_err(finish_error)?.finish().map_err(finish_error)?;
    let mut file = writer.file;
    file.rewind().map_err(write_error)?;
    Ok(Bundle {
        file,
        digest: hex::encode(writer.hasher.finalize()),
        bytes: writer.bytes_written,
        files: file_count,
        watched_files,
        git_ignored,
        credentials: credentials.into_iter().collect(),
    })
}

/// Returns a writer that compresses a tar archive into a bundle of at most `limit` bytes.
pub(super) fn compressor(file: File, limit: u64) -> io::Result<zstd::Encoder<'static, ArchiveWriter>> {
    zstd::Encoder::new(ArchiveWriter { file, hasher: Sha256::new(), bytes_written: 0, limit }, ZSTD_LEVEL)
}

fn entry_size(entry: &Entry) -> u64 {
    match entry.kind {
        EntryKind::File { bytes, .. } => bytes,
        EntryKind::Directory | EntryKind::Link(_) | EntryKind::Generated(_) => 0,
    }
}

/// Appends an entry to the archive. Returns false if the file no longer exists.
fn append_entry(
    archive: &mut Builder<impl Write>,
    root: &Directory,
    entry: &Entry,
    mtime: u64,
    counter: &mut ProgressCounter<'_, '_>,
) -> Result<bool, BundleError> {
    let write_error = |source| BundleError::Write { source };
    let mut header = Header::new_gnu();
    header.set_mtime(mtime);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    match &entry.kind {
        EntryKind::Directory => {
            header.set_entry_type(EntryType::Directory);
            header.set_mode(0o755);
            archive.append_data(&mut header, &entry.path, io::empty()).map_err(write_error)?;
        }
        EntryKind::Link(target) => {
            header.set_entry_type(EntryType::Symlink);
            header.set_mode(0o777);
            archive.append_link(&mut header, &entry.path, target).map_err(write_error)?;
        }
        EntryKind::Generated(content) => {
            header.set_entry_type(EntryType::Regular);
            header.set_mode(0o644);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, &entry.path, content.as_slice()).map_err(write_error)?;
        }
        EntryKind::File { source, bytes, executable, line_endings } => {
            header.set_entry_type(EntryType::Regular);
            header.set_mode(if *executable { 0o755 } else { 0o644 });
            header.set_size(*bytes);
            return append_file(archive, header, root, &entry.path, (source, *line_endings), counter);
        }
    }
    Ok(true)
}

/// Appends a file to the archive. Data written to the file since the directory was listed is omitted.
fn append_file(
    archive: &mut Builder<impl Write>,
    mut header: Header,
    root: &Directory,
    path: &Path,
    (source, line_endings): (&Path, LineEndings),
    counter: &mut ProgressCounter<'_, '_>,
) -> Result<bool, BundleError> {
    let read_error = |error| BundleError::from_io(root, source, error);
    let (file, size_on_disk) = match contents::open(root, source, line_endings) {
        Ok(opened) => opened,
        Err(e) if is_not_found(&e) => return Ok(false),
        Err(source) => return Err(read_error(source)),
    };
    let size = header.size().map_err(|source| BundleError::Write { source })?;
    // The file may have been truncated since it was listed, as log files often are.
    let bytes_to_read = size.min(size_on_disk);
    header.set_size(bytes_to_read);
    let mut reader = BoundedReader { file, remaining: bytes_to_read, counter, failure: None };
    let append_result = archive.append_data(&mut header, path, &mut reader);
    let missing_bytes = reader.remaining;
    match reader.failure {
        Some(ReadFailure::Read(source)) => return Err(read_error(source)),
        Some(ReadFailure::Cancelled) => return Err(BundleError::Cancelled),
        None => append_result.map_err(|source| BundleError::Write { source })?,
    }
    if missing_bytes > 0 { Err(BundleError::Changed { path: path.to_owned() }) } else { Ok(true) }
}

/// Reads at most the size given in the tar header, even if the file grows. If the file is shorter, the caller
/// discards the archive.
struct BoundedReader<'a, 'b, 'c> {
    file: Box<dyn Read>,
    remaining: u64,
    counter: &'a mut ProgressCounter<'b, 'c>,
    failure: Option<ReadFailure>,
}

enum ReadFailure {
    Read(io::Error),
    Cancelled,
}

impl Read for BoundedReader<'_, '_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let max_len = usize::try_from(self.remaining).unwrap_or(usize::MAX).min(buffer.len());
        match self.file.read(&mut buffer[..max_len]) {
            Ok(n) => {
                self.remaining -= n as u64;
                if self.counter.add_bytes(n).is_err() {
                    self.failure = Some(ReadFailure::Cancelled);
                    return Err(io::Error::other("stopped"));
                }
                Ok(n)
            }
            Err(e) => {
                let error_copy = io::Error::new(e.kind(), e.to_string());
                self.failure = Some(ReadFailure::Read(e));
                Err(error_copy)
            }
        }
    }
}

/// Writes the archive to a file while hashing it and enforcing the size limit.
pub(super) struct ArchiveWriter {
    pub(super) file: File,
    pub(super) hasher: Sha256,
    pub(super) bytes_written: u64,
    limit: u64,
}

/// Marker error that distinguishes exceeding the size limit from a full disk.
#[derive(Debug, thiserror::Error)]
#[error("the bundle is too large")]
struct LimitReached;

impl Write for ArchiveWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes_written + bytes.len() as u64 > self.limit {
            return Err(io::Error::other(LimitReached));
        }
        let n = self.file.write(bytes)?;
        self.hasher.update(&bytes[..n]);
        self.bytes_written += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Converts a size limit error into `TooLarge`, listing the largest entries.
fn map_limit_error(error: BundleError, limit: u64, entries: &[Entry]) -> BundleError {
    match error {
        BundleError::Write { source } if source.get_ref().is_some_and(|inner| inner.is::<LimitReached>()) => {
            BundleError::TooLarge { limit, largest: largest_entries(entries) }
        }
        other => other,
    }
}

fn largest_entries(entries: &[Entry]) -> String {
    let mut sizes: BTreeMap<PathBuf, u64> = BTreeMap::new();
    for entry in entries {
        let top_level = entry.path.iter().next().map(PathBuf::from).unwrap_or_default();
        *sizes.entry(top_level).or_default() += entry_size(entry);
    }
    let mut sizes: Vec<_> = sizes.into_iter().collect();
    sizes.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    let parts =
        sizes.iter().take(3).map(|(path, bytes)| format!("{} ({})", path.display(), text::bytes(*bytes)));
    parts.collect::<Vec<_>>().join(", ")
}
