//! Computes the single modification time shared by all files in an archive.
//!
//! The time is derived from the contents, so it is the same on every machine and changes when the contents
//! change. File servers validate caches by size and mtime: with a fixed mtime, browsers would keep a stale
//! copy of a file that changed but kept its size.

use std::io::{self, Read};
use std::path::Path;

use sha2::{Digest, Sha256};

use super::BundleError;
use super::contents::{self, LineEndings};
use super::progress::ProgressCounter;
use super::walk::{Entry, EntryKind, is_not_found};
use crate::Directory;

/// The earliest mtime, in Unix seconds (September 2001). Every archive format can represent it, and adding
/// `MTIME_RANGE` still gives a date in the past.
const MIN_MTIME: u64 = 1_000_000_000;
/// Range of possible mtimes in seconds: a power of two, a little over eight years.
const MTIME_RANGE: u64 = 1 << 28;

/// Returns the mtime for all entries, in Unix seconds.
pub(super) fn from_contents(
    root: &Directory,
    entries: &[Entry],
    counter: &mut ProgressCounter<'_, '_>,
) -> Result<u64, BundleError> {
    let mut hasher = Sha256::new();
    for entry in entries {
        let path = entry.path.as_os_str().as_encoded_bytes();
        hasher.update((path.len() as u64).to_be_bytes());
        hasher.update(path);
        match &entry.kind {
            EntryKind::Directory => hasher.update(b"d"),
            EntryKind::Link(target) => {
                hasher.update(b"l");
                hasher.update(target.as_os_str().as_encoded_bytes());
            }
            EntryKind::Generated(content) => {
                hasher.update(b"f-");
                hasher.update(content);
            }
            EntryKind::File { source, bytes, executable, line_endings } => {
                hasher.update(if *executable { b"fx" } else { b"f-" });
                hasher.update(bytes.to_be_bytes());
                hash_file(root, source, *bytes, *line_endings, &mut hasher, counter)?;
            }
        }
    }
    let digest = hasher.finalize();
    let prefix = u64::from_be_bytes(digest[..8].try_into().expect("a digest is longer than eight bytes"));
    Ok(MIN_MTIME + prefix % MTIME_RANGE)
}

/// Hashes the first `bytes` bytes of a file. Like packing, this ignores data appended after the file was
/// listed.
fn hash_file(
    root: &Directory,
    path: &Path,
    bytes: u64,
    line_endings: LineEndings,
    hasher: &mut Sha256,
    counter: &mut ProgressCounter<'_, '_>,
) -> Result<(), BundleError> {
    let mut file = match contents::open(root, path, line_endings) {
        Ok((file, _)) => file.take(bytes),
        Err(e) if is_not_found(&e) => return Ok(()),
        Err(source) => return Err(BundleError::from_io(root, path, source)),
    };
    let mut buffer = vec![0; 128 * 1024];
    loop {
        let n = match file.read(&mut buffer) {
            Ok(0) => return Ok(()),
            Ok(n) => n,
            Err(e) if e.kind() == io::ErrorKind::Interrupted => continue,
            Err(source) => return Err(BundleError::from_io(root, path, source)),
        };
        hasher.update(&buffer[..n]);
        counter.add_bytes(n)?;
    }
}
