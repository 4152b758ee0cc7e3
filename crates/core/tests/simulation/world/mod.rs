//! A simulated cluster: one log, nodes with instances and edges, and messages that may be delayed, dropped or
//! duplicated. All randomness comes from one seed, so failures can be replayed.

pub(crate) mod hostile;
pub(crate) mod instance;
mod large_cluster;
mod node;
pub(crate) mod redeploy;
pub(crate) mod rollback;
mod services;
mod transitions;

use std::collections::BTreeMap;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use temps_core::apply::apply;
use temps_core::command::{Command, Entry, LOG_FORMAT, NewNode, Outcome, Rejection, Reply};
use temps_core::invariants;
use temps_core::model::{
    Artifact, ArtifactKind, ClusterState, DesiredState, Health, Millis, NodeId, NodeStatus, Phase,
    ProcessSpec, RuntimeKind, Source, Spec,
};
use temps_core::plan::plan;
use temps_core::routing::table_builder::{TableBuilder, routes};

pub(crate) use instance::{Behaviour, Conditions};
pub(crate) use node::VirtualNode;

/// Simulated time per tick, unless a test sets another.
pub(crate) const TICK: Millis = 200;
/// The leader marks a node as lost after this long without a heartbeat.
const LEASE: Millis = 5_000;

/// Number of log entries between routing table updates on the first node.
const ENTRIES_PER_ROUTING_TABLE: u64 = 16;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Faults {
    Disabled,
    Enabled,
}

pub(crate) struct World {
    pub(crate) rng: StdRng,
    pub(crate) now: Millis,
    pub(crate) state: ClusterState,
    /// The project that deployments and other commands target.
    pub(crate) project: String,
    pub(crate) log: Vec<Entry>,
    pub(crate) log_format: u16,
    pub(crate) nodes: BTreeMap<NodeId, VirtualNode>,
    pub(crate) faults: Faults,
    pub(crate) conditions: Conditions,
    pub(crate) tick_length: Millis,
    /// Proposals in flight, with their arrival times.
    pending_proposals: Vec<(Millis, Command)>,
    pub(crate) stale_plans: u64,
    /// Number of nodes that were removed and replaced by new ones.
    pub(crate) replaced_nodes: u64,
    /// Number of accepted redeployments.
    pub(crate) redeployments: u64,
    pub(crate) uses_containers: bool,
    /// The first node's routing table cache.
    table_builder: TableBuilder,
    /// Number of log entries between invariant checks.
    pub(crate) check_interval: u64,
    /// An additional check that runs with the invariants.
    pub(crate) extra_check: fn(&ClusterState) -> Result<(), String>,
}

impl World {
    pub(crate) fn new(seed: u64, nodes: u64) -> Self {
        Self::in_format(seed, nodes, LOG_FORMAT)
    }

