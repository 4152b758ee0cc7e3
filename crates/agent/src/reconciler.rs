//! The agent's reconciliation loop: consumes events, performs actions and sends reports.
//!
//! The reconciler never blocks: slow work runs in tasks that send back an [`Event`]. It knows nothing about
//! strategies, leadership or request routing.

mod actions;
mod archives;
mod artifacts;
pub(crate) mod baseline;
mod builds;
pub(crate) mod condition;
mod delta_bases;
pub(crate) mod diff;
pub(crate) mod drain;
mod error_lines;
pub(crate) mod facts;
mod failing_requests;
pub(crate) mod full_disk;
mod lease;
mod listing;
mod mtime;
mod node_monitor;
pub(crate) mod outbox;
mod outcomes;
mod smoke_tests;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::command::{ArchiveResult, Reply};
use temps_core::model::{
    Artifact, DeploymentId, DesiredState, ErrorLines, Exit, InstanceId, SmokeTestResult,
};
use temps_core::nodes::assignment::{Assignment, AssignmentUpdater};
use temps_core::routing::table::EdgeReport;
use temps_ledger::{Ledger, LedgerError, Proposal};
use tokio::sync::{mpsc, watch};
use tokio::task::{AbortHandle, JoinSet};

pub(crate) use mtime::release_mtime;

use self::archives::AssetCollections;
use self::artifacts::ArtifactFetches;
use self::builds::Builds;
use self::error_lines::ErrorCounts;
use self::listing::ListSchedule;
use self::smoke_tests::SmokeTests;
use crate::AgentOptions;
use crate::build::{Build, BuildError};
use crate::health::HealthStatus;
use crate::health::failed_checks::FailedChecks;
use crate::local::{LifecycleStage, LocalInstance};
use crate::runtime::{ListedInstance, RunInfo, Runtime, StartError};
use crate::secrets::InstanceSecrets;
use crate::store::{Fetch, Store, StoreError};
use crate::view::LocalView;
use baseline::TrafficHistory;
use condition::NodeCondition;
use diff::{Freshness, LocalState, diff};
use facts::{ReportInputs, collect_facts};
use node_monitor::NodeMonitor;
use outbox::Outbox;

/// Delay before a failed stop or removal is retried.
const RETRY_DELAY: Duration = Duration::from_secs(5);

/// A message from a background task to the reconciler.
#[derive(Debug)]
pub(crate) enum Event {
    /// The runtime's instance list, with the time at which it was requested.
    Listed(Instant, std::io::Result<Vec<ListedInstance>>),
    /// The runtime signalled a possible change, so instances must be listed again.
    RuntimeChanged,
    /// A read barrier completed, so the local state includes every log entry committed before the barrier.
    /// Carries the barrier's sequence number and request time.
    CaughtUp(u64, Instant),
    Started(InstanceId, Result<RunInfo, StartError>),
    HealthChecked(InstanceId, HealthStatus),
    /// The instance hung (`true`) or recovered from a hang (`false`).
    Hung(InstanceId, bool),
    /// The instance is no longer running; its exit status is not known yet.
    Exiting(InstanceId),
    /// The instance's exit status is known.
    Exited(InstanceId, Exit),
    ErrorLinesCounted(InstanceId, ErrorLines),
    Stopped(InstanceId, std::io::Result<()>),
    KeepingData(InstanceId),
    Removed(InstanceId, std::io::Result<()>),
    Fetched(String, Result<(), StoreError>),
    AssetsCollected(InstanceId, ArchiveResult),
    SmokeTested(InstanceId, SmokeTestResult),
    Storing(DeploymentId, Artifact),
    Built(DeploymentId, Result<Artifact, BuildError>),
    /// The start time of a quorum check, and whether it succeeded.
    QuorumChecked(Instant, bool),
    RuntimeProblem(Option<String>),
    FreeDisk(Option<crate::store::DiskSpace>),
    Reported(Result<Reply, LedgerError>),
}

/// The agent's dependencies and in-memory state.
pub(crate) struct Reconciler {
    ledger: Arc<dyn Ledger>,
    runtime: Arc<dyn Runtime>,
    secrets: InstanceSecrets,
    builder: Option<Arc<dyn Build>>,
    store: Arc<Store>,
    fetch: Arc<dyn Fetch>,
    edge: watch::Receiver<EdgeReport>,
    view: watch::Sender<LocalView>,
    event_tx: mpsc::UnboundedSender<Event>,
    /// Background tasks, which are aborted when the agent stops.
    tasks: JoinSet<()>,
    list_schedule: ListSchedule,
    freshness: Freshness,
    /// Sequence number of the latest read barrier. The assignment counts as current only once this barrier
    /// completes.
    barrier_seq: u64,
    barrier_task: Option<AbortHandle>,
    assignment: Assignment,
    assignment_updater: AssignmentUpdater,
    reported_artifacts: Arc<BTreeSet<String>>,
    reported_boot: u64,
    local_instances: BTreeMap<InstanceId, LocalInstance>,
    fetches: ArtifactFetches,
    builds: Builds,
    archives: AssetCollections,
    smoke_tests: SmokeTests,
    node_monitor: NodeMonitor,
    traffic_history: TrafficHistory,
    error_counts: ErrorCounts,
    failed_checks: Arc<FailedChecks>,
    outbox: Outbox,
}

