//! Sharded counters: each worker writes its own shard, and any thread can read the sum.
//!
//! A single shared counter would bounce its cache line between cores on every request.

use std::net::IpAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use temps_core::model::{EnvironmentId, LATENCY_BUCKETS, Traffic, latency_bucket};

use crate::assets::recent::{RecentUrls, ServedRequest};
use crate::client::attempts::hedge_limits::HedgeLimits;
use crate::client::monitoring::request_tally::RequestTally;
use crate::outcome::{Fault, Outcome};
use crate::process::activity::ChangeMarker;
use crate::routing::stall::LATE_RESPONSE;
use crate::slow_paths::SlowPaths;
use crate::suspect::Suspect;

/// A counter on its own cache line.
#[repr(align(64))]
#[derive(Debug, Default)]
struct PaddedCounter(AtomicU64);

/// A counter with one shard per worker.
#[derive(Debug)]
pub(crate) struct ShardedCounter(Box<[PaddedCounter]>);

impl ShardedCounter {
    pub(crate) fn new(worker_count: usize) -> Self {
        Self((0..worker_count).map(|_| PaddedCounter::default()).collect())
    }

    /// Adds `n` and returns the previous value of this worker's shard.
    pub(crate) fn add(&self, worker: usize, n: u64) -> u64 {
        self.0[worker].0.fetch_add(n, Ordering::AcqRel)
    }

    /// Subtracts one and returns the new value of this worker's shard.
    pub(crate) fn decrement(&self, worker: usize) -> u64 {
        self.0[worker].0.fetch_sub(1, Ordering::AcqRel) - 1
    }

    pub(crate) fn shard(&self, worker: usize) -> u64 {
        self.0[worker].0.load(Ordering::Acquire)
    }

    pub(crate) fn sum(&self) -> u64 {
        self.0.iter().map(|shard| shard.0.load(Ordering::Acquire)).sum()
    }
}

/// One worker's counters for an environment.
#[repr(align(64))]
#[derive(Debug, Default)]
struct EnvironmentCounts {
    requests: AtomicU64,
    app_errors: AtomicU64,
    refused: AtomicU64,
    reset: AtomicU64,
    cut: AtomicU64,
    shed: AtomicU64,
    accepted: AtomicU64,
    cancelled: AtomicU64,
    unanswered: AtomicU64,
    overloaded: AtomicU64,
    assets_recovered: AtomicU64,
    assets_missed: AtomicU64,
    pages_missed: AtomicU64,
    /// Requests currently waiting for an instance.
    waiting_requests: AtomicU64,
}

/// Request outcomes of one environment, as seen by clients.
#[derive(Debug)]
pub(crate) struct EnvironmentMeter {
    shards: Box<[EnvironmentCounts]>,
    pub(crate) recent_urls: RecentUrls,
    pub(crate) hedge_limits: HedgeLimits,
    pub(crate) slow_paths: SlowPaths,
    activity: Arc<ChangeMarker>,
}

impl EnvironmentMeter {
    pub(crate) fn new(worker_count: usize, activity: Arc<ChangeMarker>) -> Self {
        Self {
            shards: (0..worker_count).map(|_| EnvironmentCounts::default()).collect(),
            recent_urls: RecentUrls::default(),
            hedge_limits: HedgeLimits::default(),
            slow_paths: SlowPaths::default(),
            activity,
        }
    }

    /// Returns the number of requests waiting for an instance, across all workers.
    pub(crate) fn waiting_requests(&self) -> u64 {
        self.shards.iter().map(|shard| shard.waiting_requests.load(Ordering::Relaxed)).sum()
    }

