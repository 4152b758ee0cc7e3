//! A simulated node, with its agent, edge and instances.

use std::collections::{BTreeMap, BTreeSet};

use rand::RngExt;
use rand::rngs::StdRng;
use temps_core::command::{ArchiveResult, Command, Observation};
use temps_core::model::{
    Artifact, BaselineTraffic, ClusterState, DeploymentId, DesiredState, Endpoint, Exit, Index, InstanceId,
    Millis, NodeFacts, NodeId, ObservedState, RuntimeKind, Source, TrafficStats, latency_bucket,
};
use temps_core::nodes::assignment::{Assignment, AssignmentUpdater, InstanceTask, assignment};

use super::built_image;
use super::instance::{Behaviour, Conditions, VirtualInstance};

/// The last part of a build, during which the image is being stored.
const STORING_TIME: Millis = 4_000;

#[derive(Debug)]
pub(crate) struct VirtualNode {
    pub(crate) id: NodeId,
    /// Whether the node's server is running. The edge and the instances keep running without it.
    pub(crate) up: bool,
    pub(crate) last_heartbeat: Millis,
    /// Arrival time of the node's latest report.
    pub(crate) report_arrives_at: Millis,
    /// Number of log entries between checks of the assignment.
    pub(crate) check_interval: u64,
    boot: u64,
    seq: u64,
    edge_index: Index,
    assignment_updater: AssignmentUpdater,
    assignment: Assignment,
    instances: BTreeMap<InstanceId, VirtualInstance>,
    removed_instances: BTreeSet<InstanceId>,
    artifacts: BTreeSet<String>,
    pub(crate) runtime: RuntimeKind,
    /// Completion time of each running build.
    build_end_times: BTreeMap<DeploymentId, Millis>,
    /// The edge's request counters.
    stats: TrafficStats,
    last_traffic_report: Millis,
    /// Since when the home page of each instance has responded with errors to the collector of its assets.
    home_page_errors: BTreeMap<InstanceId, Millis>,
    /// The instances that were stopped while a long request was running.
    pub(crate) cut_instances: Vec<InstanceId>,
}

impl VirtualNode {
    pub(crate) fn new(id: NodeId) -> Self {
        let (instances, removed_instances, artifacts) = (BTreeMap::new(), BTreeSet::new(), BTreeSet::new());
        Self {
            id,
            up: true,
            last_heartbeat: 0,
            report_arrives_at: 0,
            check_interval: 1,
            boot: 1,
            seq: 0,
            edge_index: 0,
            assignment_updater: AssignmentUpdater::new(id),
            assignment: Assignment::default(),
            instances,
            removed_instances,
            artifacts,
            runtime: RuntimeKind::Process,
            build_end_times: BTreeMap::new(),
            stats: TrafficStats::default(),
            last_traffic_report: 0,
            home_page_errors: BTreeMap::new(),
            cut_instances: Vec::new(),
        }
    }

    pub(crate) fn store_artifact(&mut self, digest: String) {
        self.artifacts.insert(digest);
    }

    /// Restarts the node's server. The server forgets which observations it has already reported.
    pub(crate) fn restart(&mut self) {
        self.up = true;
        self.boot += 1;
        self.seq = 0;
        self.build_end_times.clear();
        self.clear_reported_states();
    }

    /// Simulates a power loss, which kills all instances.
    pub(crate) fn power_off(&mut self) {
        self.up = false;
        for instance in self.instances.values_mut() {
            instance.exited = true;
        }
    }

    /// Simulates a dropped report, so that all instance states are reported again.
    pub(crate) fn clear_reported_states(&mut self) {
        for instance in self.instances.values_mut() {
            instance.reported_state = None;
            instance.reported_draining = false;
        }
    }

    pub(crate) fn running_count(&self) -> usize {
        self.instances.values().filter(|r| !r.exited).count()
    }

    pub(crate) fn is_running(&self, id: InstanceId) -> bool {
        self.instances.get(&id).is_some_and(|instance| !instance.exited)
    }

    /// Occupies all threads of an instance with requests.
    pub(crate) fn occupy(&mut self, id: InstanceId, time: std::ops::Range<Millis>) {
        if let Some(instance) = self.instances.get_mut(&id).filter(|i| i.busy_time.end <= time.start) {
            instance.busy_time = time;
        }
    }

    pub(crate) fn advance_instances(&mut self, conditions: &Conditions, now: Millis) {
        for (id, instance) in &mut self.instances {
            instance.advance(&self.assignment.instances[id].instance.process, conditions, now);
        }
    }

