//! Derives each node's assignment (the instances, builds and artifacts that it is responsible for) from the
//! cluster state.

mod artifacts;
mod builds;
mod release_command;
mod standalone;

use std::collections::{BTreeMap, BTreeSet};

use self::artifacts::{ArtifactSelector, incoming_images};
pub use self::standalone::{StandaloneTask, VolumeUser, standalone_task, volume_user};
use crate::assets::{self, ArchiveTask};
use crate::changes::ChangeTracker;
use crate::derived::{self, OriginRules, Site};
use crate::model::{
    Artifact, ClusterState, ContainerOptions, DeployRules, Deployment, DeploymentId, DeploymentKind,
    Environment, EnvironmentId, EnvironmentStatus, Health, Index, InjectedFiles, Instance, InstanceId,
    JobSpec, Millis, NodeId, ObservedState, Order, ProcessSpec, RELEASE_PROCESS, Records, Release,
    ReleaseCommand, ReleaseId, SmokeTest, Source, Spec, Variables, job_of_process,
};
use crate::rollout::{smoke_test, strategy};
use crate::routing::acknowledged::{awaited_index, withdrawn_everywhere};
use crate::routing::links;
use crate::workload::Workload;
use crate::{databases, previews, version};

/// The ID in the task of `temps run`, which has no instance in the state.
const STANDALONE_INSTANCE: InstanceId = InstanceId(0);

/// The desired state of one node. The node removes any instance of this cluster that is not listed here.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// Log index from which the assignment was computed. A node ignores assignments older than its current
    /// one.
    pub index: Index,
    /// The node's instances, except those already removed.
    pub instances: BTreeMap<InstanceId, InstanceTask>,
    /// Artifacts to store on this node, with the nodes to fetch them from. Unlisted artifacts may be deleted.
    pub artifacts: BTreeMap<String, ArtifactTask>,
    /// Routing table index that this node's edge must acknowledge before a pending change can proceed.
    pub awaited_index: Option<Index>,
    /// For each environment with a deployment in progress, the releases whose traffic the node must report.
    pub monitored_releases: BTreeMap<EnvironmentId, BTreeSet<ReleaseId>>,
    /// Deployments for which this node has not yet reported its pre-deployment traffic.
    pub missing_baselines: BTreeMap<DeploymentId, EnvironmentId>,
    /// The environments whose requests this node has reported as failing.
    pub failing_environments: BTreeSet<EnvironmentId>,
    /// Images to build on this node.
    pub builds: BTreeMap<DeploymentId, BuildTask>,
    /// Smoke tests to run now, keyed by the instance in which each runs.
    pub smoke_tests: BTreeMap<InstanceId, SmokeTest>,
    /// Images that this node will need, and that their builders are still writing to the artifact store. The
    /// node starts to copy them early.
    pub incoming_images: BTreeMap<DeploymentId, IncomingImage>,
    /// The properties that this node last reported, such as its runtime and labels.
    pub facts: crate::model::NodeFacts,
    /// Preview environments, and whether each is asleep.
    pub previews: BTreeMap<EnvironmentId, PreviewStatus>,
    /// Deployments that still exist in the cluster state. The node may delete the build logs of all other
    /// deployments.
    pub known_deployments: Records<Deployment>,
    /// The cluster's log format. The node's reports must not use features of a newer format.
    pub log_format: u16,
}

