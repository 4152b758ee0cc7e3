//! A cluster of any size with a history, made by the same entries that a real one writes.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use temps_core::acknowledged::{trailing, withdrawn_everywhere};
use temps_core::apply::apply;
use temps_core::command::{Command, ENTRY_VERSION, Entry, NewNode, Observation};
use temps_core::invariants;
use temps_core::model::{
    Artifact, ClusterState, Counts, DeploymentGroup, Endpoint, Exit, Instance, Maintenance, Measured, Millis,
    NodeId, Past, ProcessSpec, Seen, Source, Spec, Times, Traffic, Want,
};
use temps_core::plan::plan;

/// How large a cluster is.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) nodes: u64,
    pub(crate) environments: u64,
    /// In all environments together.
    pub(crate) instances: u64,
    /// Of each environment.
    pub(crate) deployments: u64,
}

/// A state, and the time at which its leader looks at it.
#[derive(Clone, Debug)]
pub(crate) struct Cluster {
    pub(crate) state: ClusterState,
    pub(crate) now: Millis,
    /// How long it took to find out what nodes tell. That is the nodes' work, and not the leader's.
    pub(crate) told: Duration,
    size: Size,
    reports: u64,
    /// Machines that tell nothing any more.
    lost: BTreeSet<NodeId>,
}

