//! Keeps a connection usable after a response that did not need the request's body.
//!
//! If a body is dropped before it has arrived, hyper closes the connection, possibly without
//! `Connection: close`. The client then loses the response, or the next request that it sends. Over HTTP/2,
//! hyper resets only the stream, but curl 7.88 then loses the response too. This affects anonymous requests,
//! which are rejected before their body is read.

use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use bytes::Bytes;
use http::header::EXPECT;
use http::{Request, Version};
use hyper::body::{Body, Frame, Incoming, SizeHint};
use tokio::runtime::Handle;
use tokio::sync::oneshot;

use super::ConnectionBudget;

/// The size of the largest JSON request. Beyond either limit, the connection is closed.
const MAX_DISCARDED_BYTES: usize = 4 << 20;
const DISCARD_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum time that the response to an anonymous HTTP/2 request waits for the request's body to be read and
/// discarded.
pub(super) const MAX_RESPONSE_DELAY: Duration = Duration::from_millis(500);

/// A body whose remainder is read and discarded when it is dropped.
pub(super) struct RequestBody {
    /// `None` once the body has ended.
    remainder: Option<Incoming>,
    needs_discard: bool,
    budget: Arc<ConnectionBudget>,
    finished_tx: Option<oneshot::Sender<()>>,
}

impl RequestBody {
    /// Wraps the body of `request`. `finished_tx` is dropped once the handler has dropped the body and any
    /// remainder has been discarded.
    pub(super) fn wrap(
        request: Request<Incoming>,
        budget: Arc<ConnectionBudget>,
        finished_tx: oneshot::Sender<()>,
    ) -> Request<Self> {
        // Do not drain the body if the client awaits `100 Continue`, because reading would prompt the client
        // to send a body that nobody needs.
        let needs_discard = request.version() < Version::HTTP_2 && !request.headers().contains_key(EXPECT);
        request.map(|body| Self {
            remainder: Some(body),
            needs_discard,
            budget,
            finished_tx: Some(finished_tx),
        })
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let Some(body) = &mut self.remainder else { return Poll::Ready(None) };
        let frame = ready!(Pin::new(body).poll_frame(context));
        match &frame {
            Some(Ok(frame)) => self.budget.refund(frame.data_ref().map_or(0, Bytes::len)),
            Some(Err(_)) => {}
            None => self.remainder = None,
        }
        Poll::Ready(frame)
    }

    fn is_end_stream(&self) -> bool {
        self.remainder.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.remainder.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        let needs_discard = self.needs_discard || self.budget.is_metered();
        if let Some(body) = self.remainder.take().filter(|body| needs_discard && !body.is_end_stream())
            && let Ok(runtime) = Handle::try_current()
        {
            let (budget, finished_tx) = (Arc::clone(&self.budget), self.finished_tx.take());
            runtime.spawn(async move {
                let _ = tokio::time::timeout(DISCARD_TIMEOUT, discard(body, &budget)).await;
                drop(finished_tx);
            });
        }
    }
}

async fn discard(mut body: Incoming, budget: &ConnectionBudget) {
    let mut bytes = 0;
    while bytes <= MAX_DISCARDED_BYTES
        && let Some(Ok(frame)) = std::future::poll_fn(|context| Pin::new(&mut body).poll_frame(context)).await
    {
        let length = frame.data_ref().map_or(0, Bytes::len);
        budget.refund(length);
        bytes += length;
    }
}