/// The part of a preview's state that nodes need.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PreviewStatus {
    /// Whether the preview is asleep, meaning that it runs no instances until a request arrives.
    pub asleep: bool,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildTask {
    pub release: ReleaseId,
    /// Project name, for labels and logs.
    pub project: String,
    /// Environment name, for labels and logs.
    pub environment: String,
    /// Secrets that the build may read, by name. They are never stored in the built image.
    pub secrets: Variables,
    /// Cache scope. Only builds in the same scope share cache mounts and the results of `RUN` steps.
    pub cache_scope: String,
    /// Builds in the same scope get the same derived keys.
    pub key_scope: String,
    pub is_preview: bool,
    /// Input of the build. For [`Source::Build`], the build context is listed in [`Assignment::artifacts`].
    pub source: Source,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IncomingImage {
    pub builder: NodeId,
    /// The ID of the image in the builder's engine.
    pub id: String,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArtifactTask {
    pub artifact: Artifact,
    /// Other nodes that store the artifact, in the order in which to try them.
    pub source_nodes: Vec<NodeId>,
    /// Whether this node has already reported that it stores the artifact.
    pub reported: bool,
    /// The release that will soon start on this node and needs this artifact, if any.
    pub upcoming_release: Option<ReleaseId>,
    /// Whether the artifact is an asset archive. Instances can start without their archive.
    pub is_archive: bool,
}

/// A removed environment whose volumes an instance mounts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct VolumeOwner {
    pub id: crate::model::EnvironmentId,
    pub project: String,
    pub environment: String,
}

/// One instance to run, drain or stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InstanceTask {
    /// The instance's record in the cluster state.
    pub instance: Instance,
    /// The artifact to run.
    pub artifact: Artifact,
    /// The process's command, port, limits, stop signal and health check. For a release command, only the
    /// command is set.
    pub process: ProcessSpec,
    /// Whether the instance runs a one-off command. Such an instance never becomes ready; only its exit
    /// status matters.
    pub run_once: bool,
    /// Mount paths by volume name.
    pub volumes: BTreeMap<String, String>,
    /// The environment that the volumes belong to, if that is not the instance's own.
    pub volume_owner: Option<VolumeOwner>,
    /// The generation of the volumes.
    pub volume_generation: Index,
    /// The volumes that must already exist. The others are created.
    pub expected_volumes: BTreeSet<String>,
    /// The volumes that a user has removed, and that must be deleted before they are created again.
    pub removed_volumes: BTreeSet<String>,
    /// Paths in the container whose data may be lost. Temps neither warns about this data nor saves it.
    pub disposable: BTreeSet<String>,
    /// Environment variables, excluding `PORT`.
    pub variables: Variables,
    /// Secrets provided as files, by file name.
    pub files: Variables,
    /// Extra files added to the container, by absolute path.
    pub extra_files: InjectedFiles,
    /// Host names through which the instance reaches other processes and linked projects.
    pub link_names: BTreeSet<String>,
    /// The subset of `link_names` that refers to the application's own processes. The instance starts even if
    /// such a host name cannot be set up, because Temps adds these names automatically and the application
    /// may never use them.
    pub optional_link_names: BTreeSet<String>,
    /// How long the instance may go without answering any request before timed-out health checks count against it.
    pub max_silence: Millis,
    /// The host names of each database that must resolve to its scratch server. Set only for the rehearsal of
    /// a release command.
    pub scratch_hosts: BTreeMap<String, BTreeSet<String>>,
    /// Whether the instance belongs to a managed database. If so, its container mounts a socket through which
    /// it reaches the Temps server on its node.
    pub is_database: bool,
    /// Whether the instance belongs to a preview. A preview's resources, including volumes, are deleted with
    /// its environment.
    pub preview: bool,
    /// Project name, passed to the application in an environment variable.
    pub project: String,
    /// Environment name, passed to the application in an environment variable.
    pub environment: String,
    /// Readiness check, using HTTP or the `process.check` command. If `None`, the instance is ready after
    /// `min_uptime`.
    pub health: Option<Health>,
    /// The Host header of health checks.
    pub host: String,
    /// How long a process without HTTP must stay up to count as ready.
    pub min_uptime: Millis,
    /// Time to wait after the stop signal before killing the process.
    pub stop_grace: Millis,
    /// Whether every live edge has stopped routing to the instance. If so, the instance counts as drained
    /// once it has no requests in flight.
    pub withdrawn_everywhere: bool,
    /// Set if the release's assets should be collected from this instance.
    pub archive: Option<ArchiveTask>,
    /// Whether the process has already been healthy with this release. If so, the instance's first health checks
    /// run at `health.start_interval`.
    pub is_proven: bool,
}

impl InstanceTask {
    /// Whether the instance must stop when its node loses quorum, because another node may then start a
    /// replacement. Instances with volumes are exempt, since they cannot run elsewhere.
    #[must_use]
    pub fn needs_lease(&self) -> bool {
        self.process.exclusive && self.volumes.is_empty()
    }
}

/// Computes the assignment of `node` from scratch.
#[must_use]
pub fn assignment(state: &ClusterState, node: NodeId) -> Assignment {
    let mut assignment = Assignment::default();
    AssignmentUpdater::new(node).update(&mut assignment, state);
    assignment
}

