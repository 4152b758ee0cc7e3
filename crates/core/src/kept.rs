//! The releases that stay, and who stores what they need: noted with each entry.
//!
//! Every change leads to the question what one node has to store. With a history there are far more releases than a
//! node stores, so nobody may look at all of them each time.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::model::{Artifact, ClusterState, EnvironmentId, Node, NodeId, Release, ReleaseId, SharedMap};
use crate::retention::COPIES;

/// The name of an artifact: the SHA-256 of its content.
type Digest = Arc<str>;

/// A release, with the digest of what it needs where that is known.
type Needs = (ReleaseId, Option<Digest>);

/// The releases that stay, and who stores what they need. A copy is cheap.
#[derive(Clone, Debug, Default)]
pub(crate) struct Kept {
    releases: SharedMap<EnvironmentId, Arc<Vec<Needs>>>,
    /// Which of them need an artifact.
    needed: SharedMap<(Digest, ReleaseId), ()>,
    /// Which nodes store an artifact, whether it is needed or not.
    stored: SharedMap<(Digest, NodeId), ()>,
    /// Needed artifacts that fewer than [`COPIES`] nodes store which stay.
    few: SharedMap<Digest, ()>,
    nodes: SharedMap<NodeId, Holder>,
}

/// What decides on where copies are needed, as a node was when it was last looked at.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Holder {
    is_staying: bool,
    artifacts: Arc<BTreeSet<String>>,
}

impl Kept {
    /// Takes in what has changed since the last entry; all that there is, where nobody has looked before.
    pub(crate) fn renew(before: Option<Self>, state: &ClusterState) -> Self {
        let (environments, nodes): (BTreeSet<_>, Vec<_>) = match &before {
            Some(_) => (state.changed_environments(), state.nodes.changed().copied().collect()),
            None => (state.environments.keys().copied().collect(), state.nodes.keys().copied().collect()),
        };
        let mut kept = before.unwrap_or_default();
        let mut touched = BTreeSet::new();
        for environment in environments {
            kept.renew_releases(state, environment, &mut touched);
        }
        let mut is_any_other = false;
        for node in nodes {
            is_any_other |= kept.renew_node(node, state.nodes.get(&node), &mut touched);
        }
        if is_any_other {
            touched.extend(kept.needed.iter().map(|((digest, _), ())| Arc::clone(digest)));
        }
        for digest in touched {
            let is_staying = |id: &NodeId| state.nodes.get(id).is_some_and(Node::is_staying);
            let copies = kept.holders(&digest).into_iter().filter(is_staying).count();
            if kept.needs(&digest).is_some() && copies < COPIES {
                kept.few.insert(digest, ());
            } else {
                kept.few.remove(&digest);
            }
        }
        kept
    }

    fn renew_releases(
        &mut self,
        state: &ClusterState,
        environment: EnvironmentId,
        touched: &mut BTreeSet<Digest>,
    ) {
        let needs = |id: ReleaseId| {
            let artifact = state.releases.get(&id).and_then(artifact);
            (id, artifact.map(|artifact| Digest::from(artifact.digest.as_str())))
        };
        let now: Vec<Needs> = state.kept_releases_of(environment).into_iter().map(needs).collect();
        let before = self.releases.get(&environment).cloned().unwrap_or_default();
        if *before == now {
            return;
        }
        let only_in = |one: &[Needs], other: &[Needs]| {
            let own = one.iter().filter(|needs| !other.contains(needs));
            own.filter_map(|(id, digest)| Some((digest.clone()?, *id))).collect::<Vec<_>>()
        };
        for gone in only_in(&before, &now) {
            self.needed.remove(&gone);
            touched.insert(gone.0);
        }
        for new in only_in(&now, &before) {
            touched.insert(Arc::clone(&new.0));
            self.needed.insert(new, ());
        }
        if now.is_empty() {
            self.releases.remove(&environment);
        } else {
            self.releases.insert(environment, Arc::new(now));
        }
    }

    /// Answers whether from now on other nodes count as those that stay.
    fn renew_node(&mut self, id: NodeId, node: Option<&Node>, touched: &mut BTreeSet<Digest>) -> bool {
        let holder =
            |node: &Node| Holder { is_staying: node.is_staying(), artifacts: Arc::clone(&node.artifacts) };
        let now = node.map(holder).unwrap_or_default();
        let before = self.nodes.get(&id).cloned().unwrap_or_default();
        if now == before {
            return false;
        }
        for gone in before.artifacts.difference(&now.artifacts) {
            let digest = Digest::from(gone.as_str());
            self.stored.remove(&(Arc::clone(&digest), id));
            touched.insert(digest);
        }
        for new in now.artifacts.difference(&before.artifacts) {
            let digest = Digest::from(new.as_str());
            self.stored.insert((Arc::clone(&digest), id), ());
            touched.insert(digest);
        }
        let is_other = now.is_staying != before.is_staying;
        if node.is_some() {
            self.nodes.insert(id, now);
        } else {
            self.nodes.remove(&id);
        }
        is_other
    }

    /// The releases that stay, by environment.
    pub(crate) fn releases(&self) -> impl Iterator<Item = ReleaseId> {
        self.releases.iter().flat_map(|(_, releases)| releases.iter().map(|(id, _)| *id))
    }

    /// The releases that need an artifact, of those that stay; the newest comes last.
    pub(crate) fn needing(&self, digest: &str) -> impl DoubleEndedIterator<Item = ReleaseId> {
        let needed = self.needed.range(|(known, _)| **known < *digest, |(known, _)| **known > *digest);
        needed.map(|((_, release), ())| *release)
    }

    /// The newest of them.
    pub(crate) fn needs(&self, digest: &str) -> Option<ReleaseId> {
        self.needing(digest).next_back()
    }

    /// The nodes that store an artifact, in their order.
    pub(crate) fn holders(&self, digest: &str) -> Vec<NodeId> {
        let stored = self.stored.range(|(known, _)| **known < *digest, |(known, _)| **known > *digest);
        stored.map(|((_, node), ())| *node).collect()
    }

    /// The artifacts that the releases of an environment need.
    pub(crate) fn needed_by(&self, environment: EnvironmentId) -> impl Iterator<Item = &str> {
        let releases = self.releases.get(&environment).into_iter().flat_map(|releases| releases.iter());
        releases.filter_map(|(_, digest)| digest.as_deref())
    }

    /// The artifacts that other releases need, or other nodes store, than at another time.
    pub(crate) fn unlike<'a>(&'a self, other: &'a Self) -> impl Iterator<Item = &'a str> {
        let needed = self.needed.unlike(&other.needed, PartialEq::eq).into_iter();
        let stored = self.stored.unlike(&other.stored, PartialEq::eq).into_iter();
        needed.map(|((digest, _), ())| &**digest).chain(stored.map(|((digest, _), ())| &**digest))
    }

    /// Needed artifacts of which there are too few copies.
    pub(crate) fn few(&self) -> impl Iterator<Item = &str> {
        self.few.iter().map(|(digest, ())| &**digest)
    }
}

/// What has to be stored so that a release can run. Until its image is made, that is its source.
pub(crate) fn artifact(release: &Release) -> Option<&Artifact> {
    release.artifact.as_ref().or(release.source.stored())
}
