//! What one node has to make true.

mod artifacts;

use std::collections::{BTreeMap, BTreeSet};

use self::artifacts::Storing;
use crate::acknowledged::{awaited, withdrawn_everywhere};
use crate::assets::{self, ArchiveWork};
use crate::changes::Changes;
use crate::links;
use crate::model::{
    Artifact, ClusterState, DeployRules, Deployment, DeploymentId, Environment, EnvironmentId, GivenFiles,
    Health, Index, Instance, InstanceId, Millis, NodeId, PREVIEWS, Phase, ProcessSpec, RELEASE_PROCESS,
    Records, Release, ReleaseId, Source, Spec, Standing, Variables,
};
use crate::previews;
use crate::version;

/// What one node has to make true. Whatever runs under the cluster's name and is not in it, is to be removed.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Assignment {
    /// The log index that it reflects. A node refuses an older one than it has seen.
    pub index: Index,
    /// Instances that are not gone.
    pub instances: BTreeMap<InstanceId, Work>,
    /// Artifacts to store here, with the nodes that store them now. Others may be deleted.
    pub artifacts: BTreeMap<String, ArtifactWork>,
    /// Some instance waits until this node's edge serves a table of at least this index.
    pub awaited: Option<Index>,
    /// Environments whose traffic is to be reported, because a deployment is under way, with the releases to report.
    pub observed: BTreeMap<EnvironmentId, BTreeSet<ReleaseId>>,
    /// Deployments of which the cluster does not know yet what this node's edge counted before they began.
    pub unmeasured: BTreeMap<DeploymentId, EnvironmentId>,
    /// Images to make here.
    pub builds: BTreeMap<DeploymentId, BuildWork>,
    /// What this node was last known to be.
    pub facts: crate::model::NodeFacts,
    /// Previews by environment: whether nothing of one runs because nobody asked for it.
    pub previews: BTreeMap<EnvironmentId, Previewed>,
    /// Deployments that the cluster remembers; the build logs of others may be deleted.
    pub remembered: Records<Deployment>,
    /// All nodes understand which processors a node or an image has.
    pub tells_processors: bool,
    /// The cluster's log format, which reports must not exceed.
    pub log_format: u16,
}

/// A preview, as nodes have to know it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Previewed {
    /// Nothing of it runs until somebody asks for it.
    pub asleep: bool,
}

/// An image to make.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildWork {
    /// For which release.
    pub release: ReleaseId,
    /// Names for labels and logs.
    pub project: String,
    /// See `project`.
    pub environment: String,
    /// What it may read and nothing keeps, by name.
    pub secrets: Variables,
    /// The cache scope: only builds with the same one share cache mounts and the results of `RUN` steps.
    pub cache: String,
    /// From what. The file of [`Source::Build`] is among the artifacts to store here.
    pub source: Source,
}

/// An artifact to store.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ArtifactWork {
    /// What.
    pub artifact: Artifact,
    /// Who has it, this node excluded; who is asked first comes first.
    pub holders: Vec<NodeId>,
    /// Whether the cluster knows that this node stores it.
    pub reported: bool,
    /// The release for which instances are about to be started from it here, as far as that can be told before.
    pub next: Option<ReleaseId>,
    /// It is an asset archive, which no instance waits for.
    pub is_archive: bool,
}

/// One instance to run, drain or stop.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Work {
    /// The instance as the cluster knows it.
    pub instance: Instance,
    /// What it runs.
    pub artifact: Artifact,
    /// How it runs: command, port, limits, signal, check. Of a release command, its command alone.
    pub process: ProcessSpec,
    /// It runs once and ends by itself: how it ended is what matters, and it is never ready.
    pub once: bool,
    /// Where volumes are mounted, by the volume's name.
    pub volumes: BTreeMap<String, String>,
    /// Environment variables, `PORT` not included.
    pub variables: Variables,
    /// Secrets that it reads as files, by the file's name.
    pub files: Variables,
    /// Files beside those of its image, by absolute path.
    pub given: GivenFiles,
    /// Host names by which it reaches others.
    pub names: BTreeSet<String>,
    /// What belongs to it goes with its environment, volumes included.
    pub preview: bool,
    /// Names for the variables that tell an application who it is.
    pub project: String,
    /// See `project`.
    pub environment: String,
    /// How readiness is checked, over HTTP or by `process.check`; `None`: by staying up for `settle`.
    pub health: Option<Health>,
    /// The Host header of health checks.
    pub host: String,
    /// How long a process without HTTP has to stay up.
    pub settle: Millis,
    /// Time between the stop signal and the kill.
    pub stop_grace: Millis,
    /// Every live edge has withdrawn it: once nothing is in flight, it is drained.
    pub withdrawn_everywhere: bool,
    /// The assets of its release are to be collected from it.
    pub archive: Option<ArchiveWork>,
    /// It replaces an instance of a release that has served before, so its first health checks follow each other quickly.
    pub is_replacement: bool,
}

