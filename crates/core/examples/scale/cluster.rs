//! Builds a cluster state of any size, with history, from the same log entries that a real cluster writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, NewNode, Observation};
use temps_core::invariants;
use temps_core::model::{
    Artifact, BaselineTraffic, ClusterState, DeploymentGroup, DesiredState, Endpoint, Exit, Instance,
    LatencyHistogram, Maintenance, Millis, NodeId, ObservedState, ProcessSpec, ReleaseCounts, Source, Spec,
    Traffic, TrafficStats,
};
use temps_core::plan::plan;
use temps_core::routing::acknowledged::{lagging_nodes, withdrawn_everywhere};

#[derive(Clone, Copy, Debug)]
pub(crate) struct ClusterSize {
    pub(crate) nodes: u64,
    pub(crate) environments: u64,
    /// Total number of instances across all environments.
    pub(crate) instances: u64,
    /// Deployments per environment.
    pub(crate) deployments: u64,
}

#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) state: ClusterState,
    pub(crate) now: Millis,
    /// Time spent computing node reports. Excluded from the leader's measured time, because in a real cluster
    /// each node does this work.
    pub(crate) report_time: Duration,
    size: ClusterSize,
    report_seq: u64,
    /// Nodes that no longer report.
    lost_nodes: BTreeSet<NodeId>,
}

impl Cluster {
    pub(crate) fn new(size: ClusterSize) -> Self {
        let mut cluster = Self {
            state: ClusterState::default(),
            now: 1_000,
            report_time: Duration::ZERO,
            size,
            report_seq: 0,
            lost_nodes: BTreeSet::new(),
        };
        cluster.write(Command::Init { domain: "localhost".to_owned(), token_hash: "aa".to_owned() });
        for n in 1..=size.nodes {
            cluster.write(Command::CreateJoinToken { hash: format!("join{n}"), ttl: 1_000, uses: 1 });
            cluster.write(Command::AddNode(NewNode {
                name: format!("n{n}"),
                control_addr: format!("10.0.0.{n}:7400"),
                edge_peer: format!("10.0.0.{n}:7401"),
                edge_http: format!("10.0.0.{n}:80"),
                version: env!("CARGO_PKG_VERSION").to_owned(),
                fingerprint: format!("{n:064x}"),
                token_hash: (n > 1).then(|| format!("join{n}")),
            }));
        }
        for round in 0..size.deployments {
            for environment in 0..size.environments {
                cluster.deploy(environment, round);
            }
            cluster.run_until_idle(|_| ());
        }
        cluster.check();
        cluster
    }

    /// Asserts that all instances are serving and that the invariants hold.
    pub(crate) fn check(&self) {
        assert_eq!(self.serving_count(), self.size.instances, "not all instances are serving");
        assert_eq!(invariants::check(&self.state), Ok(()));
    }

    fn serving_count(&self) -> u64 {
        self.state.present_instances().filter(|i| i.is_serving()).count() as u64
    }

    /// Marks a node and its instances as lost.
    pub(crate) fn mark_node_lost(&mut self, node: NodeId) {
        self.lost_nodes.insert(node);
        self.write(Command::Liveness { lost: vec![node], returned: Vec::new() });
    }

    pub(crate) fn drain_node(&mut self, node: NodeId) {
        self.write(Command::DrainNode { node });
    }