impl Reconciler {
    /// Creates a reconciler that publishes the local state of its instances to `view`.
    pub(crate) fn new(
        options: AgentOptions,
        view: watch::Sender<LocalView>,
        failed_checks: Arc<FailedChecks>,
    ) -> (Self, mpsc::UnboundedReceiver<Event>) {
        let (event_tx, events) = mpsc::unbounded_channel();
        let reconciler = Self {
            secrets: InstanceSecrets::new(&options),
            node_monitor: NodeMonitor::new(
                NodeCondition::new(options.runtime.kind(), options.labels)
                    .with_public_ips(options.public_ips),
                options.disk_paths,
                options.lease,
                &options.data_dir,
            ),
            outbox: Outbox::new(options.ledger.node(), options.boot),
            assignment_updater: AssignmentUpdater::new(options.ledger.node()),
            ledger: options.ledger,
            runtime: options.runtime,
            builder: options.builder,
            store: options.store,
            fetch: options.fetch,
            edge: options.edge,
            view,
            event_tx,
            tasks: JoinSet::new(),
            list_schedule: ListSchedule::new(),
            freshness: Freshness::MaybeStale,
            barrier_seq: 0,
            barrier_task: None,
            assignment: Assignment::default(),
            reported_artifacts: Arc::default(),
            reported_boot: 0,
            local_instances: BTreeMap::new(),
            fetches: ArtifactFetches::new(),
            builds: Builds::default(),
            archives: AssetCollections::default(),
            smoke_tests: SmokeTests::default(),
            traffic_history: TrafficHistory::default(),
            error_counts: ErrorCounts::default(),
            failed_checks,
        };
        (reconciler, events)
    }

    /// Starts watching the runtime, requests a read barrier and runs the first reconciliation.
    pub(crate) fn initialize(&mut self) {
        self.watch_changes();
        self.request_barrier();
        self.reconcile();
    }

    /// Aborts all tasks and waits for them, so that a task doing disk I/O does not outlive the async runtime.
    pub(crate) async fn shutdown(mut self) {
        self.tasks.shutdown().await;
    }

    /// Requests a read barrier. No instance is started or stopped until the local state has caught up.
    pub(crate) fn request_barrier(&mut self) {
        self.freshness = Freshness::MaybeStale;
        self.barrier_seq += 1;
        let ledger = Arc::clone(&self.ledger);
        let event_tx = self.event_tx.clone();
        let barrier_seq = self.barrier_seq;
        let barrier_task = self.tasks.spawn(async move {
            loop {
                let requested_at = Instant::now();
                match ledger.barrier().await {
                    Ok(_) => {
                        let _ = event_tx.send(Event::CaughtUp(barrier_seq, requested_at));
                        return;
                    }
                    Err(error) => tracing::debug!(%error, "read barrier failed; the assignment may be stale"),
                }
                tokio::time::sleep(Duration::from_millis(250)).await;
            }
        });
        if let Some(previous_task) = self.barrier_task.replace(barrier_task) {
            previous_task.abort();
        }
    }

    pub(crate) fn handle_event(&mut self, event: Event) {
        match event {
            Event::Listed(requested_at, result) => self.on_listed(requested_at, result),
            Event::RuntimeChanged => self.list_schedule.schedule(Instant::now()),
            Event::CaughtUp(barrier_seq, requested_at) => {
                self.node_monitor.lease.renew(requested_at);
                if barrier_seq == self.barrier_seq {
                    self.freshness = Freshness::Current;
                }
            }
            Event::Started(id, result) => self.on_started(id, result),
            Event::HealthChecked(id, health) => self.on_health_checked(id, health),
            Event::Hung(id, hung) => self.on_hung_changed(id, hung),
            Event::ErrorLinesCounted(id, lines) => self.error_counts.on_counted(id, lines),
            Event::SmokeTested(id, result) => self.smoke_tests.on_result(id, result),
            Event::Exiting(id) => self.on_exiting(id),
            Event::Exited(id, exit) => self.on_exited(id, exit),
            Event::Stopped(id, result) => self.on_stopped(id, result),
            Event::KeepingData(id) => self.on_keeping_data(id),
            Event::Removed(id, result) => self.on_removed(id, result),
            Event::Fetched(digest, result) => self.on_fetched(&digest, result),
            Event::Storing(deployment, image) => self.builds.on_storing(deployment, image),
            Event::Built(deployment, result) => {
                let result = result.map_err(|error| self.explain_build_error(deployment, error));
                self.builds.on_built(deployment, result);
            }
            Event::AssetsCollected(id, archive_result) => {
                self.archives.on_assets_collected(id, archive_result)
            }
            Event::QuorumChecked(requested_at, has_quorum) => {
                self.node_monitor.on_quorum_checked(requested_at, has_quorum)
            }
            Event::RuntimeProblem(problem) => self.node_monitor.on_runtime_checked(problem),
            Event::FreeDisk(disk) => self.node_monitor.on_disk_checked(disk),
            Event::Reported(result) => self.on_report_result(result),
        }
    }

