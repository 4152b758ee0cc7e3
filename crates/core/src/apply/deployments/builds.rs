//! Applies the start, progress and result of image builds.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::{ApplyContext, invalid, not_found};
use crate::command::Rejection;
use crate::derived;
use crate::model::{
    Artifact, ArtifactKind, Cause, ClusterState, DEFAULT_ARCH, Deployment, DeploymentId, Environment,
    EventGroup, EventKind, NodeId, Phase, Reason, Release, Source, Spec,
};
use crate::nodes::builds::{competing_builds, must_yield_to};
use crate::nodes::eligibility::{Purpose, Requirements};

/// Maximum number of build attempts that each get the full build timeout. A build is retried when its node
/// fails. Without this limit, a build that crashes its nodes would never time out.
const MAX_FULL_ATTEMPTS: usize = 3;

/// Returns whether `node` is currently building the deployment's image.
fn is_builder(deployment: &Deployment, node: NodeId) -> bool {
    deployment.phase == Phase::Building && deployment.builder == Some(node)
}

/// Returns a stored image that the environment has already built from the same source and inputs as `release`.
pub(in crate::apply) fn reusable_image(state: &ClusterState, release: &Release) -> Option<Artifact> {
    let Source::Build { options, .. } = &release.source else { return None };
    let releases = || state.releases.in_group(release.environment);
    let built = releases().rev().find(|r| r.source == release.source && r.artifact.is_some())?;
    let has_same_inputs = |other: &Release| {
        let arguments = [release, other].into_iter().flat_map(|r| derived::build_argument_names(&r.spec));
        let has_same_value = |name: &str| release.value(name) == other.value(name);
        // Compare the placement rules too, because they select the nodes and thus the image's CPU
        // architecture.
        release.spec.placement == other.spec.placement
            && release.address_digest == other.address_digest
            && options.secrets.iter().chain(arguments).all(|name| {
                let template = release.spec.derived_variables.get(name);
                has_same_value(name)
                    && template == other.spec.derived_variables.get(name)
                    && template.is_none_or(|text| derived::referenced_names(text).all(has_same_value))
            })
    };
    // Compare the inputs of every release that uses the image. One release is not enough, because after a
    // rollback a release can have newer secrets than its image was built with.
    let is_reusable = !options.pull
        && state.can_start(built.id)
        && releases().filter(|r| r.artifact == built.artifact).all(has_same_inputs);
    built.artifact.clone().filter(|_| is_reusable)
}

/// Returns the release of the deployment whose image or bundle a new release takes.
pub(in crate::apply) fn build_to_take<'a>(
    state: &'a ClusterState,
    project: &str,
    id: DeploymentId,
    source: &Source,
) -> Result<&'a Release, Rejection> {
    let deployment = state.deployments.get(&id).filter(|_| state.project_of(id) == Some(project));
    let release = state.release(deployment.map(|d| d.to)).filter(|release| release.source == *source);
    let release = release.ok_or_else(|| not_found(format!("deployment {id} of {project}")))?;
    if !state.can_start(release.id) {
        return Err(invalid(format!(
            "no live node has the build of deployment {id} any more; deploy its commit from a checkout"
        )));
    }
    Ok(release)
}

/// Refuses a taken image if only nodes of another architecture meet the placement of `spec`.
pub(in crate::apply) fn check_architecture(
    state: &ClusterState,
    taken: &Release,
    spec: &Spec,
) -> Result<(), Rejection> {
    let Some(image) = taken.artifact.as_ref().filter(|image| image.kind != ArtifactKind::Bundle) else {
        return Ok(());
    };
    let requirements = Requirements::of_spec(taken.source.runtime(), spec);
    let mut nodes = state.nodes.values().filter(|node| requirements.fits(node, Purpose::Later)).peekable();
    if nodes.peek().is_none() || nodes.any(|node| node.matches_arch(image)) {
        return Ok(());
    }
    Err(invalid(format!(
        "the image is built for {}, unlike the nodes that `placement` allows here; deploy its commit from a checkout",
        image.architecture().unwrap_or(DEFAULT_ARCH)
    )))
}

/// Whether the environment has, or is building, another image from the same files as `taken`.
pub(in crate::apply) fn has_other_image(
    state: &ClusterState,
    environment: &Environment,
    taken: &Release,
) -> bool {
    let last_rebuild = state.last_rebuild(environment.id);
    state.releases.in_group(environment.id).any(|own| {
        matches!(own.source, Source::Build { .. })
            && own.source.uploaded_artifact() == taken.source.uploaded_artifact()
            && own.source.last_rebuild() == last_rebuild
            && own.artifact != taken.artifact
    })
}

