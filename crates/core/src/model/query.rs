//! Read-only queries on the cluster state that several modules share.

use std::collections::BTreeMap;

use super::cluster::name_hash;
use super::{
    Artifact, ClusterState, Deployment, DeploymentGroup, DeploymentId, DeploymentKind, Environment,
    EnvironmentGroup, EnvironmentId, Instance, InstanceGroup, Node, NodeId, NodeStatus, Phase,
    ProcessFailures, ProcessSpec, Project, ProjectId, Release, ReleaseId, RotatedSecrets, RuntimeKind, Spec,
    Verdict,
};
use crate::version::LogFormat;
use crate::workload::Workload;

impl Node {
    /// Returns whether the node supports the given runtime. A node that has not reported its runtime yet is
    /// assumed to support local processes, as every machine does.
    #[must_use]
    pub fn can_run(&self, runtime: RuntimeKind) -> bool {
        self.facts.runtime.unwrap_or(RuntimeKind::Process) == runtime
    }

    pub(crate) fn is_up_and_not_draining(&self) -> bool {
        self.status == NodeStatus::Up && !self.draining
    }

    /// Returns whether the node's CPU architecture matches the artifact's.
    #[must_use]
    pub fn matches_arch(&self, artifact: &Artifact) -> bool {
        self.facts.arch.as_deref() == artifact.architecture()
    }
}

impl Environment {
    /// Returns the environment for which the keys of this one's builds are derived.
    pub(crate) fn key_owner(&self) -> EnvironmentId {
        self.has_keys_of.unwrap_or(self.id)
    }

    /// Returns the releases that may replace the current one if it fails its probation.
    pub(crate) fn alternatives(&self) -> impl Iterator<Item = ReleaseId> {
        self.probation.iter().flat_map(|probation| probation.alternatives.iter().copied())
    }

    #[must_use]
    pub fn failures_of(&self, release: ReleaseId, process: &str) -> Option<&ProcessFailures> {
        self.failures.iter().find(|failures| failures.release == release && failures.process == process)
    }

    /// Returns the desired instance count of a process, ignoring whether the environment is stopped.
    #[must_use]
    pub fn instance_count(&self, spec: &Spec, process: &str) -> u32 {
        spec.processes.get(process).map_or(0, |p| self.scale.get(process).copied().unwrap_or(p.instances))
    }
}

impl ClusterState {
    /// Returns what a rollback does with rotated secrets by default. Before log format 23, it restored the old
    /// values in environments that were created before version 0.17.
    #[must_use]
    pub fn rotated_secrets(&self, environment: &Environment) -> RotatedSecrets {
        if self.format().rolls_back_only_code()
            || environment.created_in_format.map(LogFormat).is_some_and(LogFormat::keeps_rotated_secrets)
        {
            RotatedSecrets::Keep
        } else {
            RotatedSecrets::Restore
        }
    }

    #[must_use]
    pub fn project(&self, name: &str) -> Option<&Project> {
        self.projects.in_group(name_hash(name)).find(|p| p.name == name)
    }

    #[must_use]
    pub fn environment(&self, project: &str, environment: &str) -> Option<&Environment> {
        let project = self.project(project)?.id;
        let group = EnvironmentGroup::Named(project, name_hash(environment));
        self.environments.in_group(group).find(|e| e.name == environment)
    }

    /// Returns a project's environments in ID order.
    pub fn environments_of(&self, project: ProjectId) -> impl Iterator<Item = &Environment> + Clone {
        self.environments.in_group(EnvironmentGroup::Project(project))
    }

    #[must_use]
    pub fn project_of(&self, deployment: DeploymentId) -> Option<&str> {
        self.project_of_environment(self.deployments.get(&deployment)?.environment)
    }

    #[must_use]
    pub fn project_of_environment(&self, environment: EnvironmentId) -> Option<&str> {
        let project = self.environments.get(&environment)?.project;
        self.projects.get(&project).map(|project| project.name.as_str())
    }

    /// Returns the environment's deployment that has started and not yet finished.
    #[must_use]
    pub fn active_deployment(&self, environment: EnvironmentId) -> Option<&Deployment> {
        self.open_deployments_of(environment).find(|d| d.phase.is_active())
    }

    /// Returns the deployment that is in its watch period, even if it has just been cancelled.
    #[must_use]
    pub fn watched_deployment(&self, environment: EnvironmentId) -> Option<&Deployment> {
        self.active_deployment(environment).filter(|d| d.phase == Phase::Watching)
    }

    /// Returns the newest deployment that has neither ended nor been cancelled.
    #[must_use]
    pub fn pending_deployment(&self, environment: EnvironmentId) -> Option<&Deployment> {
        self.open_deployments_of(environment).find(|d| !d.is_being_undone())
    }

    /// Mutable version of [`ClusterState::active_deployment`].
    pub(crate) fn active_deployment_mut(&mut self, environment: EnvironmentId) -> Option<&mut Deployment> {
        let id = self.active_deployment(environment)?.id;
        self.deployments.get_mut(&id)
    }

