//! What holds whenever a release is left, whatever else happens.

use temps_core::command::Action;
use temps_core::model::{Cause, ClusterState, Environment, Instance, NodeId, Phase, ReleaseId};
use temps_core::plan::plan;
use temps_core::routes::routes;

/// A bad release answers nothing that good instances can, and nothing is brought back that is about to be replaced.
pub(crate) fn check(state: &ClusterState) -> Result<(), String> {
    state.environments.values().try_for_each(|environment| {
        bad_gets_nothing(state, environment)?;
        nothing_is_started_in_vain(state, environment)
    })
}

fn was_found_bad(state: &ClusterState, release: ReleaseId) -> bool {
    let found = |cause: &Cause| !matches!(cause, Cause::Cancelled { .. });
    state.deployments.values().any(|d| d.to == release && d.cause.as_deref().is_some_and(found))
}

fn bad_gets_nothing(state: &ClusterState, environment: &Environment) -> Result<(), String> {
    let live = state.live(environment.id).filter(|d| d.phase == Phase::Reverting);
    let live = live.filter(|d| was_found_bad(state, d.to) && environment.current != Some(d.to));
    let Some(live) = live else { return Ok(()) };
    let Some(before) = state.release(live.from) else { return Ok(()) };
    let Some(route) = routes(state, NodeId(1)).routes.of(environment.id).first().cloned() else {
        return Ok(());
    };
    let good: u32 =
        route.choices.iter().filter(|c| !was_found_bad(state, c.release)).map(|c| c.instances).sum();
    let bad: u32 = route.choices.iter().filter(|c| c.release == live.to).map(|c| c.weight).sum();
    if good > 0 && good * 3 >= state.wanted(environment, &before.spec, "web") && bad > 0 {
        return Err(format!("{good} good instances serve, and {} still gets requests", live.to));
    }
    Ok(())
}

fn nothing_is_started_in_vain(state: &ClusterState, environment: &Environment) -> Result<(), String> {
    let replaces = |d: &&temps_core::model::Deployment| matches!(d.phase, Phase::Watching | Phase::Reverting);
    let Some(live) = state.live(environment.id).filter(replaces) else { return Ok(()) };
    let command = live.command.and_then(|id| state.instances.get(&id)).is_some_and(Instance::occupies);
    if state.queued(environment.id).is_none() || live.contracts || command {
        return Ok(());
    }
    let starts =
        |action: &Action| matches!(action, Action::Start { environment: of, .. } if *of == environment.id);
    match plan(state, state.clock).actions.iter().any(starts) {
        true => Err(format!("{} starts instances although another deployment waits", live.id)),
        false => Ok(()),
    }
}