impl Cluster {
    pub(crate) fn of(size: Size) -> Self {
        let mut cluster = Self {
            state: ClusterState::default(),
            now: 1_000,
            told: Duration::ZERO,
            size,
            reports: 0,
            lost: BTreeSet::new(),
        };
        cluster.write(Command::Found { domain: "localhost".to_owned(), token_hash: "aa".to_owned() });
        for n in 1..=size.nodes {
            cluster.write(Command::CreateJoinToken { hash: format!("join{n}"), ttl: 1_000, uses: 1 });
            cluster.write(Command::AddNode(NewNode {
                name: format!("n{n}"),
                control: format!("10.0.0.{n}:7400"),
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
            cluster.settle(|_| ());
        }
        cluster.check();
        cluster
    }

    /// That all instances serve, and that the state is sound.
    pub(crate) fn check(&self) {
        assert_eq!(self.serving(), self.size.instances, "not all instances serve");
        assert_eq!(invariants::check(&self.state), Ok(()));
    }

    fn serving(&self) -> u64 {
        self.state.present_instances().filter(|i| i.serves()).count() as u64
    }

    /// A machine is lost with everything on it.
    pub(crate) fn lose(&mut self, node: NodeId) {
        self.lost.insert(node);
        self.write(Command::Liveness { lost: vec![node], back: Vec::new() });
    }

    /// A machine is to be emptied.
    pub(crate) fn drain(&mut self, node: NodeId) {
        self.write(Command::DrainNode { node });
    }

    /// Applies one entry as every node does.
    pub(crate) fn write(&mut self, command: Command) {
        let (clock, wall) = (self.now, self.now);
        let key = (!command.is_repeatable()).then(|| format!("{:032x}", self.state.index));
        let entry = Entry { version: ENTRY_VERSION, clock, wall, key, by: "bench".to_owned(), command };
        let index = self.state.index + 1;
        apply(&mut self.state, index, &entry);
    }

    /// Asks for a new release of an environment.
    pub(crate) fn deploy(&mut self, environment: u64, round: u64) {
        let Size { environments, instances, .. } = self.size;
        let own = instances / environments + u64::from(environment < instances % environments);
        let web = ProcessSpec {
            command: "./server --listen 0.0.0.0".to_owned(),
            http: true,
            instances: u32::try_from(own).unwrap_or(u32::MAX),
            ..ProcessSpec::default()
        };
        let digest = digest(environment + 1, round + 1);
        self.write(Command::Deploy {
            project: format!("project-{environment}"),
            environment: "production".to_owned(),
            source: Source::Bundle { bundle: Artifact::bundle(digest, 1_000_000) },
            spec: Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() },
            supersede: false,
        });
    }

    /// Has all requests of an environment answered by the edges, or by its application again.
    pub(crate) fn close(&mut self, environment: u64, on: Option<Maintenance>) {
        let (project, environment) = (format!("project-{environment}"), "production".to_owned());
        self.write(Command::SetMaintenance { project, environment, on });
    }

    /// Does what is planned, as nodes would, until all deployments have ended and all instances serve. `look` sees the
    /// state after each plan, and after all nodes have told what they see.
    pub(crate) fn settle(&mut self, mut look: impl FnMut(&Self)) {
        loop {
            let plan = plan(&self.state, self.now);
            if !plan.actions.is_empty() {
                self.write(Command::Plan { seen: self.state.revision, actions: plan.actions });
                look(self);
                continue;
            }
            let begun = Instant::now();
            let reports = self.reports();
            self.told += begun.elapsed();
            if !reports.is_empty() {
                for (node, observations) in reports {
                    self.reports += 1;
                    self.write(Command::Report { node, boot: 1, seq: self.reports, observations });
                }
                look(self);
                continue;
            }
            let is_open = self.state.deployments.of(DeploymentGroup::Open).next().is_some()
                || self.serving() < self.size.instances;
            match plan.wake_at.filter(|_| is_open) {
                Some(at) => self.now = at.max(self.now + 1),
                None => return,
            }
        }
    }

    /// What all nodes have to tell.
    fn reports(&self) -> BTreeMap<NodeId, Vec<Observation>> {
        let mut all = BTreeMap::<NodeId, Vec<Observation>>::new();
        let state = &self.state;
        for instance in state.present_instances() {
            if let Some(seen) = sight(state, instance) {
                all.entry(instance.node).or_default().push(seen);
            }
        }
        for node in trailing(state) {
            all.entry(node).or_default().push(Observation::Applied { index: state.index });
        }
        for (n, deployment) in state.live_deployments().enumerate() {
            if !deployment.counted.past.is_empty() {
                continue;
            }
            for node in state.nodes.keys() {
                let seen = all.entry(*node).or_default();
                let mut measured = counted(100 + n as u64);
                let past = Past { millis: 300_000, measured: measured.clone() };
                seen.push(Observation::Past { deployment: deployment.id, past });
                let environment = deployment.environment;
                seen.push(Observation::Traffic { environment, measured: measured.clone() });
                measured.traffic.requests += 50;
                // Only a machine that runs an instance tells how it did.
                if state.instances_asked_by(deployment.id).any(|i| i.node == *node) {
                    measured.releases.insert(deployment.to, counts(50));
                }
                seen.push(Observation::Traffic { environment, measured });
            }
        }
        for environment in state.environments.values() {
            let release = environment.current.and_then(|id| state.releases.get(&id));
            let Some(artifact) = release.and_then(|r| r.artifact.as_ref()) else { continue };
            let first = environment.id.0 % self.size.nodes + 1;
            let second = (environment.id.0 + 1) % self.size.nodes + 1;
            for node in [NodeId(first), NodeId(second)] {
                if !state.nodes.get(&node).is_some_and(|n| n.artifacts.contains(&artifact.digest)) {
                    let seen = all.entry(node).or_default();
                    seen.push(Observation::Artifact { digest: artifact.digest.clone(), stored: true });
                    let round = state.deployments_of(environment.id).next();
                    let round = round.map_or(0, |d| (d.id.0 - 1) / self.size.environments + 1);
                    if let Some(old) = round.checked_sub(KEPT).filter(|round| *round > 0) {
                        let digest = digest(environment.id.0, old);
                        seen.push(Observation::Artifact { digest, stored: false });
                    }
                }
            }
        }
        all.retain(|node, _| !self.lost.contains(node));
        all
    }
}

/// So many releases later what a release runs is not stored any more.
const KEPT: u64 = 6;

fn digest(environment: u64, round: u64) -> String {
    format!("{environment:032x}{round:032x}")
}

fn counted(requests: u64) -> Measured {
    Measured { traffic: Traffic { requests, ..Traffic::default() }, ..Measured::default() }
}

fn counts(requests: u64) -> Counts {
    let times = Times([(3, requests / 2), (4, requests / 4), (7, requests / 4)].into());
    Counts { requests, times, ..Counts::default() }
}

/// What there is to tell of an instance that does at once what it is told.
fn sight(state: &ClusterState, instance: &Instance) -> Option<Observation> {
    let seen = match instance.want {
        Want::Run if instance.seen < Seen::Ready => Seen::Ready,
        Want::Drain if !instance.drained && withdrawn_everywhere(state, instance) => {
            return Some(Observation::Drained { instance: instance.id });
        }
        Want::Stop => Seen::Gone,
        Want::Run | Want::Drain | Want::Gone => return None,
    };
    let address = format!("127.0.0.1:{}", 20_000 + instance.id.0 % 40_000);
    Some(Observation::Instance {
        instance: instance.id,
        seen,
        endpoint: Some(Endpoint { address, incarnation: "4711.815".to_owned() }),
        attempts: 3,
        last_check: None,
        log_tail: Vec::new(),
        exit: (seen == Seen::Gone).then(|| Exit { code: Some(0), asked: true, ..Exit::default() }),
    })
}