    pub(crate) fn traffic(&self) -> Traffic {
        let sum = |field: fn(&EnvironmentCounts) -> &AtomicU64| {
            self.shards.iter().map(|shard| field(shard).load(Ordering::Relaxed)).sum()
        };
        let traffic = Traffic {
            requests: sum(|counts| &counts.requests),
            app_errors: sum(|counts| &counts.app_errors),
            refused: sum(|counts| &counts.refused),
            reset: sum(|counts| &counts.reset),
            cut: sum(|counts| &counts.cut),
            shed: sum(|counts| &counts.shed),
            assets_recovered: sum(|counts| &counts.assets_recovered),
            assets_missed: sum(|counts| &counts.assets_missed),
            pages_missed: sum(|counts| &counts.pages_missed),
            overloaded: sum(|counts| &counts.overloaded),
            unanswered: sum(|counts| &counts.unanswered),
            cancelled: sum(|counts| &counts.cancelled),
            accepted: sum(|counts| &counts.accepted),
        };
        let now = Instant::now();
        self.slow_paths
            .observe_successes(traffic.requests.saturating_sub(traffic.app_errors + traffic.failed()), now);
        self.hedge_limits.observe_requests(traffic.accepted, now);
        traffic
    }
}

/// Per-worker handle to an environment's counters.
#[derive(Debug)]
pub(crate) struct CounterHandle {
    pub(crate) environment: EnvironmentId,
    meter: Arc<EnvironmentMeter>,
    pub(crate) requests: Arc<RequestTally>,
    pub(crate) worker: usize,
}

impl CounterHandle {
    pub(crate) fn new(
        environment: EnvironmentId,
        meter: Arc<EnvironmentMeter>,
        requests: Arc<RequestTally>,
        worker: usize,
    ) -> Self {
        Self { environment, meter, requests, worker }
    }

    /// Returns the number of requests on this worker that are waiting for an instance.
    pub(crate) fn waiting_requests(&self) -> u64 {
        self.counts().waiting_requests.load(Ordering::Relaxed)
    }

    pub(crate) fn begin_waiting(&self) {
        self.meter.activity.increment(&self.counts().waiting_requests);
    }

    pub(crate) fn end_waiting(&self) {
        self.counts().waiting_requests.fetch_sub(1, Ordering::SeqCst);
        self.meter.activity.mark_changed();
    }

    fn counts(&self) -> &EnvironmentCounts {
        &self.meter.shards[self.worker]
    }

    pub(crate) fn slow_paths(&self) -> &SlowPaths {
        &self.meter.slow_paths
    }

    pub(crate) fn record_accepted(&self) {
        self.meter.activity.increment(&self.counts().accepted);
    }

    pub(crate) fn record_cancelled(&self) {
        self.meter.activity.increment(&self.counts().cancelled);
    }

    /// Counts a finished request. It is a success unless a fault was recorded too.
    pub(crate) fn record_response(&self) {
        self.meter.activity.increment(&self.counts().requests);
    }

    pub(crate) fn record_asset_recovered(&self) {
        self.meter.activity.increment(&self.counts().assets_recovered);
    }

    pub(crate) fn record_asset_missed(&self) {
        self.meter.activity.increment(&self.counts().assets_missed);
    }

    pub(crate) fn record_page_missed(&self) {
        self.meter.activity.increment(&self.counts().pages_missed);
    }

    pub(crate) fn recent_urls(&self) -> &RecentUrls {
        &self.meter.recent_urls
    }

    /// See [`RecentUrls::count_regression`].
    pub(crate) fn count_regression(&self, visit: ServedRequest<'_>) {
        self.meter.recent_urls.count_regression(visit);
        self.meter.activity.mark_changed();
    }

    /// Records a request that got no response, or whose response head reported a failure.
    pub(crate) fn record_failure(&self, fault: Fault) {
        // Record the fault first, so that a concurrent report cannot count the request as a success.
        self.record_fault(fault);
        self.record_response();
    }

    /// Records a fault, such as an interrupted response, without incrementing the request count.
    pub(crate) fn record_fault(&self, fault: Fault) {
        let counts = self.counts();
        let counter = match fault {
            Fault::Refused => &counts.refused,
            Fault::Reset => &counts.reset,
            Fault::Interrupted => &counts.cut,
            Fault::Shed => &counts.shed,
            Fault::Application => &counts.app_errors,
            Fault::Unanswered => &counts.unanswered,
            Fault::Overloaded => &counts.overloaded,
        };
        self.meter.activity.increment(counter);
    }
}

