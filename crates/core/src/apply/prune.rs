//! Prunes old records to keep the cluster state small.
//!
//! Only the environments that a log entry changed are scanned, because no other records can have become
//! prunable. All nodes must prune the same records at the same log index, or their states would diverge.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::MAX_IDEMPOTENCY_KEYS;
use crate::model::{
    ClusterState, DeploymentGroup, DeploymentId, DesiredState, EnvironmentId, EventGroup, EventId, Instance,
    InstanceGroup, InstanceId, ReleaseId,
};

/// Number of finished deployments retained per environment.
pub(super) const RETAINED_DEPLOYMENTS: usize = 50;
/// Maximum number of orphans (removed instances without a stored deployment) to keep. The same limit applies
/// to events without a deployment.
const RETAINED_ORPHANS: usize = 1_000;

pub(super) fn prune(state: &mut ClusterState) {
    while state.reply_order.len() > MAX_IDEMPOTENCY_KEYS {
        if let Some(key) = state.reply_order.pop_first() {
            state.replies.remove(&key);
        }
    }
    let finished_count = state.deployments.len() - state.deployments.count(DeploymentGroup::Open);
    let other_record_count = state.instances.len() + state.events.len();
    // Pruning is skipped while there are only a few records.
    let cached_orphans = state.derived.orphans.take();
    if finished_count > RETAINED_DEPLOYMENTS || other_record_count > RETAINED_ORPHANS * 2 {
        state.derived.orphans = Some(prune_records(state, cached_orphans));
    }
    state.update_derived();
    state.clear_changes();
}

/// Prunes records and returns the remaining orphans, which are removed instances without a stored deployment.
/// `cached_orphans` is the previous result, or `None` to force a full scan.
fn prune_records(
    state: &mut ClusterState,
    cached_orphans: Option<Arc<BTreeSet<InstanceId>>>,
) -> Arc<BTreeSet<InstanceId>> {
    let (mut environments, mut candidates): (BTreeSet<_>, Vec<InstanceId>) = match &cached_orphans {
        Some(_) => (state.changed_environments(), state.instances.changed().copied().collect()),
        None => (state.environments.keys().copied().collect(), state.instances.keys().copied().collect()),
    };
    let mut orphans = cached_orphans.unwrap_or_default();

    for environment in &environments {
        for deployment in prunable_deployments(state, *environment) {
            candidates.extend(state.instances_created_by(deployment).map(|i| i.id));
            let events: Vec<EventId> =
                state.events.in_group(EventGroup::ByDeployment(deployment)).map(|e| e.id).collect();
            for event in events {
                state.events.remove(&event);
            }
            state.deployments.remove(&deployment);
        }
    }

    let is_orphan = |i: &Instance| {
        i.desired == DesiredState::Gone
            && i.deployment.is_none_or(|deployment| !state.deployments.contains_key(&deployment))
            && !is_listed_job_run(state, i)
    };
    for id in candidates {
        match state.instances.get(&id).is_some_and(is_orphan) {
            true if !orphans.contains(&id) => _ = Arc::make_mut(&mut orphans).insert(id),
            false if orphans.contains(&id) => _ = Arc::make_mut(&mut orphans).remove(&id),
            true | false => {}
        }
    }
    while orphans.len() > RETAINED_ORPHANS {
        let oldest = Arc::make_mut(&mut orphans).pop_first();
        let Some(instance) = oldest.and_then(|id| state.instances.remove(&id)) else { continue };
        environments.insert(instance.environment);
        // Removing the instance may leave a release unused. Mark the environment as changed, so that the
        // release is pruned even if nothing else changes.
        state.environments.touch(&instance.environment);
    }
    let excess = state.events.count(EventGroup::Standalone).saturating_sub(RETAINED_ORPHANS);
    let oldest_events: Vec<EventId> =
        state.events.in_group(EventGroup::Standalone).take(excess).map(|e| e.id).collect();
    for id in oldest_events {
        state.events.remove(&id);
    }

    for environment in environments {
        for release in unused_releases(state, environment) {
            state.releases.remove(&release);
        }
    }
    orphans
}

/// Whether a job's history has the instance. Such an instance is deleted with its run.
fn is_listed_job_run(state: &ClusterState, instance: &Instance) -> bool {
    let job = instance.job().and_then(|job| state.environments.get(&instance.environment)?.jobs.get(job));
    job.is_some_and(|job| job.run_of(instance.id).is_some())
}

/// Returns the environment's deployments that should be pruned now.
fn prunable_deployments(state: &ClusterState, environment: EnvironmentId) -> Vec<DeploymentId> {
    let count = |group| state.deployments.count(group);
    if count(DeploymentGroup::ByEnvironment(environment))
        - count(DeploymentGroup::OpenByEnvironment(environment))
        <= RETAINED_DEPLOYMENTS
    {
        return Vec::new();
    }
    let retained_releases = state.retained_releases_of(environment);
    let old_deployments =
        state.deployments_of(environment).filter(|d| d.phase.is_terminal()).skip(RETAINED_DEPLOYMENTS);
    old_deployments.filter(|d| !retained_releases.contains(&d.to)).map(|d| d.id).collect()
}

/// Returns the environment's releases that nothing references any more.
fn unused_releases(state: &ClusterState, environment: EnvironmentId) -> Vec<ReleaseId> {
    let deployed_ids = state.deployments_of(environment).flat_map(|d| [d.to].into_iter().chain(d.from));
    let running_ids = state.instances.in_group(InstanceGroup::ByEnvironment(environment)).map(|i| i.release);
    let retained_ids = std::iter::once_with(|| state.retained_releases_of(environment)).flatten();
    let mut used_ids = deployed_ids.chain(running_ids).chain(retained_ids);
    let mut unused_ids: Vec<ReleaseId> = state.releases.ids_in_group(environment).collect();
    // Deployments usually reference every release, so the loop rarely gets as far as `running_ids` or
    // `retained_ids`.
    while !unused_ids.is_empty()
        && let Some(release) = used_ids.next()
    {
        if let Ok(i) = unused_ids.binary_search(&release) {
            unused_ids.remove(i);
        }
    }
    unused_ids
}
