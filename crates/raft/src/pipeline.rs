//! Messages to one member over a stream, which costs less than a call for each.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream::BoxStream;
use futures_util::{Stream, StreamExt};
use openraft::errors::{RPCError, Timeout, Unreachable};
use openraft::network::RPCTypes;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};
use tokio::time::Instant;

use crate::clock::Clock;
use crate::message::{self, Envelope};
use crate::transport::{Pipeline, TransportError};
use crate::types::{LogId, TypeConfig};

/// Whom messages are for, and how long one may wait for its answer.
#[derive(Clone)]
pub(crate) struct Recipient {
    /// Who sends them.
    pub(crate) from: u64,
    pub(crate) to: u64,
    pub(crate) store: u64,
    /// What a leader tells.
    pub(crate) clock: Arc<Clock>,
    pub(crate) patience: Duration,
}

impl Recipient {
    /// The bytes of a message.
    pub(crate) fn seal(&self, body: impl Serialize) -> Bytes {
        message::encode(&Envelope { to: self.to, store: Some(self.store), clock: self.clock.told(), body })
    }

    /// What a message gets that was not answered in time.
    pub(crate) fn timeout(&self, action: RPCTypes) -> RPCError<TypeConfig> {
        let Self { from, to, patience, .. } = *self;
        RPCError::Timeout(Timeout { action, id: from, target: to, timeout: patience })
    }
}

/// What became of a message.
pub(crate) type Outcome = Result<StreamAppendResult<TypeConfig>, RPCError<TypeConfig>>;

/// Like [`send`], but takes a request from openraft only after openraft has handled the response to the previous one.
///
/// openraft credits a response to all requests it has handed out that end at the same entry, including a later commit notice,
/// and confirms reads by the time of the newest. An old response could thus confirm a read at a deposed leader.
pub(crate) fn send_in_turn(
    pipeline: Pipeline,
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    recipient: Recipient,
) -> impl Stream<Item = Outcome> + Send + 'static {
    let (queue, mut queued) = mpsc::unbounded_channel();
    let queued = futures_util::stream::poll_fn(move |context| queued.poll_recv(context));
    let state = (requests.boxed(), queue, send(pipeline, queued, recipient).boxed());
    futures_util::stream::unfold(state, |(mut requests, queue, mut outcomes)| async move {
        let outcome = tokio::select! {
            biased;
            // The stream has failed or ended while it was idle.
            outcome = outcomes.next() => outcome?,
            request = requests.next() => {
                // If the stream is closed, the outcome reports it.
                let _ = queue.send(request?);
                outcomes.next().await?
            }
        };
        Some((outcome, (requests, queue, outcomes)))
    })
}

/// Sends requests as they come, and tells what became of each. Ends after the first that was not taken in.
pub(crate) fn send(
    pipeline: Pipeline,
    requests: impl Stream<Item = AppendEntriesRequest<TypeConfig>> + Send + 'static,
    recipient: Recipient,
) -> impl Stream<Item = Outcome> + Send + 'static {
    let unanswered = Unanswered::default();
    let (sent, to) = (unanswered.clone(), recipient.clone());
    let messages = requests.map(move |request| {
        let before = request.prev_log_id;
        let last = request.entries.last().map_or(before, |entry| Some(entry.log_id));
        sent.all().push_back(Sent { before, last, at: Instant::now() });
        to.seal(request)
    });
    // openraft makes its next requests only when these are dropped, also where nobody waits for answers any more.
    let (listening, gone) = oneshot::channel::<()>();
    // Where the connection is closed again, there are no answers, either.
    let _ = pipeline.messages.send(messages.take_until(gone).boxed());
    let answers = Answers { all: pipeline.answers, unanswered, recipient, _listening: listening };
    futures_util::stream::unfold(Some(answers), async |answers| {
        let mut answers = answers?;
        let next = answers.next().await?;
        let goes_on = matches!(next, Ok(Ok(_)));
        Some((next, goes_on.then_some(answers)))
    })
}

/// A message without an answer.
#[derive(Debug)]
struct Sent {
    /// The entry before the first that it has.
    before: Option<LogId>,
    last: Option<LogId>,
    /// Since when it is the oldest, or under way.
    at: Instant,
}

/// Messages without an answer, the oldest first.
#[derive(Clone, Default)]
struct Unanswered(Arc<Mutex<VecDeque<Sent>>>);

impl Unanswered {
    fn all(&self) -> MutexGuard<'_, VecDeque<Sent>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

struct Answers {
    all: BoxStream<'static, Result<Bytes, TransportError>>,
    unanswered: Unanswered,
    recipient: Recipient,
    /// Once this is dropped, no request is sent any more.
    _listening: oneshot::Sender<()>,
}

impl Answers {
    async fn next(&mut self) -> Option<Outcome> {
        loop {
            let oldest = self.unanswered.all().front().map(|sent| sent.at);
            let until = oldest.unwrap_or_else(Instant::now) + self.recipient.patience;
            match tokio::time::timeout_at(until, self.all.next()).await {
                // Meanwhile there may be a message that has more time.
                Err(_) if oldest.is_none() => {}
                Err(_) => return Some(Err(self.recipient.timeout(RPCTypes::AppendEntries))),
                Ok(None) => return None,
                Ok(Some(answer)) => return Some(self.read(answer)),
            }
        }
    }

    fn read(&self, answer: Result<Bytes, TransportError>) -> Outcome {
        let answer = answer.map_err(|error| Unreachable::new(&error))?;
        let answer: AppendEntriesResponse<TypeConfig> =
            message::decode(&answer).map_err(|error| Unreachable::new(&error))?;
        let mut unanswered = self.unanswered.all();
        let sent = unanswered.pop_front();
        // It was behind this one.
        if let Some(next) = unanswered.front_mut() {
            next.at = Instant::now();
        }
        drop(unanswered);
        let sent = sent.ok_or_else(|| Unreachable::from_string("there is an answer to nothing"))?;
        Ok(answer.into_stream_result(sent.before, sent.last))
    }
}
