//! Sends messages to one member over a stream, which is cheaper than one call per message.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, Timeout, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use parking_lot::Mutex;
use serde::Serialize;
use temps_core::model::Index;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::message::{self, Envelope};
use crate::transport::{Pipeline, TransportError};
use crate::types::{LogId, TypeConfig};

/// The destination and response timeout for messages.
#[derive(Clone)]
pub(crate) struct Recipient {
    pub(crate) sender: u64,
    pub(crate) target: u64,
    pub(crate) store: u64,
    /// Supplies the cluster time that is attached to each message.
    pub(crate) clock: Arc<Clock>,
    /// The log entries that this node skips. Each message lists them in [`Envelope::skipped`].
    pub(crate) skipped: BTreeSet<Index>,
    pub(crate) response_timeout: Duration,
}

impl Recipient {
    /// Wraps a message in an envelope and encodes it.
    pub(crate) fn encode(&self, body: impl Serialize) -> Bytes {
        let envelope = Envelope::new(self.target, Some(self.store), body);
        Envelope { clock: self.clock.leader_time(), skipped: self.skipped.clone(), ..envelope }.encode()
    }

    pub(crate) fn timeout_error(&self, action: RPCTypes) -> RPCError<TypeConfig> {
        let Self { sender, target, response_timeout, .. } = *self;
        RPCError::Timeout(Timeout { action, id: sender, target, timeout: response_timeout })
    }
}

/// The result of one append request.
pub(crate) type AppendOutcome = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Like [`send`], but takes the next request only after openraft has handled the previous response.
///
/// openraft applies a response to every outstanding request that ends at the same log entry, including a
/// later commit notification. It then uses the send time of the newest such request to confirm reads. With
/// several requests in flight, a stale response could therefore let a deposed leader confirm a read.
pub(crate) fn send_sequentially(
    pipeline: Pipeline,
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    recipient: Recipient,
) -> impl Stream<Item = AppendOutcome> + Send + 'static {
    let (queue, mut queued_requests) = mpsc::unbounded_channel();
    let queued_requests = futures_util::stream::poll_fn(move |context| queued_requests.poll_recv(context));
    let state = (requests.boxed(), queue, send(pipeline, queued_requests, recipient).boxed());
    futures_util::stream::unfold(state, |(mut requests, queue, mut outcomes)| async move {
        let outcome = tokio::select! {
            biased;
            // The stream has failed or ended while it was idle.
            outcome = outcomes.next() => outcome?,
            request = requests.next() => {
                // Ignore a send error: if the stream is closed, `outcomes` reports the failure.
                let _ = queue.send(request?);
                outcomes.next().await?
            }
        };
        Some((outcome, (requests, queue, outcomes)))
    })
}

/// Sends requests as they arrive and yields the outcome of each. Ends after the first failure or rejection.
pub(crate) fn send(
    pipeline: Pipeline,
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    recipient: Recipient,
) -> impl Stream<Item = AppendOutcome> + Send + 'static {
    let pending = PendingQueue::default();
    let queue = pending.clone();
    let target = recipient.clone();
    let messages = requests.map(move |request| {
        let prev_log_id = request.prev_log_id;
        let last_log_id = request.entries.last().map_or(prev_log_id, |entry| Some(entry.log_id));
        queue.lock().push_back(PendingRequest { prev_log_id, last_log_id, waiting_since: Instant::now() });
        target.encode(request)
    });
    // openraft does not start a new request stream until the old one is dropped. So end the request stream
    // when the response stream is dropped.
    let (guard, guard_dropped) = oneshot::channel::<()>();
    // Ignore a send error: if the connection has closed, the response stream ends too.
    let _ = pipeline.messages.send(messages.take_until(guard_dropped).boxed());
    let responses = ResponseReader { stream: pipeline.responses, pending, recipient, _guard: guard };
    futures_util::stream::unfold(Some(responses), async |responses| {
        let mut responses = responses?;
        let outcome = responses.next().await?;
        let succeeded = matches!(outcome, Ok(Ok(_)));
        Some((outcome, succeeded.then_some(responses)))
    })
}

#[derive(Debug)]
struct PendingRequest {
    /// The log ID preceding the request's first entry.
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
    /// Start of the timeout: the later of the send time and the time that the request reached the front of
    /// the queue.
    waiting_since: Instant,
}

/// Requests awaiting a response, oldest first.
type PendingQueue = Arc<Mutex<VecDeque<PendingRequest>>>;

struct ResponseReader {
    stream: BoxStream<'static, Result<Bytes, TransportError>>,
    pending: PendingQueue,
    recipient: Recipient,
    /// Dropping this guard ends the request stream.
    _guard: oneshot::Sender<()>,
}

impl ResponseReader {
    async fn next(&mut self) -> Option<AppendOutcome> {
        loop {
            let oldest_waiting_since = self.pending.lock().front().map(|request| request.waiting_since);
            let deadline =
                oldest_waiting_since.unwrap_or_else(Instant::now) + self.recipient.response_timeout;
            match tokio::time::timeout_at(deadline, self.stream.next()).await {
                // No request was pending when the wait began. A request sent since then gets its full
                // timeout.
                Err(_) if oldest_waiting_since.is_none() => {}
                Err(_) => return Some(Err(self.recipient.timeout_error(RPCTypes::AppendEntries))),
                Ok(None) => return None,
                Ok(Some(response)) => return Some(self.decode(response)),
            }
        }
    }

    fn decode(&self, response: Result<Bytes, TransportError>) -> AppendOutcome {
        let response = response.map_err(|error| Unreachable::new(&error))?;
        let response: AppendEntriesResponse<TypeConfig> =
            message::decode(&response).map_err(|error| Unreachable::new(&error))?;
        let mut pending = self.pending.lock();
        let request = pending.pop_front();
        // The next request was queued behind this one, so its timeout starts now.
        if let Some(next) = pending.front_mut() {
            next.waiting_since = Instant::now();
        }
        drop(pending);
        let request = request
            .ok_or_else(|| Unreachable::from_string("received a response without a pending request"))?;
        Ok(response.into_stream_result(request.prev_log_id, request.last_log_id))
    }
}
