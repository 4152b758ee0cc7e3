//! Reads a stream of chunks. Only the chunks that are read from are decompressed.

use std::io::{self, BufRead, BufReader, Read};

use super::manifest::MAX_CHUNK_BYTES;
use super::{ChunkPin, ChunkRef, HashingReader};
use crate::compression::ChunkDecoder;
use crate::stream::PART_BYTES;

/// The chunk with this digest is corrupt or missing.
#[derive(Debug, thiserror::Error)]
#[error("the stored chunk {0} is damaged")]
pub(crate) struct DamagedChunk(pub(crate) String);

/// Its errors wrap a [`DamagedChunk`] if a chunk is corrupt or missing.
pub(crate) struct ChunkReader<'a> {
    pin: &'a ChunkPin,
    chunks: &'a [ChunkRef],
    /// The current chunk, and its offset in the stream.
    index: usize,
    chunk_start: u64,
    position: u64,
    decoder: ChunkDecoder,
    content: Vec<u8>,
    /// The chunk that is in `content`.
    loaded_index: Option<usize>,
}

impl<'a> ChunkReader<'a> {
    pub(crate) fn new(pin: &'a ChunkPin, chunks: &'a [ChunkRef]) -> io::Result<Self> {
        let largest = chunks.iter().map(|chunk| chunk.size).max().unwrap_or_default();
        Ok(Self {
            pin,
            chunks,
            index: 0,
            chunk_start: 0,
            position: 0,
            decoder: ChunkDecoder::new()?,
            content: Vec::with_capacity(usize::try_from(largest).unwrap_or(usize::MAX).min(MAX_CHUNK_BYTES)),
            loaded_index: None,
        })
    }

    pub(crate) fn seek(&mut self, position: u64) {
        self.position = position;
        while position < self.chunk_start {
            self.index -= 1;
            self.chunk_start -= self.chunks[self.index].size;
        }
        while let Some((chunk, offset)) = self.current_chunk()
            && offset >= chunk.size
        {
            self.index += 1;
            self.chunk_start += chunk.size;
        }
    }

    /// Whether the next `length` bytes of both streams are equal. Does not read the chunks that they share.
    pub(crate) fn matches(&mut self, other: &mut Self, mut length: u64) -> io::Result<bool> {
        while length > 0 {
            let (Some(ours), Some(theirs)) = (self.current_chunk(), other.current_chunk()) else {
                return Ok(false);
            };
            let step =
                [ours, theirs].iter().fold(length, |step, (chunk, offset)| step.min(chunk.size - offset));
            let range = ..usize::try_from(step).map_err(io::Error::other)?;
            if ours != theirs && self.fill_buf()?[range] != other.fill_buf()?[range] {
                return Ok(false);
            }
            self.consume(range.end);
            other.consume(range.end);
            length -= step;
        }
        Ok(true)
    }

    /// Fills `content`. Returns `false` if the chunk is corrupt or missing.
    fn load(&mut self, chunk: &ChunkRef) -> io::Result<bool> {
        let Some(file) = self.pin.open_chunk(chunk)? else { return Ok(false) };
        let mut file = HashingReader::new(file);
        Ok(self.decoder.decode(BufReader::with_capacity(PART_BYTES, &mut file), &mut self.content)?
            && file.into_digest() == chunk.digest.to_string()
            && self.content.len() as u64 == chunk.size)
    }

    /// Returns the current chunk and the position in it, or `None` at the end.
    fn current_chunk(&self) -> Option<(&'a ChunkRef, u64)> {
        Some((self.chunks.get(self.index)?, self.position - self.chunk_start))
    }
}

impl BufRead for ChunkReader<'_> {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        let Some((chunk, offset)) = self.current_chunk() else { return Ok(&[]) };
        if self.loaded_index != Some(self.index) {
            self.loaded_index = None;
            if !self.load(chunk)? {
                return Err(io::Error::other(DamagedChunk(chunk.digest.to_string())));
            }
            self.loaded_index = Some(self.index);
        }
        Ok(&self.content[usize::try_from(offset).map_err(io::Error::other)?..])
    }

    fn consume(&mut self, length: usize) {
        self.seek(self.position + length as u64);
    }
}

impl Read for ChunkReader<'_> {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buf)?;
        self.consume(length);
        Ok(length)
    }
}
