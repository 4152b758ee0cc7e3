//! Sends entries or heartbeats to one member over a stream, which is cheaper than one call per message.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::{BoxStream, FusedStream};
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, Timeout, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};
use parking_lot::Mutex;
use serde::Serialize;
use temps_core::model::Index;
use tokio::sync::mpsc;
use tokio::time::{Instant, timeout_at};

use crate::clock::Clock;
use crate::message::{self, AppendResponse, Envelope};
use crate::transport::{Pipeline, TransportError};
use crate::types::{LogId, TypeConfig};

/// The most messages that await a response from one member. Two let an entry follow a commit notification at once.
/// More would split the entries of a busy log into smaller messages.
const MAX_IN_FLIGHT: usize = 2;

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
pub(crate) type AppendOutcome = Result<AppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// An open stream of append requests. It must be dropped after a failure or a rejection.
pub(crate) struct AppendStream {
    recipient: Recipient,
    messages: mpsc::UnboundedSender<Bytes>,
    /// The mutex only makes the type `Sync`, and is never locked.
    responses: Mutex<BoxStream<'static, Result<Bytes, TransportError>>>,
    /// Requests awaiting a response, oldest first.
    pending: VecDeque<PendingRequest>,
    /// When the oldest pending request was sent, or when the response before its own arrived.
    waiting_since: Instant,
}

struct PendingRequest {
    /// The log ID preceding the request's first entry.
    prev_log_id: Option<LogId>,
    last_log_id: Option<LogId>,
}

impl AppendStream {
    pub(crate) fn new(pipeline: Pipeline, recipient: Recipient) -> Self {
        let Pipeline { messages, responses } = pipeline;
        let responses = Mutex::new(responses);
        Self { recipient, messages, responses, pending: VecDeque::new(), waiting_since: Instant::now() }
    }

    /// Sends requests as they arrive and yields the outcome of each. Ends when all are acknowledged, and after
    /// the first failure or rejection.
    pub(crate) fn send_all(
        self,
        requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    ) -> impl Stream<Item = AppendOutcome> + Send + 'static {
        futures_util::stream::unfold(Some((self, requests.boxed().fuse())), async |state| {
            let (mut stream, mut requests) = state?;
            let outcome = loop {
                if requests.is_terminated() && stream.pending.is_empty() {
                    return None;
                }
                let has_capacity = !requests.is_terminated() && stream.pending.len() < MAX_IN_FLIGHT;
                tokio::select! {
                    biased;
                    outcome = stream.receive() => break outcome,
                    request = requests.next(), if has_capacity => {
                        if let Some(request) = request {
                            stream.send(request);
                        }
                    }
                }
            };
            let succeeded = matches!(outcome, Ok(Ok(_)));
            Some((outcome, succeeded.then_some((stream, requests))))
        })
    }

    pub(crate) fn send(&mut self, request: AppendEntriesRequest<TypeConfig>) {
        if self.pending.is_empty() {
            self.waiting_since = Instant::now();
        }
        let prev_log_id = request.prev_log_id;
        let last_log_id = request.entries.last().map_or(prev_log_id, |entry| Some(entry.log_id));
        self.pending.push_back(PendingRequest { prev_log_id, last_log_id });
        // Ignore a send error: if the connection has closed, `receive` reports it.
        let _ = self.messages.send(self.recipient.encode(request));
    }

    /// Returns the outcome of the oldest pending request. Without one, it returns only if the stream fails.
    /// Cancelling it loses no response.
    pub(crate) async fn receive(&mut self) -> AppendOutcome {
        let response = self.responses.get_mut().next();
        let response = if self.pending.is_empty() {
            response.await
        } else {
            let response = timeout_at(self.waiting_since + self.recipient.response_timeout, response).await;
            response.map_err(|_| self.recipient.timeout_error(RPCTypes::AppendEntries))?
        };
        self.waiting_since = Instant::now();
        let response = response.ok_or_else(|| Unreachable::from_string("the member closed the stream"))?;
        let response = response.map_err(|error| Unreachable::new(&error))?;
        let response = message::decode(&response).map_err(|error| Unreachable::new(&error))?;
        match (response, self.pending.pop_front()) {
            (AppendResponse::Success, Some(request)) => Ok(Ok(request.last_log_id)),
            (AppendResponse::Conflict, Some(PendingRequest { prev_log_id: Some(log_id), .. })) => {
                Ok(Err(AppendError::Conflict { log_id, hint: None }))
            }
            (AppendResponse::HigherVote(vote), _) => Ok(Err(AppendError::HigherVote(vote))),
            (AppendResponse::Success | AppendResponse::Conflict, _) => {
                Err(Unreachable::from_string("received a response that fits no request").into())
            }
        }
    }
}
