//! Which artifacts one node has to store.

use std::collections::{BTreeMap, BTreeSet};

use super::ArtifactWork;
use crate::kept::{Kept, artifact};
use crate::model::{
    Artifact, ClusterState, Deployment, EnvironmentId, Instance, NodeId, NodeStatus, Phase, RELEASE_PROCESS,
    Release, ReleaseId,
};
use crate::retention::is_keeper;

/// What the artifacts of an assignment were chosen by.
#[derive(Clone, Debug, Default)]
pub(super) struct Storing {
    kept: Kept,
    /// The nodes, and whether each is being emptied.
    nodes: Vec<(NodeId, NodeStatus, bool)>,
    /// The asset archives of each environment, which every node stores.
    archives: BTreeMap<EnvironmentId, BTreeSet<Artifact>>,
    /// The same by digest. Environments can have identical archives.
    archived: BTreeMap<String, BTreeMap<EnvironmentId, Artifact>>,
}

impl Storing {
    /// Brings what a node has to store up to date. `changed`: the environments that have changed since the last call, where
    /// that is known.
    pub(super) fn update(
        &mut self,
        wanted: &mut BTreeMap<String, ArtifactWork>,
        (state, node): (&ClusterState, NodeId),
        changed: Option<&BTreeSet<EnvironmentId>>,
    ) {
        let nodes = state.nodes.values().map(|n| (n.id, n.status, n.draining)).collect();
        let same_nodes = std::mem::replace(&mut self.nodes, nodes) == self.nodes;
        let before = std::mem::replace(&mut self.kept, state.kept());
        let archives = self.note_archives(state, changed);
        let kept = &self.kept;
        let mut digests = BTreeSet::new();
        if let Some(changed) = changed.filter(|_| same_nodes) {
            digests.extend(archives.iter().map(String::as_str));
            digests.extend(kept.unlike(&before));
            digests.extend(changed.iter().flat_map(|id| kept.needed_by(*id)));
        } else {
            wanted.clear();
            digests.extend(self.archived.keys().map(String::as_str));
            // Others copy it where it is missing, and nobody but its holders does where it is not.
            let own = state.nodes.get(&node).into_iter().flat_map(|n| n.artifacts.iter());
            digests.extend(own.map(String::as_str).chain(kept.few()));
            let used =
                state.instances_on(node).map(|i| i.release).chain(state.live_deployments().map(|d| d.to));
            digests.extend(used.filter_map(|id| artifact(state.releases.get(&id)?)).map(|a| &*a.digest));
        }
        for digest in digests {
            let archive = || {
                self.archived
                    .get(digest)?
                    .values()
                    .next()
                    .map(|file| ArtifactWork { is_archive: true, ..copy(kept, node, file, None) })
            };
            match work(state, node, kept, digest).or_else(archive) {
                Some(work) => _ = wanted.insert(digest.to_owned(), work),
                None => _ = wanted.remove(digest),
            }
        }
    }

    /// Returns the digests of archives that were added or removed.
    fn note_archives(
        &mut self,
        state: &ClusterState,
        changed: Option<&BTreeSet<EnvironmentId>>,
    ) -> Vec<String> {
        let all = || state.environments.keys().chain(self.archives.keys()).copied().collect();
        let mut digests = Vec::new();
        for id in changed.cloned().unwrap_or_else(all) {
            let archives = state.environments.get(&id).into_iter().flat_map(|e| e.archives.values());
            let now: BTreeSet<_> = archives.filter_map(|a| Some(a.stored()?.artifact.clone())).collect();
            let before = self.archives.remove(&id).unwrap_or_default();
            for file in before.symmetric_difference(&now) {
                let users = self.archived.entry(file.digest.clone()).or_default();
                if users.remove(&id).is_none() {
                    users.insert(id, file.clone());
                } else if users.is_empty() {
                    self.archived.remove(&file.digest);
                }
                digests.push(file.digest.clone());
            }
            if !now.is_empty() {
                self.archives.insert(id, now);
            }
        }
        digests
    }
}

/// `None`: the node need not store it.
fn work(state: &ClusterState, node: NodeId, kept: &Kept, digest: &str) -> Option<ArtifactWork> {
    let releases = || kept.needing(digest).rev().filter_map(|id| state.releases.get(&id));
    let artifact = artifact(releases().next()?)?;
    let holders = kept.holders(digest);
    let next = releases().find_map(|release| next(state, node, release));
    if next.is_none() && !is_keeper(state, &holders, node) && !releases().any(|r| is_used(state, node, r)) {
        return None;
    }
    Some(copy(kept, node, artifact, next))
}

/// How a node gets its copy of an artifact.
fn copy(kept: &Kept, node: NodeId, artifact: &Artifact, next: Option<ReleaseId>) -> ArtifactWork {
    let mut holders = kept.holders(&artifact.digest);
    let reported = holders.contains(&node);
    holders.retain(|id| *id != node);
    // Nodes that need it at the same time begin with different ones.
    let first = usize::try_from(node.0).unwrap_or_default() % holders.len().max(1);
    holders.rotate_left(first);
    ArtifactWork { artifact: artifact.clone(), holders, reported, next, is_archive: false }
}

/// Whether a release runs on a node, or is built there.
fn is_used(state: &ClusterState, node: NodeId, release: &Release) -> bool {
    let runs_here = |i: &Instance| i.node == node && i.release == release.id && i.occupies();
    state.instances_in(release.environment).any(runs_here)
        || release.artifact.is_none()
            && deployment_to(state, release).is_some_and(|d| d.builder == Some(node))
}

/// The release, where it is about to take the place of what runs on a node. A node that has its artifact when its turn comes
/// starts at once.
fn next(state: &ClusterState, node: NodeId, release: &Release) -> Option<ReleaseId> {
    let runs_here = |i: &Instance| i.node == node && i.occupies() && i.process != RELEASE_PROCESS;
    let is_next = matches!(deployment_to(state, release)?.phase, Phase::Releasing | Phase::Stepping)
        && release.artifact.is_some()
        && state.instances_in(release.environment).any(runs_here);
    is_next.then_some(release.id)
}

fn deployment_to<'a>(state: &'a ClusterState, release: &Release) -> Option<&'a Deployment> {
    state.live(release.environment).filter(|d| d.to == release.id)
}
