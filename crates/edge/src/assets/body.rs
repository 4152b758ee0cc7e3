//! A part of a file as a response body. It is read off the worker's thread, as fast as the client takes it.

use std::fs::File;
use std::io;
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use tokio::task::JoinHandle;

const CHUNK: usize = 128 * 1024;

#[derive(Debug)]
pub(crate) struct FileBody {
    file: Arc<File>,
    offset: u64,
    /// Bytes that were not returned yet.
    pub(crate) left: u64,
    reading: Option<JoinHandle<io::Result<Bytes>>>,
}

impl FileBody {
    pub(crate) fn new(file: File, offset: u64, bytes: u64) -> Self {
        Self { file: Arc::new(file), offset, left: bytes, reading: None }
    }

    /// Narrows a body of which nothing was read to a range within it.
    pub(crate) fn select(&mut self, range: Range<u64>) {
        self.offset += range.start;
        self.left = range.end - range.start;
    }

    /// The next chunk. Only while something is left.
    pub(crate) fn poll_chunk(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<Bytes>> {
        let reading = self.reading.get_or_insert_with(|| {
            let (file, offset) = (Arc::clone(&self.file), self.offset);
            let mut chunk = vec![0; usize::try_from(self.left).unwrap_or(CHUNK).min(CHUNK)];
            tokio::task::spawn_blocking(move || file.read_exact_at(&mut chunk, offset).map(|()| chunk.into()))
        });
        let read = ready!(Pin::new(reading).poll(cx));
        self.reading = None;
        let chunk = read??;
        self.offset += chunk.len() as u64;
        self.left -= chunk.len() as u64;
        Poll::Ready(Ok(chunk))
    }
}