    #[must_use]
    pub fn queued_deployment(&self, environment: EnvironmentId) -> Option<&Deployment> {
        self.open_deployments_of(environment).find(|d| d.phase == Phase::Queued)
    }

    /// Returns an environment's deployments, newest first.
    pub fn deployments_of(&self, environment: EnvironmentId) -> impl Iterator<Item = &Deployment> {
        self.deployments.in_group(DeploymentGroup::ByEnvironment(environment)).rev()
    }

    /// Returns an environment's unfinished deployments, newest first.
    pub fn open_deployments_of(&self, environment: EnvironmentId) -> impl Iterator<Item = &Deployment> {
        self.deployments.in_group(DeploymentGroup::OpenByEnvironment(environment)).rev()
    }

    /// Returns all deployments that have started and not yet finished.
    pub fn active_deployments(&self) -> impl Iterator<Item = &Deployment> {
        self.deployments.in_group(DeploymentGroup::Open).filter(|d| d.phase.is_active())
    }

    /// Returns the deployment that took over from a failed or cancelled deployment, starting at the moment
    /// that one ended.
    #[must_use]
    pub fn successor_of(&self, deployment: &Deployment) -> Option<DeploymentId> {
        let ended_at = deployment.ended_at.filter(|_| deployment.cause.is_some())?;
        let later_deployments =
            self.deployments_of(deployment.environment).take_while(|d| d.id > deployment.id);
        let next = later_deployments.filter(|d| d.started_at.is_some()).last();
        next.filter(|d| d.started_at == Some(ended_at)).map(|d| d.id)
    }

    /// Returns the release with the most serving instances, or the environment's current release if none is
    /// serving.
    #[must_use]
    pub fn serving_release(&self, environment: &Environment) -> Option<ReleaseId> {
        let mut serving_counts = BTreeMap::<ReleaseId, usize>::new();
        for instance in self.instances_in(environment.id).filter(|i| i.is_serving()) {
            *serving_counts.entry(instance.release).or_default() += 1;
        }
        let most_served_release =
            serving_counts.iter().max_by_key(|(release, n)| (**n, Some(**release) == environment.current));
        most_served_release.map(|(release, _)| *release).or(environment.current)
    }

    /// Returns the release that users see as live. It becomes `environment.current` only after its watch period.
    #[must_use]
    pub fn live_release(&self, environment: &Environment) -> Option<&Release> {
        let watched = self.watched_deployment(environment.id).filter(|d| d.cancelled_by.is_none());
        self.release(watched.map(|d| d.to).or(environment.current))
    }

    /// Returns an environment's instances, excluding removed ones.
    pub fn instances_in(
        &self,
        environment: EnvironmentId,
    ) -> impl DoubleEndedIterator<Item = &Instance> + Clone {
        self.instances.in_group(InstanceGroup::Present(environment))
    }

    /// Returns all instances that have not been removed, grouped by environment.
    pub fn present_instances(&self) -> impl Iterator<Item = &Instance> {
        self.environments.keys().flat_map(|id| self.instances_in(*id))
    }