/// One worker's counters for a release.
#[repr(align(64))]
#[derive(Debug, Default)]
struct ReleaseCounts {
    requests: AtomicU64,
    errors: AtomicU64,
    refused: AtomicU64,
    reset: AtomicU64,
    aborted: AtomicU64,
    unanswered: AtomicU64,
    stalled: AtomicU64,
    client_errors: AtomicU64,
    sockets_closed: AtomicU64,
    excused_errors: AtomicU64,
    excused_unanswered: AtomicU64,
    excused_slow: AtomicU64,
    latencies: [AtomicU64; LATENCY_BUCKETS.len() + 1],
}

/// Request outcomes of a release's instances on this node.
#[derive(Debug)]
pub(crate) struct ReleaseMeter {
    shards: Box<[ReleaseCounts]>,
    pub(crate) slow_paths: SlowPaths,
    failing_client: Suspect,
    slow_client: Suspect,
    activity: Arc<ChangeMarker>,
}

impl ReleaseMeter {
    pub(crate) fn new(worker_count: usize, activity: Arc<ChangeMarker>, slow_paths: SlowPaths) -> Self {
        Self {
            shards: (0..worker_count).map(|_| ReleaseCounts::default()).collect(),
            activity,
            slow_paths,
            failing_client: Suspect::default(),
            slow_client: Suspect::default(),
        }
    }

    /// Counts a finished request. `waited` is how long its client waited for the response head.
    pub(crate) fn record(
        &self,
        worker: usize,
        outcome: Outcome,
        waited: Duration,
        client: impl Fn() -> Option<IpAddr>,
    ) {
        let shard = &self.shards[worker];
        let (counter, has_latency) = match outcome {
            Outcome::Answered | Outcome::Failed(Fault::Application) => (&shard.requests, true),
            Outcome::Failed(Fault::Refused | Fault::Reset) => (&shard.requests, false),
            Outcome::Cancelled | Outcome::Failed(Fault::Unanswered) => (&shard.aborted, true),
            // Do not count these faults against the release, because the instance was being stopped, or never
            // got the request.
            Outcome::Failed(Fault::Interrupted | Fault::Shed | Fault::Overloaded) => return,
        };
        self.activity.increment(counter);
        if has_latency {
            self.activity.increment(shard.bucket(waited));
        }
        if has_latency && waited >= LATE_RESPONSE && self.slow_client.record_failure(client(), Instant::now())
        {
            self.activity.increment(&shard.excused_slow);
        }
        if let Outcome::Failed(fault) = outcome {
            self.record_fault(worker, fault, client());
        }
    }

    /// Records the fault of a request that was already counted. If a single client keeps causing server
    /// errors or unanswered requests, those faults are also added to the `excused` counters. Excused faults
    /// do not count against the release, so one client cannot make it fail.
    #[cold]
    fn record_fault(&self, worker: usize, fault: Fault, client: Option<IpAddr>) {
        let shard = &self.shards[worker];
        let (counter, excused) = match fault {
            Fault::Application => (&shard.errors, Some(&shard.excused_errors)),
            Fault::Unanswered => (&shard.unanswered, Some(&shard.excused_unanswered)),
            Fault::Refused => (&shard.refused, None),
            Fault::Reset => (&shard.reset, None),
            Fault::Interrupted | Fault::Shed | Fault::Overloaded => return,
        };
        if let Some(excused) = excused.filter(|_| self.failing_client.record_failure(client, Instant::now()))
        {
            self.activity.increment(excused);
        }
        self.activity.increment(counter);
    }

    /// Records which client got a successful response. This is evidence that the release works for clients
    /// other than the one that is suspected of causing failures or slow responses.
    pub(crate) fn record_witness(&self, waited: Duration, client: impl Fn() -> Option<IpAddr>) {
        if self.failing_client.is_watched() {
            self.failing_client.record_success(client(), Instant::now());
        }
        if self.slow_client.is_watched() && waited < LATE_RESPONSE {
            self.slow_client.record_success(client(), Instant::now());
        }
    }

