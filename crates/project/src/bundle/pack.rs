//! Writing the archive.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{self, Read, Seek, Write};
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use tar::{Builder, EntryType, Header};
use temps_core::text;

use super::plan::Plan;
use super::walk::{Entry, What, vanished, walk};
use super::{BYTES_MAX, Bundle, BundleError, age};
use crate::Directory;

/// A fixed level: another one would change the digest of every bundle.
const LEVEL: i32 = 3;
/// How often packing starts again because a file was shortened while it was read.
const TRIES: usize = 5;

/// Gets the number of bytes that were read and their total, and says whether to continue.
pub(super) type Progress<'a> = dyn FnMut(u64, u64) -> ControlFlow<()> + 'a;

/// Packs a directory. `progress` gets the number of bytes that were read and their total, and says whether to
/// continue. Everything is read twice.
///
/// # Errors
/// [`BundleError`] if something in it cannot be deployed, or `progress` said to stop.
pub fn pack(
    root: &Directory,
    plan: &Plan,
    mut progress: impl FnMut(u64, u64) -> ControlFlow<()>,
) -> Result<Bundle, BundleError> {
    pack_up_to(root, plan, BYTES_MAX, &mut progress)
}

pub(super) fn pack_up_to(
    root: &Directory,
    plan: &Plan,
    limit: u64,
    progress: &mut Progress<'_>,
) -> Result<Bundle, BundleError> {
    for _ in 1..TRIES {
        match pack_once(root, plan, limit, progress) {
            Err(BundleError::Changed { .. }) => {}
            done => return done,
        }
    }
    pack_once(root, plan, limit, progress)
}

fn pack_once(
    root: &Directory,
    plan: &Plan,
    limit: u64,
    progress: &mut Progress<'_>,
) -> Result<Bundle, BundleError> {
    if !root.is_dir() {
        return Err(BundleError::NotADirectory { path: root.path().to_owned() });
    }
    let entries = walk(root, plan)?;
    let mut files = entries.iter().filter(|entry| entry.what != What::Directory).count();
    if files == plan.made().len() {
        return Err(BundleError::Empty { path: root.path().to_owned() });
    }
    let total = entries.iter().map(size).sum::<u64>() * 2;
    let mut counter = Counter { done: 0, total, progress };
    let age = age::of(root, &entries, &mut counter)?;
    let written = |source| BundleError::Write { source };
    let sink = Sink { file: tempfile::tempfile().map_err(written)?, hash: Sha256::new(), bytes: 0, limit };
    let encoder = zstd::Encoder::new(sink, LEVEL).map_err(written)?;
    let mut archive = Builder::new(encoder);
    for entry in &entries {
        let added = add(&mut archive, root, entry, age, &mut counter);
        files -= usize::from(!added.map_err(|e| explain(e, limit, &entries))?);
    }
    let end = |source| explain(BundleError::Write { source }, limit, &entries);
    let sink = archive.into_inner().map_err(end)?.finish().map_err(end)?;
    let mut file = sink.file;
    file.rewind().map_err(written)?;
    Ok(Bundle { file, digest: hex::encode(sink.hash.finalize()), bytes: sink.bytes, files })
}

/// Counts the bytes that were read, and reports them.
pub(super) struct Counter<'a, 'b> {
    done: u64,
    total: u64,
    progress: &'a mut Progress<'b>,
}

impl Counter<'_, '_> {
    pub(super) fn count(&mut self, bytes: usize) -> Result<(), BundleError> {
        self.done += bytes as u64;
        if (self.progress)(self.done, self.total).is_break() { Err(BundleError::Stopped) } else { Ok(()) }
    }
}

fn size(entry: &Entry) -> u64 {
    match entry.what {
        What::File { bytes, .. } => bytes,
        What::Directory | What::Link(_) | What::Made(_) => 0,
    }
}

/// Writes an entry; false if it is a file that has vanished.
fn add(
    archive: &mut Builder<impl Write>,
    root: &Directory,
    entry: &Entry,
    age: u64,
    counter: &mut Counter<'_, '_>,
) -> Result<bool, BundleError> {
    let written = |source| BundleError::Write { source };
    let mut header = Header::new_gnu();
    header.set_mtime(age);
    header.set_uid(0);
    header.set_gid(0);
    header.set_size(0);
    match &entry.what {
        What::Directory => {
            header.set_entry_type(EntryType::Directory);
            header.set_mode(0o755);
            archive.append_data(&mut header, &entry.path, io::empty()).map_err(written)?;
        }
        What::Link(target) => {
            header.set_entry_type(EntryType::Symlink);
            header.set_mode(0o777);
            archive.append_link(&mut header, &entry.path, target).map_err(written)?;
        }
        What::Made(content) => {
            header.set_entry_type(EntryType::Regular);
            header.set_mode(0o644);
            header.set_size(content.len() as u64);
            archive.append_data(&mut header, &entry.path, content.as_slice()).map_err(written)?;
        }
        What::File { bytes, executable } => {
            header.set_entry_type(EntryType::Regular);
            header.set_mode(if *executable { 0o755 } else { 0o644 });
            header.set_size(*bytes);
            return add_file(archive, header, root, &entry.path, counter);
        }
    }
    Ok(true)
}

