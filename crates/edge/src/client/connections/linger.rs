//! Delays the close of a connection until its last response is safe.
//!
//! The kernel resets a closed connection when more data arrives, such as an HTTP/2 window update or a pipelined
//! request, and then discards what it has not delivered (RFC 9112, section 9.6).

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use rustix::event::{PollFd, PollFlags, Timespec};
use socket2::SockRef;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::time::{Sleep, sleep};

/// How long the other end has to close its side after the last byte was sent.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(2);
/// A client that sends more than this after the shutdown is not waiting for the end of a response.
const MAX_DISCARDED_BYTES: usize = 64 * 1024;
/// How long another edge may leave the last bytes unread. Clients have their own limit.
pub(super) const PEER_SEND_TIMEOUT: Duration = Duration::from_secs(20);

/// Completes when the kernel has sent everything, or the connection has failed. It must precede the shutdown, after
/// which a socket always counts as writable.
pub(super) fn poll_sent(tcp: &TcpStream, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
    // From now on, the socket is writable only when it holds no unsent byte.
    SockRef::from(tcp).set_tcp_notsent_lowat(1)?;
    loop {
        ready!(tcp.poll_write_ready(cx))?;
        // Tokio remembers that the socket was writable, so ask the kernel.
        let result = tcp.try_io(Interest::WRITABLE, || {
            match rustix::event::poll(&mut [PollFd::new(tcp, PollFlags::OUT)], Some(&Timespec::default()))? {
                0 => Err(io::ErrorKind::WouldBlock.into()),
                _ => Ok(()),
            }
        });
        if !result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
            return Poll::Ready(result);
        }
    }
}

/// Keeps a socket open after its shutdown, so that the kernel can repeat lost packets.
#[derive(Debug)]
pub(super) struct Linger {
    timer: Pin<Box<Sleep>>,
    discarded_bytes: usize,
}

impl Linger {
    pub(super) fn start() -> Self {
        Self { timer: Box::pin(sleep(CLOSE_TIMEOUT)), discarded_bytes: 0 }
    }

    /// Discards what arrives, until the other end closes or a limit is reached.
    pub(super) fn poll(&mut self, tcp: &TcpStream, cx: &mut Context<'_>) -> Poll<()> {
        while self.discarded_bytes < MAX_DISCARDED_BYTES
            && self.timer.as_mut().poll(cx).is_pending()
            && ready!(tcp.poll_read_ready(cx)).is_ok()
        {
            match tcp.try_read(&mut [0; 4096]) {
                Ok(n @ 1..) => self.discarded_bytes += n,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Ok(0) | Err(_) => break,
            }
        }
        Poll::Ready(())
    }
}
