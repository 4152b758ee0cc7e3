//! Streams a deployment's events as they happen.

use std::collections::VecDeque;
use std::ops::Bound;
use std::sync::Arc;

use futures_util::stream::{StreamExt, unfold};
use temps_core::model::{ClusterState, DeploymentId, EventId, Index};
use temps_ledger::{Ledger, LedgerError};
use temps_wire::proto::{Event, WatchDeploymentRequest};
use tokio::sync::watch;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::refusal::ledger_status;
use crate::result::{ApiResult, ApiStream};
use crate::views;

pub(crate) async fn watch_deployment(
    context: &ApiContext,
    caller: Caller,
    request: WatchDeploymentRequest,
) -> ApiResult<ApiStream<Event>> {
    let id = DeploymentId(request.number);
    // A deployment that another node has just accepted may not be replicated here yet.
    if !context.ledger.state().deployments.contains_key(&id) {
        super::find(&*context.read_fresh().await?, id)?;
    }
    let watcher = EventWatcher {
        ledger: Arc::clone(&context.ledger),
        changes: context.ledger.changes(),
        id,
        last_scanned_event: request.after.map(|id| EventId { index: id.index, position: id.place }),
        pending_events: VecDeque::new(),
        finished: false,
    };
    let events = unfold(watcher, |mut watcher| async {
        let item = watcher.next().await?;
        Some((item, watcher))
    });
    Ok(context.stream_while_authorized(&caller, events.boxed()))
}

struct EventWatcher {
    ledger: Arc<dyn Ledger>,
    changes: watch::Receiver<Index>,
    id: DeploymentId,
    /// ID of the last event scanned. The next scan starts after this event.
    last_scanned_event: Option<EventId>,
    pending_events: VecDeque<Event>,
    finished: bool,
}

impl EventWatcher {
    async fn next(&mut self) -> Option<ApiResult<Event>> {
        loop {
            if let Some(event) = self.pending_events.pop_front() {
                return Some(Ok(event));
            }
            if self.finished {
                return None;
            }
            // Mark the current state as seen before reading it, so that no change is missed in between.
            self.changes.borrow_and_update();
            let state = self.ledger.state();
            self.scan_events(&state);
            if self.pending_events.is_empty() && !self.finished && self.changes.changed().await.is_err() {
                self.finished = true;
                return Some(Err(ledger_status(&LedgerError::ShuttingDown)));
            }
        }
    }

    fn scan_events(&mut self, state: &ClusterState) {
        let lower_bound = self.last_scanned_event.map_or(Bound::Unbounded, Bound::Excluded);
        for (id, event) in state.events.range((lower_bound, Bound::Unbounded)) {
            self.last_scanned_event = Some(*id);
            if event.deployment == Some(self.id) {
                self.pending_events.push_back(views::event_to_proto(state, event));
            }
        }
        self.finished = state.deployments.get(&self.id).is_none_or(|d| d.phase.is_terminal());
    }
}
