//! Computes the single modification time shared by all files in an archive.
//!
//! The time is derived from the contents, so it is the same on every machine and changes when the contents
//! change. File servers validate caches by size and mtime: with a fixed mtime, browsers would keep a stale
//! copy of a file that changed but kept its size.

use std::io::{self, Read};

use sha2::{Digest, Sha256};

use super::BundleError;
use super::contents;
use super::plan::PackPlan;
use super::progress::ProgressCounter;
use super::walk::{Entry, EntryKind, is_not_found};
use crate::Directory;

/// The earliest mtime, in Unix seconds (September 2001). Every archive format can represent it, and adding
/// `MTIME_RANGE` still gives a date in the past.
const MIN_MTIME: u64 = 1_000_000_000;
/// Range of possible mtimes in seconds: a power of two, a little over eight years.
const MTIME_RANGE: u64 = 1 << 28;
const CHUNK_BYTES: usize = 128 << 10;

/// Hashes all entries, and separately those that are watched.
#[derive(Default)]
struct Hashers {
    all: Sha256,
    watched: Sha256,
    is_watching: bool,
}

impl Hashers {
    fn update(&mut self, bytes: impl AsRef<[u8]>) {
        self.all.update(&bytes);
        if self.is_watching {
            self.watched.update(&bytes);
        }
    }
}

/// Returns the mtime for all entries, in Unix seconds, and [`super::Bundle::watched_files`]. Passes each file and its
/// first bytes to `inspect`, which saves reading small files once more.
pub(super) fn from_contents(
    (root, plan): (&Directory, &PackPlan),
    entries: &[Entry],
    counter: &mut ProgressCounter<'_, '_>,
    mut inspect: impl FnMut(&Entry, &[u8]),
) -> Result<(u64, Option<String>), BundleError> {
    let (mut hasher, mut chunk) = (Hashers::default(), Vec::with_capacity(CHUNK_BYTES));
    let watch_filter = plan.watch_filter(entries);
    for entry in entries {
        hasher.is_watching = watch_filter.as_ref().is_some_and(|is_watched| is_watched(entry));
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
                inspect(entry, content);
            }
            EntryKind::File { source, bytes, executable, line_endings } => {
                hasher.update(if *executable { b"fx" } else { b"f-" });
                hasher.update(bytes.to_be_bytes());
                let read_error = |error| BundleError::from_io(root, source, error);
                // Like packing, this ignores data appended after the file was listed.
                let mut file = match contents::open(root, source, *line_endings) {
                    Ok((file, _)) => file.take(*bytes),
                    Err(error) if is_not_found(&error) => continue,
                    Err(error) => return Err(read_error(error)),
                };
                read_chunk(&mut file, &mut chunk).map_err(read_error)?;
                inspect(entry, &chunk);
                while !chunk.is_empty() {
                    hasher.update(&chunk);
                    counter.add_bytes(chunk.len())?;
                    read_chunk(&mut file, &mut chunk).map_err(read_error)?;
                }
            }
        }
    }
    let digest = hasher.all.finalize();
    let prefix = u64::from_be_bytes(digest[..8].try_into().expect("a digest is longer than eight bytes"));
    Ok((MIN_MTIME + prefix % MTIME_RANGE, watch_filter.map(|_| hex::encode(hasher.watched.finalize()))))
}

/// Replaces `chunk` with the next bytes of the file. It is left empty at the end.
fn read_chunk(file: &mut impl Read, chunk: &mut Vec<u8>) -> io::Result<usize> {
    chunk.clear();
    file.take(CHUNK_BYTES as u64).read_to_end(chunk)
}
