//! Reconciler tests, using a scripted runtime, ledger and peers.

mod delta_bases;
mod engine;
mod error_lines;
mod node;

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::command::Observation;
use temps_core::model::{DesiredState, Exit, InstanceId, ObservedState};
use temps_core::nodes::assignment::{Assignment, InstanceTask};
use temps_core::routing::table::EdgeReport;
use tokio::sync::{mpsc, watch};

use super::{Event, Reconciler};
use crate::AgentOptions;
use crate::health::failed_checks::FailedChecks;
use crate::local::LifecycleStage;
use crate::runtime::{RunInfo, RunState};
use crate::store::Store;
use crate::testing::fakes::{FakeBuilder, FakeLedger, FakeRuntime, StalledPeers};
use crate::testing::{WAIT_TIMEOUT, digest, instance_task};
use crate::view::LocalView;

const I7: InstanceId = InstanceId(7);

struct Harness {
    reconciler: Reconciler,
    events: mpsc::UnboundedReceiver<Event>,
    view: watch::Receiver<LocalView>,
    runtime: Arc<FakeRuntime>,
    ledger: Arc<FakeLedger>,
    peers: Arc<StalledPeers>,
    builder: Arc<FakeBuilder>,
    dir: tempfile::TempDir,
}

impl Harness {
    fn new() -> Self {
        Self::with_lease(Duration::from_secs(15))
    }

    fn with_lease(lease: Duration) -> Self {
        let dir = tempfile::tempdir().expect("a directory");
        let runtime = FakeRuntime::new();
        let ledger = FakeLedger::new();
        let peers = Arc::new(StalledPeers::default());
        let builder = Arc::new(FakeBuilder::default());
        let artifacts_dir = dir.path().join("artifacts");
        // These tests only need the artifact to appear in the store's listing.
        std::fs::create_dir(&artifacts_dir).expect("create directory");
        std::fs::write(artifacts_dir.join(digest("a")), b"x").expect("write artifact");
        let view_tx = watch::Sender::new(LocalView::default());
        let view_rx = view_tx.subscribe();
        let options = AgentOptions {
            ledger: Arc::clone(&ledger) as _,
            data_dir: dir.path().to_owned(),
            public_ips: [].into(),
            runtime: Arc::clone(&runtime) as _,
            builder: Some(Arc::clone(&builder) as _),
            store: Arc::new(Store::open(artifacts_dir).expect("open store")),
            fetch: Arc::clone(&peers) as _,
            edge: watch::channel(EdgeReport::default()).1,
            boot: 1,
            labels: BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]),
            disk_paths: vec![Path::new("/").to_owned()],
            lease,
            seal: temps_identity::seal::Seal::from_ca_key("test"),
            archive: temps_logs::Archive::open(
                dir.path().join("archive"),
                temps_logs::Limits { keep: u64::MAX, max_bytes: u64::MAX },
            )
            .into(),
        };
        let failed_checks =
            FailedChecks::open(dir.path().join("failed-checks"), Arc::clone(&options.archive))
                .expect("open failed checks");
        let (reconciler, events) = Reconciler::new(options, view_tx, Arc::new(failed_checks));
        Self { reconciler, events, view: view_rx, runtime, ledger, peers, builder, dir }
    }

    /// Creates a harness whose runtime is already running the task's instance.
    async fn with_running_instance(task: InstanceTask, running: RunInfo) -> Self {
        let mut harness = Self::new();
        let id = task.instance.id;
        harness.runtime.set_state(id, RunState::Running(running));
        harness.assign(task);
        harness.reconciler.initialize();
        harness
            .run_until("instance adopted", |h| {
                h.local_instance().is_some_and(|l| {
                    l.health_task.is_some()
                        || l.health.observed == ObservedState::Starting
                            && matches!(l.stage, LifecycleStage::Up(_, crate::local::MonitorMode::Health))
                })
            })
            .await;
        harness
    }

    fn assign(&mut self, task: InstanceTask) {
        let instances = BTreeMap::from([(task.instance.id, task)]);
        self.reconciler.assignment = Assignment { instances, ..self.empty_assignment() };
    }

    /// Returns an empty assignment. Its log index is ahead of the ledger's, so the reconciler never replaces
    /// the assignment.
    fn empty_assignment(&self) -> Assignment {
        Assignment { index: u64::MAX, ..Assignment::default() }
    }

    fn local_instance(&self) -> Option<&crate::local::LocalInstance> {
        self.reconciler.local_instances.get(&I7)
    }

    /// Returns the instance's exit status, or `None` if the instance has not exited.
    fn exit(&self) -> Option<Exit> {
        match &self.local_instance()?.stage {
            LifecycleStage::Exited(exit) => Some(exit.clone()),
            _ => None,
        }
    }

    /// Drives the reconciler until the condition holds.
    async fn run_until(&mut self, description: &str, condition: impl Fn(&Self) -> bool) {
        let deadline = Instant::now() + WAIT_TIMEOUT;
        while !condition(self) {
            assert!(
                Instant::now() < deadline,
                "{description}: {:?} {:?}",
                self.reconciler.local_instances,
                self.runtime.calls()
            );
            self.run_for(Duration::from_millis(20)).await;
        }
    }

    /// Drives the reconciler for at least `duration`.
    async fn run_for(&mut self, duration: Duration) {
        let deadline = tokio::time::Instant::now() + duration;
        loop {
            self.reconciler.reconcile();
            match tokio::time::timeout_at(deadline, self.events.recv()).await {
                Ok(Some(event)) => self.reconciler.handle_event(event),
                Ok(None) => unreachable!("the reconciler holds a sender"),
                Err(_) => return,
            }
        }
    }

    /// Returns the last observation of the instance that was reported to the cluster.
    fn last_report(&self) -> Option<(ObservedState, Option<String>, Option<Exit>)> {
        self.ledger.observations().into_iter().rev().find_map(|observation| match observation {
            Observation::Instance { instance: I7, observed, last_check, exit, .. } => {
                Some((observed, last_check, exit))
            }
            _ => None,
        })
    }
}

/// Returns a task for a non-HTTP process that is ready immediately.
fn worker_task(desired: DesiredState, observed: ObservedState) -> InstanceTask {
    let mut task = instance_task(desired, observed);
    task.process.http = false;
    (task.health, task.min_uptime) = (None, 0);
    task
}
