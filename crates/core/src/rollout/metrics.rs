//! Summarises a deployment's effect on requests, from edge counters and the deployment's events.

use std::collections::BTreeMap;

use crate::model::{
    ClusterState, Deployment, DeploymentId, EventGroup, EventKind, InstanceId, Millis, NodeId, ReleaseCounts,
    ReleaseId, SmallMap, Traffic, TrafficStats,
};
use crate::sort;

pub type CountsByRelease = SmallMap<ReleaseId, ReleaseCounts>;

/// Timings and request counts of one deployment.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Metrics {
    /// The longest time from the start of an instance until it was healthy.
    pub time_to_healthy: Option<Millis>,
    /// The longest time that an instance took to drain.
    pub drain_time: Option<Millis>,
    /// Duration of the image build.
    pub build_time: Option<Millis>,
    /// Duration and request counts of the baseline period before the deployment.
    pub before: (Millis, CountsByRelease),
    /// Request counts from the start of the deployment until the watch period begins.
    pub rollout_counts: CountsByRelease,
    /// Request counts since the watch period began. `None` if the deployment never reached it.
    pub watch_counts: Option<CountsByRelease>,
    /// Requests that reached instances during the whole deployment, by release and node.
    pub requests_by_node: Vec<(ReleaseId, NodeId, u64)>,
    /// Responses sent to clients during the whole deployment. `None` if no edge has reported.
    pub client_traffic: Option<Traffic>,
}

#[must_use]
pub fn metrics(state: &ClusterState, deployment: &Deployment) -> Metrics {
    let counters = &deployment.traffic;
    let releases = |stats: TrafficStats| stats.releases;
    let (during, after) = counters.split_at_watch();
    let mut requests_by_node = Vec::new();
    for (node, stats) in counters.by_node() {
        let active_releases = stats.releases.iter().filter(|(_, counts)| counts.requests > 0);
        requests_by_node.extend(active_releases.map(|(release, counts)| (*release, node, counts.requests)));
    }
    sort::ascending(&mut requests_by_node);
    Metrics {
        before: (
            counters.baseline.values().map(|baseline| baseline.duration).max().unwrap_or_default(),
            releases(counters.baseline_total()),
        ),
        rollout_counts: releases(during),
        watch_counts: after.map(releases),
        requests_by_node,
        client_traffic: counters.has_reports().then(|| counters.total().traffic),
        ..timings(state, deployment.id)
    }
}

/// Returns a deployment's longest time to healthy, drain time and build time, measured with the leader's wall
/// clock. The other fields are empty.
fn timings(state: &ClusterState, id: DeploymentId) -> Metrics {
    let mut timings = Metrics::default();
    let mut started_at = BTreeMap::<InstanceId, Millis>::new();
    let mut build_started_at = None;
    for event in state.events.in_group(EventGroup::ByDeployment(id)) {
        let elapsed_since = |at: Option<&Millis>| at.map(|at| event.wall_time.saturating_sub(*at));
        if let EventKind::Starting { instance, .. } | EventKind::Draining { instance, .. } = &event.kind {
            started_at.insert(*instance, event.wall_time);
        } else if let EventKind::Healthy { instance, .. } = &event.kind {
            timings.time_to_healthy = timings.time_to_healthy.max(elapsed_since(started_at.get(instance)));
        } else if let EventKind::Drained { instance, .. } | EventKind::DrainTimedOut { instance, .. } =
            &event.kind
        {
            timings.drain_time = timings.drain_time.max(elapsed_since(started_at.get(instance)));
        } else if let EventKind::Building { .. } = &event.kind {
            build_started_at = Some(event.wall_time);
        } else if let EventKind::Storing { .. } | EventKind::Built { .. } = &event.kind {
            // Older log formats do not record when storing began.
            timings.build_time = elapsed_since(build_started_at.take().as_ref()).or(timings.build_time);
        }
    }
    timings
}
