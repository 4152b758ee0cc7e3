//! WebSockets during a rollout. They never finish by themselves, so the edge closes them while their instance drains.

use crate::assignment::drain_timeout;
use crate::model::{
    ClusterState, Deployment, Environment, Instance, Millis, Phase, ReleaseId, Strategy, Want,
};
use crate::strategy;
use crate::table::Closing;

/// Left of the drain timeout for the closing handshake.
const HANDSHAKE: Millis = 3_000;

/// When the WebSockets of a draining instance are closed.
///
/// A draining instance counts towards `max_surge`, so a rollout replaces instances in rounds. The rounds share one drain
/// timeout, instead of each waiting a whole one.
pub(crate) fn closing(state: &ClusterState, instance: &Instance) -> Option<Closing> {
    let spec = &state.releases.get(&instance.release).filter(|_| instance.want == Want::Drain)?.spec;
    let timeout = drain_timeout(spec, spec.processes.get(&instance.process)?);
    let live = state.live(instance.environment).filter(|d| d.phase == Phase::Stepping);
    let rounds = live.and_then(|live| rounds(state, live, &instance.process)).unwrap_or(1);
    let latest = timeout - HANDSHAKE.min(timeout / 4);
    Some(Closing { spread: latest / u64::from(rounds.max(1)), latest })
}

fn rounds(state: &ClusterState, live: &Deployment, process: &str) -> Option<u32> {
    let spec = &state.releases.get(&live.to)?.spec;
    let limits = strategy::limits(spec, process);
    let steps = &live.progress.get(process)?.steps;
    let wanted = state.wanted(state.environments.get(&live.environment)?, spec, process);
    let all_at_once = spec.deploy.strategy == Strategy::BlueGreen && steps.iter().any(|s| s.weight.is_some());
    (!all_at_once).then(|| wanted.div_ceil(limits.surge.saturating_add(limits.unavailable).max(1)))
}

/// The release that is replacing the others now. Not while a step gives it a fixed share, or the deployment is paused.
pub(crate) fn incoming(state: &ClusterState, environment: &Environment) -> Option<ReleaseId> {
    let live = state.live(environment.id).filter(|d| d.phase == Phase::Stepping && d.paused.is_none())?;
    let share = live.leading().and_then(|(_, progress)| progress.steps.get(progress.at)?.weight);
    share.is_none().then_some(live.to)
}
