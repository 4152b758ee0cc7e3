//! Questions that several parts ask of the state.

use std::collections::BTreeMap;

use super::cluster::name_hash;
use super::{
    Artifact, ClusterState, Deployment, DeploymentGroup, DeploymentId, Environment, EnvironmentGroup,
    EnvironmentId, Instance, InstanceGroup, Node, NodeId, NodeStatus, Phase, ProcessSpec, Project, ProjectId,
    Release, ReleaseId, RuntimeKind, Spec,
};

impl Node {
    /// Whether it has what runs instances of that kind. One that has not told yet counts as a machine for local
    /// processes, as every machine is.
    #[must_use]
    pub fn can_run(&self, runtime: RuntimeKind) -> bool {
        self.facts.runtime.unwrap_or(RuntimeKind::Process) == runtime
    }

    /// Whether it counts and is not being emptied.
    pub(crate) fn is_staying(&self) -> bool {
        self.status == NodeStatus::Up && !self.draining
    }

    /// Whether it has the processors for which something was made.
    #[must_use]
    pub fn suits(&self, artifact: &Artifact) -> bool {
        self.facts.processors.as_deref() == artifact.processors()
    }

    /// Whether it has all these labels.
    #[must_use]
    pub fn has_labels(&self, labels: &BTreeMap<String, String>) -> bool {
        labels.iter().all(|(name, value)| self.facts.labels.get(name) == Some(value))
    }
}

impl Environment {
    /// How many instances of a process are wanted while the environment is not stopped.
    #[must_use]
    pub fn scaled(&self, spec: &Spec, process: &str) -> u32 {
        spec.processes.get(process).map_or(0, |p| self.scale.get(process).copied().unwrap_or(p.instances))
    }
}

impl ClusterState {
    /// The project of that name.
    #[must_use]
    pub fn project(&self, name: &str) -> Option<&Project> {
        self.projects.of(name_hash(name)).find(|p| p.name == name)
    }

    /// The environment of that name in the project of that name.
    #[must_use]
    pub fn environment(&self, project: &str, environment: &str) -> Option<&Environment> {
        let project = self.project(project)?.id;
        let named = EnvironmentGroup::Named(project, name_hash(environment));
        self.environments.of(named).find(|e| e.name == environment)
    }

    /// The environments of a project, in the order of their numbers.
    pub fn environments_of(&self, project: ProjectId) -> impl Iterator<Item = &Environment> + Clone {
        self.environments.of(EnvironmentGroup::Of(project))
    }

    /// The name of the project that a deployment belongs to.
    #[must_use]
    pub fn project_of(&self, deployment: DeploymentId) -> Option<&str> {
        self.project_of_environment(self.deployments.get(&deployment)?.environment)
    }

    /// The name of the project that an environment belongs to.
    #[must_use]
    pub fn project_of_environment(&self, environment: EnvironmentId) -> Option<&str> {
        let project = self.environments.get(&environment)?.project;
        self.projects.get(&project).map(|project| project.name.as_str())
    }

    /// The deployment of an environment that has begun and not ended.
    #[must_use]
    pub fn live(&self, environment: EnvironmentId) -> Option<&Deployment> {
        self.open_deployments_of(environment).find(|d| d.phase.is_live())
    }

    /// As [`ClusterState::live`], to be changed.
    pub(crate) fn live_mut(&mut self, environment: EnvironmentId) -> Option<&mut Deployment> {
        let live = self.live(environment)?.id;
        self.deployments.get_mut(&live)
    }

    /// The deployment of an environment that waits, if one does.
    #[must_use]
    pub fn queued(&self, environment: EnvironmentId) -> Option<&Deployment> {
        self.open_deployments_of(environment).find(|d| d.phase == Phase::Queued)
    }

    /// Deployments of an environment, newest first.
    pub fn deployments_of(&self, environment: EnvironmentId) -> impl Iterator<Item = &Deployment> {
        self.deployments.of(DeploymentGroup::Of(environment)).rev()
    }

    /// Deployments of an environment that have not ended, newest first.
    pub fn open_deployments_of(&self, environment: EnvironmentId) -> impl Iterator<Item = &Deployment> {
        self.deployments.of(DeploymentGroup::OpenOf(environment)).rev()
    }

    /// All deployments that have begun and not ended.
    pub fn live_deployments(&self) -> impl Iterator<Item = &Deployment> {
        self.deployments.of(DeploymentGroup::Open).filter(|d| d.phase.is_live())
    }

    /// The deployment that began in the moment in which this one ended, before that was through.
    #[must_use]
    pub fn taken_over_by(&self, deployment: &Deployment) -> Option<DeploymentId> {
        let ended = deployment.ended_at.filter(|_| deployment.cause.is_some())?;
        let later = self.deployments_of(deployment.environment).take_while(|d| d.id > deployment.id);
        let next = later.filter(|d| d.started_at.is_some()).last();
        next.filter(|d| d.started_at == Some(ended)).map(|d| d.id)
    }

