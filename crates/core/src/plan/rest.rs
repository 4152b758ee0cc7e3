//! Environments at rest: nearly all of them, nearly always. Nothing follows for them, so a plan looks at the others alone.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::rebalance;
use crate::acknowledged::served;
use crate::model::{ClusterState, Environment, EnvironmentId, Index, Instance, NodeId, Standing};
use crate::version;

/// What concerns all environments.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Nodes {
    /// The edges of all live nodes serve the table of this index or a newer one.
    served: Index,
    /// Nodes that instances leave.
    draining: BTreeSet<NodeId>,
    /// Nodes that take instances, each with the entry that last changed which.
    open: Vec<(NodeId, Index)>,
    /// The log format.
    version: u16,
}

/// What may follow for an environment.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Outlook {
    Anything,
    /// It is at rest, but is a preview that may fall asleep or expire, or has asset archives that expire.
    Ageing,
}

/// The environments for which something may follow: noted with each entry.
#[derive(Clone, Debug, Default)]
pub(crate) struct Busy {
    nodes: Nodes,
    environments: Arc<BTreeMap<EnvironmentId, Outlook>>,
}

impl Busy {
    /// Takes in what has changed since the last entry; all that there is, where nobody has looked before.
    pub(crate) fn renew(before: Option<Self>, state: &ClusterState) -> Self {
        let nodes = Nodes::of(state);
        // What was at rest stays so while no instance has to leave or has a better place, and no edge went back to an older table.
        let holds = |b: &Self| {
            (&b.nodes.draining, &b.nodes.open, b.nodes.version)
                == (&nodes.draining, &nodes.open, nodes.version)
                && b.nodes.served <= nodes.served
        };
        let before = before.filter(holds);
        let looked_at = match &before {
            Some(before) => {
                let mut changed = state.changed_environments();
                // Of the others, what is busy can only come to rest when edges serve a newer table.
                if before.nodes != nodes {
                    let busy =
                        before.environments.iter().filter(|(_, outlook)| **outlook == Outlook::Anything);
                    changed.extend(busy.map(|(id, _)| *id));
                }
                changed
            }
            None => state.environments.keys().copied().collect(),
        };
        let mut environments = before.map(|before| before.environments).unwrap_or_default();
        for id in looked_at {
            let outlook = state.environments.get(&id).and_then(|e| match is_at_rest(state, e, &nodes) {
                true => is_ageing(e).then_some(Outlook::Ageing),
                false => Some(Outlook::Anything),
            });
            match outlook {
                same if same.as_ref() == environments.get(&id) => {}
                Some(outlook) => _ = Arc::make_mut(&mut environments).insert(id, outlook),
                None => _ = Arc::make_mut(&mut environments).remove(&id),
            }
        }
        Self { nodes, environments }
    }

    /// In the order of their numbers.
    pub(super) fn environments(&self) -> &BTreeMap<EnvironmentId, Outlook> {
        &self.environments
    }
}

impl Nodes {
    fn of(state: &ClusterState) -> Self {
        let draining = state.nodes.values().filter(|n| n.draining || n.unreachable);
        let open = state.up().filter(|n| !n.cordoned && n.facts.trouble.is_none());
        Self {
            served: served(state),
            draining: draining.map(|n| n.id).collect(),
            open: open.map(|n| (n.id, n.stability.index)).collect(),
            version: version::current(state),
        }
    }

    fn serve(&self, instance: &Instance) -> bool {
        instance.serves()
            && !instance.rebalanced
            && instance.admitted.is_some_and(|index| index <= self.served)
            && !self.draining.contains(&instance.node)
    }
}

fn is_ageing(environment: &Environment) -> bool {
    environment.preview.is_some() || environment.archives.values().any(|archive| archive.expires_at.is_some())
}

/// Whether exactly the wanted instances of the current release serve everywhere, and nothing else is under way. Where that
/// is false, something may still follow or not.
fn is_at_rest(state: &ClusterState, environment: &Environment, nodes: &Nodes) -> bool {
    if matches!(environment.standing, Standing::Leaving { .. })
        || state.open_deployments_of(environment.id).next().is_some()
    {
        return false;
    }
    let mut instances = state.instances_in(environment.id);
    let Some(release) = state.release(environment.current).filter(|_| environment.standing.is_open()) else {
        return instances.next().is_none();
    };
    let mut serving = 0;
    for instance in instances.clone() {
        if instance.release != release.id || !nodes.serve(instance) {
            return false;
        }
        serving += 1;
    }
    let mut wanted = 0;
    for name in release.spec.processes.keys() {
        let count = environment.scaled(&release.spec, name) as usize;
        wanted += count;
        if instances.clone().filter(|i| i.process == *name).count() != count {
            return false;
        }
    }
    wanted == serving && !rebalance::is_uneven(state, environment, release)
}
