//! Invariants that must hold during every rollback.

use temps_core::command::Action;
use temps_core::model::{
    Cause, ClusterState, Environment, Instance, NodeId, Phase, RELEASE_PROCESS, ReleaseCounts, ReleaseId,
};
use temps_core::plan::plan;
use temps_core::routing::table_builder::routes;

/// Checks that a bad release gets no traffic while enough good instances are serving, and that no instance is
/// started just to be replaced.
pub(crate) fn check(state: &ClusterState) -> Result<(), String> {
    state.environments.values().try_for_each(|environment| {
        check_bad_release_gets_no_traffic(state, environment)?;
        check_no_wasted_starts(state, environment)
    })
}

fn has_failed(state: &ClusterState, release: ReleaseId) -> bool {
    let is_failure = |cause: &Cause| !matches!(cause, Cause::Cancelled { .. });
    state.deployments.values().any(|d| d.to == release && d.cause.as_deref().is_some_and(is_failure))
}

fn check_bad_release_gets_no_traffic(state: &ClusterState, environment: &Environment) -> Result<(), String> {
    let deployment = state.active_deployment(environment.id).filter(|d| d.phase == Phase::Reverting);
    let deployment = deployment.filter(|d| has_failed(state, d.to) && environment.current != Some(d.to));
    let Some(deployment) = deployment else { return Ok(()) };
    let Some(previous_release) = state.release(deployment.from) else { return Ok(()) };
    let Some(route) = routes(state, NodeId(1)).routes.get(environment.id).first().cloned() else {
        return Ok(());
    };
    let is_good = |release| !has_failed(state, release) && !state.verdict(release).is_bad();
    let good_instances: u32 = route.backends.iter().filter(|c| is_good(c.release)).map(|c| c.instances).sum();
    let bad_weight: u32 =
        route.backends.iter().filter(|c| c.release == deployment.to).map(|c| c.weight).sum();
    if good_instances > 0
        && good_instances * 3 >= state.desired_count(environment, &previous_release.spec, "web")
        && bad_weight > 0
    {
        return Err(format!(
            "{good_instances} good instances are serving, but {} still gets requests",
            deployment.to
        ));
    }
    Ok(())
}

fn check_no_wasted_starts(state: &ClusterState, environment: &Environment) -> Result<(), String> {
    let can_be_taken_over =
        |d: &&temps_core::model::Deployment| matches!(d.phase, Phase::Watching | Phase::Reverting);
    let Some(deployment) = state.active_deployment(environment.id).filter(can_be_taken_over) else {
        return Ok(());
    };
    let is_command = |i: &Instance| i.process == RELEASE_PROCESS && i.occupies_node();
    // Repairs go on while the takeover waits briefly for the verdict on a release that fails its requests.
    let fails_often = |counts: &ReleaseCounts| counts.failed() * 3 > counts.requests;
    let evidence = &deployment.evidence;
    let is_in_doubt = evidence.failing.points > 0
        || evidence.pending_samples.iter().any(|sample| sample.failing.new.count >= 3)
        || deployment.traffic.total().releases.get(&deployment.to).is_some_and(fails_often);
    let has_just_gone_live = deployment.phase == Phase::Watching
        && deployment.timings.live_at.is_some_and(|at| state.clock < at + 12_000);
    if state.queued_deployment(environment.id).is_none()
        || deployment.contracts_schema
        || state.instances_in(environment.id).any(is_command)
        || has_just_gone_live && is_in_doubt
    {
        return Ok(());
    }
    let is_start =
        |action: &Action| matches!(action, Action::Start { environment: id, .. } if *id == environment.id);
    match plan(state, state.clock).actions.iter().any(is_start) {
        true => Err(format!("{} starts instances although another deployment is queued", deployment.id)),
        false => Ok(()),
    }
}
