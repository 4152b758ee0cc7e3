//! Identifies releases that are being rolled back and limits the traffic they still get.

use crate::model::{Cause, ClusterState, DeploymentKind, Environment, Phase, ReleaseId, ReleaseVerdict};

/// The multiple of its normal load that an instance can handle for a few seconds while other instances are
/// replaced.
const OVERLOAD_FACTOR: u32 = 3;

/// Whether a release should get requests only as a last resort, because it was found faulty or a manual
/// rollback is replacing it.
pub(crate) fn is_fallback_only(state: &ClusterState, environment: &Environment, release: ReleaseId) -> bool {
    let is_rolling_back = state.active_deployment(environment.id).is_some_and(|active| {
        matches!(active.kind, DeploymentKind::Rollback { .. })
            && active.phase == Phase::Stepping
            && active.to != release
    });
    // A release counts as faulty until it is deployed again. The exception is a release that stayed current
    // although its deployment failed in the last step.
    let last_deployment =
        state.deployments_of(environment.id).find(|d| d.to == release && d.phase != Phase::Queued);
    let is_faulty = last_deployment
        .filter(|_| environment.current != Some(release))
        .and_then(|deployment| deployment.cause.as_deref())
        .is_some_and(|cause| !matches!(cause, Cause::Cancelled { .. }));
    let is_condemned = environment.current != Some(release)
        && matches!(state.verdict(release), ReleaseVerdict::Failing { .. } | ReleaseVerdict::CannotStart);
    is_rolling_back || is_faulty || is_condemned
}

/// Returns the percentage of traffic that `healthy` instances can handle, given that `desired` instances
/// normally handle all of it.
pub(crate) fn sustainable_percent(healthy: u32, desired: u32) -> u32 {
    healthy
        .saturating_mul(OVERLOAD_FACTOR)
        .saturating_mul(100)
        .checked_div(desired)
        .map_or(100, |share| share.min(100))
}

#[cfg(test)]
mod tests {
    use super::sustainable_percent;

    #[test]
    fn share_is_limited_by_overload_factor() {
        let shares = [(1, 1), (1, 3), (2, 5), (1, 5), (1, 10), (0, 3), (3, 0)]
            .map(|(healthy, desired)| sustainable_percent(healthy, desired));
        assert_eq!(shares, [100, 100, 100, 60, 30, 0, 100]);
    }
}
