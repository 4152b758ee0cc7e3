//! Encodes a bundle as a delta against an earlier bundle, its base.
//!
//! Bundles are compared as plain archives: decompressed, and with an mtime of zero. Otherwise little would match,
//! because any change gives every entry a new mtime and alters all compressed bytes after it. The receiver restores
//! the mtime and compresses the archive again. That gives the same bytes only if [`pack`](super::pack) made the bundle
//! with a matching version of zstd, so callers must be ready to send the whole bundle after any error.
//!
//! Indexes and deltas are never stored. Their numbers are 64-bit and big-endian.
//!
//! - An index lists the hash and the length of each chunk of the base's plain archive.
//! - A delta is a zstd stream that contains the length of that archive, the new mtime, and a list of steps. A step
//!   either copies from that archive (an offset and a length), or carries new data (`LITERAL`, a length and that many
//!   bytes).

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};

use fastcdc::v2020::StreamCDC;
use sha2::{Digest, Sha256};
use temps_core::model::Artifact;
use temps_core::text;

use super::pack::compressor;
use super::retime::Retimed;

pub use temps_core::limits::MIN_BUNDLE_BYTES;

const MAX_ARCHIVE_BYTES: u64 = 4 << 30;
/// Maximum ratio of decompressed to compressed size. It protects against decompression bombs.
const MAX_COMPRESSION_RATIO: u64 = 32;
const MIN_CHUNK_BYTES: usize = 16 << 10;
const AVERAGE_CHUNK_BYTES: usize = 64 << 10;
const MAX_CHUNK_BYTES: usize = 256 << 10;
const MAX_CHUNKS: usize = (MAX_ARCHIVE_BYTES / MIN_CHUNK_BYTES as u64) as usize;
/// Base-2 logarithm of the largest zstd window. It limits a decoder's memory to 8 MiB.
const MAX_WINDOW_LOG: u32 = 23;
/// Number of bytes to read for the first entry's tar headers. It allows for a long name and symlink target.
const MAX_FIRST_ENTRY_BYTES: u64 = 64 << 10;
/// Length of a chunk's truncated SHA-256. Verifying the whole bundle's digest catches any collision.
const HASH_BYTES: usize = 16;
const INDEX_ENTRY_BYTES: usize = HASH_BYTES + size_of::<u64>();
const LITERAL: u64 = u64::MAX;

/// Returns the index of `base`: the hash and length of each chunk.
///
/// # Errors
/// Fails if the base cannot be decompressed, or is too large.
pub fn index(base: &File) -> io::Result<Vec<u8>> {
    let mut index = Vec::new();
    for_each_chunk(base, |hash, chunk| {
        index.extend_from_slice(hash);
        write_numbers(&mut index, &[chunk.len() as u64])
    })?;
    Ok(index)
}

/// Writes `bundle` to the empty file `out`, as a delta against the base that `index` describes. Returns the
/// delta's size, or `None` if it saves less than 10%. Calls `on_progress` per chunk, and stops if that fails.
///
/// # Errors
/// Fails if the index is invalid, the bundle is too large, or a file cannot be read or written.
pub fn encode(
    bundle: &File,
    index: &[u8],
    out: &File,
    mut on_progress: impl FnMut() -> io::Result<()>,
) -> io::Result<Option<u64>> {
    if !index.len().is_multiple_of(INDEX_ENTRY_BYTES) || index.len() > MAX_CHUNKS * INDEX_ENTRY_BYTES {
        return Err(invalid("the index of the base has an invalid length"));
    }
    let (mut offsets, mut base_bytes) = (HashMap::new(), 0);
    for entry in index.chunks(INDEX_ENTRY_BYTES) {
        let (hash, mut length) = entry.split_at(HASH_BYTES);
        offsets.insert(hash, base_bytes);
        base_bytes = add_within_limit(base_bytes, read_number(&mut length)?, MAX_ARCHIVE_BYTES)?;
    }
    let mut delta = zstd::Encoder::new(out, zstd::DEFAULT_COMPRESSION_LEVEL)?;
    write_numbers(&mut delta, &[base_bytes, read_mtime(bundle)?])?;
    for_each_chunk(bundle, |hash, chunk| {
        on_progress()?;
        let offset = offsets.get(hash).copied();
        write_numbers(&mut delta, &[offset.unwrap_or(LITERAL), chunk.len() as u64])?;
        if offset.is_some() { Ok(()) } else { delta.write_all(chunk) }
    })?;
    let bytes = delta.finish()?.metadata()?.len();
    Ok((bytes <= bundle.metadata()?.len() / 10 * 9).then_some(bytes))
}

