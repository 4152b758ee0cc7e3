//! Request counters that edges reported during a deployment.

use serde::{Deserialize, Serialize};

use crate::model::id::{Index, Millis, NodeId, ReleaseId};
use crate::model::routing::traffic::{BaselineTraffic, ReleaseCounts, TrafficStats};
use crate::model::small_map::SmallMap;

/// Timeout for a node's first and final traffic reports. If a report is later than this, the deployment's
/// summary says that counts are missing.
pub const REPORT_TIMEOUT: Millis = 4_000;

/// A request to every edge for its final traffic counts. An edge sends the counts when it acknowledges the
/// routing table at `index`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReportRequest {
    pub index: Index,
    pub at: Millis,
}

/// Request counters that edges reported during a deployment, by node. Counters are cumulative since the edge
/// started, so the next report makes up for a lost one.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct DeploymentTraffic {
    /// Traffic that each node recorded in the minutes before the deployment started.
    #[serde(rename = "past")]
    pub baseline: SmallMap<NodeId, BaselineTraffic>,
    /// The latest report from each node.
    #[serde(rename = "newest")]
    latest: SmallMap<NodeId, TrafficStats>,
    /// Each node's counter values at the start of the deployment.
    #[serde(rename = "before")]
    at_start: SmallMap<NodeId, TrafficStats>,
    /// Traffic counted during the deployment by edge processes that have since exited.
    #[serde(rename = "earlier")]
    from_exited_edges: SmallMap<NodeId, TrafficStats>,
    /// Totals from the start of the deployment to the start of the watch period.
    #[serde(rename = "at_watch")]
    at_watch_start: Option<SmallMap<NodeId, TrafficStats>>,
}

impl DeploymentTraffic {
    /// Records a report and returns the increase since the node's previous report.
    pub(crate) fn report(&mut self, node: NodeId, report: &TrafficStats) -> TrafficStats {
        let Some(previous) = self.latest.insert(node, report.clone()) else {
            self.at_start.insert(node, report.clone());
            return TrafficStats::default();
        };
        if report.is_reset_since(&previous) {
            let before_restart = previous.since(self.at_start.get(&node));
            self.from_exited_edges.or_default(node).add(&before_restart);
            self.at_start.insert(node, TrafficStats::default());
            return report.clone();
        }
        report.since(Some(&previous))
    }

    /// Returns whether some of a node's requests before `report` were not counted. This happens if the node's
    /// first report is late, or if its edge has crashed.
    pub(crate) fn has_gap_before(&self, node: NodeId, report: &TrafficStats, elapsed: Millis) -> bool {
        self.latest.get(&node).map_or(elapsed > REPORT_TIMEOUT, |previous| report.is_reset_since(previous))
    }

    /// Restarts the request counts from zero, taking each node's latest report as the new starting point.
    /// Keeps `baseline`, the traffic from before the deployment.
    pub(crate) fn restart(&mut self) {
        self.at_start = self.latest.clone();
        (self.from_exited_edges, self.at_watch_start) = (SmallMap::default(), None);
    }

    /// Records the totals at the start of the watch period.
    pub(crate) fn mark_watch_start(&mut self) {
        self.at_watch_start = Some(self.by_node());
    }

    /// Shrinks a finished deployment's counters to the data that users see: cluster totals, and the requests
    /// served by each node.
    pub(crate) fn compact(&mut self) {
        let by_node = self.by_node();
        if let Some(first_node) = by_node.keys().next().copied() {
            let requests_only = |counts: &ReleaseCounts| ReleaseCounts {
                requests: counts.requests,
                ..ReleaseCounts::default()
            };
            let mut compacted = SmallMap::<NodeId, TrafficStats>::default();
            for (node, stats) in &by_node {
                let active_releases = stats.releases.iter().filter(|(_, counts)| counts.requests > 0);
                let releases: SmallMap<_, _> =
                    active_releases.map(|(id, counts)| (*id, requests_only(counts))).collect();
                if !releases.is_empty() || *node == first_node {
                    compacted.insert(*node, TrafficStats { releases, ..TrafficStats::default() });
                }
            }
            // The other counters are only shown as cluster totals, so store their sums in the first node's
            // entry.
            let TrafficStats { traffic, releases } = sum(by_node.values());
            let totals = compacted.or_default(first_node);
            totals.traffic = traffic;
            for (id, counts) in releases {
                let entry = totals.releases.or_default(id);
                *entry = ReleaseCounts { requests: entry.requests, ..counts };
            }
            (self.latest, self.at_start, self.from_exited_edges) =
                (compacted, SmallMap::default(), SmallMap::default());
            let watch_start_total =
                self.at_watch_start.take().map(|watch_start_total| sum(watch_start_total.values()));
            self.at_watch_start = watch_start_total.map(|sum| [(first_node, sum)].into());
        }
        let first_node = self.baseline.keys().next().copied();
        if let Some(first_node) = first_node {
            let duration = self.baseline.values().map(|baseline| baseline.duration).max().unwrap_or_default();
            self.baseline = [(first_node, BaselineTraffic { duration, stats: self.baseline_total() })].into();
        }
    }

    /// Returns whether any edge has reported.
    #[must_use]
    pub fn has_reports(&self) -> bool {
        !self.latest.is_empty()
    }

    /// Returns the releases that appear in the latest reports.
    pub(crate) fn releases(&self) -> impl Iterator<Item = ReleaseId> {
        self.latest.values().flat_map(|stats| stats.releases.keys().copied())
    }