    /// Reconciles the node with its assignment and returns a report of the changes.
    pub(crate) fn reconcile(
        &mut self,
        state: &ClusterState,
        conditions: &Conditions,
        now: Millis,
        rng: &mut StdRng,
    ) -> Vec<Command> {
        let mut current_assignment = std::mem::take(&mut self.assignment);
        if current_assignment.index != state.index {
            self.assignment_updater.update(&mut current_assignment, state);
            if state.index.is_multiple_of(self.check_interval) {
                assert_eq!(
                    current_assignment,
                    assignment(state, self.id),
                    "the incrementally updated assignment is stale"
                );
            }
        }
        let mut observations = Vec::new();
        self.edge_index = state.index;
        if current_assignment.awaited_index.is_some() {
            observations.push(Observation::Applied { index: self.edge_index });
        }
        for (digest, task) in &current_assignment.artifacts {
            if !task.source_nodes.is_empty() {
                self.artifacts.insert(digest.clone());
            }
            if self.artifacts.contains(digest) && !task.reported {
                observations.push(Observation::Artifact { digest: digest.clone(), stored: true });
            }
        }
        if current_assignment.facts.runtime != Some(self.runtime) {
            let facts = NodeFacts { runtime: Some(self.runtime), ..NodeFacts::default() };
            observations.push(Observation::Facts(facts));
        }
        self.build_end_times.retain(|id, _| current_assignment.builds.contains_key(id));
        for (id, task) in &current_assignment.builds {
            let done_at =
                *self.build_end_times.entry(*id).or_insert_with(|| now + rng.random_range(0..9_000));
            let Source::Build { context, .. } = &task.source else { continue };
            // A hanging build blocks the later ones, because a node runs one build at a time.
            if conditions.behaviour(&context.digest) == Behaviour::BuildHangs {
                break;
            }
            if !self.artifacts.contains(&context.digest) || now + STORING_TIME < done_at {
                continue;
            }
            if now < done_at {
                let image = Artifact::unstored_image(built_image(context).digest, None);
                observations.push(Observation::Storing { deployment: *id, image });
                continue;
            }
            observations.push(if conditions.behaviour(&context.digest) == Behaviour::BuildFails {
                let reason = "the step `RUN make` ended with exit code 2".to_owned();
                Observation::BuildFailed {
                    deployment: *id,
                    reason,
                    log_tail: Vec::new(),
                    out_of_memory: false,
                }
            } else {
                let image = built_image(context);
                self.artifacts.insert(image.digest.clone());
                Observation::Built { deployment: *id, image }
            });
        }
        for (id, task) in &current_assignment.instances {
            self.reconcile_instance(*id, task, conditions, now, rng, &mut observations);
            observations.extend(self.check_home_page(task, conditions, now));
        }
        self.simulate_traffic(&current_assignment, conditions, now, rng, &mut observations);
        // Remove orphaned instances that are no longer assigned.
        self.instances.retain(|id, _| current_assignment.instances.contains_key(id));
        self.assignment = current_assignment;
        if observations.is_empty() {
            return Vec::new();
        }
        self.seq += 1;
        vec![Command::Report { node: self.id, boot: self.boot, seq: self.seq, observations }]
    }

    fn check_home_page(
        &mut self,
        task: &InstanceTask,
        conditions: &Conditions,
        now: Millis,
    ) -> Option<Observation> {
        let (instance, warm_up) = (task.instance.id, task.archive.as_ref()?.warm_up);
        let is_broken = conditions.error_rate(task) >= 1.0;
        if is_broken && now < *self.home_page_errors.entry(instance).or_insert(now) + warm_up {
            return None;
        }
        let home_status = Some(if is_broken { 500 } else { 200 });
        Some(Observation::Archived {
            instance,
            result: ArchiveResult { home_status, ..ArchiveResult::default() },
        })
    }

