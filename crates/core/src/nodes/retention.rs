//! Retention rules: which releases stay available for rollback, and which nodes store their artifacts.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::retained::{ARTIFACT_REPLICAS, RetainedIndex};
use crate::model::{
    ClusterState, Deployment, DeploymentKind, EnvironmentId, InstanceId, Node, NodeId, NodeStatus, Release,
    ReleaseId,
};
use crate::plan::active::ActiveEnvironments;

/// Whether `node` should store an artifact. `stored_on` lists the nodes that currently store it.
///
/// The first [`ARTIFACT_REPLICAS`] live nodes in `stored_on` keep their copies. If there are too few copies,
/// other live nodes fetch the artifact. A draining node keeps its copy until enough other nodes have one.
pub(crate) fn should_store(state: &ClusterState, stored_on: &[NodeId], node: NodeId) -> bool {
    let is_available = |id: &NodeId| state.nodes.get(id).is_some_and(Node::is_up_and_not_draining);
    let replica_nodes: Vec<NodeId> = stored_on.iter().copied().filter(is_available).collect();
    if replica_nodes.iter().take(ARTIFACT_REPLICAS).any(|id| *id == node) {
        return true;
    }
    if replica_nodes.len() >= ARTIFACT_REPLICAS {
        return false;
    }
    let other_nodes = state.non_draining_nodes().map(|n| n.id).filter(|id| !replica_nodes.contains(id));
    if other_nodes.take(ARTIFACT_REPLICAS - replica_nodes.len()).any(|id| id == node) {
        return true;
    }
    let required_copies = ARTIFACT_REPLICAS.min(state.non_draining_nodes().count());
    let is_up = |id: NodeId| state.nodes.get(&id).is_some_and(|n| n.status == NodeStatus::Up);
    replica_nodes.len() < required_copies && stored_on.contains(&node) && is_up(node)
        || required_copies == 0 && state.up_nodes().take(ARTIFACT_REPLICAS).any(|n| n.id == node)
}

/// A cache of data derived from the cluster state after the last applied entry. Neither persisted nor
/// compared.
#[derive(Clone, Debug, Default)]
pub struct DerivedState {
    retained_index: Option<RetainedIndex>,
    /// The environments that need planning.
    active_environments: Option<ActiveEnvironments>,
    /// Removed instances whose deployment has been pruned.
    pub(crate) orphans: Option<Arc<BTreeSet<InstanceId>>>,
}

impl PartialEq for DerivedState {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for DerivedState {}

impl ClusterState {
    /// Returns the releases that are running or being deployed, plus the last `rollback.keep` distinct
    /// releases that each environment deployed successfully.
    #[must_use]
    pub fn retained_releases(&self) -> Vec<ReleaseId> {
        self.retained_index().releases().collect()
    }

    /// Returns the retained releases and the nodes that store their artifacts.
    pub(crate) fn retained_index(&self) -> RetainedIndex {
        RetainedIndex::update(self.derived.retained_index.clone(), self)
    }

    /// Returns the release that a deployment counts as when old releases are pruned. A rollback that keeps
    /// rotated secrets runs a copy of an older release, and counts as that older release. This way, repeated
    /// rollbacks do not use up the `rollback.keep` limit.
    pub(crate) fn retained_release(&self, deployment: &Deployment) -> ReleaseId {
        match deployment.kind {
            DeploymentKind::Rollback { target } if deployment.runs_copy => {
                self.deployments.get(&target).map_or(deployment.to, |target| target.to)
            }
            DeploymentKind::Rollback { .. } | DeploymentKind::Deploy => deployment.to,
        }
    }

    /// Returns the [`ClusterState::retained_releases`] of one environment.
    #[must_use]
    pub fn retained_releases_of(&self, environment: EnvironmentId) -> BTreeSet<ReleaseId> {
        let Some(current) = self.environments.get(&environment).map(|e| e.current) else {
            return BTreeSet::new();
        };
        let keep_count = self.release(current).map_or(1, |r| r.spec.rollback.keep as usize);
        let successful_deployments = self.deployments_of(environment).filter(|d| d.took_effect());
        let mut distinct_releases = Vec::<&Release>::new();
        for release in successful_deployments.filter_map(|d| self.releases.get(&self.retained_release(d))) {
            // A redeployed release does not count twice.
            if distinct_releases.iter().any(|other| other.is_equivalent(release)) {
                continue;
            }
            if distinct_releases.len() == keep_count {
                break;
            }
            distinct_releases.push(release);
        }
        let deploying_ids =
            self.open_deployments_of(environment).flat_map(|d| d.from.into_iter().chain([d.to]));
        let alternatives = self.environments.get(&environment).into_iter().flat_map(|e| e.alternatives());
        let running_ids = self.instances_in(environment).filter(|i| i.occupies_node()).map(|i| i.release);
        distinct_releases
            .iter()
            .map(|r| r.id)
            .chain(current)
            .chain(self.release(current).and_then(|release| release.copy_of))
            .chain(alternatives)
            .chain(deploying_ids)
            .chain(running_ids)
            .collect()
    }

    /// Returns the newest deployment that was built but never went live, unless a later deployment went live.
    /// A user may want to run commands in its release, or to retry it.
    #[must_use]
    pub fn failed_deployment(&self, environment: EnvironmentId) -> Option<&Deployment> {
        let is_built = |d: &Deployment| self.releases.get(&d.to).is_some_and(|r| r.artifact.is_some());
        let mut attempts = self.deployments_of(environment).take_while(|d| !d.took_effect());
        attempts.find(|d| d.phase.is_terminal() && d.started_at.is_some() && is_built(d))
    }

    /// Returns the environments that the current log entry changed, directly or through their deployments,
    /// releases or instances.
    pub(crate) fn changed_environments(&self) -> BTreeSet<EnvironmentId> {
        let deployments = self.deployments.changed().filter_map(|id| self.deployments.get(id));
        let releases = self.releases.changed().filter_map(|id| self.releases.get(id));
        let instances = self.instances.changed().filter_map(|id| self.instances.get(id));
        let ids = deployments.map(|d| d.environment).chain(releases.map(|r| r.environment));
        let ids = ids.chain(self.environments.changed().chain(self.volumes.changed()).copied());
        ids.chain(instances.map(|i| i.environment)).collect()
    }

    /// Returns the environments that need planning.
    pub(crate) fn active_environments(&self) -> ActiveEnvironments {
        ActiveEnvironments::update(self.derived.active_environments.clone(), self)
    }

    /// Updates the derived state after a log entry is applied.
    pub(crate) fn update_derived(&mut self) {
        let previous_index = self.derived.retained_index.take();
        self.derived.retained_index = Some(RetainedIndex::update(previous_index, self));
        let previous_envs = self.derived.active_environments.take();
        self.derived.active_environments = Some(ActiveEnvironments::update(previous_envs, self));
    }
}
