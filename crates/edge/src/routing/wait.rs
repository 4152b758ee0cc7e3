//! Briefly queues requests while no instance is ready, because a restarting application is usually back soon.

use std::rc::Rc;
use std::time::Duration;

use temps_core::volumes::MAX_REQUEST_WAIT;
use tokio::time::{Instant, timeout_at};

use crate::counters::CounterHandle;
use crate::routing::lookup::RouteLookup;
use crate::routing::table::Route;
use crate::worker::Worker;

/// Maximum number of queued requests per environment and worker. Each one keeps its headers in memory and its
/// connection open.
const MAX_QUEUED: u64 = 512;
/// The same during a planned pause.
const MAX_QUEUED_IN_PAUSE: u64 = 8_192;
/// How long a request waits for a sleeping preview to start.
const PREVIEW_WAKE_TIMEOUT: Duration = Duration::from_secs(90);

/// Retry interval while the routing table is unchanged. An instance that refused connections may have
/// recovered in the meantime.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// A request's slot in the queue, taken on the first wait and released on drop.
#[derive(Debug, Default)]
pub(crate) struct Waiter(Option<QueueSlot>);

#[derive(Debug)]
struct QueueSlot {
    counters: Rc<CounterHandle>,
    deadline: Instant,
}

impl Waiter {
    /// Waits until the request should be routed again. Returns `false` if the request has timed out or the
    /// queue is full.
    pub(crate) async fn wait(
        &mut self,
        worker: &Worker,
        counters: &Rc<CounterHandle>,
        lookup: &RouteLookup<'_>,
    ) -> bool {
        let (timeout, max_queued) = limits(worker, lookup);
        let now = Instant::now();
        let deadline = match &self.0 {
            Some(slot) => slot.deadline,
            None if counters.waiting_requests() >= max_queued => return false,
            None => now + timeout,
        };
        if now >= deadline {
            return false;
        }
        if self.0.is_none() {
            counters.begin_waiting();
            self.0 = Some(QueueSlot { counters: Rc::clone(counters), deadline });
        }
        // Retry when a new routing table arrives or the poll interval elapses.
        let _ = timeout_at(deadline.min(now + POLL_INTERVAL), worker.table_changed.notified()).await;
        true
    }
}

/// Returns how long a request of a route may wait, and how many.
fn limits(worker: &Worker, lookup: &RouteLookup<'_>) -> (Duration, u64) {
    let flags = |route: &Route| route.options.as_ref().map(|options| (options.long_wait, options.preview));
    let timeout = worker.limits.wait_timeout;
    match worker.with_route(lookup, flags).flatten() {
        Some((true, _)) => (timeout.max(Duration::from_millis(MAX_REQUEST_WAIT)), MAX_QUEUED_IN_PAUSE),
        Some((false, true)) => (timeout.max(PREVIEW_WAKE_TIMEOUT), MAX_QUEUED),
        Some((false, false)) | None => (timeout, MAX_QUEUED),
    }
}

impl Drop for QueueSlot {
    fn drop(&mut self) {
        self.counters.end_waiting();
    }
}