    /// Counts the failure of a response whose head was a success.
    pub(crate) fn record_late_fault(&self, worker: usize, fault: Fault, client: Option<IpAddr>) {
        self.failing_client.retract_success(client);
        self.record_fault(worker, fault, client);
    }

    pub(crate) fn record_client_error(&self, worker: usize) {
        self.activity.increment(&self.shards[worker].client_errors);
    }

    pub(crate) fn record_stalled(&self, count: u64) {
        self.shards[0].stalled.fetch_add(count, Ordering::SeqCst);
        self.activity.mark_changed();
    }

    /// Records that the edge closed a WebSocket or an event stream of a draining instance.
    pub(crate) fn record_socket_closed(&self, worker: usize) {
        self.activity.increment(&self.shards[worker].sockets_closed);
    }

    pub(crate) fn counts(&self) -> temps_core::model::ReleaseCounts {
        let mut sum = temps_core::model::ReleaseCounts::default();
        let load = |counter: &AtomicU64| counter.load(Ordering::Relaxed);
        for shard in &self.shards {
            // Read the outcomes before the request count, so that failures never exceed requests.
            sum.errors += load(&shard.errors);
            sum.refused += load(&shard.refused);
            sum.reset += load(&shard.reset);
            sum.unanswered += load(&shard.unanswered);
            sum.stalled += load(&shard.stalled);
            sum.aborted += load(&shard.aborted);
            sum.client_errors += load(&shard.client_errors);
            sum.sockets_closed += load(&shard.sockets_closed);
            sum.excused.errors += load(&shard.excused_errors);
            sum.excused.unanswered += load(&shard.excused_unanswered);
            sum.excused.slow += load(&shard.excused_slow);
            sum.requests += load(&shard.requests);
            for (bucket, n) in (0_u8..).zip(shard.latencies.iter().map(load)).filter(|(_, n)| *n > 0) {
                *sum.latency.0.or_default(bucket) += n;
            }
        }
        self.slow_paths
            .observe_successes(sum.requests.saturating_sub(sum.failed() + sum.client_errors), Instant::now());
        sum
    }
}

impl ReleaseCounts {
    /// Returns the histogram bucket for a latency.
    fn bucket(&self, latency: Duration) -> &AtomicU64 {
        let bucket = latency_bucket(u64::try_from(latency.as_micros().div_ceil(1_000)).unwrap_or(u64::MAX));
        &self.latencies[usize::from(bucket)]
    }
}

/// One worker's position in a route's load-balancing sequences.
#[repr(align(64))]
#[derive(Debug, Default)]
struct Cursor {
    backend: AtomicU64,
    instance: AtomicU64,
}

/// One [`Cursor`] per worker for a route's load balancing.
#[derive(Debug)]
pub(crate) struct Cursors(Box<[Cursor]>);

impl Cursors {
    /// Starts each worker at a different offset, so that they do not all pick the same target first.
    pub(crate) fn new(worker_count: usize) -> Self {
        let new_cursor = |worker| Cursor {
            backend: AtomicU64::new((worker as u64 + 1).wrapping_mul(GOLDEN_RATIO_STEP / 7)),
            instance: AtomicU64::new(worker as u64),
        };
        Self((0..worker_count).map(new_cursor).collect())
    }

    /// Returns the next point of a low-discrepancy sequence over the whole `u64` range.
    pub(crate) fn next_backend_point(&self, worker: usize) -> u64 {
        self.0[worker].backend.fetch_add(GOLDEN_RATIO_STEP, Ordering::Relaxed)
    }

    /// Returns the next round-robin index.
    pub(crate) fn next_instance(&self, worker: usize) -> usize {
        usize::try_from(self.0[worker].instance.fetch_add(1, Ordering::Relaxed)).unwrap_or(0)
    }
}

/// Step of the low-discrepancy sequence: 2^64 divided by the golden ratio.
pub(crate) const GOLDEN_RATIO_STEP: u64 = 0x9E37_79B9_7F4A_7C15;