/// Writes a file up to the size that it had before. What was added since is left out.
fn add_file(
    archive: &mut Builder<impl Write>,
    mut header: Header,
    root: &Directory,
    path: &Path,
    counter: &mut Counter<'_, '_>,
) -> Result<bool, BundleError> {
    let failed = |source| BundleError::read(root, path, source);
    let file = match root.open(path) {
        Ok(file) => file,
        Err(e) if vanished(&e) => return Ok(false),
        Err(source) => return Err(failed(source)),
    };
    let size = header.size().map_err(|source| BundleError::Write { source })?;
    // It may have been emptied since, as logs are.
    let left = size.min(file.metadata().map_err(failed)?.len());
    header.set_size(left);
    let mut exact = Exact { file: &file, left, counter, failed: None };
    let appended = archive.append_data(&mut header, path, &mut exact);
    let missing = exact.left;
    match exact.failed {
        Some(Broken::Read(source)) => return Err(failed(source)),
        Some(Broken::Stopped) => return Err(BundleError::Stopped),
        None => appended.map_err(|source| BundleError::Write { source })?,
    }
    if missing > 0 { Err(BundleError::Changed { path: path.to_owned() }) } else { Ok(true) }
}

/// Reads at most as many bytes as the header says, even if the file grows. If there are fewer,
/// the archive is thrown away.
struct Exact<'a, 'b, 'c> {
    file: &'a File,
    left: u64,
    counter: &'a mut Counter<'b, 'c>,
    failed: Option<Broken>,
}

enum Broken {
    Read(io::Error),
    Stopped,
}

impl Read for Exact<'_, '_, '_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let room = usize::try_from(self.left).unwrap_or(usize::MAX).min(buffer.len());
        match self.file.read(&mut buffer[..room]) {
            Ok(n) => {
                self.left -= n as u64;
                if self.counter.count(n).is_err() {
                    self.failed = Some(Broken::Stopped);
                    return Err(io::Error::other("stopped"));
                }
                Ok(n)
            }
            Err(e) => {
                let copy = io::Error::new(e.kind(), e.to_string());
                self.failed = Some(Broken::Read(e));
                Err(copy)
            }
        }
    }
}

/// Where the archive goes, counted and hashed on the way.
struct Sink {
    file: File,
    hash: Sha256,
    bytes: u64,
    limit: u64,
}

/// Marks that the limit was reached, to tell it apart from a full disk.
#[derive(Debug, thiserror::Error)]
#[error("the bundle is too large")]
struct LimitReached;

impl Write for Sink {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.bytes + bytes.len() as u64 > self.limit {
            return Err(io::Error::other(LimitReached));
        }
        let n = self.file.write(bytes)?;
        self.hash.update(&bytes[..n]);
        self.bytes += n as u64;
        Ok(n)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

/// Adds the largest parts to the error if the bundle is too large.
fn explain(error: BundleError, limit: u64, entries: &[Entry]) -> BundleError {
    match error {
        BundleError::Write { source } if source.get_ref().is_some_and(|inner| inner.is::<LimitReached>()) => {
            BundleError::TooLarge { limit, largest: largest(entries) }
        }
        other => other,
    }
}

fn largest(entries: &[Entry]) -> String {
    let mut sizes: BTreeMap<PathBuf, u64> = BTreeMap::new();
    for entry in entries {
        let top = entry.path.iter().next().map(PathBuf::from).unwrap_or_default();
        *sizes.entry(top).or_default() += size(entry);
    }
    let mut sizes: Vec<_> = sizes.into_iter().collect();
    sizes.sort_by(|a, b| b.1.cmp(&a.1).then_with(|| a.0.cmp(&b.0)));
    let parts =
        sizes.iter().take(3).map(|(path, bytes)| format!("{} ({})", path.display(), text::bytes(*bytes)));
    parts.collect::<Vec<_>>().join(", ")
}