impl Work {
    /// Whether it has to stop when its node has no quorum, as another node may then start it. One with volumes can run
    /// nowhere else.
    #[must_use]
    pub fn needs_lease(&self) -> bool {
        self.process.exclusive && self.volumes.is_empty()
    }
}

/// What `node` has to make true.
#[must_use]
pub fn assignment(state: &ClusterState, node: NodeId) -> Assignment {
    let mut assignment = Assignment::default();
    Assignments::new(node).update(&mut assignment, state);
    assignment
}

/// Keeps the assignment of one node up to date, and looks only at the environments and artifacts that have changed.
#[derive(Clone, Debug, Default)]
pub struct Assignments {
    node: NodeId,
    changes: Changes,
    storing: Storing,
}

impl Assignments {
    /// Of this node.
    #[must_use]
    pub fn new(node: NodeId) -> Self {
        Self { node, ..Self::default() }
    }

    /// Makes `assigned` the assignment that follows from a state. It has to be as the last call left it.
    pub fn update(&mut self, assigned: &mut Assignment, state: &ClusterState) {
        let node = self.node;
        let Assignment { mut instances, mut artifacts, mut previews, .. } = std::mem::take(assigned);
        let changed = self.changes.environments(state);
        self.storing.update(&mut artifacts, (state, node), changed.as_ref());
        let with_work = |i: &Instance| Some((i.id, work(state, i)?));
        if let Some(changed) = changed {
            instances.retain(|_, work| {
                work.withdrawn_everywhere = withdrawn_everywhere(state, &work.instance);
                !changed.contains(&work.instance.environment)
            });
            for id in changed {
                instances.extend(state.instances_in(id).filter(|i| i.node == node).filter_map(with_work));
                previews.remove(&id);
                previews.extend(state.environments.get(&id).and_then(previewed));
            }
        } else {
            instances = state.instances_on(node).filter_map(with_work).collect();
            previews = state.environments.values().filter_map(previewed).collect();
        }
        *assigned = Assignment {
            index: state.index,
            instances,
            artifacts,
            awaited: state.nodes.get(&node).and_then(|n| awaited(state).filter(|index| n.applied < *index)),
            observed: observed(state),
            unmeasured: unmeasured(state, node),
            builds: builds(state, node),
            facts: state.nodes.get(&node).map(|n| n.facts.clone()).unwrap_or_default(),
            previews,
            remembered: state.deployments.clone(),
            tells_processors: version::known_by_all(state) >= version::NETWORK,
            log_format: version::current(state),
        };
    }
}

fn previewed(environment: &Environment) -> Option<(EnvironmentId, Previewed)> {
    environment.preview.as_ref()?;
    Some((environment.id, Previewed { asleep: environment.standing == Standing::Asleep }))
}

/// The two releases of each deployment, others of which something runs, and what was reported before.
fn observed(state: &ClusterState) -> BTreeMap<EnvironmentId, BTreeSet<ReleaseId>> {
    let live = state.live_deployments();
    live.map(|d| {
        let running = state.instances_in(d.environment).filter(|i| i.occupies());
        let releases = running.map(|i| i.release).chain(d.from).chain([d.to]).chain(d.counted.releases());
        (d.environment, releases.collect())
    })
    .collect()
}

fn unmeasured(state: &ClusterState, node: NodeId) -> BTreeMap<DeploymentId, EnvironmentId> {
    let live = state.live_deployments();
    live.filter(|d| !d.counted.past.contains_key(&node)).map(|d| (d.id, d.environment)).collect()
}

