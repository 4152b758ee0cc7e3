//! What is forgotten, so that the state stays small.
//!
//! An entry can only change what is to be forgotten of the environments that it changed, so the others are not looked
//! at. That all nodes forget the same at the same entry is what keeps their states alike.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::KEYS_KEPT;
use crate::model::{
    ClusterState, DeploymentGroup, DeploymentId, EnvironmentId, EventGroup, EventId, Instance, InstanceGroup,
    InstanceId, ReleaseId, Want,
};

/// Ended deployments that are remembered of one environment.
pub(super) const DEPLOYMENTS_KEPT: usize = 50;
/// Gone instances without a remembered deployment, and events without one, that are remembered.
const LOOSE_KEPT: usize = 1_000;

pub(super) fn prune(state: &mut ClusterState) {
    while state.answered_order.len() > KEYS_KEPT {
        if let Some(key) = state.answered_order.pop_first() {
            state.answered.remove(&key);
        }
    }
    let ended = state.deployments.len() - state.deployments.count(DeploymentGroup::Open);
    let others = state.instances.len() + state.events.len();
    // A small cluster forgets nothing.
    let known = state.noted.loose.take();
    if ended > DEPLOYMENTS_KEPT || others > LOOSE_KEPT * 2 {
        state.noted.loose = Some(forget(state, known));
    }
    state.note();
    state.settle();
}

/// Answers which gone instances without a remembered deployment are left. `known`: which there were before this entry;
/// `None`: nobody has looked, and everything has to be looked at.
fn forget(state: &mut ClusterState, known: Option<Arc<BTreeSet<InstanceId>>>) -> Arc<BTreeSet<InstanceId>> {
    let (mut environments, mut may_be_loose): (BTreeSet<_>, Vec<InstanceId>) = match &known {
        Some(_) => (state.changed_environments(), state.instances.changed().copied().collect()),
        None => (state.environments.keys().copied().collect(), state.instances.keys().copied().collect()),
    };
    let mut loose = known.unwrap_or_default();

    for environment in &environments {
        for deployment in forgotten(state, *environment) {
            may_be_loose.extend(state.instances_asked_by(deployment).map(|i| i.id));
            let events: Vec<EventId> = state.events.of(EventGroup::Of(deployment)).map(|e| e.id).collect();
            for event in events {
                state.events.remove(&event);
            }
            state.deployments.remove(&deployment);
        }
    }

    let is_loose = |i: &Instance| {
        i.want == Want::Gone
            && i.deployment.is_none_or(|deployment| !state.deployments.contains_key(&deployment))
    };
    for id in may_be_loose {
        match state.instances.get(&id).is_some_and(is_loose) {
            true if !loose.contains(&id) => _ = Arc::make_mut(&mut loose).insert(id),
            false if loose.contains(&id) => _ = Arc::make_mut(&mut loose).remove(&id),
            true | false => {}
        }
    }
    while loose.len() > LOOSE_KEPT {
        let oldest = Arc::make_mut(&mut loose).pop_first();
        let Some(gone) = oldest.and_then(|id| state.instances.remove(&id)) else { continue };
        environments.insert(gone.environment);
        // What may have changed last of it is gone, and its releases may follow.
        state.environments.touch(&gone.environment);
    }
    let alone = state.events.count(EventGroup::Alone).saturating_sub(LOOSE_KEPT);
    let oldest: Vec<EventId> = state.events.of(EventGroup::Alone).take(alone).map(|e| e.id).collect();
    for id in oldest {
        state.events.remove(&id);
    }

    for environment in environments {
        for release in unused(state, environment) {
            state.releases.remove(&release);
        }
    }
    loose
}

/// The deployments of an environment that are forgotten now.
fn forgotten(state: &ClusterState, environment: EnvironmentId) -> Vec<DeploymentId> {
    let count = |group| state.deployments.count(group);
    if count(DeploymentGroup::Of(environment)) - count(DeploymentGroup::OpenOf(environment))
        <= DEPLOYMENTS_KEPT
    {
        return Vec::new();
    }
    let kept = state.kept_releases_of(environment);
    let old = state.deployments_of(environment).filter(|d| d.phase.is_terminal()).skip(DEPLOYMENTS_KEPT);
    old.filter(|d| !kept.contains(&d.to)).map(|d| d.id).collect()
}

/// The releases of an environment that nothing needs any more.
fn unused(state: &ClusterState, environment: EnvironmentId) -> Vec<ReleaseId> {
    let deployed = state.deployments_of(environment).flat_map(|d| [d.to].into_iter().chain(d.from));
    let run = state.instances.of(InstanceGroup::Of(environment)).map(|i| i.release);
    let kept = std::iter::once_with(|| state.kept_releases_of(environment)).flatten();
    let mut used = deployed.chain(run).chain(kept);
    let mut unused: Vec<ReleaseId> = state.releases.numbers_of(environment).collect();
    // Mostly deployments need all of them, and nothing else is looked at.
    while !unused.is_empty()
        && let Some(release) = used.next()
    {
        if let Ok(at) = unused.binary_search(&release) {
            unused.remove(at);
        }
    }
    unused
}
