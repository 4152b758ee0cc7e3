//! Decides whether a node can run a workload. Placement, admission, drains, volumes and databases all use
//! this check.

use std::collections::BTreeMap;

use crate::model::{Artifact, ArtifactKind, ClusterState, Node, NodeStatus, Release, RuntimeKind, Spec};

/// Returns the nodes on which an instance of a release could start now.
pub fn nodes_for<'a>(state: &'a ClusterState, release: &'a Release) -> impl Iterator<Item = &'a Node> {
    let requirements = Requirements::of_release(state, release);
    state.nodes.values().filter(move |node| requirements.fits(node, Purpose::Start))
}

/// The requirements that a node must meet to run a workload.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Requirements<'a> {
    pub(crate) runtime: RuntimeKind,
    pub(crate) labels: Option<&'a BTreeMap<String, String>>,
    /// The image, which decides the required CPU architecture. With `None`, any architecture fits.
    pub(crate) artifact: Option<&'a Artifact>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// An instance starts now.
    Start,
    /// An instance starts now and can run on no other node, so a cordon is ignored.
    Pinned,
    /// An instance may start later, so temporary conditions of the node, such as a cordon, are ignored.
    Later,
}

/// The reason why a node cannot run a workload. `Runtime`, `Labels` and `Architecture` are declared in the
/// order in which they are checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Unfit<'a> {
    Lost,
    Cordoned,
    Degraded(&'a str),
    Runtime(RuntimeKind),
    Labels,
    Architecture,
}

impl<'a> Requirements<'a> {
    pub(crate) const CONTAINER: Self = Self { runtime: RuntimeKind::Docker, labels: None, artifact: None };

    /// Returns the requirements of a release that has not been built yet.
    pub(crate) fn of_spec(runtime: RuntimeKind, spec: &'a Spec) -> Self {
        Self { runtime, labels: Some(&spec.placement.required_labels), artifact: None }
    }

    pub(crate) fn of_release(state: &ClusterState, release: &'a Release) -> Self {
        let unbuilt = Self::of_spec(release.source.runtime(), &release.spec);
        let built = Self { artifact: release.artifact.as_ref(), ..unbuilt };
        // Assume that a bundle needs x86-64, because it does not state its architecture. If no suitable node
        // has that architecture, accept any.
        let is_bundle = built.artifact.is_some_and(|artifact| artifact.kind == ArtifactKind::Bundle);
        if is_bundle && !state.nodes.values().any(|node| built.fits(node, Purpose::Later)) {
            unbuilt
        } else {
            built
        }
    }

    pub(crate) fn fits(self, node: &Node, purpose: Purpose) -> bool {
        self.check(node, purpose).is_ok()
    }

    pub(crate) fn check(self, node: &Node, purpose: Purpose) -> Result<(), Unfit<'_>> {
        let is_now = purpose != Purpose::Later;
        let has_label = |(name, value)| node.facts.labels.get::<String>(name) == Some(value);
        if is_now && node.status == NodeStatus::Lost {
            Err(Unfit::Lost)
        } else if purpose == Purpose::Start && node.cordoned {
            Err(Unfit::Cordoned)
        } else if is_now && let Some(problem) = &node.facts.problem {
            Err(Unfit::Degraded(problem))
        } else if !node.can_run(self.runtime) {
            Err(Unfit::Runtime(self.runtime))
        } else if !self.labels.into_iter().flatten().all(has_label) {
            Err(Unfit::Labels)
        } else if self.artifact.is_some_and(|artifact| !node.matches_arch(artifact)) {
            Err(Unfit::Architecture)
        } else {
            Ok(())
        }
    }
}

impl Unfit<'_> {
    /// Returns a phrase that follows the node's name, such as "is cordoned".
    pub(crate) fn describe(self) -> String {
        match self {
            Self::Lost => "is lost",
            Self::Cordoned => "is cordoned",
            Self::Degraded(problem) => return format!("is degraded ({problem})"),
            Self::Runtime(RuntimeKind::Docker) => "does not run containers",
            Self::Runtime(RuntimeKind::Process) => "does not run local processes",
            Self::Labels => "lacks the labels in `placement.require`",
            Self::Architecture => "has another CPU architecture than the image",
        }
        .to_owned()
    }
}
