//! Connects asynchronous streams to blocking code.
//!
//! Each stream takes one blocking task. With a task for each read or write, as in `tokio::fs`, the thread pool of a busy
//! machine grows for as long as a transfer lasts, and the allocator keeps memory for every thread.

use std::io::{self, BufRead, Read, Write};

use bytes::{Buf, Bytes};
use futures_util::{Stream, StreamExt};
use tokio::sync::mpsc;

/// Maximum size of a part that is written. For larger buffers, the allocator keeps megabytes per thread and size.
pub(crate) const PART_BYTES: usize = 32 << 10;
const MAX_QUEUED_PARTS: usize = 4;

/// Runs `consume` on a blocking thread, with a reader of `stream`. A failure of the stream is the outer error.
pub(crate) async fn consume<T: Send + 'static, E>(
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

pub(crate) struct PartReader {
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

/// Streams a blocking reader. It takes no thread until the stream is polled.
pub(crate) fn read(mut reader: impl Read + Send + 'static) -> impl Stream<Item = io::Result<Bytes>> + Send {
    let start = async move {
        // The stream allocates the buffers, or else every thread of the pool would come to keep some.
        let (buffer_tx, mut buffer_rx) = mpsc::channel(MAX_QUEUED_PARTS);
        let supply_buffer = move || drop(buffer_tx.try_send(Vec::with_capacity(PART_BYTES)));
        (0..MAX_QUEUED_PARTS).for_each(|_| supply_buffer());
        let (PartWriter(part_tx), parts) = pipe();
        tokio::task::spawn_blocking(move || {
            while let Some(mut buffer) = buffer_rx.blocking_recv() {
                let part = match reader.by_ref().take(PART_BYTES as u64).read_to_end(&mut buffer) {
                    Ok(0) => return,
                    result => result.map(|_| Bytes::from(buffer)),
                };
                let has_failed = part.is_err();
                if part_tx.blocking_send(part).is_err() || has_failed {
                    return;
                }
            }
        });
        parts.inspect(move |_| supply_buffer())
    };
    futures_util::stream::once(start).flatten()
}

/// Returns a blocking writer, and the stream of what it writes.
pub(crate) fn pipe() -> (PartWriter, impl Stream<Item = io::Result<Bytes>> + Send + 'static) {
    let (tx, mut rx) = mpsc::channel(MAX_QUEUED_PARTS);
    (PartWriter(tx), futures_util::stream::poll_fn(move |context| rx.poll_recv(context)))
}

/// Fails with [`io::ErrorKind::BrokenPipe`] once the stream is dropped.
#[derive(Clone)]
pub(crate) struct PartWriter(mpsc::Sender<io::Result<Bytes>>);

impl PartWriter {
    /// Fails the stream, so that its reader does not take it for complete.
    pub(crate) fn abort(self) {
        let _ = self.0.blocking_send(Err(io::Error::other("the stream was aborted")));
    }
}

impl Write for PartWriter {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let bytes = &bytes[..bytes.len().min(PART_BYTES)];
        self.0.blocking_send(Ok(Bytes::copy_from_slice(bytes))).map_err(|_| io::ErrorKind::BrokenPipe)?;
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Cursor, Read, Write};

    use futures_util::{StreamExt, TryStreamExt};

    use super::{PART_BYTES, pipe, read};

    #[tokio::test]
    async fn read_error_follows_the_data_and_ends_the_stream() {
        let content = vec![7; 10 * PART_BYTES];
        let directory = std::fs::File::open(".").unwrap();
        let mut parts: Vec<_> = read(Cursor::new(content.clone()).chain(directory)).collect().await;
        assert!(parts.pop().unwrap().is_err());
        assert_eq!(parts.into_iter().flat_map(Result::unwrap).collect::<Vec<_>>(), content);
    }

    #[tokio::test]
    async fn large_write_arrives_whole_in_small_parts() {
        let content: Vec<u8> = (0..=250).cycle().take(10 * PART_BYTES + 1).collect();
        let ((mut writer, parts), written) = (pipe(), content.clone());
        tokio::task::spawn_blocking(move || writer.write_all(&written).unwrap());
        let parts: Vec<_> = parts.try_collect().await.unwrap();
        assert!(parts.iter().all(|part| part.len() <= PART_BYTES));
        assert_eq!(parts.concat(), content);
    }
}
