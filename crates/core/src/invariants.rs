//! Invariants that must hold for every cluster state.
//!
//! Tests and the simulation check them after each log entry. The simulation also has invariants of transitions.

use crate::model::{
    ClusterState, Database, DesiredState, Environment, ObservedState, Phase, RELEASE_PROCESS, TaskStage,
};
use crate::routing::host;

/// Checks the invariants of a state.
///
/// # Errors
/// A description of the first violation.
pub fn check(state: &ClusterState) -> Result<(), String> {
    for instance in state.instances.values() {
        if instance.admitted.is_some() && !instance.was_ready {
            return Err(format!("{} was added to routing without ever being ready", instance.id));
        }
        let Some(release) = state.releases.get(&instance.release) else {
            return Err(format!("{} runs a pruned release", instance.id));
        };
        let volume_node = state.environments.get(&instance.environment).and_then(|e| e.volume_node);
        if !release.spec.volumes.is_empty()
            && instance.desired != DesiredState::Gone
            && volume_node != Some(instance.node)
        {
            return Err(format!("{} is not on the node that has its volumes", instance.id));
        }
        let task = crate::volumes::task(state, instance.environment);
        if task.is_some_and(|task| matches!(task.stage, TaskStage::SavingChanges | TaskStage::LoadingChanges))
            && instance.desired != DesiredState::Gone
            && instance.observed < ObservedState::Exited
            && !release.spec.volumes.is_empty()
        {
            return Err(format!("{} runs while the last changes to its volumes are copied", instance.id));
        }
    }
    if let Some(kept) = state.kept_volumes.values().find(|kept| !state.nodes.contains_key(&kept.node)) {
        return Err(format!("{} is kept on a removed node", kept.id));
    }
    for deployment in state.deployments.keys() {
        let instances = state.instances_created_by(*deployment);
        let command_count = instances.filter(|i| i.process == RELEASE_PROCESS && !i.is_rehearsal).count();
        if command_count > 1 {
            return Err(format!("{deployment} ran its release command {command_count} times"));
        }
    }
    for environment in state.environments.keys() {
        let active_count = state.deployments_of(*environment).filter(|d| d.phase.is_active()).count();
        if active_count > 1 {
            return Err(format!("{environment} has {active_count} active deployments"));
        }
        let queued_count = state.deployments_of(*environment).filter(|d| d.phase == Phase::Queued).count();
        if queued_count > 1 {
            return Err(format!("{environment} has {queued_count} queued deployments"));
        }
    }
    state.environments.values().try_for_each(check_jobs)?;
    check_former_hosts(state)?;
    state.databases.values().try_for_each(|database| check_database(state, database))?;
    check_audit(state)
}

fn check_former_hosts(state: &ClusterState) -> Result<(), String> {
    let is_known =
        |domain: &str| state.former_domains.iter().chain([&state.domain]).any(|known| known == domain);
    let mut hosts = state.environments.values().flat_map(|e| &e.former_hosts);
    match hosts.find(|name| !is_known(host::parent(name))) {
        Some(name) => Err(format!("{name} is kept under a forgotten domain")),
        None => Ok(()),
    }
}

fn check_database(state: &ClusterState, database: &Database) -> Result<(), String> {
    let name = &database.name;
    let store = state.database_stores.get(&database.id).ok_or_else(|| format!("{name} has no store"))?;
    let holder_session = database.lock_holder.map(|id| Some(database.copies.get(&id)?.session?.id));
    if holder_session != store.keys.get(crate::databases::patroni::LEADER).map(|key| key.session) {
        return Err(format!("the lock of {name} does not belong to the session of its holder"));
    }
    if database.lock_holder.is_some_and(|id| !database.promotable.contains(&id)) {
        return Err(format!("the lock of {name} is held by a copy that may lack confirmed writes"));
    }
    Ok(())
}

fn check_jobs(environment: &Environment) -> Result<(), String> {
    for (name, job) in &environment.jobs {
        if job.runs.iter().filter(|run| run.start.is_some() && run.end.is_none()).count() > 1 {
            return Err(format!("the runs of job {name} of {} overlap", environment.id));
        }
    }
    Ok(())
}

/// Checks that the newest audit entry is chained to its predecessor. Older entries were checked when they
/// were added.
fn check_audit(state: &ClusterState) -> Result<(), String> {
    let mut newest_first = state.audit.entries.values().rev();
    let Some(last) = newest_first.next() else { return Ok(()) };
    let prev_hash = newest_first.next().map_or(&state.audit.base_hash, |entry| &entry.hash);
    match crate::audit::hash(prev_hash, last) == last.hash {
        true => Ok(()),
        false => Err(format!("the audit entry at index {} is not chained to the one before it", last.index)),
    }
}
