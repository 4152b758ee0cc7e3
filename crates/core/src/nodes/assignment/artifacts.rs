//! Selects the artifacts that one node must store.

use std::collections::{BTreeMap, BTreeSet};

use super::{ArtifactTask, IncomingImage};
use crate::model::{
    Artifact, ArtifactKind, ClusterState, Deployment, DeploymentId, EnvironmentId, Instance, NodeId,
    NodeStatus, Phase, Release, ReleaseId, TaskKind,
};
use crate::nodes::retained::{RetainedIndex, artifact};
use crate::nodes::retention::should_store;
use crate::volumes;

/// Caches the inputs of the previous artifact selection, so that the next selection can be incremental.
#[derive(Clone, Debug, Default)]
pub(super) struct ArtifactSelector {
    retained: RetainedIndex,
    /// Each node, its status, and whether it is draining.
    nodes: Vec<(NodeId, NodeStatus, bool)>,
    /// Each environment's asset archives. Every node stores all archives.
    archives: BTreeMap<EnvironmentId, BTreeSet<Artifact>>,
    /// The asset archives, indexed by digest. Several environments can have identical archives.
    archives_by_digest: BTreeMap<String, BTreeMap<EnvironmentId, Artifact>>,
}

impl ArtifactSelector {
    /// Updates `tasks`, the artifacts that the node must store. `changed_envs` lists the environments that
    /// changed since the last call, if known.
    pub(super) fn update(
        &mut self,
        tasks: &mut BTreeMap<String, ArtifactTask>,
        (state, node): (&ClusterState, NodeId),
        changed_envs: Option<&BTreeSet<EnvironmentId>>,
    ) {
        let nodes = state.nodes.values().map(|n| (n.id, n.status, n.draining)).collect();
        let nodes_unchanged = std::mem::replace(&mut self.nodes, nodes) == self.nodes;
        let previous_index = std::mem::replace(&mut self.retained, state.retained_index());
        let archives = self.update_archives(state, changed_envs);
        let retained_index = &self.retained;
        let mut digests = BTreeSet::new();
        if let Some(changed_envs) = changed_envs.filter(|_| nodes_unchanged) {
            digests.extend(archives.iter().map(String::as_str));
            digests.extend(retained_index.diff(&previous_index));
            digests.extend(changed_envs.iter().flat_map(|id| retained_index.digests_needed_by(*id)));
        } else {
            tasks.clear();
            digests.extend(self.archives_by_digest.keys().map(String::as_str));
            // Check only local and under-replicated artifacts, because a node never fetches an artifact that
            // already has enough copies.
            let local_digests = state.nodes.get(&node).into_iter().flat_map(|n| n.artifacts.iter());
            digests.extend(local_digests.map(String::as_str).chain(retained_index.under_replicated()));
            let used_releases =
                state.instances_on(node).map(|i| i.release).chain(state.active_deployments().map(|d| d.to));
            let arriving_releases =
                volumes::tasks(state).filter_map(|(set, _)| state.environments.get(&set.id)?.current);
            let used_releases = used_releases.chain(arriving_releases);
            digests.extend(
                used_releases.filter_map(|id| artifact(state.releases.get(&id)?)).map(|a| &*a.digest),
            );
        }
        for digest in digests {
            let archive = || {
                self.archives_by_digest.get(digest)?.values().next().map(|file| ArtifactTask {
                    is_archive: true,
                    ..fetch_task(retained_index, node, file, None)
                })
            };
            match artifact_task(state, node, retained_index, digest).or_else(archive) {
                Some(task) => _ = tasks.insert(digest.to_owned(), task),
                None => _ = tasks.remove(digest),
            }
        }
    }

    /// Updates the cached archives and returns the digests of those that were added or removed.
    fn update_archives(
        &mut self,
        state: &ClusterState,
        changed_envs: Option<&BTreeSet<EnvironmentId>>,
    ) -> Vec<String> {
        let all_ids = || state.environments.keys().chain(self.archives.keys()).copied().collect();
        let mut digests = Vec::new();
        for id in changed_envs.cloned().unwrap_or_else(all_ids) {
            let archives = state.environments.get(&id).into_iter().flat_map(|e| e.archives.values());
            let new_archives: BTreeSet<_> =
                archives.filter_map(|a| Some(a.stored()?.artifact.clone())).collect();
            let old_archives = self.archives.remove(&id).unwrap_or_default();
            for file in old_archives.symmetric_difference(&new_archives) {
                let environments = self.archives_by_digest.entry(file.digest.clone()).or_default();
                if environments.remove(&id).is_none() {
                    environments.insert(id, file.clone());
                } else if environments.is_empty() {
                    self.archives_by_digest.remove(&file.digest);
                }
                digests.push(file.digest.clone());
            }
            if !new_archives.is_empty() {
                self.archives.insert(id, new_archives);
            }
        }
        digests
    }
}