    pub(crate) fn write(&mut self, command: Command) {
        let (clock, wall_time) = (self.now, self.now);
        let key = (!command.is_idempotent()).then(|| format!("{:032x}", self.state.index));
        let entry = Entry { version: LOG_FORMAT, clock, wall_time, key, actor: "bench".to_owned(), command };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &entry);
    }

    pub(crate) fn deploy(&mut self, environment: u64, round: u64) {
        let ClusterSize { environments, instances, .. } = self.size;
        let instance_count = instances / environments + u64::from(environment < instances % environments);
        let web = ProcessSpec {
            command: "./server --listen 0.0.0.0".to_owned(),
            http: true,
            instances: u32::try_from(instance_count).unwrap_or(u32::MAX),
            ..ProcessSpec::default()
        };
        let digest = digest(environment + 1, round + 1);
        self.write(Command::Deploy {
            project: format!("project-{environment}"),
            environment: "production".to_owned(),
            source: Source::Bundle { bundle: Artifact::bundle(digest, 1_000_000) },
            spec: Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() },
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        });
    }

    pub(crate) fn set_maintenance(&mut self, environment: u64, maintenance: Option<Maintenance>) {
        let (project, environment) = (format!("project-{environment}"), "production".to_owned());
        self.write(Command::SetMaintenance { project, environment, on: maintenance, basis: None });
    }

    /// Applies plans and simulated node reports until all deployments have finished and all instances are
    /// serving. Calls `on_change` after each plan and after each round of reports.
    pub(crate) fn run_until_idle(&mut self, mut on_change: impl FnMut(&Self)) {
        loop {
            let plan = plan(&self.state, self.now);
            if !plan.actions.is_empty() {
                self.write(Command::Plan { revision: self.state.revision, actions: plan.actions });
                on_change(self);
                continue;
            }
            let start = Instant::now();
            let reports = self.pending_reports();
            self.report_time += start.elapsed();
            if !reports.is_empty() {
                for (node, observations) in reports {
                    self.report_seq += 1;
                    self.write(Command::Report { node, boot: 1, seq: self.report_seq, observations });
                }
                on_change(self);
                continue;
            }
            let has_work = self.state.deployments.in_group(DeploymentGroup::Open).next().is_some()
                || self.serving_count() < self.size.instances;
            match plan.wake_at.filter(|_| has_work) {
                Some(at) => self.now = at.max(self.now + 1),
                None => return,
            }
        }
    }

    /// Returns the pending observations of every node.
    fn pending_reports(&self) -> BTreeMap<NodeId, Vec<Observation>> {
        let mut reports = BTreeMap::<NodeId, Vec<Observation>>::new();
        let state = &self.state;
        for instance in state.present_instances() {
            if let Some(observation) = next_observation(state, instance) {
                reports.entry(instance.node).or_default().push(observation);
            }
        }
        for node in lagging_nodes(state) {
            reports.entry(node).or_default().push(Observation::Applied { index: state.index });
        }
        for (n, deployment) in state.active_deployments().enumerate() {
            if !deployment.traffic.baseline.is_empty() {
                continue;
            }
            for node in state.nodes.keys() {
                let observations = reports.entry(*node).or_default();
                let mut stats = traffic_stats(100 + n as u64);
                let baseline = BaselineTraffic { duration: 300_000, stats: stats.clone() };
                observations.push(Observation::Baseline { deployment: deployment.id, baseline });
                let environment = deployment.environment;
                observations.push(Observation::Traffic { environment, stats: stats.clone() });
                stats.traffic.requests += 50;
                // A node reports request counts for the release only if it runs one of the release's
                // instances.
                if state.instances_created_by(deployment.id).any(|i| i.node == *node) {
                    stats.releases.insert(deployment.to, release_counts(50));
                }
                observations.push(Observation::Traffic { environment, stats });
            }
        }
        for environment in state.environments.values() {
            let release = environment.current.and_then(|id| state.releases.get(&id));
            let Some(artifact) = release.and_then(|r| r.artifact.as_ref()) else { continue };
            let first_replica_node = environment.id.0 % self.size.nodes + 1;
            let second_replica_node = (environment.id.0 + 1) % self.size.nodes + 1;
            for node in [NodeId(first_replica_node), NodeId(second_replica_node)] {
                if !state.nodes.get(&node).is_some_and(|n| n.artifacts.contains(&artifact.digest)) {
                    let observations = reports.entry(node).or_default();
                    observations
                        .push(Observation::Artifact { digest: artifact.digest.clone(), stored: true });
                    let latest_deployment = state.deployments_of(environment.id).next();
                    let round = latest_deployment.map_or(0, |d| (d.id.0 - 1) / self.size.environments + 1);
                    if let Some(expired_round) =
                        round.checked_sub(RETAINED_RELEASES).filter(|round| *round > 0)
                    {
                        let digest = digest(environment.id.0, expired_round);
                        observations.push(Observation::Artifact { digest, stored: false });
                    }
                }
            }
        }
        reports.retain(|node, _| !self.lost_nodes.contains(node));
        reports
    }
}

/// An artifact is deleted once this many newer releases exist.
const RETAINED_RELEASES: u64 = 6;

fn digest(environment: u64, round: u64) -> String {
    format!("{environment:032x}{round:032x}")
}

fn traffic_stats(requests: u64) -> TrafficStats {
    TrafficStats { traffic: Traffic { requests, ..Traffic::default() }, ..TrafficStats::default() }
}

fn release_counts(requests: u64) -> ReleaseCounts {
    let latency = LatencyHistogram([(3, requests / 2), (4, requests / 4), (7, requests / 4)].into());
    ReleaseCounts { requests, latency, ..ReleaseCounts::default() }
}

/// Returns the next observation for an instance, assuming that it reaches its desired state immediately.
fn next_observation(state: &ClusterState, instance: &Instance) -> Option<Observation> {
    let observed = match instance.desired {
        DesiredState::Run if instance.observed < ObservedState::Ready => ObservedState::Ready,
        DesiredState::Drain if !instance.drained && withdrawn_everywhere(state, instance) => {
            return Some(Observation::Drained { instance: instance.id });
        }
        DesiredState::Stop => ObservedState::Gone,
        DesiredState::Run | DesiredState::Drain | DesiredState::Gone => return None,
    };
    let address = format!("127.0.0.1:{}", 20_000 + instance.id.0 % 40_000);
    Some(Observation::Instance {
        instance: instance.id,
        observed,
        endpoint: Some(Endpoint { address, incarnation: "4711.815".to_owned() }),
        attempts: 3,
        last_check: None,
        log_tail: Vec::new(),
        exit: (observed == ObservedState::Gone).then(|| Exit {
            code: Some(0),
            requested: true,
            ..Exit::default()
        }),
    })
}
