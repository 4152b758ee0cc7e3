//! Ranks the releases that run in an environment. Requests are routed to the best-ranked release first, and
//! the instances of the worst-ranked release are removed first.

use crate::model::{ClusterState, Deployment, Environment, Phase, ReleaseId, Verdict};

/// The multiple of its normal load that an instance can handle for a few seconds while other instances are
/// replaced.
const OVERLOAD_FACTOR: u32 = 3;

/// A release's priority for traffic. The variants are ordered from the best to the worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Rank {
    /// The release that should run. During a deployment, the old and the new release both have this rank, and
    /// the deployment's strategy divides the requests between them.
    Target,
    /// The current release, while a manual rollback is replacing it.
    Replaced,
    /// A release that has failed or was cancelled.
    Leftover(Verdict),
}

pub(crate) fn rank(state: &ClusterState, environment: &Environment, release: ReleaseId) -> Rank {
    let rollout = state
        .active_deployment(environment.id)
        .filter(|d| d.phase >= Phase::Stepping && !d.is_being_undone());
    if rollout.is_some_and(|d| d.to == release) {
        Rank::Target
    } else if environment.current != Some(release) {
        Rank::Leftover(state.verdict(release))
    } else if rollout.is_some_and(Deployment::is_rollback) {
        Rank::Replaced
    } else {
        Rank::Target
    }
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