/// Returns `None` if the node does not need to store the artifact.
fn artifact_task(
    state: &ClusterState,
    node: NodeId,
    retained: &RetainedIndex,
    digest: &str,
) -> Option<ArtifactTask> {
    let releases = || retained.releases_using(digest).rev().filter_map(|id| state.releases.get(&id));
    let artifact = artifact(releases().next()?)?;
    let replica_nodes = retained.nodes_storing(digest);
    let upcoming_id = releases().find_map(|release| upcoming_release(state, node, release));
    if upcoming_id.is_none()
        && !should_store(state, &replica_nodes, node)
        && !releases().any(|r| is_used_on_node(state, node, r))
    {
        return None;
    }
    Some(fetch_task(retained, node, artifact, upcoming_id))
}

fn fetch_task(
    retained: &RetainedIndex,
    node: NodeId,
    artifact: &Artifact,
    upcoming_release: Option<ReleaseId>,
) -> ArtifactTask {
    let mut source_nodes = retained.nodes_storing(&artifact.digest);
    let reported = source_nodes.contains(&node);
    source_nodes.retain(|id| *id != node);
    // Spread the load: each fetching node tries the source nodes in a different order.
    let offset = usize::try_from(node.0).unwrap_or_default() % source_nodes.len().max(1);
    source_nodes.rotate_left(offset);
    ArtifactTask { artifact: artifact.clone(), source_nodes, reported, upcoming_release, is_archive: false }
}

/// Whether a release runs on `node` or is being built on it.
fn is_used_on_node(state: &ClusterState, node: NodeId, release: &Release) -> bool {
    let runs_here = |i: &Instance| i.node == node && i.release == release.id && i.occupies_node();
    state.instances_in(release.environment).any(runs_here)
        || release.artifact.is_none()
            && deployment_for_release(state, release).is_some_and(|d| d.builder == Some(node))
}

/// Returns the release's id if the release is about to replace instances on `node`. The node prefetches the
/// artifact so that the new instances can start without delay.
fn upcoming_release(state: &ClusterState, node: NodeId, release: &Release) -> Option<ReleaseId> {
    let receives_volumes = volumes::task(state, release.environment)
        .is_some_and(|task| task.kind != TaskKind::Backup && task.target == node);
    if receives_volumes && state.environments.get(&release.environment)?.current == Some(release.id) {
        return Some(release.id);
    }
    let is_upcoming = matches!(
        deployment_for_release(state, release)?.phase,
        Phase::Building | Phase::Releasing | Phase::Stepping
    ) && release.artifact.is_some()
        && runs_environment(state, node, release.environment);
    is_upcoming.then_some(release.id)
}

fn runs_environment(state: &ClusterState, node: NodeId, environment: EnvironmentId) -> bool {
    state.instances_in(environment).any(|i| i.node == node && i.occupies_node() && !i.is_one_off())
}

/// Returns the unstored images that `node` will fetch once they are stored, to run them or to keep the second copy.
pub(super) fn incoming_images(state: &ClusterState, node: NodeId) -> BTreeMap<DeploymentId, IncomingImage> {
    let incoming_image = |deployment: &Deployment| {
        let ArtifactKind::Image { id, .. } = &deployment.unstored_image.as_ref()?.kind else { return None };
        let builder = deployment.builder.filter(|builder| *builder != node)?;
        let is_needed =
            runs_environment(state, node, deployment.environment) || should_store(state, &[builder], node);
        (is_needed && deployment.phase == Phase::Building)
            .then(|| (deployment.id, IncomingImage { builder, id: id.clone() }))
    };
    state.active_deployments().filter_map(incoming_image).collect()
}

fn deployment_for_release<'a>(state: &'a ClusterState, release: &Release) -> Option<&'a Deployment> {
    state.active_deployment(release.environment).filter(|d| d.to == release.id)
}
