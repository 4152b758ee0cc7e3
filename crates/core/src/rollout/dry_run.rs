//! Predicts what a deployment would do if nothing failed, by running the real planner on a copy of the state
//! with simulated nodes that complete their work instantly.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use crate::apply::apply;
use crate::command::{Command, Entry, LOG_FORMAT, Observation, Outcome, Rejection, Resource};
use crate::model::{
    Artifact, ClusterState, Deployment, DeploymentId, DesiredState, Endpoint, Exit, Instance, InstanceGroup,
    Millis, NodeId, ObservedState, Phase, Release, SettingOverride, SmokeTestResult, Step,
};
use crate::plan::plan;
use crate::routing::acknowledged::{lagging_nodes, withdrawn_everywhere};

/// Iteration limit for the simulation. No deployment needs this many log entries.
const MAX_ITERATIONS: usize = 20_000;
/// Maximum work of a simulation, where each iteration costs one unit per instance. This much work takes a few
/// seconds, and is enough to replace a few hundred instances one at a time.
const MAX_WORK: usize = 1_000_000;

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ProcessRollout {
    pub steps: Vec<Step>,
    /// The processes that are replaced before this one.
    pub after: BTreeSet<String>,
    /// The nodes that run the instances once the deployment has finished.
    pub nodes: Vec<NodeId>,
    /// Maximum number of instances running at once.
    pub peak: u32,
    /// Minimum number of serving instances during the deployment.
    pub min_serving: u32,
    /// Nodes that host all serving instances at some point, and so are a single point of failure.
    pub single_points_of_failure: BTreeSet<NodeId>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DryRun {
    /// The deployment that this one would wait for.
    pub queued_behind: Option<DeploymentId>,
    /// The release is already running, so nothing would change.
    pub no_change: bool,
    /// Cluster settings that would override values in `temps.toml`.
    pub overrides: Vec<SettingOverride>,
    /// Whether the release command would run after the rollout, because its migration is incompatible with
    /// the previous release.
    pub contracts_schema: bool,
    pub processes: BTreeMap<String, ProcessRollout>,
    /// The condition that the deployment would wait for indefinitely, if any.
    pub blocked_on: Option<String>,
    /// Whether the simulation stopped early. The counts then cover only the first steps, and no nodes are listed.
    pub is_partial: bool,
}

/// Simulates the deployment that `command` by `actor` starts.
///
/// # Errors
/// Returns the same rejection as the real deployment would.
pub fn simulate(
    state: &ClusterState,
    now: Millis,
    actor: &str,
    command: Command,
) -> Result<DryRun, Rejection> {
    let (state, actor) = (state.clone(), actor.to_owned());
    let mut sim = Simulation { now: now.max(state.clock), state, actor, report_seqs: BTreeMap::new() };
    let outcome = sim.write(command)?;
    let (Outcome::Done(Resource::Deployment(id)) | Outcome::NoChange(Resource::Deployment(id))) = outcome
    else {
        return Ok(DryRun::default());
    };
    let release = sim.state.release(sim.state.deployments.get(&id).map(|d| d.to));
    let mut result =
        DryRun { overrides: release.map(Release::overrides).unwrap_or_default(), ..DryRun::default() };
    if matches!(outcome, Outcome::NoChange(_)) {
        result.no_change = true;
        return Ok(result);
    }
    let active_deployment =
        sim.state.deployments.get(&id).and_then(|d| sim.state.active_deployment(d.environment));
    result.queued_behind = active_deployment.map(|d| d.id).filter(|active_id| *active_id != id);
    sim.skip_preparation(id);
    result.queued_behind.into_iter().for_each(|earlier| sim.skip_preparation(earlier));
    let mut work = 0;
    for _ in 0..MAX_ITERATIONS {
        let environments = sim.state.active_deployments().map(|d| InstanceGroup::Present(d.environment));
        work += environments.map(|group| sim.state.instances.count(group)).sum::<usize>();
        if work > MAX_WORK {
            return Ok(DryRun { is_partial: true, ..result });
        }
        sim.record_counts(id, &mut result);
        if sim.state.deployments.get(&id).is_none_or(|d| d.phase.is_terminal()) {
            break;
        }
        if !sim.advance() {
            break;
        }
    }
    if let Some(deployment) = sim.state.deployments.get(&id) {
        result.contracts_schema = deployment.contracts_schema;
        if let Some(cause) = &deployment.cause {
            result.blocked_on = Some(cause.describe_with(&|node| sim.state.node_name(node)));
        } else if !deployment.phase.is_terminal() {
            result.blocked_on = Some(sim.describe_blocker(deployment));
        }
        for (process, rollout) in &mut result.processes {
            let instances = sim.state.instances_of(deployment.environment, process);
            rollout.nodes =
                instances.filter(|i| i.is_active() && i.release == deployment.to).map(|i| i.node).collect();
        }
    }
    Ok(result)
}

/// A copy of the state, with simulated nodes that complete their work instantly.
struct Simulation {
    state: ClusterState,
    now: Millis,
    actor: String,
    report_seqs: BTreeMap<NodeId, u64>,
}

impl Simulation {
    fn write(&mut self, command: Command) -> Result<Outcome, Rejection> {
        let entry = Entry {
            version: LOG_FORMAT,
            clock: self.now,
            wall_time: self.now,
            key: None,
            actor: self.actor.clone(),
            command,
        };
        let index = self.state.index.saturating_add(1);
        match apply(&mut self.state, index, &entry).outcome {
            Outcome::Rejected(rejection) => Err(rejection),
            outcome => Ok(outcome),
        }
    }

    /// Skips a deployment's build and release command, as if both had succeeded.
    fn skip_preparation(&mut self, id: DeploymentId) {
        let Some(release_id) = self.state.deployments.get(&id).map(|d| d.to) else { return };
        let Some(release) = self.state.releases.get_mut(&release_id) else { return };
        Arc::make_mut(&mut release.spec).release = None;
        let artifact = release.artifact.get_or_insert_with(|| Artifact::bundle("preview".to_owned(), 0));
        let digest = artifact.digest.clone();
        self.state.nodes.update_where(
            |_| true,
            |node| {
                Arc::make_mut(&mut node.artifacts).insert(digest.clone());
            },
        );
    }

    /// Advances the simulation by one step. Returns false if no further progress is possible.
    fn advance(&mut self) -> bool {
        let plan = plan(&self.state, self.now);
        if !plan.actions.is_empty() {
            return self
                .write(Command::Plan { revision: self.state.revision, actions: plan.actions })
                .is_ok();
        }
        let nodes: Vec<NodeId> = self.state.up_nodes().map(|n| n.id).collect();
        let mut any_reported = false;
        for node in nodes {
            let observations = simulated_report(&self.state, node);
            if observations.is_empty() {
                continue;
            }
            any_reported = true;
            let seq = self.report_seqs.entry(node).or_default();
            *seq += 1;
            let report = Command::Report { node, boot: u64::MAX, seq: *seq, observations };
            if self.write(report).is_err() {
                return false;
            }
        }
        match plan.wake_at {
            _ if any_reported => true,
            Some(at) if at > self.now => {
                self.now = at;
                true
            }
            Some(_) | None => false,
        }
    }

    /// Records how many instances are running and serving, if the deployment is still active.
    fn record_counts(&self, id: DeploymentId, result: &mut DryRun) {
        let Some(deployment) = self.state.deployments.get(&id).filter(|d| d.phase.is_active()) else {
            return;
        };
        let leading = crate::plan::leading_processes(&self.state, deployment);
        for (process, progress) in &deployment.progress {
            let instances = || self.state.instances_of(deployment.environment, process);
            let serving_instances: Vec<&Instance> = instances().filter(|i| i.is_serving()).collect();
            let serving_count = u32::try_from(serving_instances.len()).unwrap_or(u32::MAX);
            let rollout = result.processes.entry(process.to_owned()).or_insert_with(|| ProcessRollout {
                steps: progress.steps.clone(),
                min_serving: serving_count,
                ..ProcessRollout::default()
            });
            if deployment.phase == Phase::Stepping && !leading.contains(&process.as_str()) {
                rollout.after.extend(leading.iter().map(|name| (*name).to_owned()));
            }
            let running_count = instances().filter(|i| i.occupies_node()).count();
            rollout.peak = rollout.peak.max(u32::try_from(running_count).unwrap_or(u32::MAX));
            rollout.min_serving = rollout.min_serving.min(serving_count);
            if let Some(first) =
                serving_instances.first().filter(|f| serving_instances.iter().all(|i| i.node == f.node))
            {
                rollout.single_points_of_failure.insert(first.node);
            }
        }
    }

    fn describe_blocker(&self, deployment: &Deployment) -> String {
        match self.state.active_deployment(deployment.environment).filter(|d| d.id != deployment.id) {
            Some(earlier) if earlier.paused_by.is_some() => {
                format!("deployment {}, which is paused", earlier.id)
            }
            Some(earlier) => format!("deployment {}", earlier.id),
            None => "a node that can run the release".to_owned(),
        }
    }
}

/// Returns the observations that `node` would report if it completed its assignment instantly.
#[must_use]
pub fn simulated_report(state: &ClusterState, node: NodeId) -> Vec<Observation> {
    let mut observations = Vec::new();
    if lagging_nodes(state).contains(&node) {
        observations.push(Observation::Applied { index: state.index });
    }
    for instance in crate::nodes::assignment::smoke_tests(state, node).into_keys() {
        observations.push(Observation::SmokeTested { instance, result: SmokeTestResult::Passed });
    }
    for instance in state.instances_on(node).filter(|i| !i.lost) {
        let observation_for = |observed| instance_observation(instance, observed);
        match instance.desired {
            DesiredState::Run if instance.observed < ObservedState::Ready => {
                observations.push(observation_for(ObservedState::Ready))
            }
            DesiredState::Drain if !instance.drained && withdrawn_everywhere(state, instance) => {
                observations.push(Observation::Drained { instance: instance.id });
            }
            DesiredState::Stop => observations.push(observation_for(ObservedState::Gone)),
            DesiredState::Run | DesiredState::Drain | DesiredState::Gone => {}
        }
    }
    observations
}

fn instance_observation(instance: &Instance, observed: ObservedState) -> Observation {
    let is_command = instance.is_one_off();
    Observation::Instance {
        instance: instance.id,
        observed: if is_command { observed.max(ObservedState::Exited) } else { observed },
        endpoint: Some(Endpoint::default()),
        attempts: 0,
        last_check: None,
        log_tail: Vec::new(),
        exit: is_command.then(|| Exit { code: Some(0), ..Exit::default() }),
    }
}

#[cfg(test)]
mod tests {
    use super::simulate;
    use crate::model::{Artifact, CanaryStep, ClusterState, NodeId, ProcessSpec, Source, Spec, Strategy};

    fn web_spec(instances: u32) -> Spec {
        let web =
            ProcessSpec { command: "./web".to_owned(), http: true, instances, ..ProcessSpec::default() };
        Spec { processes: [("web".to_owned(), web)].into(), ..Spec::default() }
    }

    fn bundle(digest: &str) -> Source {
        Source::Bundle { bundle: Artifact::bundle(digest.repeat(64), 1) }
    }

    fn three_nodes_with_three_instances() -> ClusterState {
        crate::plan::tests::with_first_release().into_state()
    }

    #[test]
    fn predicts_rolling_canary_and_recreate_rollouts() {
        let state = three_nodes_with_three_instances();
        let dry_run = |spec: &Spec| {
            simulate(&state, 0, "ann", crate::command::Command::deploy_shop(&bundle("b"), spec)).unwrap()
        };
        let rolling_run = dry_run(&web_spec(3));
        let rollout = &rolling_run.processes["web"];
        assert_eq!((rollout.peak, rollout.min_serving, rollout.steps.len()), (4, 3, 3));
        assert_eq!(rollout.nodes, [1, 2, 3].map(NodeId));
        assert!(rollout.single_points_of_failure.is_empty() && rolling_run.blocked_on.is_none());

        let mut canary_spec = web_spec(3);
        canary_spec.deploy.strategy = Strategy::Canary;
        canary_spec.deploy.canary = vec![CanaryStep { weight: 5, hold: 120_000 }];
        assert_eq!(dry_run(&canary_spec).processes["web"].peak, 4);
        let mut recreate_spec = web_spec(3);
        recreate_spec.deploy.strategy = Strategy::Recreate;
        let rollout = &dry_run(&recreate_spec).processes["web"];
        assert_eq!((rollout.peak, rollout.min_serving), (3, 0));
        assert!(
            !dry_run(&web_spec(1)).processes["web"].single_points_of_failure.is_empty(),
            "a single instance ends up on a single node"
        );
    }

    #[test]
    fn reports_impossible_and_unchanged_deployments() {
        let state = three_nodes_with_three_instances();
        let dry_run = |spec: &Spec| {
            simulate(&state, 0, "ann", crate::command::Command::deploy_shop(&bundle("b"), spec))
        };
        let mut unplaceable_spec = web_spec(3);
        unplaceable_spec.placement.required_labels = [("disk".to_owned(), "ssd".to_owned())].into();
        assert!(dry_run(&unplaceable_spec).is_err(), "no node has the label");
        let unchanged_run =
            simulate(&state, 0, "ann", crate::command::Command::deploy_shop(&bundle("a"), &web_spec(3)))
                .unwrap();
        assert!(unchanged_run.no_change);
        let mut state = three_nodes_with_three_instances();
        state.nodes.update_where(|_| true, |node| node.cordoned = true);
        let blocked_run =
            simulate(&state, 0, "ann", crate::command::Command::deploy_shop(&bundle("b"), &web_spec(3)));
        assert!(blocked_run.is_err() || blocked_run.is_ok_and(|p| p.blocked_on.is_some()));
    }
}