/// Updates one node's assignment incrementally, visiting only the environments and artifacts that changed.
#[derive(Clone, Debug, Default)]
pub struct AssignmentUpdater {
    node: NodeId,
    changes: ChangeTracker,
    origin_rules: OriginRules,
    artifact_selector: ArtifactSelector,
}

impl AssignmentUpdater {
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self { node, ..Self::default() }
    }

    /// Updates `assignment` to match `state`. The caller must not modify `assignment` between calls.
    pub fn update(&mut self, assignment: &mut Assignment, state: &ClusterState) {
        let node = self.node;
        let Assignment { mut instances, mut artifacts, mut previews, .. } = std::mem::take(assignment);
        let changed_envs = self.changes.changed_environments(state);
        self.artifact_selector.update(&mut artifacts, (state, node), changed_envs.as_ref());
        let with_task = |i: &Instance| Some((i.id, instance_task(state, i)?));
        let old_rules = std::mem::replace(&mut self.origin_rules, OriginRules::of(state));
        if let Some(changed_envs) = changed_envs.filter(|_| old_rules == self.origin_rules) {
            instances.retain(|_, task| {
                task.withdrawn_everywhere = withdrawn_everywhere(state, &task.instance);
                !changed_envs.contains(&task.instance.environment)
            });
            for id in changed_envs {
                instances.extend(state.instances_in(id).filter(|i| i.node == node).filter_map(with_task));
                previews.remove(&id);
                previews.extend(state.environments.get(&id).and_then(preview_status));
            }
        } else {
            instances = state.instances_on(node).filter_map(with_task).collect();
            previews = state.environments.values().filter_map(preview_status).collect();
        }
        *assignment = Assignment {
            index: state.index,
            instances,
            artifacts,
            awaited_index: state
                .nodes
                .get(&node)
                .and_then(|n| awaited_index(state).filter(|index| n.applied_index < *index)),
            monitored_releases: monitored_releases(state),
            missing_baselines: missing_baselines(state, node),
            failing_environments: failing_environments(state, node),
            builds: builds::build_tasks(state, node),
            smoke_tests: smoke_tests(state, node),
            incoming_images: incoming_images(state, node),
            facts: state.nodes.get(&node).map(|n| n.facts.clone()).unwrap_or_default(),
            previews,
            known_deployments: state.deployments.clone(),
            log_format: version::current(state),
        };
    }
}

fn preview_status(environment: &Environment) -> Option<(EnvironmentId, PreviewStatus)> {
    environment.preview.as_ref()?;
    Some((environment.id, PreviewStatus { asleep: environment.status == EnvironmentStatus::Asleep }))
}

/// Returns the releases whose traffic nodes must report during deployments and probations. These are the
/// running releases, the candidates to run next, and any release that already has traffic reports.
fn monitored_releases(state: &ClusterState) -> BTreeMap<EnvironmentId, BTreeSet<ReleaseId>> {
    let mut monitored = BTreeMap::<_, BTreeSet<_>>::new();
    for d in state.active_deployments() {
        let instances = state.instances_in(d.environment).filter(|i| i.occupies_node());
        let releases = instances.map(|i| i.release).chain(d.from).chain([d.to]).chain(d.traffic.releases());
        monitored.insert(d.environment, releases.collect());
    }
    let active = state.active_environments();
    for environment in active.unsteady().filter_map(|id| state.environments.get(&id)) {
        let Some(probation) = environment.probation.as_ref().filter(|_| environment.status.is_active())
        else {
            continue;
        };
        let releases = probation.alternatives.iter().copied().chain(probation.traffic.releases());
        monitored.entry(environment.id).or_default().extend(releases.chain(environment.current));
    }
    monitored
}

fn failing_environments(state: &ClusterState, node: NodeId) -> BTreeSet<EnvironmentId> {
    let is_failing = |id: &_| state.environments.get(id).is_some_and(|e| e.failing_edges.contains_key(&node));
    state.active_environments().unsteady().filter(is_failing).collect()
}

fn missing_baselines(state: &ClusterState, node: NodeId) -> BTreeMap<DeploymentId, EnvironmentId> {
    let deployments = state.active_deployments();
    deployments.filter(|d| !d.traffic.baseline.contains_key(&node)).map(|d| (d.id, d.environment)).collect()
}

