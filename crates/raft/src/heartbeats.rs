//! A stream that stays open for the heartbeats to one member. There are up to twenty a second, also where nothing else
//! happens, and a call for each costs more than a message in a stream.
//!
//! A heartbeat whose answer nobody waits for any more stays in the stream: a member that is busy hears it late, and not
//! never.

use std::sync::{Mutex, PoisonError};

use futures_util::StreamExt;
use futures_util::future::FutureExt;
use futures_util::stream::BoxStream;
use openraft::raft::AppendEntriesRequest;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::pipeline::{self, Outcome, Recipient};
use crate::transport::{Pipeline, TransportError};
use crate::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// What there is of the stream. While it is not open, heartbeats go as calls.
#[derive(Default)]
pub(crate) enum Heartbeats {
    #[default]
    Closed,
    Opening(JoinHandle<Result<Option<Pipeline>, TransportError>>),
    Open(Open),
    /// The member takes no streams.
    Never,
}

impl Heartbeats {
    /// Sends a heartbeat, and tells what became of it; `None` where no stream is open.
    pub(crate) async fn send(&mut self, heartbeat: &Request, recipient: Recipient) -> Option<Outcome> {
        if let Self::Opening(opening) = self
            && let Some(opened) = opening.now_or_never()
        {
            *self = match opened {
                Ok(Ok(Some(pipeline))) => Self::Open(Open::new(pipeline, recipient)),
                Ok(Ok(None)) => Self::Never,
                Ok(Err(_)) | Err(_) => Self::Closed,
            };
        }
        let Self::Open(open) = self else { return None };
        let outcome = open.send(heartbeat.clone()).await;
        if !matches!(outcome, Some(Ok(Ok(_)))) {
            *self = Self::Closed;
        }
        outcome
    }
}

/// An open stream.
pub(crate) struct Open {
    requests: mpsc::UnboundedSender<Request>,
    /// Nobody waits for the lock: it lets others see that there is a stream while its owner alone reads it.
    outcomes: Mutex<BoxStream<'static, Outcome>>,
    /// How many heartbeats are without an answer.
    unanswered: usize,
}

impl Open {
    fn new(pipeline: Pipeline, recipient: Recipient) -> Self {
        let (requests, mut given) = mpsc::unbounded_channel();
        let given = futures_util::stream::poll_fn(move |context| given.poll_recv(context));
        let outcomes = Mutex::new(pipeline::send(pipeline, given, recipient).boxed());
        Self { requests, outcomes, unanswered: 0 }
    }

    async fn send(&mut self, heartbeat: Request) -> Option<Outcome> {
        self.requests.send(heartbeat).ok()?;
        self.unanswered += 1;
        let outcomes = self.outcomes.get_mut().unwrap_or_else(PoisonError::into_inner);
        loop {
            let outcome = outcomes.next().await?;
            self.unanswered -= 1;
            // Those before it are late, and nobody asks for them any more.
            if self.unanswered == 0 || !matches!(outcome, Ok(Ok(_))) {
                return Some(outcome);
            }
        }
    }
}