    pub(crate) fn in_format(seed: u64, nodes: u64, log_format: u16) -> Self {
        let mut world = World {
            rng: StdRng::seed_from_u64(seed),
            now: 1_000,
            state: ClusterState::default(),
            project: "shop".to_owned(),
            log: Vec::new(),
            log_format,
            nodes: BTreeMap::new(),
            faults: Faults::Disabled,
            conditions: Conditions::default(),
            tick_length: TICK,
            pending_proposals: Vec::new(),
            stale_plans: 0,
            replaced_nodes: 0,
            redeployments: 0,
            uses_containers: false,
            table_builder: TableBuilder::new(NodeId(1)),
            check_interval: 1,
            extra_check: |_| Ok(()),
        };
        world.write(Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() });
        for _ in 0..nodes {
            world.join_node();
        }
        world
    }

    pub(crate) fn join_node(&mut self) {
        let n = self.state.last_ids.node + 1;
        self.write(Command::CreateJoinToken { hash: format!("join{n}"), ttl: 1_000, uses: 1 });
        let new_node = NewNode {
            name: format!("n{n}"),
            control_addr: format!("10.0.0.{n}:7400"),
            edge_peer: format!("10.0.0.{n}:7401"),
            edge_http: format!("10.0.0.{n}:80"),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            fingerprint: format!("f{n}"),
            token_hash: (n > 1).then(|| format!("join{n}")),
        };
        self.write(Command::AddNode(new_node));
        let mut node = VirtualNode::new(NodeId(n));
        node.last_heartbeat = self.now;
        if self.uses_containers {
            node.runtime = RuntimeKind::Docker;
        }
        self.nodes.insert(NodeId(n), node);
    }

    /// Removes a node, if allowed, and adds a new one in its place.
    pub(crate) fn replace_node(&mut self, node: NodeId) {
        let reply = self.write(Command::RemoveNode { node, force: false });
        if matches!(reply.outcome, Outcome::Done(_)) {
            self.nodes.remove(&node);
            self.join_node();
            self.replaced_nodes += 1;
        }
    }

    pub(crate) fn random_node(&mut self) -> NodeId {
        let ids: Vec<NodeId> = self.nodes.keys().copied().collect();
        ids[self.rng.random_range(0..ids.len())]
    }

    /// Appends one entry to the log and applies it.
    pub(crate) fn write(&mut self, command: Command) -> Reply {
        let entry = Entry {
            version: self.log_format,
            clock: self.now,
            wall_time: self.now,
            key: None,
            actor: "sim".to_owned(),
            command,
        };
        let state_before = self.state.clone();
        let reply = apply(&mut self.state, state_before.index + 1, &entry);
        let check = || {
            invariants::check(&self.state)?;
            transitions::check(&state_before, &self.state)?;
            (self.extra_check)(&self.state)
        };
        if self.state.index.is_multiple_of(self.check_interval)
            && let Err(violation) = check()
        {
            panic!("at {} ms, entry {}: {violation}\nafter {entry:#?}", self.now, self.state.index);
        }
        if matches!(reply.outcome, Outcome::Rejected(_)) {
            let mut expected = state_before;
            expected.index = self.state.index;
            expected.clock = self.state.clock;
            // A refused command still gets an audit entry.
            expected.audit = self.state.audit.clone();
            assert_eq!(expected, self.state, "a rejected command changed the state");
        }
        // The incrementally updated table must match a full rebuild.
        if self.state.index.is_multiple_of(ENTRIES_PER_ROUTING_TABLE) {
            assert_eq!(self.table_builder.build(&self.state), routes(&self.state, NodeId(1)));
        }
        self.log.push(entry);
        reply
    }

    /// Switches all nodes to the container runtime, so every deployment builds an image.
    pub(crate) fn with_containers(mut self) -> Self {
        for node in self.nodes.values_mut() {
            node.runtime = RuntimeKind::Docker;
        }
        self.uses_containers = true;
        self.tick();
        self
    }

    /// Uploads new code that behaves in the given way.
    pub(crate) fn new_source(&mut self, behaviour: Behaviour) -> Source {
        let digest = format!("{:064x}", self.conditions.behaviours.len() + 1);
        self.conditions.behaviours.insert(digest.clone(), behaviour);
        // The bundle is stored before the deployment is requested.
        let mut nodes: Vec<_> = self.nodes.iter_mut().collect();
        nodes.sort_by_key(|(id, _)| self.state.nodes.get(id).is_none_or(|node| node.draining));
        for (_, node) in nodes.into_iter().take(2) {
            node.store_artifact(digest.clone());
        }
        let context = Artifact::bundle(digest, 1_000);
        if self.uses_containers {
            self.conditions.behaviours.insert(built_image(&context).digest, behaviour);
            Source::Build {
                context,
                dockerfile: "Dockerfile".to_owned(),
                timeout: 60_000,
                options: Default::default(),
            }
        } else {
            Source::Bundle { bundle: context }
        }
    }

    pub(crate) fn deploy(&mut self, spec: Spec, behaviour: Behaviour) -> Reply {
        let source = self.new_source(behaviour);
        self.write(Command::Deploy {
            project: self.project.clone(),
            environment: "production".to_owned(),
            source,
            spec,
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        })
    }

    /// Advances one tick: delivers messages, runs the nodes, then runs the planner.
    pub(crate) fn tick(&mut self) {
        self.now += self.tick_length;
        let arrived_commands: Vec<Command> =
            self.pending_proposals.extract_if(.., |(at, _)| *at <= self.now).map(|(_, c)| c).collect();
        for command in arrived_commands {
            let reply = self.write(command);
            if matches!(reply.outcome, Outcome::Rejected(Rejection::Stale { .. })) {
                self.stale_plans += 1;
            }
        }
        self.tick_nodes();
        self.update_liveness();
        self.run_planner();
    }

    fn tick_nodes(&mut self) {
        let faults_enabled = self.faults == Faults::Enabled;
        for node in self.nodes.values_mut() {
            // Skipping a tick simulates a node that receives log entries late.
            if !node.up || faults_enabled && self.rng.random_bool(0.3) {
                node.advance_instances(&self.conditions, self.now);
                continue;
            }
            for command in node.reconcile(&self.state, &self.conditions, self.now, &mut self.rng) {
                let delay = if faults_enabled { self.rng.random_range(0..2_000) } else { 0 };
                if faults_enabled && self.rng.random_bool(0.1) {
                    node.clear_reported_states();
                    continue;
                }
                if faults_enabled && self.rng.random_bool(0.1) {
                    self.pending_proposals.push((self.now + delay + 1_000, command.clone()));
                }
                // A node's reports arrive in order.
                node.report_arrives_at = node.report_arrives_at.max(self.now + delay);
                self.pending_proposals.push((node.report_arrives_at, command));
            }
        }
    }

    fn update_liveness(&mut self) {
        let (mut lost, mut returned) = (Vec::new(), Vec::new());
        for node in self.nodes.values_mut() {
            if node.up {
                node.last_heartbeat = self.now;
            }
            let status = self.state.nodes[&node.id].status;
            let is_silent = self.now - node.last_heartbeat > LEASE;
            match status {
                NodeStatus::Up if is_silent => lost.push(node.id),
                NodeStatus::Lost if !is_silent => returned.push(node.id),
                NodeStatus::Up | NodeStatus::Lost => {}
            }
        }
        if !lost.is_empty() || !returned.is_empty() {
            self.write(Command::Liveness { lost, returned });
        }
    }

    fn run_planner(&mut self) {
        let faults_enabled = self.faults == Faults::Enabled;
        if faults_enabled && self.rng.random_bool(0.2) {
            return;
        }
        let actions = plan(&self.state, self.now).actions;
        if actions.is_empty() {
            return;
        }
        let command = Command::Plan { revision: self.state.revision, actions };
        if !faults_enabled {
            self.write(command);
            return;
        }
        let delay = self.rng.random_range(0..600);
        self.pending_proposals.push((self.now + delay, command.clone()));
        if self.rng.random_bool(0.2) {
            // Simulate a duplicate plan from a leader that does not know it was deposed.
            self.pending_proposals.push((self.now + delay + 400, command));
        }
    }

    /// Stops injecting faults, restarts and uncordons all nodes, and resumes paused deployments, which would
    /// otherwise wait forever.
    pub(crate) fn clear_faults(&mut self) {
        self.faults = Faults::Disabled;
        for deployment in self.state.deployments.keys().copied().collect::<Vec<_>>() {
            if self.state.deployments[&deployment].paused_by.is_some() {
                self.write(Command::Resume { deployment, basis: None });
            }
        }
        for node in self.nodes.values_mut().filter(|n| !n.up) {
            node.restart();
        }
        for node in self.nodes.keys().copied().collect::<Vec<_>>() {
            self.write(Command::UncordonNode { node });
        }
    }

    /// Runs until the cluster has settled. Panics after `timeout`.
    pub(crate) fn settle(&mut self, timeout: Millis) {
        let deadline = self.now + timeout;
        while self.now < deadline {
            self.tick();
            if self.is_settled() {
                return;
            }
        }
        let open_deployments: Vec<_> =
            self.state.deployments.values().filter(|d| !d.phase.is_terminal()).collect();
        let instances: Vec<_> =
            self.state.instances.values().filter(|i| i.desired != DesiredState::Gone).collect();
        panic!(
            "not settled after {timeout} ms: {open_deployments:#?}\n{instances:#?}\n{:?}",
            plan(&self.state, self.now)
        );
    }

    /// Returns whether all deployments have finished and exactly the desired instances of the current release
    /// are serving.
    pub(crate) fn is_settled(&self) -> bool {
        if self.state.deployments.values().any(|d| !d.phase.is_terminal())
            || !self.pending_proposals.is_empty()
        {
            return false;
        }
        self.state.environments.values().all(|environment| {
            let spec = self.state.release(environment.current).map(|r| &r.spec);
            let desired_count = spec.map_or(0, |s| self.state.desired_count(environment, s, "web"));
            let mut instances = self.state.instances_in(environment.id);
            instances.clone().count() == desired_count as usize
                && instances.all(|i| i.is_serving() && Some(i.release) == environment.current)
        })
    }

    /// Asserts that the planner reaches a fixed point and that replaying the log produces the same hash.
    pub(crate) fn check_final_state(&mut self) {
        for round in 0.. {
            let actions = plan(&self.state, self.now).actions;
            if actions.is_empty() {
                break;
            }
            assert!(round < 20, "the planner does not converge: {actions:?}");
            self.write(Command::Plan { revision: self.state.revision, actions });
        }
        let mut replayed_state = ClusterState::default();
        for (i, entry) in self.log.iter().enumerate() {
            apply(&mut replayed_state, i as u64 + 1, entry);
        }
        assert_eq!(replayed_state.hash(), self.state.hash(), "replaying the log produced a different state");
        self.check_hash_has_no_messages();

        for deployment in self.state.deployments.values() {
            let was_reverted = deployment.cause.is_some();
            assert!(
                !(was_reverted && deployment.phase == Phase::Succeeded),
                "a reverted deployment succeeded"
            );
        }
    }

    /// Asserts that the hashed state contains no generated messages: any prose in it must also appear in a
    /// log entry.
    fn check_hash_has_no_messages(&self) {
        let word_pairs = |bytes: &[u8]| -> std::collections::BTreeSet<String> {
            let is_pair = |w: &&[u8]| w[2] == b' ' && [0, 1, 3, 4].iter().all(|i| w[*i].is_ascii_lowercase());
            bytes.windows(5).filter(is_pair).map(|w| String::from_utf8_lossy(w).into_owned()).collect()
        };
        let mut hashed_bytes = Vec::new();
        self.state.write_without_messages(&mut std::io::BufWriter::new(&mut hashed_bytes));
        let mut unexpected_pairs = word_pairs(&hashed_bytes);
        for entry in &self.log {
            if unexpected_pairs.is_empty() {
                return;
            }
            unexpected_pairs = &unexpected_pairs - &word_pairs(&rmp_serde::to_vec(entry).unwrap());
        }
        assert!(unexpected_pairs.is_empty(), "the hashed state contains message text: {unexpected_pairs:?}");
    }
}

/// Returns the image that a build context produces.
pub(crate) fn built_image(context: &Artifact) -> Artifact {
    let digest = format!("f{}", &context.digest[1..]);
    let kind =
        ArtifactKind::Image { id: format!("sha256:{digest}"), total_bytes: 10_000, architecture: None };
    Artifact { digest, bytes: 100, kind }
}

/// Returns a minimal spec with short timeouts.
pub(crate) fn spec(instances: u32, surge: u32, unavailable: u32) -> Spec {
    let mut spec = Spec::default();
    spec.processes.insert(
        "web".to_owned(),
        ProcessSpec { command: "./web".to_owned(), http: true, instances, ..ProcessSpec::default() },
    );
    spec.health = Health { interval: 1_000, start_period: 5_000, ..Health::default() };
    spec.deploy.max_surge = surge;
    spec.deploy.max_unavailable = unavailable;
    spec.deploy.drain_timeout = 10_000;
    spec.deploy.deadline = 60_000;
    spec.rollback.watch = 5_000;
    spec
}