impl ApplyContext<'_> {
    pub(in crate::apply) fn start_build(&mut self, id: DeploymentId, node: NodeId) {
        let node_exists = self.state.nodes.contains_key(&node);
        let events = self.state.events.in_group(EventGroup::ByDeployment(id));
        let attempts = events.filter(|event| matches!(event.kind, EventKind::Building { .. })).count();
        let timeout =
            self.state.deployments.get(&id).map_or(0, |d| self.phase_timeout(d.to, Phase::Building));
        let Some(deployment) =
            self.state.deployments.get_mut(&id).filter(|d| d.phase == Phase::Building && node_exists)
        else {
            return;
        };
        // Restart the deadline, so that the wait for a builder does not count as build time.
        if self.format.queues_builds() && (deployment.builder.is_none() || attempts < MAX_FULL_ATTEMPTS) {
            deployment.deadline = deployment.deadline.map(|_| self.state.clock.saturating_add(timeout));
        }
        deployment.builder = Some(node);
        let (environment, release) = (deployment.environment, deployment.to);
        // Discard any artifact from a previous builder, because that node is no longer available.
        if let Some(release) = self.state.releases.get_mut(&release) {
            release.artifact = None;
        }
        self.discard_unstored_image(id);
        self.emit(Some(id), Some(environment), EventKind::Building { node });
        if self.format.queues_builds() {
            self.postpone_builds(id, node);
        }
    }

    /// Interrupts the builds on `node` that have a lower priority than deployment `id`, and puts them back in
    /// the queue.
    fn postpone_builds(&mut self, id: DeploymentId, node: NodeId) -> Option<()> {
        let deployment = self.state.deployments.get(&id)?;
        let others = competing_builds(self.state, node, deployment)
            .filter(|other| must_yield_to(self.state, other, deployment));
        for (other, environment) in others.map(|d| (d.id, d.environment)).collect::<Vec<_>>() {
            self.state.deployments.get_mut(&other)?.builder = None;
            self.emit(Some(other), Some(environment), EventKind::BuildPostponed { node });
        }
        Some(())
    }

    pub(in crate::apply) fn record_unstored_image(
        &mut self,
        node: NodeId,
        id: DeploymentId,
        image: &Artifact,
    ) -> bool {
        let Some(deployment) = self.state.deployments.get(&id).filter(|d| is_builder(d, node)) else {
            return false;
        };
        let is_stored = self.state.releases.get(&deployment.to).is_none_or(|r| r.artifact.is_some());
        if is_stored || !image.is_unstored_image() || deployment.unstored_image.as_deref() == Some(image) {
            return false;
        }
        let environment = deployment.environment;
        // A builder that was interrupted builds again, and may get a different image.
        self.discard_unstored_image(id);
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.unstored_image = Some(Box::new(image.clone()));
        }
        self.record_timing(id, |timings, now| timings.built_at = Some(now));
        self.emit(Some(id), Some(environment), EventKind::Storing { node });
        true
    }

    /// Forgets the result of an earlier build attempt, the instances that started from it, and their assets.
    fn discard_unstored_image(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return };
        deployment.unstored_image = None;
        deployment.timings.built_at = None;
        let (environment, release) = (deployment.environment, deployment.to);
        let early_instances: Vec<_> =
            self.state.instances_created_by(id).filter(|i| i.release == release).map(|i| i.id).collect();
        if !early_instances.is_empty() {
            self.expire_archive(environment, release);
        }
        for instance in early_instances {
            self.stop(instance, &Some(Reason::ImageRebuilt { deployment: id }));
        }
    }

    pub(in crate::apply) fn record_build(
        &mut self,
        node: NodeId,
        id: DeploymentId,
        image: &Artifact,
    ) -> bool {
        let Some(deployment) = self.state.deployments.get(&id).filter(|d| is_builder(d, node)) else {
            return false;
        };
        let ArtifactKind::Image { id: image_id, .. } = &image.kind else { return false };
        let environment = deployment.environment;
        if !self.state.nodes.values().any(|node| node.matches_arch(image)) {
            let reason = arch_mismatch_message(self.state, image);
            let cause = Cause::Build { node, reason, log_tail: Vec::new(), out_of_memory: false };
            return self.record_build_failure(node, id, cause);
        }
        let Some(release) = self.state.releases.get_mut(&deployment.to).filter(|r| r.artifact.is_none())
        else {
            return false;
        };
        release.artifact = Some(image.clone());
        if let Some(builder) = self.state.nodes.get_mut(&node) {
            Arc::make_mut(&mut builder.artifacts).insert(image.digest.clone());
        }
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.unstored_image = None;
        }
        self.record_timing(id, |timings, now| _ = timings.built_at.get_or_insert(now));
        let event = EventKind::Built { node, id: image_id.clone(), bytes: image.size() };
        self.emit(Some(id), Some(environment), event);
        true
    }

    pub(in crate::apply) fn record_build_failure(
        &mut self,
        node: NodeId,
        id: DeploymentId,
        cause: Cause,
    ) -> bool {
        let deployment = self.state.deployments.get_mut(&id);
        let Some(deployment) = deployment.filter(|d| is_builder(d, node) && d.build_failure.is_none()) else {
            return false;
        };
        deployment.build_failure = Some(Box::new(cause));
        true
    }
}

/// Returns a user-facing message that explains why no node can run the image.
fn arch_mismatch_message(state: &ClusterState, image: &Artifact) -> String {
    let arch_or_default = |arch: Option<&str>| arch.unwrap_or(DEFAULT_ARCH).to_owned();
    let node_archs: BTreeSet<_> =
        state.nodes.values().map(|n| arch_or_default(n.facts.arch.as_deref())).collect();
    format!(
        "the image is built for {}, but the nodes run {}; rebuild the image for the nodes' architecture, or let a node build the image",
        arch_or_default(image.architecture()),
        node_archs.into_iter().collect::<Vec<_>>().join(" and "),
    )
}