    /// Pairs each instance with its process spec, if known. The release is looked up only once for
    /// consecutive instances of the same release.
    pub(crate) fn with_process_specs<'a>(
        &'a self,
        instances: impl Iterator<Item = &'a Instance>,
    ) -> impl Iterator<Item = (&'a Instance, Option<&'a ProcessSpec>)> {
        let mut release: Option<&Release> = None;
        instances.map(move |instance| {
            if release.is_none_or(|cached| cached.id != instance.release) {
                release = self.releases.get(&instance.release);
            }
            (instance, release.and_then(|release| release.spec.processes.get(&instance.process)))
        })
    }

    /// Returns a node's instances, excluding removed ones.
    pub fn instances_on(&self, node: NodeId) -> impl DoubleEndedIterator<Item = &Instance> + Clone {
        self.instances.in_group(InstanceGroup::ByNode(node))
    }

    /// Returns the instances that a deployment created, including removed ones.
    pub fn instances_created_by(
        &self,
        deployment: DeploymentId,
    ) -> impl DoubleEndedIterator<Item = &Instance> + Clone {
        self.instances.in_group(InstanceGroup::ByDeployment(deployment))
    }

    /// Returns the instances of one process in an environment, including removed ones.
    pub fn instances_of<'a>(
        &'a self,
        environment: EnvironmentId,
        process: &'a str,
    ) -> impl Iterator<Item = &'a Instance> {
        self.instances
            .in_group(InstanceGroup::by_process(environment, process))
            .filter(move |i| i.process == process)
    }

    /// Returns the desired instance count of a process: the scale override if set, otherwise the release's
    /// count. Returns 0 if the release has no such process or the environment is stopped.
    #[must_use]
    pub fn desired_count(&self, environment: &Environment, spec: &Spec, process: &str) -> u32 {
        if environment.status.is_active() { environment.instance_count(spec, process) } else { 0 }
    }

    /// Returns the release, unless it has been pruned.
    #[must_use]
    pub fn release(&self, id: Option<ReleaseId>) -> Option<&Release> {
        self.releases.get(&id?)
    }

    #[must_use]
    pub fn verdict(&self, release: ReleaseId) -> Verdict {
        self.releases.get(&release).map(|release| release.verdict).unwrap_or_default()
    }

    /// Returns whether to send notifications when an environment is down or blocked. This is false for
    /// previews, and for managed databases, which have their own notifications.
    #[must_use]
    pub fn reports_problems_of(&self, environment: &Environment) -> bool {
        matches!(Workload::of(self, environment), Workload::Application)
    }

    /// Whether an instance of the release has ever been added to the routing tables.
    pub(crate) fn has_served(&self, release: &Release) -> bool {
        let mut instances = self.instances.in_group(InstanceGroup::ByEnvironment(release.environment));
        instances.any(|i| i.release == release.id && i.admitted.is_some())
    }

    /// Returns the finished deployment that rolled out `release`. If an automatic rollback created `release`
    /// as a copy of an older release, a deployment of that older release also matches.
    #[must_use]
    pub fn deployment_of(&self, release: &Release) -> Option<&Deployment> {
        let deployments = self.deployments_of(release.environment).filter(|d| d.phase.is_terminal());
        let matches = deployments.filter(|d| d.to == release.id || Some(d.to) == release.copy_of);
        matches.min_by_key(|d| !d.took_effect())
    }

    /// Returns the release that was chosen, if a rollback has made `release` as a copy of it.
    #[must_use]
    pub fn chosen_release(&self, release: ReleaseId) -> Option<ReleaseId> {
        let original = |id: &ReleaseId| {
            let copy = self.releases.get(id)?;
            let made_by = self.deployments_of(copy.environment).filter(|d| d.to == *id && d.runs_copy).last();
            let chosen = made_by.and_then(|d| match d.kind {
                DeploymentKind::Rollback { target } => Some(self.deployments.get(&target)?.to),
                DeploymentKind::Deploy => None,
            });
            copy.copy_of.or(chosen).filter(|original| original < id)
        };
        std::iter::successors(original(&release), original).last()
    }

    /// Returns a node's name, or its ID if the node is unknown.
    #[must_use]
    pub fn node_name(&self, id: NodeId) -> String {
        let name = self.nodes.get(&id).map(|node| &node.name);
        name.or_else(|| self.removed_nodes.get(&id)).map_or_else(|| id.to_string(), Clone::clone)
    }

    pub fn up_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|n| n.status == NodeStatus::Up)
    }

    /// Returns the nodes that are up and not draining.
    pub fn non_draining_nodes(&self) -> impl Iterator<Item = &Node> {
        self.nodes.values().filter(|n| n.is_up_and_not_draining())
    }

    /// Returns the deployments that an environment can roll back to, newest first. These are the successful
    /// deployments. While the current release is failing, deployments of its fallback releases also qualify,
    /// even if they were rolled back.
    ///
    /// The deployment's release must still exist and differ from the current release. It must support the
    /// database's schema version, and its artifact must be stored on a node that is up.
    pub fn rollback_targets<'a>(
        &'a self,
        environment: &'a Environment,
    ) -> impl Iterator<Item = DeploymentId> + use<'a> {
        self.deployments_of(environment.id).filter(|d| self.is_rollback_target(environment, d)).map(|d| d.id)
    }

    /// Returns whether a deployment is one of the environment's [`ClusterState::rollback_targets`].
    #[must_use]
    pub fn is_rollback_target(&self, environment: &Environment, deployment: &Deployment) -> bool {
        let is_alternative = deployment.phase.is_terminal()
            && self.verdict(deployment.to) != Verdict::CannotStart
            && environment.current.is_some_and(|current| self.verdict(current).is_bad())
            && environment.probation.as_ref().is_some_and(|p| p.alternatives.contains(&deployment.to));
        (deployment.took_effect() || is_alternative)
            && Some(deployment.to) != environment.current
            && self.can_start(deployment.to)
            && self
                .releases
                .get(&deployment.to)
                .is_some_and(|r| crate::rollout::schema::is_compatible(environment, r))
    }

    /// Returns whether the release's artifact is lost: no remaining node stores it or has run it. This can
    /// happen after a cluster recovery.
    #[must_use]
    pub fn has_lost_artifact(&self, id: ReleaseId) -> bool {
        let Some((release, artifact)) = self.releases.get(&id).and_then(|r| Some((r, r.artifact.as_ref()?)))
        else {
            return false;
        };
        let mut instances = self.instances_in(release.environment);
        self.nodes.values().all(|node| !node.artifacts.contains(&artifact.digest))
            && !instances.any(|i| i.release == id && i.was_ready && self.nodes.contains_key(&i.node))
    }

    /// Returns whether the release's artifact is stored on a node that is up.
    #[must_use]
    pub fn can_start(&self, release: ReleaseId) -> bool {
        let artifact = self.releases.get(&release).and_then(|r| r.artifact.as_ref());
        artifact.is_some_and(|artifact| self.up_nodes().any(|n| n.artifacts.contains(&artifact.digest)))
    }
}
