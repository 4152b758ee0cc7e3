//! Connects the engine's asynchronous streams to the blocking code that cuts and joins chunks.

use std::io::{self, BufRead, Read, Write};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;

const MAX_QUEUED_PARTS: usize = 4;

/// Runs `consume` on a blocking thread, with a reader of `stream`. A failure of the stream is the outer error.
pub(super) async fn consume<T: Send + 'static, E>(
    stream: impl Stream<Item = Result<Bytes, E>>,
    consume: impl FnOnce(PartReader) -> io::Result<T> + Send + 'static,
) -> Result<io::Result<T>, E> {
    let (tx, rx) = mpsc::channel(MAX_QUEUED_PARTS);
    let task =
        tokio::task::spawn_blocking(|| consume(PartReader { rx, part: Bytes::new(), is_complete: false }));
    let mut stream = std::pin::pin!(stream);
    loop {
        let part = stream.next().await.transpose()?;
        let is_end = part.is_none();
        // A failed send means that the consumer has returned.
        if tx.send(part).await.is_err() || is_end {
            return Ok(task.await.map_err(io::Error::other).flatten());
        }
    }
}

pub(super) struct PartReader {
    /// `None` marks the end. If the channel closes without it, the stream was truncated.
    rx: mpsc::Receiver<Option<Bytes>>,
    part: Bytes,
    is_complete: bool,
}

impl BufRead for PartReader {
    fn fill_buf(&mut self) -> io::Result<&[u8]> {
        while self.part.is_empty() && !self.is_complete {
            match self.rx.blocking_recv() {
                Some(Some(part)) => self.part = part,
                Some(None) => self.is_complete = true,
                None => {
                    return Err(io::Error::new(io::ErrorKind::ConnectionAborted, "the stream is truncated"));
                }
            }
        }
        Ok(&self.part)
    }

    fn consume(&mut self, length: usize) {
        self.part.advance(length);
    }
}

impl Read for PartReader {
    fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let length = self.fill_buf()?.read(buf)?;
        self.consume(length);
        Ok(length)
    }
}

/// Returns a blocking writer, and the stream of what it writes.
pub(super) fn pipe() -> (PartWriter, impl Stream<Item = io::Result<Bytes>> + Send + 'static) {
    let (tx, mut rx) = mpsc::channel(MAX_QUEUED_PARTS);
    (PartWriter(tx), futures_util::stream::poll_fn(move |context| rx.poll_recv(context)))
}

/// Fails with [`io::ErrorKind::BrokenPipe`] once the stream is dropped.
#[derive(Clone)]
pub(super) struct PartWriter(mpsc::Sender<io::Result<Bytes>>);

impl PartWriter {
    /// Fails the stream, so that its reader does not take it for complete.
    pub(super) fn abort(self) {
        let _ = self.0.blocking_send(Err(io::Error::other("the stream was aborted")));
    }
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