    /// Simulates one second of requests to each serving instance.
    fn simulate_traffic(
        &mut self,
        assignment: &Assignment,
        conditions: &Conditions,
        now: Millis,
        rng: &mut StdRng,
        observations: &mut Vec<Observation>,
    ) {
        if now < self.last_traffic_report + 1_000 {
            return;
        }
        self.last_traffic_report = now;
        for (id, task) in assignment.instances.iter().filter(|(_, task)| task.instance.is_serving()) {
            let is_free = |i: &&VirtualInstance| !i.exited && !i.busy_time.contains(&now);
            let Some(instance) = self.instances.get(id).filter(is_free).filter(|_| task.process.http) else {
                continue;
            };
            let requests =
                if conditions.is_quiet { rng.random_bool(0.005).into() } else { rng.random_range(0..40) };
            let error_rate = conditions.error_rate(task);
            let errors = (0..requests).map(|_| u64::from(rng.random_bool(error_rate))).sum::<u64>();
            let overloaded = if instance.behaviour == Behaviour::Overloaded { requests } else { 0 };
            let bucket = if instance.is_slow(conditions, now) {
                latency_bucket(1_500)
            } else {
                rng.random_range(3..9)
            };
            let counts = self.stats.releases.or_default(task.instance.release);
            counts.requests += requests;
            counts.errors += errors;
            *counts.latency.0.or_default(bucket) += requests;
            self.stats.traffic.requests += requests + overloaded;
            self.stats.traffic.app_errors += errors;
            self.stats.traffic.overloaded += overloaded;
        }
        for (environment, releases) in &assignment.monitored_releases {
            let stats = self.stats.filter_releases(releases);
            observations.push(Observation::Traffic { environment: *environment, stats });
        }
        for deployment in assignment.missing_baselines.keys() {
            let baseline = BaselineTraffic { duration: now, stats: self.stats.clone() };
            observations.push(Observation::Baseline { deployment: *deployment, baseline });
        }
    }

    fn reconcile_instance(
        &mut self,
        id: InstanceId,
        task: &InstanceTask,
        conditions: &Conditions,
        now: Millis,
        rng: &mut StdRng,
        observations: &mut Vec<Observation>,
    ) {
        let desired_state = task.instance.desired;
        if !self.instances.contains_key(&id)
            && desired_state == DesiredState::Run
            && !self.removed_instances.contains(&id)
        {
            self.instances.insert(id, VirtualInstance::start(task, conditions, now, rng));
        }
        let Some(instance) = self.instances.get_mut(&id) else {
            // The instance was already removed, but the report of its removal was dropped.
            observations.push(observation(
                id,
                ObservedState::Gone,
                Some(Exit { requested: true, ..Exit::default() }),
            ));
            return;
        };
        instance.advance(&task.instance.process, conditions, now);
        if instance.reported_hung != instance.looks_hung(now) {
            instance.reported_hung = !instance.reported_hung;
            observations.push(Observation::Hung { instance: id, hung: instance.reported_hung });
        }
        let has_long_requests = conditions.longest_request > 0 && task.process.http && !task.is_database;
        if desired_state == DesiredState::Drain && !instance.exited {
            if !instance.reported_draining {
                instance.reported_draining = true;
                let longest = if has_long_requests { conditions.longest_request } else { 8_000 };
                instance.drained_at = (now + rng.random_range(0..longest)).max(instance.busy_time.end);
                observations.push(Observation::Draining { instance: id, in_flight: 3 });
            }
            let is_idle = instance.behaviour != Behaviour::NeverDrains
                && !conditions.has_open_streams
                && now >= instance.drained_at;
            if task.withdrawn_everywhere && is_idle {
                observations.push(Observation::Drained { instance: id });
            }
        }
        if desired_state == DesiredState::Stop {
            if !instance.exited {
                if has_long_requests
                    && (instance.reported_draining && now < instance.drained_at
                        || now < instance.busy_time.end)
                {
                    self.cut_instances.push(id);
                }
                if instance.reported_draining && !task.instance.drained {
                    observations.push(Observation::DrainTimedOut { instance: id, in_flight: 1 });
                }
                instance.stop_requested = true;
                instance.exited = true;
            }
            let exit = instance.exit();
            observations.push(observation(id, ObservedState::Gone, Some(exit)));
            self.removed_instances.insert(id);
            self.instances.remove(&id);
            return;
        }
        let observed_state = instance.observed_state(now);
        if instance.reported_state != Some(observed_state) {
            instance.reported_state = Some(observed_state);
            let exit = instance.exited.then(|| instance.exit());
            observations.push(observation(id, observed_state, exit));
        }
    }
}

fn observation(instance: InstanceId, observed: ObservedState, exit: Option<Exit>) -> Observation {
    let endpoint =
        Endpoint { address: format!("127.0.0.1:{}", 20_000 + instance.0), incarnation: "1".to_owned() };
    let last_check = (observed == ObservedState::Unready).then(|| "answered 503".to_owned());
    let log_tail = Vec::new();
    Observation::Instance {
        instance,
        observed,
        endpoint: Some(endpoint),
        attempts: 2,
        last_check,
        log_tail,
        exit,
    }
}
