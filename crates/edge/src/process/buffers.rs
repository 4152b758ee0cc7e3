//! Buffers shared by all connections of a worker, so that an idle connection holds none.

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::{Bytes, BytesMut};
use tokio::io::AsyncRead;
use tokio_util::io::poll_read_buf;

/// Size of a read buffer, and the minimum free space before a read.
const READ_BUFFER_BYTES: usize = 128 * 1024;
const MIN_FREE_BYTES: usize = 64 * 1024;

/// Short reads are copied so that they do not keep a whole read buffer alive. Reads up to this size go into a
/// shared block, and larger ones into their own allocation.
const MAX_SHARED_COPY_BYTES: usize = 1024;
const MAX_COPY_BYTES: usize = 16 * 1024;
const SHARED_BLOCK_BYTES: usize = 4096;

/// Initial capacity of a write buffer. Most heads fit, which avoids reallocations.
const MIN_WRITE_BUFFER_BYTES: usize = 1024;
/// Write buffers that have grown larger than this are not reused.
const MAX_REUSED_BUFFER_BYTES: usize = 64 * 1024;

thread_local! {
    /// Reusable read buffers. One is not enough, because reads can nest: a TLS read also reads the socket.
    static READ_BUFFERS: RefCell<Vec<BytesMut>> = const { RefCell::new(Vec::new()) };
    static SHARED_BLOCK: RefCell<BytesMut> = RefCell::default();
    static WRITE_BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// Reads the available bytes. Returns an empty buffer at EOF.
pub(crate) fn poll_read<T: AsyncRead + Unpin + ?Sized>(
    io: &mut T,
    cx: &mut Context<'_>,
) -> Poll<io::Result<Bytes>> {
    let mut buffer = READ_BUFFERS.with_borrow_mut(Vec::pop).unwrap_or_default();
    let result = read_into(io, cx, &mut buffer);
    READ_BUFFERS.with_borrow_mut(|buffers| buffers.push(buffer));
    result
}

fn read_into<T: AsyncRead + Unpin + ?Sized>(
    io: &mut T,
    cx: &mut Context<'_>,
    buffer: &mut BytesMut,
) -> Poll<io::Result<Bytes>> {
    if buffer.capacity() < MIN_FREE_BYTES {
        // Reclaims the same allocation if no slices of it are still in use.
        buffer.reserve(READ_BUFFER_BYTES);
    }
    let n = ready!(poll_read_buf(Pin::new(io), cx, buffer))?;
    if n > MAX_COPY_BYTES {
        return Poll::Ready(Ok(buffer.split().freeze()));
    }
    let data =
        if n > MAX_SHARED_COPY_BYTES { Bytes::copy_from_slice(buffer) } else { copy_to_shared_block(buffer) };
    buffer.clear();
    Poll::Ready(Ok(data))
}

fn copy_to_shared_block(bytes: &[u8]) -> Bytes {
    SHARED_BLOCK.with_borrow_mut(|block| {
        if block.capacity() < bytes.len() {
            block.reserve(SHARED_BLOCK_BYTES);
        }
        block.extend_from_slice(bytes);
        block.split().freeze()
    })
}

/// Returns an empty write buffer. Reuses the worker's spare buffer if it is available.
pub(crate) fn take_write_buffer() -> Vec<u8> {
    let mut buffer = WRITE_BUFFER.take();
    buffer.reserve(MIN_WRITE_BUFFER_BYTES);
    buffer
}

/// Stores a write buffer for reuse.
pub(crate) fn recycle(mut buffer: Vec<u8>) {
    if (1..=MAX_REUSED_BUFFER_BYTES).contains(&buffer.capacity()) {
        buffer.clear();
        WRITE_BUFFER.set(buffer);
    }
}
