//! Recent traffic samples from this node's edge, used as the baseline against which a new release is
//! compared.

use std::collections::{BTreeMap, VecDeque};
use std::time::{Duration, Instant};

use temps_core::model::{BaselineTraffic, DeploymentId, EnvironmentId, SharedMap, TrafficStats};
use temps_core::routing::table::EdgeReport;

use super::failing_requests::{self, Failures, Streaks};

/// How long samples are retained.
const BASELINE_WINDOW: Duration = Duration::from_secs(300);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(10);

/// The last few minutes of this node's traffic counters.
#[derive(Debug, Default)]
pub(crate) struct TrafficHistory {
    samples: VecDeque<(Instant, SharedMap<EnvironmentId, TrafficStats>)>,
    baselines: BTreeMap<DeploymentId, BaselineTraffic>,
    streaks: Streaks,
    failures: Option<Failures>,
}

impl TrafficHistory {
    /// Records a sample from an edge report. Computes a baseline for each deployment in `missing_baselines`,
    /// unless one was already computed.
    pub(crate) fn record(
        &mut self,
        edge: &EdgeReport,
        missing_baselines: &BTreeMap<DeploymentId, EnvironmentId>,
        now: Instant,
    ) {
        // The edge has not reported yet, so its traffic is unknown rather than zero.
        if edge.pid == 0 {
            return;
        }
        self.samples.retain(|(at, _)| now.duration_since(*at) <= BASELINE_WINDOW);
        self.baselines.retain(|id, _| missing_baselines.contains_key(id));
        for (deployment, environment) in missing_baselines {
            if !self.baselines.contains_key(deployment) {
                let baseline = self.compute_baseline(*environment, edge, now);
                self.baselines.insert(*deployment, baseline);
                self.streaks.forget(*environment);
            }
        }
        if self.samples.back().is_none_or(|(at, _)| now.duration_since(*at) >= SAMPLE_INTERVAL) {
            if let Some((_, previous)) = self.samples.back() {
                self.streaks.record(&edge.traffic, previous, now);
            }
            self.samples.push_back((now, edge.traffic.clone()));
            let newest_first: Vec<_> = self.samples.iter().rev().map(|(_, sample)| sample).collect();
            self.failures = failing_requests::find(&newest_first)
                .map(|recent| self.streaks.failures(now).chain(recent).collect());
        }
    }

    fn compute_baseline(
        &self,
        environment: EnvironmentId,
        edge: &EdgeReport,
        now: Instant,
    ) -> BaselineTraffic {
        let empty_stats = TrafficStats::default();
        let current_stats = edge.traffic.get(&environment).unwrap_or(&empty_stats);
        let samples = self
            .samples
            .iter()
            .map(|(at, by_environment)| (at, by_environment.get(&environment).unwrap_or(&empty_stats)));
        // The edge may have restarted and reset its counters, so use only samples taken after the last reset.
        let oldest_sample =
            samples.rev().take_while(|(_, sample)| !current_stats.is_reset_since(sample)).last();
        oldest_sample.map_or_else(BaselineTraffic::default, |(at, sample)| BaselineTraffic {
            duration: u64::try_from(now.duration_since(*at).as_millis()).unwrap_or(u64::MAX),
            stats: current_stats.since(Some(sample)),
        })
    }

    /// Returns the environments whose requests keep failing, or `None` if there are too few samples so far.
    pub(super) fn failures(&self) -> Option<&Failures> {
        self.failures.as_ref()
    }

    /// Returns the baselines that the cluster has not recorded yet.
    pub(crate) fn baselines(&self) -> &BTreeMap<DeploymentId, BaselineTraffic> {
        &self.baselines
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use temps_core::model::{DeploymentId, EnvironmentId, Traffic, TrafficStats};
    use temps_core::routing::table::EdgeReport;

    use super::TrafficHistory;

    fn edge_report(requests: u64) -> EdgeReport {
        let traffic = Traffic { requests, ..Traffic::default() };
        let stats = TrafficStats { traffic, ..TrafficStats::default() };
        EdgeReport { pid: 1, traffic: [(EnvironmentId(1), stats)].into(), ..EdgeReport::default() }
    }

    #[test]
    fn baseline_is_fixed_when_deployment_starts() {
        let (mut history, start) = (TrafficHistory::default(), Instant::now());
        let at_second = |seconds| start + Duration::from_secs(seconds);
        let no_missing_baselines = [].into();
        for second in 0..400 {
            history.record(&edge_report(1_000 + second), &no_missing_baselines, at_second(second));
        }
        let missing_baselines = [(DeploymentId(7), EnvironmentId(1))].into();
        history.record(&edge_report(1_400), &missing_baselines, at_second(400));
        history.record(&edge_report(1_450), &missing_baselines, at_second(410));
        let baseline = &history.baselines()[&DeploymentId(7)];
        assert_eq!((baseline.duration, baseline.stats.traffic.requests), (300_000, 300));
        history.record(&edge_report(1_450), &no_missing_baselines, at_second(411));
        assert!(history.baselines().is_empty(), "the cluster has recorded the baseline");
    }

    #[test]
    fn quiet_site_is_reported_once_five_visits_in_a_row_have_failed() {
        let (mut history, mut now, mut report) = (TrafficHistory::default(), Instant::now(), edge_report(0));
        let mut visit = |app_errors| {
            let mut stats = report.traffic.get(&EnvironmentId(1)).unwrap().clone();
            for sample in 0..60 {
                history.record(&report, &[].into(), now);
                now += Duration::from_secs(10);
                if sample == 0 {
                    stats.traffic.add(Traffic { requests: 1, app_errors, ..Traffic::default() });
                    report.traffic.insert(EnvironmentId(1), stats.clone());
                }
            }
            history.failures().unwrap().values().next().map(|ratio| ratio.count)
        };
        let reports = [1, 0, 1, 1, 1, 1, 1, 1, 0].map(&mut visit);
        assert_eq!(reports, [None, None, None, None, None, None, Some(5), Some(6), None]);
    }

    #[test]
    fn baseline_is_short_after_edge_restart_and_absent_without_report() {
        let (mut history, start) = (TrafficHistory::default(), Instant::now());
        let at_second = |seconds| start + Duration::from_secs(seconds);
        let (none_missing, missing_baselines) = ([].into(), [(DeploymentId(7), EnvironmentId(1))].into());
        history.record(&EdgeReport::default(), &missing_baselines, at_second(0));
        assert!(history.baselines().is_empty());
        history.record(&edge_report(500), &none_missing, at_second(10));
        history.record(&edge_report(3), &none_missing, at_second(20));
        history.record(&edge_report(9), &missing_baselines, at_second(25));
        let baseline = &history.baselines()[&DeploymentId(7)];
        assert_eq!((baseline.duration, baseline.stats.traffic.requests), (5_000, 6));
    }
}
