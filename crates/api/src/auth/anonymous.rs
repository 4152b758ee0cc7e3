//! Limits the requests that cannot be authenticated until their body has been read: webhooks, sign-ins and
//! joins.

use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, HttpBody};
use axum::extract::Request;
use axum::middleware::Next;
use axum::response::Response;
use http::StatusCode;
use http_body_util::Limited;
use temps_wire::serve::{PeerAddress, Slots};

/// Concurrency limits, applied separately to webhooks, sign-ins and joins. At the per-address limit, a new
/// request is rejected. At the total limit, an older request is cancelled to admit the new one.
const MAX_REQUESTS_PER_ADDRESS: usize = 16;
const MAX_REQUESTS: usize = 64;
const TIMEOUT: Duration = Duration::from_secs(15);

/// The HTTP status and error message with which to reject a request that exceeded a limit.
pub(super) type Excess = (StatusCode, String);

/// The limits on body size and concurrency for one kind of anonymous request: webhooks, sign-ins or joins.
pub(super) struct AnonymousLimits {
    max_body_bytes: usize,
    slots: Slots,
}

impl AnonymousLimits {
    pub(super) fn new(max_body_bytes: usize) -> Self {
        Self { max_body_bytes, slots: request_slots() }
    }

    /// Runs the handler with limits on body size, duration and concurrency. The handler can lift the duration
    /// and concurrency limits by releasing the `Arc<Slot>` in the request's extensions. It may do so once it
    /// has verified the credentials, or once another limit covers the request.
    pub(super) async fn run(
        &self,
        address: PeerAddress,
        mut request: Request,
        next: Next,
    ) -> Result<Response, Excess> {
        let max_bytes = self.max_body_bytes;
        if request.body().size_hint().lower() > max_bytes as u64 {
            let message = format!("the request body exceeds the limit of {max_bytes} bytes");
            return Err((StatusCode::PAYLOAD_TOO_LARGE, message));
        }
        let too_many = || {
            let message = "too many anonymous requests are in progress; try again in a moment";
            (StatusCode::TOO_MANY_REQUESTS, message.to_owned())
        };
        let slot = Arc::new(self.slots.take(address).ok_or_else(too_many)?);
        request.extensions_mut().insert(Arc::clone(&slot));
        let is_overdue = async {
            tokio::time::sleep(TIMEOUT).await;
            slot.release()
        };
        tokio::select! {
            response = next.run(request.map(|body| Body::new(Limited::new(body, max_bytes)))) => Ok(response),
            () = slot.displaced() => Err(too_many()),
            true = is_overdue => {
                let message = format!("the request was not complete after {} s; try again", TIMEOUT.as_secs());
                Err((StatusCode::REQUEST_TIMEOUT, message))
            }
        }
    }
}

pub(super) fn request_slots() -> Slots {
    Slots::new(MAX_REQUESTS_PER_ADDRESS, MAX_REQUESTS)
}
