//! Cuts files into compressed chunks, and joins the chunks again.
//!
//! Chunks end where their content says so (FastCDC), so a change affects only the chunks around it. A layer is also
//! split into two streams, the tar headers and the contents of its files. A build step that runs again gives every file
//! a new time, which then changes only the first stream.

use std::io::{self, BufRead, Read, Write};

use fastcdc::v2020::FastCDC;
use zstd::zstd_safe::compress_bound;

use super::{ChunkPin, ChunkReader, ChunkRef, Entry};
use crate::compression::compress;

/// Other sizes or another level would give other chunks, so the next version of each layer would be stored in full.
const MIN_CUT_BYTES: usize = 128 << 10;
const AVERAGE_CUT_BYTES: usize = 512 << 10;
const MAX_CUT_BYTES: usize = 2 << 20;
const COMPRESSION_LEVEL: i32 = 3;
pub(crate) const BLOCK_BYTES: usize = 512;

impl ChunkPin {
    /// Stores and pins a file. A tar archive is split into two streams. The entry has no name yet.
    pub(crate) fn write_file(&self, file: &mut impl BufRead) -> io::Result<Entry> {
        let mut contents = ChunkWriter::new(self);
        let mut headers = ChunkWriter::new(self);
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        read_block(file, &mut block)?;
        if is_tar_header(&block) {
            while !block.is_empty() {
                headers.write_all(&block)?;
                copy(&mut file.take(content_bytes(&block)), &mut contents)?;
                read_block(file, &mut block)?;
            }
        } else {
            contents.write_all(&block)?;
            copy(file, &mut contents)?;
        }
        Ok(Entry::file(String::new(), contents.finish()?, headers.finish()?))
    }

    /// Writes the content of a stored file to `out`.
    ///
    /// # Errors
    /// The error wraps a [`DamagedChunk`](super::DamagedChunk) if a chunk is corrupt or missing.
    pub(crate) fn read_file(&self, entry: &Entry, out: &mut impl Write) -> io::Result<()> {
        let mut contents = ChunkReader::new(self, &entry.chunks)?;
        let mut headers = ChunkReader::new(self, &entry.headers)?;
        let mut block = Vec::with_capacity(BLOCK_BYTES);
        loop {
            read_block(&mut headers, &mut block)?;
            if block.is_empty() {
                return copy(&mut contents, out);
            }
            out.write_all(&block)?;
            copy(&mut (&mut contents).take(content_bytes(&block)), out)?;
        }
    }
}

fn read_block(reader: &mut impl Read, block: &mut Vec<u8>) -> io::Result<()> {
    block.clear();
    reader.take(BLOCK_BYTES as u64).read_to_end(block).map(drop)
}

/// Like [`io::copy`], but without a buffer of its own.
fn copy(reader: &mut impl BufRead, writer: &mut impl Write) -> io::Result<()> {
    loop {
        let bytes = reader.fill_buf()?;
        if bytes.is_empty() {
            return Ok(());
        }
        let length = writer.write_all(bytes).map(|()| bytes.len())?;
        reader.consume(length);
    }
}

fn is_tar_header(block: &[u8]) -> bool {
    block.len() == BLOCK_BYTES && block[257..].starts_with(b"ustar")
}

/// Returns how many bytes of the contents stream follow a block of the headers stream.
///
/// This is part of the stored format and must never change. Any input survives the round trip, because both directions
/// ask this function about the same blocks.
pub(crate) fn content_bytes(block: &[u8]) -> u64 {
    if !is_tar_header(block) || block[156] != b'0' {
        return 0;
    }
    let digits = block[124..136].iter().take_while(|byte| matches!(byte, b'0'..=b'7'));
    digits.fold(0, |size, digit| size * 8 + u64::from(digit - b'0')).next_multiple_of(BLOCK_BYTES as u64)
}

struct ChunkWriter<'a> {
    pin: &'a ChunkPin,
    /// Bytes that are not in a chunk yet. A cut needs [`MAX_CUT_BYTES`] of them, except at the end of the file.
    pending: Vec<u8>,
    /// Reused, because the allocator keeps freed blocks of many sizes for a while.
    compressed: Vec<u8>,
    chunks: Vec<ChunkRef>,
}

impl<'a> ChunkWriter<'a> {
    fn new(pin: &'a ChunkPin) -> Self {
        let [pending, compressed] = [MAX_CUT_BYTES, compress_bound(MAX_CUT_BYTES)].map(Vec::with_capacity);
        Self { pin, pending, compressed, chunks: Vec::new() }
    }

    fn cut(&mut self) -> io::Result<()> {
        let cutter = FastCDC::new(&self.pending, MIN_CUT_BYTES, AVERAGE_CUT_BYTES, MAX_CUT_BYTES);
        let (_, size) = cutter.cut(0, self.pending.len());
        let bytes = compress(&self.pending[..size], COMPRESSION_LEVEL, &mut self.compressed)?;
        let digest = self.pin.put(&self.compressed)?;
        self.chunks.push(ChunkRef { digest, bytes: bytes as u64, size: size as u64 });
        self.pending.copy_within(size.., 0);
        self.pending.truncate(self.pending.len() - size);
        Ok(())
    }

    fn finish(mut self) -> io::Result<Vec<ChunkRef>> {
        while !self.pending.is_empty() {
            self.cut()?;
        }
        Ok(self.chunks)
    }
}

impl Write for ChunkWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        if self.pending.len() == MAX_CUT_BYTES {
            self.cut()?;
        }
        let length = bytes.len().min(MAX_CUT_BYTES - self.pending.len());
        self.pending.extend_from_slice(&bytes[..length]);
        Ok(length)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests;