    fn on_report_result(&mut self, result: Result<Reply, LedgerError>) {
        let now = Instant::now();
        match result {
            Ok(reply) => {
                self.ledger.tasks().record("the reporting of instances", reply.result());
                self.outbox.on_ack(now);
            }
            Err(error) => {
                tracing::debug!(%error, "failed to send status report");
                self.outbox.on_failure(now);
            }
        }
    }

    /// Reconciles this node with its assignment and reports new observations to the cluster.
    pub(crate) fn reconcile(&mut self) {
        while let Some(result) = self.tasks.try_join_next() {
            if let Err(error) = result
                && error.is_panic()
            {
                tracing::error!(%error, "an agent task panicked");
            }
        }
        self.read_cluster_state();
        let now = Instant::now();
        self.list_if_due(now);
        self.check_node(now);
        self.enforce_lease(now);
        let stored_digests = self.store.list();
        self.track_unused_artifacts(&stored_digests, now);
        self.copy_incoming_images();
        self.prepare_upcoming_releases(&stored_digests);
        self.collect_assets(now);
        self.run_smoke_tests();
        self.count_error_lines(now);
        for action in diff(&self.assignment, &self.local_state(stored_digests, now)) {
            self.execute(action, now);
        }
        self.reconcile_builds(now);
        self.clean_up_if_due(now);
        let assignment = &self.assignment;
        self.local_instances.retain(|id, local| {
            assignment.instances.contains_key(id) || !matches!(local.stage, LifecycleStage::Removed(_))
        });
        self.check_drains();
        self.send_report(now);
        if !self.list_schedule.has_listed() {
            return;
        }
        let view = LocalView::new(&self.assignment, &self.local_instances);
        self.view.send_if_modified(|current_view| {
            let view_changed = *current_view != view;
            *current_view = view;
            view_changed
        });
    }

    /// Returns whether the assignment is current. It counts as stale until the runtime's instances have been
    /// listed once, because unknown instances may be running.
    fn freshness(&self) -> Freshness {
        if self.list_schedule.has_listed() { self.freshness } else { Freshness::MaybeStale }
    }

    /// Whether this node's assignment is up to date, and the cluster has acknowledged every observation that
    /// the last reconciliation sent.
    pub(crate) fn has_reported_everything(&self) -> bool {
        self.freshness() == Freshness::Current && self.outbox.is_idle()
    }

    fn read_cluster_state(&mut self) {
        let state = self.ledger.state();
        // The log index should never decrease. If it does, keep the newer assignment.
        if state.index <= self.assignment.index && self.assignment.index > 0 {
            return;
        }
        let node = self.ledger.node();
        self.assignment_updater.update(&mut self.assignment, &state);
        if let Some(node_record) = state.nodes.get(&node) {
            self.reported_artifacts = Arc::clone(&node_record.artifacts);
            self.reported_boot = node_record.boot;
        }
    }

    fn local_state(&self, stored_digests: BTreeSet<String>, now: Instant) -> LocalState {
        LocalState {
            freshness: self.freshness(),
            instances: self.local_instances.iter().map(|(id, local)| (*id, local.phase())).collect(),
            stored_digests,
            fetching_digests: self.fetches.fetching_digests(now),
            unneeded_digests: self.fetches.expired_digests(now),
        }
    }

    fn check_drains(&mut self) {
        let edge = self.edge.borrow();
        for (id, task) in
            self.assignment.instances.iter().filter(|(_, w)| w.instance.desired == DesiredState::Drain)
        {
            if let Some(local) = self.local_instances.get_mut(id)
                && local.phase() == diff::Phase::Draining
            {
                local.drain.update(task, self.assignment.index, &edge);
            }
        }
    }

    fn send_report(&mut self, now: Instant) {
        self.traffic_history.record(&self.edge.borrow(), &self.assignment.missing_baselines, now);
        self.node_monitor.condition.set_reachability(&self.edge.borrow(), &self.assignment.facts);
        let inputs = ReportInputs {
            freshness: self.freshness(),
            assignment: &self.assignment,
            local_instances: &self.local_instances,
            edge: &self.edge.borrow(),
            stored_digests: &self.store.list(),
            recorded_digests: &self.reported_artifacts,
            baselines: self.traffic_history.baselines(),
            builds: self.builds.results(),
            archives: self.archives.results(),
            node_facts: self.node_monitor.condition.pending_update(&self.assignment.facts, now),
        };
        let mut facts = collect_facts(&inputs);
        facts.extend(self.error_counts.facts());
        facts.extend(self.smoke_tests.facts());
        if let Some(failures) = self.traffic_history.failures() {
            facts.extend(failing_requests::facts(failures, &self.assignment.failing_environments));
        }
        let Some(command) = self.outbox.next_report(facts, self.reported_boot, now) else { return };
        let ledger = Arc::clone(&self.ledger);
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            let actor = format!("node {}", ledger.node());
            let result = ledger.propose(Proposal { key: None, actor, command }).await;
            let _ = event_tx.send(Event::Reported(result));
        });
    }
}
