//! A long-lived stream for the heartbeats to one member. Even an idle cluster sends up to twenty heartbeats
//! per second, and a stream message is cheaper than a unary call.
//!
//! A heartbeat that times out is not cancelled, so a busy member still receives it eventually.

use futures_util::StreamExt;
use futures_util::future::FutureExt;
use futures_util::stream::BoxStream;
use openraft::raft::AppendEntriesRequest;
use parking_lot::Mutex;
use tokio::sync::mpsc;
use tokio::task::JoinHandle;

use crate::pipeline::{self, AppendOutcome, Recipient};
use crate::transport::{Pipeline, TransportError};
use crate::types::TypeConfig;

type Request = AppendEntriesRequest<TypeConfig>;

/// State of the heartbeat stream. While the stream is not open, heartbeats are sent as unary calls.
#[derive(Default)]
pub(crate) enum HeartbeatStream {
    #[default]
    Closed,
    Opening(JoinHandle<Result<Option<Pipeline>, TransportError>>),
    Open(OpenStream),
    /// The member does not support streams.
    Unsupported,
}

impl HeartbeatStream {
    /// Sends a heartbeat and returns its outcome, or `None` if no stream is open.
    pub(crate) async fn send(&mut self, heartbeat: &Request, recipient: Recipient) -> Option<AppendOutcome> {
        if let Self::Opening(open_task) = self
            && let Some(result) = open_task.now_or_never()
        {
            *self = match result {
                Ok(Ok(Some(pipeline))) => Self::Open(OpenStream::new(pipeline, recipient)),
                Ok(Ok(None)) => Self::Unsupported,
                Ok(Err(_)) | Err(_) => Self::Closed,
            };
        }
        let Self::Open(stream) = self else { return None };
        let outcome = stream.send(heartbeat.clone()).await;
        if !matches!(outcome, Some(Ok(Ok(_)))) {
            *self = Self::Closed;
        }
        outcome
    }
}

pub(crate) struct OpenStream {
    requests: mpsc::UnboundedSender<Request>,
    /// The mutex only makes the type `Sync`. It is never contended, because there is a single reader.
    outcomes: Mutex<BoxStream<'static, AppendOutcome>>,
    /// Number of heartbeats awaiting a response.
    pending: usize,
}

impl OpenStream {
    fn new(pipeline: Pipeline, recipient: Recipient) -> Self {
        let (requests, mut request_stream) = mpsc::unbounded_channel();
        let request_stream = futures_util::stream::poll_fn(move |context| request_stream.poll_recv(context));
        let outcomes = Mutex::new(pipeline::send(pipeline, request_stream, recipient).boxed());
        Self { requests, outcomes, pending: 0 }
    }

    async fn send(&mut self, heartbeat: Request) -> Option<AppendOutcome> {
        self.requests.send(heartbeat).ok()?;
        self.pending += 1;
        let outcomes = self.outcomes.get_mut();
        loop {
            let outcome = outcomes.next().await?;
            self.pending -= 1;
            // Skip late responses to earlier heartbeats, which no caller is waiting for.
            if self.pending == 0 || !matches!(outcome, Ok(Ok(_))) {
                return Some(outcome);
            }
        }
    }
}