    /// The release that most instances of an environment serve; where none does, the one that it is to have.
    #[must_use]
    pub fn serving_release(&self, environment: &Environment) -> Option<ReleaseId> {
        let mut serving = BTreeMap::<ReleaseId, usize>::new();
        for instance in self.instances_in(environment.id).filter(|i| i.serves()) {
            *serving.entry(instance.release).or_default() += 1;
        }
        let most = serving.iter().max_by_key(|(release, n)| (**n, Some(**release) == environment.current));
        most.map(|(release, _)| *release).or(environment.current)
    }

    /// Instances of an environment that are not gone.
    pub fn instances_in(
        &self,
        environment: EnvironmentId,
    ) -> impl DoubleEndedIterator<Item = &Instance> + Clone {
        self.instances.of(InstanceGroup::Present(environment))
    }

    /// Instances that are not gone, environment by environment.
    pub fn present_instances(&self) -> impl Iterator<Item = &Instance> {
        self.environments.keys().flat_map(|id| self.instances_in(*id))
    }

    /// Instances with their processes, as far as those are known. Those of one release in a row need one search for it.
    pub(crate) fn with_processes<'a>(
        &'a self,
        instances: impl Iterator<Item = &'a Instance>,
    ) -> impl Iterator<Item = (&'a Instance, Option<&'a ProcessSpec>)> {
        let mut release: Option<&Release> = None;
        instances.map(move |instance| {
            if release.is_none_or(|known| known.id != instance.release) {
                release = self.releases.get(&instance.release);
            }
            (instance, release.and_then(|release| release.spec.processes.get(&instance.process)))
        })
    }

    /// Instances on a node that are not gone.
    pub fn instances_on(&self, node: NodeId) -> impl DoubleEndedIterator<Item = &Instance> + Clone {
        self.instances.of(InstanceGroup::On(node))
    }

    /// Instances that a deployment asked for, gone ones included.
    pub fn instances_asked_by(
        &self,
        deployment: DeploymentId,
    ) -> impl DoubleEndedIterator<Item = &Instance> + Clone {
        self.instances.of(InstanceGroup::AskedBy(deployment))
    }

    /// Instances of one process of an environment, gone ones included.
    pub fn instances_of<'a>(
        &'a self,
        environment: EnvironmentId,
        process: &'a str,
    ) -> impl Iterator<Item = &'a Instance> {
        self.instances.of(InstanceGroup::Of(environment)).filter(move |i| i.process == process)
    }

    /// How many instances of a process are wanted: as scaled, else as the release says, 0 if it has none or the
    /// environment is stopped.
    #[must_use]
    pub fn wanted(&self, environment: &Environment, spec: &Spec, process: &str) -> u32 {
        if environment.standing.is_open() { environment.scaled(spec, process) } else { 0 }
    }

    /// The release, where it is still known.
    #[must_use]
    pub fn release(&self, id: Option<ReleaseId>) -> Option<&Release> {
        self.releases.get(&id?)
    }

    /// What a node is called; its number where it is not known.
    #[must_use]
    pub fn node_name(&self, id: NodeId) -> String {
        let known = self.nodes.get(&id).map(|node| &node.name);
        known.or_else(|| self.removed.get(&id)).map_or_else(|| id.to_string(), Clone::clone)
    }

    /// Nodes that count.
    pub fn up(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|n| n.status == NodeStatus::Up)
    }

    /// Nodes that count and are not being emptied.
    pub fn staying(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|n| n.is_staying())
    }

    /// Succeeded deployments that an environment can go back to, newest first: their release is known,
    /// is not the current one, its artifact is stored on some node that counts, and it runs with the schema that
    /// the database has.
    pub fn rollback_targets<'a>(
        &'a self,
        environment: &'a Environment,
    ) -> impl Iterator<Item = DeploymentId> + use<'a> {
        self.deployments_of(environment.id).filter(|d| self.is_rollback_target(environment, d)).map(|d| d.id)
    }

    /// Whether a deployment of an environment is one of its [`ClusterState::rollback_targets`].
    #[must_use]
    pub fn is_rollback_target(&self, environment: &Environment, deployment: &Deployment) -> bool {
        deployment.took_effect()
            && Some(deployment.to) != environment.current
            && self.can_start(deployment.to)
            && self.releases.get(&deployment.to).is_some_and(|r| crate::schema::fits(environment, r))
    }

    /// Whether what a release runs is stored on some node that counts.
    #[must_use]
    pub fn can_start(&self, release: ReleaseId) -> bool {
        let artifact = self.releases.get(&release).and_then(|r| r.artifact.as_ref());
        artifact.is_some_and(|artifact| self.up().any(|n| n.artifacts.contains(&artifact.digest)))
    }
}