    /// Returns each node's traffic since the deployment started.
    #[must_use]
    pub fn by_node(&self) -> SmallMap<NodeId, TrafficStats> {
        let mut totals = self.from_exited_edges.clone();
        for (node, latest) in &self.latest {
            totals.or_default(*node).add(&latest.since(self.at_start.get(node)));
        }
        totals
    }

    /// Returns the cluster-wide traffic since the deployment started.
    #[must_use]
    pub fn total(&self) -> TrafficStats {
        sum(self.by_node().values())
    }

    /// Returns one release's cluster-wide counts since the deployment started. Avoids summing the other
    /// releases, because traffic analysis calls this on every check.
    pub(crate) fn release_counts(&self, release: ReleaseId) -> ReleaseCounts {
        let mut sum = sum_for_release(self.from_exited_edges.values(), release);
        for (node, latest) in &self.latest {
            let at_start = self.at_start.get(node).and_then(|at_start| at_start.releases.get(&release));
            if let Some(latest) = latest.releases.get(&release) {
                sum.add(&latest.since(at_start));
            }
        }
        sum
    }

    /// Returns one release's cluster-wide counts for the minutes before the deployment started.
    pub(crate) fn baseline_counts(&self, release: ReleaseId) -> ReleaseCounts {
        sum_for_release(self.baseline.values().map(|baseline| &baseline.stats), release)
    }

    /// Returns the traffic before the watch period and the traffic during it. The second value is `None` if
    /// the watch period has not started.
    #[must_use]
    pub fn split_at_watch(&self) -> (TrafficStats, Option<TrafficStats>) {
        let total = self.total();
        match &self.at_watch_start {
            None => (total, None),
            Some(at_watch) => {
                let rollout_stats = sum(at_watch.values());
                let watch_stats = total.since(Some(&rollout_stats));
                (rollout_stats, Some(watch_stats))
            }
        }
    }

    /// Returns the cluster-wide traffic for the minutes before the deployment started.
    #[must_use]
    pub fn baseline_total(&self) -> TrafficStats {
        sum(self.baseline.values().map(|baseline| &baseline.stats))
    }
}

fn sum_for_release<'a>(reports: impl Iterator<Item = &'a TrafficStats>, release: ReleaseId) -> ReleaseCounts {
    let mut sum = ReleaseCounts::default();
    reports.filter_map(|report| report.releases.get(&release)).for_each(|counts| sum.add(counts));
    sum
}

fn sum<'a>(reports: impl Iterator<Item = &'a TrafficStats>) -> TrafficStats {
    let mut sum = TrafficStats::default();
    reports.for_each(|report| sum.add(report));
    sum
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::DeploymentTraffic;
    use crate::model::{
        BaselineTraffic, LatencyHistogram, NodeId, ReleaseCounts, ReleaseId, Traffic, TrafficStats,
    };

    fn stats(requests: u64, release: u64) -> TrafficStats {
        let latency = LatencyHistogram([(3, requests)].into());
        let counts = ReleaseCounts { requests, errors: requests / 10, latency, ..ReleaseCounts::default() };
        let releases = [(ReleaseId(release), counts)].into_iter().filter(|_| release > 0).collect();
        TrafficStats { traffic: Traffic { requests: requests + 1, ..Traffic::default() }, releases }
    }

    #[test]
    fn compaction_preserves_displayed_values() {
        let mut traffic = DeploymentTraffic::default();
        for node in 1..=40 {
            let baseline = BaselineTraffic { duration: 300_000 + node, stats: stats(100 * node, 1) };
            traffic.baseline.insert(NodeId(node), baseline);
            traffic.report(NodeId(node), &stats(100, 0));
            // Only some nodes run an instance.
            traffic.report(NodeId(node), &stats(150 + node, if node % 13 == 0 { 2 } else { 0 }));
        }
        traffic.mark_watch_start();
        traffic.report(NodeId(13), &stats(900, 2));
        traffic.report(NodeId(39), &stats(5, 2));
        let requests_by_node = |traffic: &DeploymentTraffic| -> BTreeMap<_, _> {
            let node_requests = |(node, stats): (&NodeId, &TrafficStats)| {
                stats.releases.iter().map(|(id, c)| ((*id, *node), c.requests)).collect::<Vec<_>>()
            };
            let by_node = traffic.by_node();
            by_node.iter().flat_map(node_requests).filter(|(_, requests)| *requests > 0).collect()
        };
        let displayed_values = |traffic: &DeploymentTraffic| {
            let baseline_duration =
                traffic.baseline.values().map(|baseline_duration| baseline_duration.duration).max();
            (
                traffic.total(),
                traffic.split_at_watch(),
                traffic.baseline_total(),
                baseline_duration,
                requests_by_node(traffic),
                traffic.has_reports(),
            )
        };
        let mut compacted = traffic.clone();
        compacted.compact();
        assert_eq!(displayed_values(&compacted), displayed_values(&traffic));
        let encoded_size = |traffic: &DeploymentTraffic| rmp_serde::to_vec_named(traffic).unwrap().len();
        assert!(
            encoded_size(&compacted) * 10 < encoded_size(&traffic),
            "{} of {}",
            encoded_size(&compacted),
            encoded_size(&traffic)
        );
        compacted.compact();
        assert_eq!(displayed_values(&compacted), displayed_values(&traffic));
        let mut empty_traffic = DeploymentTraffic::default();
        empty_traffic.compact();
        assert_eq!(empty_traffic, DeploymentTraffic::default());
    }
}
