//! Exact tracking of in-flight requests, from arrival until the response body is sent.

use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll};
use std::time::{Duration, Instant};

use bytes::Bytes;
use http_body_util::combinators::UnsyncBoxBody;
use hyper::body::{Body, Frame, SizeHint};
use parking_lot::Mutex;

/// Counts a request as in flight until its response body or WebSocket is dropped.
#[derive(Debug)]
pub(crate) struct RequestGuard {
    pub(crate) counters: Vec<Arc<AtomicU64>>,
    activity: Arc<ConnectionActivity>,
}

impl Drop for RequestGuard {
    fn drop(&mut self) {
        for counter in &self.counters {
            counter.fetch_sub(1, Ordering::SeqCst);
        }
        self.activity.touch();
    }
}

/// Tracks when a connection was last used.
#[derive(Debug)]
pub(crate) struct ConnectionActivity {
    in_flight: Arc<AtomicU64>,
    last_used: Mutex<Instant>,
}

impl Default for ConnectionActivity {
    fn default() -> Self {
        Self { in_flight: Arc::default(), last_used: Mutex::new(Instant::now()) }
    }
}

impl ConnectionActivity {
    /// Registers a new request on this connection.
    pub(crate) fn begin_request(self: &Arc<Self>) -> RequestGuard {
        self.in_flight.fetch_add(1, Ordering::SeqCst);
        RequestGuard { counters: vec![Arc::clone(&self.in_flight)], activity: Arc::clone(self) }
    }

    fn touch(&self) {
        *self.last_used.lock() = Instant::now();
    }

    /// Waits until the connection has been idle for `duration`.
    pub(crate) async fn wait_until_idle(&self, duration: Duration) {
        loop {
            let idle_time = self.last_used.lock().elapsed();
            let remaining = duration.saturating_sub(idle_time);
            if remaining.is_zero() && self.in_flight.load(Ordering::SeqCst) == 0 {
                self.touch();
                return;
            }
            tokio::time::sleep(remaining.max(Duration::from_millis(5))).await;
        }
    }
}

/// Error that aborts a response body.
pub(crate) type BodyError = Box<dyn std::error::Error + Send + Sync>;

/// A response body that keeps its request counted as in flight until it is dropped.
#[derive(Debug)]
pub(crate) struct GuardedBody {
    pub(crate) inner: UnsyncBoxBody<Bytes, BodyError>,
    pub(crate) guard: Option<RequestGuard>,
}

impl Body for GuardedBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        Pin::new(&mut self.inner).poll_frame(context)
    }

    fn is_end_stream(&self) -> bool {
        self.inner.is_end_stream()
    }

    fn size_hint(&self) -> SizeHint {
        self.inner.size_hint()
    }
}