pub(crate) fn smoke_tests(state: &ClusterState, node: NodeId) -> BTreeMap<InstanceId, SmokeTest> {
    let running = state.active_deployments().filter_map(|d| smoke_test::running(state, d));
    running.filter(|(i, _)| i.node == node).map(|(i, test)| (i.id, test.clone())).collect()
}

fn instance_task(state: &ClusterState, instance: &Instance) -> Option<InstanceTask> {
    let release = state.releases.get(&instance.release)?;
    let environment = state.environments.get(&instance.environment)?;
    let process = match previews::cleanup_command(environment, instance) {
        Some(command) => ProcessSpec { command, instances: 1, ..ProcessSpec::default() },
        None => instance_spec(release, instance)?,
    };
    let project = state.projects.get(&environment.project)?;
    let borrowed_volumes = databases::part_of(state, environment.id)
        .filter(|(_, part)| *part == crate::model::DatabasePart::Backups)
        .and_then(|(view, _)| state.volumes.get(&view.database.borrowed_volumes()?));
    let volume_set = borrowed_volumes.or(state.volumes.get(&environment.id));
    let health = &release.spec.health;
    let host = instance.health_host.as_deref().map_or_else(
        || crate::routing::routes::health_host(state, project, environment, &release.spec),
        str::to_owned,
    );
    let mut variables = release.variables.clone();
    if let Some(commit) = &release.spec.commit {
        variables
            .entry("TEMPS_COMMIT".to_owned())
            .or_insert_with(|| crate::model::Redacted(commit.hash.clone()));
    }
    if instance.is_one_off() || instance.id == STANDALONE_INSTANCE {
        databases::routing::bypass_pools(state, environment, &mut variables);
    }
    let database_names =
        databases::routing::host_names(state, environment).into_iter().map(|entry| entry.name);
    let mut task = InstanceTask {
        instance: instance.clone(),
        artifact: instance_artifact(state, release, instance)?,
        run_once: instance.is_one_off(),
        volumes: release.spec.volumes.clone(),
        // Mark everything outside a managed database's volume as disposable, because all its data is in the
        // volume.
        disposable: match Workload::of(state, environment).database() {
            Some(_) => ["/".to_owned()].into(),
            None => release.spec.disposable.clone(),
        },
        volume_owner: borrowed_volumes.map(|set| VolumeOwner {
            id: set.id,
            project: set.project.clone(),
            environment: set.environment.clone(),
        }),
        volume_generation: volume_set.map_or(0, |set| set.generation),
        expected_volumes: volume_set
            .iter()
            .flat_map(|set| set.current())
            .map(|volume| volume.name.clone())
            .collect(),
        removed_volumes: volume_set.iter().flat_map(|set| set.removed_names()).cloned().collect(),
        variables,
        files: release.files.clone(),
        extra_files: release.spec.files.clone(),
        link_names: database_names.chain(links::names(&release.spec)).collect(),
        optional_link_names: links::process_names(&release.spec).cloned().collect(),
        scratch_hosts: BTreeMap::new(),
        is_database: Workload::of(state, environment).is_database(),
        preview: environment.preview.is_some(),
        project: project.name.clone(),
        environment: environment.name.clone(),
        health: (process.http || process.check.is_some()).then(|| health.clone()),
        host,
        min_uptime: health.interval * u64::from(health.healthy_threshold),
        stop_grace: stop_grace_period(&release.spec, &process),
        // Allow no time for an unresponsive instance to recover if a replacement can start beside it. Without
        // surge, the instance must stop first, so give its requests time to finish.
        max_silence: match strategy::limits(&release.spec, &instance.process).surge {
            0 => process.requests.longest_wait().unwrap_or(drain_timeout(&release.spec, &process)),
            _ => 0,
        },
        process,
        withdrawn_everywhere: withdrawn_everywhere(state, instance),
        archive: assets::archive_task(state, instance),
        is_proven: is_proven(state, environment, instance, release),
    };
    release_command::adapt(&mut task, state, environment, release);
    // Compute the derived variables last, so that they use this task's final database URLs.
    let site = Site { state, environment: Some(environment), spec: &release.spec };
    let derived = derived::values(site, [&task.variables, &task.files]);
    task.variables.extend(derived);
    Some(task)
}

