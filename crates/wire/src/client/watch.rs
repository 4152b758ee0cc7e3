//! Streams a deployment's events, failing over between nodes.

use std::time::{Duration, Instant};

use futures_util::stream::{BoxStream, StreamExt, unfold};
use tonic::Streaming;

use super::error::AttemptFailure;
use super::{Client, ClientError};
use crate::proto::{Event, EventId, WatchDeploymentRequest};

/// Delay before reopening a broken stream.
const RECONNECT_DELAY: Duration = Duration::from_millis(200);

struct DeploymentWatch {
    client: Client,
    deployment_number: u64,
    last_event_id: Option<EventId>,
    stream: Option<Streaming<Event>>,
    /// Time of the first failure since the last new event.
    failing_since: Option<Instant>,
    finished: bool,
}

impl Client {
    /// Streams a deployment's events, starting after the given event ID, until the deployment ends. Events
    /// arrive in order and without duplicates. If the node fails, the stream resumes from another node. An
    /// error ends the stream; the caller can then resume from the last event received.
    pub fn watch_deployment(
        &self,
        deployment_number: u64,
        last_event_id: Option<EventId>,
    ) -> BoxStream<'static, Result<Event, ClientError>> {
        let watch = DeploymentWatch {
            client: self.clone(),
            deployment_number,
            last_event_id,
            stream: None,
            failing_since: None,
            finished: false,
        };
        unfold(watch, |mut watch| async {
            let item = watch.next().await?;
            watch.finished = item.is_err();
            Some((item, watch))
        })
        .boxed()
    }
}

impl DeploymentWatch {
    async fn next(&mut self) -> Option<Result<Event, ClientError>> {
        if self.finished {
            return None;
        }
        loop {
            let message = match self.ensure_stream().await {
                Ok(stream) => stream.message().await,
                Err(error) => return Some(Err(error)),
            };
            match message.map_err(AttemptFailure::from) {
                Ok(Some(event)) => {
                    if sort_key(event.id) > sort_key(self.last_event_id) {
                        self.last_event_id = event.id;
                        self.failing_since = None;
                        return Some(Ok(event));
                    }
                }
                Ok(None) => return None,
                Err(AttemptFailure::Permanent(error)) => return Some(Err(error)),
                Err(failure) => {
                    self.stream = None;
                    if self.failing_since.get_or_insert_with(Instant::now).elapsed()
                        > self.client.retry_timeout
                    {
                        return Some(Err(failure.into_error()));
                    }
                    self.client.rotate_endpoint();
                    tokio::time::sleep(RECONNECT_DELAY).await;
                }
            }
        }
    }

    async fn ensure_stream(&mut self) -> Result<&mut Streaming<Event>, ClientError> {
        if self.stream.is_none() {
            let request =
                WatchDeploymentRequest { number: self.deployment_number, after: self.last_event_id };
            let stream =
                self.client.call(|mut api| async move { api.watch_deployment(request).await }).await?;
            self.stream = Some(stream);
        }
        Ok(self.stream.as_mut().expect("the stream was just opened"))
    }
}

fn sort_key(id: Option<EventId>) -> Option<(u64, u32)> {
    id.map(|id| (id.index, id.place))
}