fn builds(state: &ClusterState, node: NodeId) -> BTreeMap<DeploymentId, BuildWork> {
    let here = state.live_deployments().filter(|d| d.phase == Phase::Building && d.builder == Some(node));
    here.filter_map(|d| {
        let release = state.releases.get(&d.to).filter(|r| r.artifact.is_none())?;
        let environment = state.environments.get(&d.environment)?;
        let work = BuildWork {
            release: release.id,
            project: state.projects.get(&environment.project)?.name.clone(),
            environment: environment.name.clone(),
            secrets: build_secrets(release),
            cache: cache(environment),
            source: release.source.clone(),
        };
        Some((d.id, work))
    })
    .collect()
}

/// One scope for each environment, and one for all previews of a project: whoever can push a branch must not reach production
/// through a cache. Ids keep a new project or environment away from the cache of a removed one with the same name.
fn cache(environment: &Environment) -> String {
    match environment.preview {
        Some(_) => format!("{}/{PREVIEWS}", environment.project),
        None => format!("{}/{}", environment.project, environment.id),
    }
}

/// The secrets that a build asks for, of those that its release gets.
fn build_secrets(release: &Release) -> Variables {
    let Source::Build { options, .. } = &release.source else { return Variables::new() };
    let known = |name: &String| release.files.get(name).or_else(|| release.variables.get(name)).cloned();
    options.secrets.iter().filter_map(|name| Some((name.clone(), known(name)?))).collect()
}

/// What somebody's command gets that runs on its own on a node: all that an instance of a process of the
/// environment's release has there, but its number. `None` where there is no such process.
#[must_use]
pub fn on_its_own(
    state: &ClusterState,
    environment: EnvironmentId,
    process: &str,
    node: NodeId,
) -> Option<Work> {
    let release = state.environments.get(&environment)?.current?;
    work(state, &Instance::new(InstanceId(0), environment, release, process, node))
}

fn work(state: &ClusterState, instance: &Instance) -> Option<Work> {
    let release = state.releases.get(&instance.release)?;
    let environment = state.environments.get(&instance.environment)?;
    let process = match previews::farewell(environment, instance) {
        Some(command) => ProcessSpec { command, instances: 1, ..ProcessSpec::default() },
        None => process_of(release, &instance.process)?,
    };
    let once = instance.process == RELEASE_PROCESS;
    let project = state.projects.get(&environment.project)?;
    let health = &release.spec.health;
    let host = match &health.host {
        Some(host) => host.clone(),
        None => {
            let mut hosts = crate::routes::hosts(state, environment, &release.spec).into_iter();
            hosts.find(|host| !host.starts_with("*."))?
        }
    };
    Some(Work {
        instance: instance.clone(),
        artifact: release.artifact.clone()?,
        once,
        volumes: release.spec.volumes.clone(),
        variables: release.variables.clone(),
        files: release.files.clone(),
        given: release.spec.files.clone(),
        names: links::names(&release.spec),
        preview: environment.preview.is_some(),
        project: project.name.clone(),
        environment: environment.name.clone(),
        health: (process.http || process.check.is_some()).then(|| health.clone()),
        host,
        settle: health.interval * u64::from(health.healthy_threshold),
        stop_grace: grace(&release.spec, &process),
        process,
        withdrawn_everywhere: withdrawn_everywhere(state, instance),
        archive: assets::work(state, instance),
        is_replacement: environment.current == Some(release.id)
            && state.live(environment.id).is_none_or(|live| live.to != release.id),
    })
}

/// How the process of an instance runs; a release command is a process that only has a command.
#[must_use]
pub fn process_of(release: &Release, name: &str) -> Option<ProcessSpec> {
    if name != RELEASE_PROCESS {
        return release.spec.processes.get(name).cloned();
    }
    let command = release.spec.release.as_ref()?.command.clone();
    Some(ProcessSpec { command, instances: 1, ..ProcessSpec::default() })
}

/// Time between the stop signal and the kill. A process without HTTP has no requests to drain: the drain
/// timeout is time for its last job instead.
#[must_use]
pub fn grace(spec: &Spec, process: &ProcessSpec) -> Millis {
    let DeployRules { stop_grace, .. } = spec.deploy;
    if process.http { stop_grace } else { stop_grace.max(drain_timeout(spec, process)) }
}

/// How long what a process does may take after it is to end.
#[must_use]
pub fn drain_timeout(spec: &Spec, process: &ProcessSpec) -> Millis {
    process.drain_timeout.unwrap_or(spec.deploy.drain_timeout)
}
