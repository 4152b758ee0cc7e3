//! A cluster of three nodes that measures each step that a server takes.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::time::Duration;

use cap::Cap;
use mimalloc::MiMalloc;
use parking_lot::{Mutex, MutexGuard};
use rustix::time::{ClockId, clock_gettime};
use serde_json::{Value, json};
use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, Observation};
use temps_core::limits;
use temps_core::model::{Artifact, ArtifactKind, ClusterState, NodeFacts, NodeId, RuntimeKind};
use temps_core::nodes::assignment::assignment;
use temps_core::plan::plan;
use temps_core::rollout::dry_run::simulated_report;
use temps_core::routing::table_builder::routes;

#[global_allocator]
static ALLOCATOR: Cap<MiMalloc> = Cap::new(MiMalloc, 256 << 20);

/// The limit for one step. It is the thread's CPU time, so other load on the machine does not count.
const MAX_CPU_TIME: Duration = Duration::from_secs(1);

thread_local! {
    /// Whether the test limits CPU time, which depends on the machine, as well as allocations.
    pub(crate) static IS_TIMED: Cell<bool> = const { Cell::new(false) };
}

/// Lets one test run at a time, because all threads share the allocator's counters and its limit.
pub(crate) fn run_alone() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock()
}

#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Cost {
    pub(crate) allocated_bytes: usize,
    pub(crate) cpu_time: Duration,
}

#[derive(Clone)]
pub(crate) struct Cluster {
    pub(crate) state: ClusterState,
    /// The highest cost of each kind of step.
    pub(crate) costs: BTreeMap<&'static str, Cost>,
    format: u16,
    now: u64,
}

impl Cluster {
    pub(crate) fn new() -> Self {
        Self::with_format(LOG_FORMAT)
    }

    pub(crate) fn with_format(format: u16) -> Self {
        let mut cluster = Self { state: ClusterState::default(), costs: BTreeMap::new(), format, now: 1_000 };
        cluster.send(json!({ "found": { "domain": "localhost", "token_hash": "aa" } })).unwrap();
        cluster.send(json!({ "create_join_token": { "hash": "j", "ttl": 9_000, "uses": 2 } })).unwrap();
        for n in 1..=3 {
            let (name, token) = (format!("n{n}"), (n > 1).then_some("j"));
            let node = json!({
                "name": name, "control": name, "edge_peer": name, "edge_http": name, "fingerprint": name,
                "version": env!("CARGO_PKG_VERSION"), "token_hash": token,
            });
            cluster.send(json!({ "add_node": node })).unwrap();
            cluster.set_labels(NodeId(n), BTreeMap::new());
        }
        cluster
    }

    pub(crate) fn set_labels(&mut self, node: NodeId, labels: BTreeMap<String, String>) {
        let facts = NodeFacts { runtime: Some(RuntimeKind::Docker), labels, ..NodeFacts::default() };
        self.report(node, vec![Observation::Facts(facts)]);
    }

    /// Sends a request as the API does.
    pub(crate) fn send(&mut self, command: Value) -> Result<(), String> {
        let command = serde_json::from_value(command).unwrap();
        self.measure("check", |state| limits::check(state, &command))?;
        self.write(command)
    }

    /// Applies an entry that is in the log already.
    pub(crate) fn write(&mut self, command: Command) -> Result<(), String> {
        let (index, clock) = (self.state.index + 1, self.now);
        let (key, actor) = (Some(index.to_string()), "admin".to_owned());
        let entry = Entry { version: self.format, clock, wall_time: clock, key, actor, command };
        let reply = self.measure("apply", |state| apply(state, index, &entry));
        reply.result().map(drop).map_err(|rejection| rejection.to_string())
    }

    /// Plans and reports for some rounds, or until nothing is left to do.
    pub(crate) fn run(&mut self, rounds: usize) {
        for _ in 0..rounds {
            let (now, index) = (self.now, self.state.index);
            let plan = self.measure("plan", |state| plan(state, now));
            if !plan.actions.is_empty() {
                self.write(Command::Plan { revision: self.state.revision, actions: plan.actions }).unwrap();
            }
            for node in self.state.up_nodes().map(|node| node.id).collect::<Vec<_>>() {
                self.report(node, [self.build_results(), simulated_report(&self.state, node)].concat());
            }
            if self.state.index == index {
                let Some(at) = plan.wake_at.filter(|_| self.state.active_deployments().next().is_some())
                else {
                    break;
                };
                self.now = at;
            }
        }
        self.measure("routes", |state| routes(state, NodeId(1)));
        self.measure("assignment", |state| assignment(state, NodeId(1)));
    }

    fn build_results(&self) -> Vec<Observation> {
        let digest = "b".repeat(64);
        let kind = ArtifactKind::Image { id: format!("sha256:{digest}"), total_bytes: 1, architecture: None };
        let image = Artifact { digest: digest.clone(), bytes: 1, kind };
        let building =
            self.state.active_deployments().filter(|d| d.phase == temps_core::model::Phase::Building);
        let stored = Observation::Artifact { digest, stored: true };
        building
            .flat_map(|d| [Observation::Built { deployment: d.id, image: image.clone() }, stored.clone()])
            .collect()
    }

    fn report(&mut self, node: NodeId, observations: Vec<Observation>) {
        if !observations.is_empty() {
            self.write(Command::Report { node, boot: 0, seq: self.state.index, observations }).unwrap();
        }
    }

    fn measure<T>(&mut self, step: &'static str, work: impl FnOnce(&mut ClusterState) -> T) -> T {
        let (started_at, allocated_before) = (cpu_time(), ALLOCATOR.total_allocated());
        let result = work(&mut self.state);
        let cost = self.costs.entry(step).or_default();
        cost.allocated_bytes = cost.allocated_bytes.max(ALLOCATOR.total_allocated() - allocated_before);
        cost.cpu_time = cost.cpu_time.max(cpu_time() - started_at);
        assert!(!IS_TIMED.get() || cost.cpu_time < MAX_CPU_TIME, "{step} took {cost:?}");
        result
    }
}

fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap()
}
