//! What stays stored: the releases to which a project can return, and the nodes that keep their artifacts.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::kept::Kept;
use crate::model::{ClusterState, EnvironmentId, InstanceId, Node, NodeId, NodeStatus, Release, ReleaseId};
use crate::plan::rest::Busy;

/// On how many nodes an artifact is kept, where there are so many.
pub const COPIES: usize = 2;

/// Live holders keep what they have up to [`COPIES`]; where there are fewer, the next live nodes copy it. One
/// that is being emptied keeps it until others have it. `stored`: all that have it.
pub(crate) fn is_keeper(state: &ClusterState, stored: &[NodeId], node: NodeId) -> bool {
    let is_staying = |id: &NodeId| state.nodes.get(id).is_some_and(Node::is_staying);
    let holders: Vec<NodeId> = stored.iter().copied().filter(is_staying).collect();
    if holders.iter().take(COPIES).any(|id| *id == node) {
        return true;
    }
    if holders.len() >= COPIES {
        return false;
    }
    let others = state.staying().map(|n| n.id).filter(|id| !holders.contains(id));
    if others.take(COPIES - holders.len()).any(|id| id == node) {
        return true;
    }
    let wanted = COPIES.min(state.staying().count());
    let is_up = |id: NodeId| state.nodes.get(&id).is_some_and(|n| n.status == NodeStatus::Up);
    holders.len() < wanted && stored.contains(&node) && is_up(node)
        || wanted == 0 && state.up().take(COPIES).any(|n| n.id == node)
}

/// What was found out about a state when its last entry was applied.
///
/// It follows from the rest of the state, so it is neither stored nor compared.
#[derive(Clone, Debug, Default)]
pub struct Noted {
    kept: Option<Kept>,
    /// The environments for which something may follow.
    busy: Option<Busy>,
    /// Gone instances without a remembered deployment.
    pub(crate) loose: Option<Arc<BTreeSet<InstanceId>>>,
}

impl PartialEq for Noted {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}

impl Eq for Noted {}

impl ClusterState {
    /// Releases that run, are being deployed, or are the last `keep` different ones that were deployed well.
    #[must_use]
    pub fn kept_releases(&self) -> Vec<ReleaseId> {
        self.kept().releases().collect()
    }

    /// What stays, and who stores what it needs.
    pub(crate) fn kept(&self) -> Kept {
        Kept::renew(self.noted.kept.clone(), self)
    }

    /// Those of [`ClusterState::kept_releases`] that belong to one environment.
    #[must_use]
    pub fn kept_releases_of(&self, environment: EnvironmentId) -> BTreeSet<ReleaseId> {
        let Some(current) = self.environments.get(&environment).map(|e| e.current) else {
            return BTreeSet::new();
        };
        let keep = self.release(current).map_or(1, |r| r.spec.rollback.keep as usize);
        let succeeded = self.deployments_of(environment).filter(|d| d.took_effect());
        let mut different = Vec::<&Release>::new();
        for release in succeeded.filter_map(|d| self.releases.get(&d.to)) {
            // What was deployed again takes nobody's place.
            if different.iter().any(|known| known.is_as(release)) {
                continue;
            }
            if different.len() == keep {
                break;
            }
            different.push(release);
        }
        let open = self.open_deployments_of(environment).flat_map(|d| d.from.into_iter().chain([d.to]));
        let running = self.instances_in(environment).filter(|i| i.occupies()).map(|i| i.release);
        different.iter().map(|r| r.id).chain(current).chain(open).chain(running).collect()
    }

    /// The environments of which this entry changed what decides on forgetting.
    pub(crate) fn changed_environments(&self) -> BTreeSet<EnvironmentId> {
        let deployments = self.deployments.changed().filter_map(|id| self.deployments.get(id));
        let releases = self.releases.changed().filter_map(|id| self.releases.get(id));
        let instances = self.instances.changed().filter_map(|id| self.instances.get(id));
        let own = deployments.map(|d| d.environment).chain(releases.map(|r| r.environment));
        own.chain(instances.map(|i| i.environment)).chain(self.environments.changed().copied()).collect()
    }

    /// The environments for which something may follow.
    pub(crate) fn busy(&self) -> Busy {
        Busy::renew(self.noted.busy.clone(), self)
    }

    /// Notes what follows from the state after an entry.
    pub(crate) fn note(&mut self) {
        let kept = self.noted.kept.take();
        self.noted.kept = Some(Kept::renew(kept, self));
        let busy = self.noted.busy.take();
        self.noted.busy = Some(Busy::renew(busy, self));
    }
}
