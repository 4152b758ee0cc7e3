//! Fake handlers for the streaming RPCs `WatchDeployment` and `RunCommand`.

use std::sync::Arc;

use futures_util::stream::{self, BoxStream, StreamExt, TryStreamExt};
use temps_wire::proto::{CommandInput, CommandOutput, Event, WatchDeploymentRequest};
use tonic::{Request, Response, Status, Streaming};

use super::{FakeNode, Reply};

type ReplyStream<T> = BoxStream<'static, Result<T, Status>>;

impl FakeNode {
    pub(super) fn watch_deployment(
        &self,
        request: Request<WatchDeploymentRequest>,
    ) -> Reply<ReplyStream<Event>> {
        let mut cluster = self.authorize(&request)?;
        let cursor = request.get_ref().after;
        cluster.watch_cursors.push(cursor);
        let is_new = |e: &Event| {
            cursor
                .is_none_or(|after| e.id.is_some_and(|id| (id.index, id.place) > (after.index, after.place)))
        };
        let mut events: Vec<Result<Event, Status>> =
            cluster.events.iter().filter(|e| is_new(e)).cloned().map(Ok).collect();
        if !cluster.event_disconnects.is_empty() {
            events.truncate(cluster.event_disconnects.remove(0));
            events.push(Err(Status::unavailable("this node is closing")));
            return Ok(Response::new(stream::iter(events).boxed()));
        }
        if let Some(hold_index) = cluster.hold_events_after {
            let held_events = events.split_off(hold_index.min(events.len()));
            let cluster = Arc::clone(&self.0);
            let delayed_events = stream::once(async move {
                while cluster.lock().hold_events_after.is_some() {
                    tokio::task::yield_now().await;
                }
                stream::iter(held_events)
            });
            return Ok(Response::new(stream::iter(events).chain(delayed_events.flatten()).boxed()));
        }
        let events = stream::iter(events);
        Ok(Response::new(if cluster.keep_stream_open {
            events.chain(stream::pending()).boxed()
        } else {
            events.boxed()
        }))
    }

    /// Runs nothing: prints the request to stdout, echoes stdin to stderr, and exits with code 3.
    pub(super) fn run_command(
        &self,
        request: Request<Streaming<CommandInput>>,
    ) -> Reply<ReplyStream<CommandOutput>> {
        drop(self.record_call("run_command", &request)?);
        let output = request.into_inner().map_ok(|input| match input.start {
            Some(start) => CommandOutput {
                stream: "out".to_owned(),
                text: format!("{start:?} {}\n", start.words.join("|")).into(),
                exit_code: None,
            },
            None => CommandOutput { stream: "err".to_owned(), text: input.typed, exit_code: None },
        });
        let exit = CommandOutput { exit_code: Some(3), ..CommandOutput::default() };
        Ok(Response::new(output.chain(stream::iter([Ok(exit)])).boxed()))
    }

    pub(super) fn push(
        &self,
        request: Request<Streaming<CommandInput>>,
    ) -> Reply<BoxStream<'static, Result<CommandOutput, Status>>> {
        self.run_command(request)
    }
}