/// Whether the instance's release is live or is being restored by a rollback, or whether another instance is healthy with
/// the same image and configuration, as during a restart that changes nothing.
fn is_proven(
    state: &ClusterState,
    environment: &Environment,
    instance: &Instance,
    release: &Release,
) -> bool {
    let is_restored =
        |d: &Deployment| d.to == instance.release && matches!(d.kind, DeploymentKind::Rollback { .. });
    let is_healthy =
        |i: &Instance| i.id != instance.id && i.is_active() && i.observed == ObservedState::Ready;
    let is_same = |live: &&Release| {
        live.artifact == release.artifact
            && live.spec == release.spec
            && (&live.variables, &live.files) == (&release.variables, &release.files)
    };
    environment.current == Some(instance.release)
        || state.active_deployment(environment.id).is_some_and(is_restored)
        || {
            let repeated = state.release(environment.current).filter(is_same).map(|live| live.id);
            let mut instances = state.instances_of(environment.id, &instance.process);
            instances.any(|i| (i.release == release.id || Some(i.release) == repeated) && is_healthy(i))
        }
}

/// Returns what an instance runs. One that started [early](crate::model::Reason::EarlyStart) runs an image that is not
/// stored yet. If that image was discarded, the instance only has to be stopped, and its artifact is empty.
fn instance_artifact(state: &ClusterState, release: &Release, instance: &Instance) -> Option<Artifact> {
    release.artifact.clone().or_else(|| {
        let deployment = state.deployments.get(&instance.deployment?);
        Some(deployment.and_then(|d| d.unstored_image.as_deref()).cloned().unwrap_or_default())
    })
}

/// Returns the spec of a release's process or job. For the release command, only the command is set.
#[must_use]
pub fn process_spec(release: &Release, name: &str) -> Option<ProcessSpec> {
    if let Some(job) = job_of_process(name) {
        return job_process_spec(&release.spec, release.spec.jobs.get(job)?);
    }
    if name != RELEASE_PROCESS {
        return release.spec.processes.get(name).cloned();
    }
    let ReleaseCommand { command, keep_entrypoint, .. } = release.spec.release.clone()?;
    let container = ContainerOptions { keep_entrypoint, ..ContainerOptions::default() };
    Some(ProcessSpec { command, container, instances: 1, ..ProcessSpec::default() })
}

/// Returns the spec of an instance's process, with the drain timeout that applies to this instance.
pub(crate) fn instance_spec(release: &Release, instance: &Instance) -> Option<ProcessSpec> {
    let process = process_spec(release, &instance.process)?;
    Some(ProcessSpec { drain_timeout: instance.raised_drain_timeout.or(process.drain_timeout), ..process })
}

/// Returns the spec of a job's instances. They are exclusive, so that a node that is cut off stops its run before
/// another node starts the next.
pub(crate) fn job_process_spec(spec: &Spec, job: &JobSpec) -> Option<ProcessSpec> {
    let process = spec.processes.get(&job.process)?;
    Some(ProcessSpec {
        command: job.command.clone(),
        instances: 1,
        memory: job.memory.or(process.memory),
        cpus: job.cpus.or(process.cpus),
        // The stop signal of the image is meant for its server.
        stop_signal: Some("SIGTERM".to_owned()),
        drain_timeout: Some(0),
        order: Order::StopFirst,
        exclusive: true,
        container: process.container.clone(),
        ..ProcessSpec::default()
    })
}

/// Returns the time between sending the stop signal and killing a process. A non-HTTP process has no drain
/// phase, so it gets its drain timeout at this point instead, to finish its last job.
#[must_use]
pub fn stop_grace_period(spec: &Spec, process: &ProcessSpec) -> Millis {
    let DeployRules { stop_grace, .. } = spec.deploy;
    if process.http { stop_grace } else { stop_grace.max(drain_timeout(spec, process)) }
}

pub(crate) fn instance_grace_period(state: &ClusterState, instance: &Instance) -> Option<Millis> {
    let release = state.releases.get(&instance.release)?;
    Some(stop_grace_period(&release.spec, &instance_spec(release, instance)?))
}

/// Returns how long a process may take to finish in-flight work after it is removed from routing.
#[must_use]
pub fn drain_timeout(spec: &Spec, process: &ProcessSpec) -> Millis {
    process.drain_timeout.unwrap_or(spec.deploy.drain_timeout)
}
