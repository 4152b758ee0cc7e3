//! Closes the database connections that come from a failed machine. That machine cannot close them itself, so
//! its open transactions would hold their locks for minutes, and block the instances on all other machines.
//!
//! The kernel's TCP timeouts decide when to close a connection, because only the kernel knows whether that
//! connection still works.

use std::io;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use http::HeaderName;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::net::TcpStream;
use tokio::time::{Interval, MissedTickBehavior};

use crate::client::connections::socket::AsTcpStream;

/// How long the other machine may go without acknowledging anything before the connection is closed.
const MAX_SILENCE: Duration = Duration::from_secs(10);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const KEEPALIVE_PROBES: u32 = 8;
/// Number of consecutive checks that must find the peer unreachable before `TCP_USER_TIMEOUT` is set. Several
/// are required, so that a few lost pings do not close the connection of a client that has only paused
/// reading.
const MAX_FAILED_CHECKS: u32 = 5;

/// Request header by which an edge announces that it sends TCP keepalive probes on this connection. The
/// receiving edge may drop the connection during a network partition only if this header is set. Without
/// probes, the requesting edge would not notice the drop, and its client would wait forever.
pub(crate) const PROBES_HEADER: HeaderName = HeaderName::from_static("temps-probes");

/// Enables TCP keepalive, so that an idle connection to a dead machine fails after [`MAX_SILENCE`], or sooner
/// if that machine has rebooted.
pub(crate) fn probe_while_idle(stream: &TcpStream) -> io::Result<()> {
    let keepalive = TcpKeepalive::new()
        .with_time(MAX_SILENCE.saturating_sub(CHECK_INTERVAL * KEEPALIVE_PROBES))
        .with_interval(CHECK_INTERVAL)
        .with_retries(KEEPALIVE_PROBES);
    SockRef::from(stream).set_tcp_keepalive(&keepalive)
}

/// A connection that detects the loss of the other machine even while a response is being sent.
///
/// The kernel sends no keepalive probes while data is in flight, so this needs `TCP_USER_TIMEOUT`. That
/// option would also close the connection of a client that has only paused reading. So it is set only while
/// the other machine does not answer pings.
pub(super) struct WatchedStream<S, F> {
    stream: S,
    is_peer_unreachable: F,
    checks: Interval,
    failed_checks: u32,
}

impl<S: AsTcpStream, F: Fn() -> bool> WatchedStream<S, F> {
    pub(super) fn new(stream: S, is_peer_unreachable: F) -> io::Result<Self> {
        probe_while_idle(stream.tcp())?;
        let mut checks = tokio::time::interval(CHECK_INTERVAL);
        checks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        Ok(Self { stream, is_peer_unreachable, checks, failed_checks: 0 })
    }

    /// Sets `TCP_USER_TIMEOUT` while the peer is unreachable, and clears it afterwards. Both reads and writes
    /// call this, because either direction can block.
    fn check_peer(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        while self.checks.poll_tick(cx).is_ready() {
            let had_timeout = self.failed_checks >= MAX_FAILED_CHECKS;
            self.failed_checks =
                if (self.is_peer_unreachable)() { self.failed_checks.saturating_add(1) } else { 0 };
            let needs_timeout = self.failed_checks >= MAX_FAILED_CHECKS;
            if needs_timeout != had_timeout {
                SockRef::from(self.stream.tcp())
                    .set_tcp_user_timeout(needs_timeout.then_some(MAX_SILENCE))?;
            }
        }
        Ok(())
    }
}

impl<S: AsTcpStream + AsyncRead + Unpin, F: Fn() -> bool + Unpin> AsyncRead for WatchedStream<S, F> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buf: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        self.check_peer(cx)?;
        Pin::new(&mut self.stream).poll_read(cx, buf)
    }
}

impl<S: AsTcpStream + AsyncWrite + Unpin, F: Fn() -> bool + Unpin> AsyncWrite for WatchedStream<S, F> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        self.check_peer(cx)?;
        Pin::new(&mut self.stream).poll_write(cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        self.check_peer(cx)?;
        Pin::new(&mut self.stream).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(cx)
    }
}
