//! Sends the frames of an HTTP/2 connection together.
//!
//! h2 flushes after every data frame of more than 256 bytes, which costs a system call and a TLS record each time, and
//! it does not say which flush is its last. This stream therefore ignores flushes. Instead it wakes the connection's task,
//! and sends what it has collected when that task has nothing more to read. No timer is involved.

use std::io::{self, IoSlice};
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// As much as rustls accepts in one write by default.
const MAX_BATCH_BYTES: usize = 64 * 1024;

/// A stream for a task that tries to read whenever it is woken, as an HTTP/2 connection does.
#[derive(Debug)]
pub(crate) struct WriteBatch<T> {
    io: T,
    /// Empty only if `io` is flushed. An idle connection holds no memory here.
    batch: Vec<u8>,
    sent_bytes: usize,
}

impl<T: AsyncWrite + Unpin> WriteBatch<T> {
    pub(crate) fn new(io: T) -> Self {
        Self { io, batch: Vec::new(), sent_bytes: 0 }
    }

    fn poll_send(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        if self.batch.is_empty() {
            return Poll::Ready(Ok(()));
        }
        while self.sent_bytes < self.batch.len() {
            match ready!(Pin::new(&mut self.io).poll_write(cx, &self.batch[self.sent_bytes..]))? {
                0 => return Poll::Ready(Err(io::ErrorKind::WriteZero.into())),
                n => self.sent_bytes += n,
            }
        }
        ready!(Pin::new(&mut self.io).poll_flush(cx))?;
        (self.batch, self.sent_bytes) = (Vec::new(), 0);
        Poll::Ready(Ok(()))
    }
}

impl<T: AsyncRead + AsyncWrite + Unpin> AsyncRead for WriteBatch<T> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // Read first. A failed write would hide the last frames of a closed connection, which say what was processed.
        let result = Pin::new(&mut self.io).poll_read(cx, buf);
        if result.is_pending() {
            ready!(self.poll_send(cx))?;
        }
        result
    }
}

impl<T: AsyncWrite + Unpin> AsyncWrite for WriteBatch<T> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.poll_write_vectored(cx, &[IoSlice::new(buf)])
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        bufs: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        if self.batch.len() == MAX_BATCH_BYTES {
            ready!(self.poll_send(cx))?;
        }
        let length = self.batch.len();
        if length == 0 {
            self.batch.reserve_exact(MAX_BATCH_BYTES);
            cx.waker().wake_by_ref();
        }
        for buf in bufs {
            let space = MAX_BATCH_BYTES - self.batch.len();
            self.batch.extend_from_slice(&buf[..buf.len().min(space)]);
        }
        Poll::Ready(Ok(self.batch.len() - length))
    }

    fn is_write_vectored(&self) -> bool {
        true
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        ready!(self.poll_send(cx))?;
        Pin::new(&mut self.io).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use tokio::io::{AsyncReadExt, AsyncWriteExt, duplex};

    use super::{MAX_BATCH_BYTES, WriteBatch};

    #[tokio::test]
    async fn flushed_writes_leave_together_once_nothing_is_left_to_read() {
        let (near, mut far) = duplex(1024);
        let (mut stream, mut buffer) = (WriteBatch::new(near), [0; 16]);
        for frame in [b"one", b"two"] {
            stream.write_all(frame).await.unwrap();
            stream.flush().await.unwrap();
        }
        assert!(far.read(&mut buffer).now_or_never().is_none());
        assert!(stream.read(&mut buffer).now_or_never().is_none());
        let n = far.read(&mut buffer).await.unwrap();
        assert_eq!(&buffer[..n], b"onetwo");
        assert_eq!(stream.batch.capacity(), 0);
    }

    #[tokio::test]
    async fn slow_reader_gets_every_byte_in_order_before_the_shutdown() {
        let (near, mut far) = duplex(1_000);
        let data: Vec<u8> = (0..=250).cycle().take(3 * MAX_BATCH_BYTES + 7).collect();
        let (mut stream, mut received) = (WriteBatch::new(near), Vec::new());
        let write = async {
            for frame in data.chunks(16_393) {
                stream.write_all(frame).await?;
            }
            stream.shutdown().await
        };
        tokio::try_join!(write, far.read_to_end(&mut received)).unwrap();
        assert_eq!(received, data);
    }

    #[tokio::test]
    async fn last_data_of_a_closed_connection_is_read_although_writes_fail() {
        let (near, mut far) = duplex(1024);
        let (mut stream, mut received) = (WriteBatch::new(near), String::new());
        stream.write_all(b"request").await.unwrap();
        far.write_all(b"go away").await.unwrap();
        drop(far);
        stream.read_to_string(&mut received).await.unwrap();
        assert_eq!(received, "go away");
    }
}
