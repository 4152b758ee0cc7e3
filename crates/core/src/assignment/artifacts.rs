//! Which artifacts one node has to store.

use std::collections::{BTreeMap, BTreeSet};

use super::ArtifactWork;
use crate::kept::{Kept, artifact};
use crate::model::{
    ClusterState, Deployment, EnvironmentId, Instance, NodeId, NodeStatus, Phase, RELEASE_PROCESS, Release,
    ReleaseId,
};
use crate::retention::is_keeper;

/// What the artifacts of an assignment were chosen by.
#[derive(Clone, Debug, Default)]
pub(super) struct Storing {
    kept: Kept,
    /// The nodes, and whether each is being emptied.
    nodes: Vec<(NodeId, NodeStatus, bool)>,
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
        let before = std::mem::replace(self, Self { kept: state.kept(), nodes });
        let kept = &self.kept;
        let mut digests = BTreeSet::new();
        if let Some(changed) = changed.filter(|_| before.nodes == self.nodes) {
            digests.extend(kept.unlike(&before.kept));
            digests.extend(changed.iter().flat_map(|id| kept.needed_by(*id)));
        } else {
            wanted.clear();
            // Others copy it where it is missing, and nobody but its holders does where it is not.
            let own = state.nodes.get(&node).into_iter().flat_map(|n| n.artifacts.iter());
            digests.extend(own.map(String::as_str).chain(kept.few()));
            let used =
                state.instances_on(node).map(|i| i.release).chain(state.live_deployments().map(|d| d.to));
            digests.extend(used.filter_map(|id| artifact(state.releases.get(&id)?)).map(|a| &*a.digest));
        }
        for digest in digests {
            match work(state, node, kept, digest) {
                Some(work) => _ = wanted.insert(digest.to_owned(), work),
                None => _ = wanted.remove(digest),
            }
        }
    }
}

/// `None`: the node need not store it.
fn work(state: &ClusterState, node: NodeId, kept: &Kept, digest: &str) -> Option<ArtifactWork> {
    let releases = || kept.needing(digest).rev().filter_map(|id| state.releases.get(&id));
    let artifact = artifact(releases().next()?)?;
    let mut holders = kept.holders(digest);
    let next = releases().find_map(|release| next(state, node, release));
    if next.is_none() && !is_keeper(state, &holders, node) && !releases().any(|r| is_used(state, node, r)) {
        return None;
    }
    let reported = holders.contains(&node);
    holders.retain(|id| *id != node);
    // Nodes that need it at the same time begin with different ones.
    let first = usize::try_from(node.0).unwrap_or_default() % holders.len().max(1);
    holders.rotate_left(first);
    Some(ArtifactWork { artifact: artifact.clone(), holders, reported, next })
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