/// Applies `delta` to `base`, and verifies that the result is the bundle `expected`. `scratch_file` must
/// create a temporary file with space for the given number of bytes.
///
/// # Errors
/// Fails if the delta is invalid or gives another bundle, or a file cannot be read or written.
pub fn apply(
    base: &File,
    delta: &File,
    expected: &Artifact,
    scratch_file: impl Fn(u64) -> io::Result<File>,
) -> io::Result<File> {
    let mut steps = decompress(delta)?;
    let packed_base_bytes = base.metadata()?.len();
    let base_bytes = add_within_limit(0, read_number(&mut steps)?, archive_limit(packed_base_bytes))?;
    // Base the limit on the actual file sizes, because the sender may lie about the size in `expected`.
    let max_bytes = archive_limit(packed_base_bytes + delta.metadata()?.len());
    let mtime = read_number(&mut steps)?;
    let mut plain_base = scratch_file(base_bytes)?;
    let archive = Retimed::new(decompress(base)?, 0).take(base_bytes);
    io::copy(&mut BufReader::with_capacity(AVERAGE_CHUNK_BYTES, archive), &mut plain_base)?;

    let patched = Patched {
        base: plain_base,
        steps,
        is_literal: false,
        step_bytes: 0,
        step_count: 0,
        total_bytes: 0,
        max_bytes,
    };
    let mut bundle = compressor(scratch_file(expected.bytes)?, expected.bytes)?;
    io::copy(&mut Retimed::new(BufReader::with_capacity(AVERAGE_CHUNK_BYTES, patched), mtime), &mut bundle)?;
    let bundle = bundle.finish()?;
    if bundle.bytes_written != expected.bytes || hex::encode(bundle.hasher.finalize()) != expected.digest {
        return Err(invalid("the rebuilt bundle does not match its declared digest"));
    }
    Ok(bundle.file)
}

/// A reader that produces the new, uncompressed archive by applying a delta's steps to the base.
struct Patched<R> {
    base: File,
    steps: R,
    is_literal: bool,
    /// Unread bytes of the current step.
    step_bytes: u64,
    step_count: usize,
    total_bytes: u64,
    max_bytes: u64,
}

impl<R: BufRead> Patched<R> {
    fn begin_step(&mut self) -> io::Result<()> {
        self.step_count += 1;
        if self.step_count > MAX_CHUNKS {
            return Err(invalid(format!("the delta has more than {MAX_CHUNKS} steps")));
        }
        let offset = read_number(&mut self.steps)?;
        self.step_bytes = read_number(&mut self.steps)?;
        self.total_bytes = add_within_limit(self.total_bytes, self.step_bytes, self.max_bytes)?;
        self.is_literal = offset == LITERAL;
        if !self.is_literal {
            self.base.seek(SeekFrom::Start(offset))?;
        }
        Ok(())
    }
}

impl<R: BufRead> Read for Patched<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.step_bytes == 0 {
            if self.steps.fill_buf()?.is_empty() {
                return Ok(0);
            }
            self.begin_step()?;
        }
        let source: &mut dyn Read = if self.is_literal { &mut self.steps } else { &mut self.base };
        let length = source.take(self.step_bytes).read(buffer)?;
        if length == 0 && !buffer.is_empty() {
            return Err(invalid("a step of the delta reads past the end of its source"));
        }
        self.step_bytes -= length as u64;
        Ok(length)
    }
}

/// Splits a bundle's plain archive into content-defined chunks, and passes each chunk's hash and bytes to `visit`.
fn for_each_chunk(bundle: &File, mut visit: impl FnMut(&[u8], &[u8]) -> io::Result<()>) -> io::Result<()> {
    let archive = Retimed::new(decompress(bundle)?, 0);
    let max_bytes = archive_limit(bundle.metadata()?.len());
    for chunk in StreamCDC::new(archive, MIN_CHUNK_BYTES, AVERAGE_CHUNK_BYTES, MAX_CHUNK_BYTES) {
        let chunk = chunk?;
        add_within_limit(chunk.offset, chunk.data.len() as u64, max_bytes)?;
        visit(&Sha256::digest(&chunk.data)[..HASH_BYTES], &chunk.data)?;
    }
    Ok(())
}

fn read_mtime(bundle: &File) -> io::Result<u64> {
    let mut archive = tar::Archive::new(decompress(bundle)?.take(MAX_FIRST_ENTRY_BYTES));
    archive.entries()?.next().ok_or_else(|| invalid("the bundle is empty"))??.header().mtime()
}

fn decompress(mut file: &File) -> io::Result<impl BufRead> {
    file.rewind()?;
    let mut decoder = zstd::Decoder::new(file)?;
    decoder.window_log_max(MAX_WINDOW_LOG)?;
    Ok(BufReader::new(decoder))
}

/// Returns the maximum size to which `packed_bytes` of compressed input may expand.
fn archive_limit(packed_bytes: u64) -> u64 {
    packed_bytes.saturating_mul(MAX_COMPRESSION_RATIO).clamp(MIN_BUNDLE_BYTES, MAX_ARCHIVE_BYTES)
}

fn add_within_limit(offset: u64, length: u64, max_bytes: u64) -> io::Result<u64> {
    let end = offset.checked_add(length).filter(|end| *end <= max_bytes);
    end.ok_or_else(|| invalid(format!("the bundle unpacks to more than {}", text::bytes(max_bytes))))
}

fn read_number(reader: &mut impl Read) -> io::Result<u64> {
    let mut bytes = [0; size_of::<u64>()];
    reader.read_exact(&mut bytes).map(|()| u64::from_be_bytes(bytes))
}

fn write_numbers(writer: &mut impl Write, numbers: &[u64]) -> io::Result<()> {
    numbers.iter().try_for_each(|number| writer.write_all(&number.to_be_bytes()))
}

fn invalid(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}
