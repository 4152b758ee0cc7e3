//! Tests that simulate two releases on three nodes, second by second.

use std::collections::BTreeMap;

use super::{Analysis, record};
use crate::model::{
    BaselineTraffic, Conclusion, Deployment, DeploymentId, DeploymentKind, EnvironmentId, Excused, Finding,
    LatencyHistogram, Millis, NodeId, Phase, ReleaseCounts, ReleaseId, RollbackRules, TrafficStats,
    latency_bucket,
};

const OLD: ReleaseId = ReleaseId(1);
const NEW: ReleaseId = ReleaseId(2);

/// Returns counts for `requests` requests, including `errors` failures, each with a latency of `millis`.
fn counts(requests: u64, errors: u64, millis: Millis) -> ReleaseCounts {
    ReleaseCounts {
        requests,
        errors,
        latency: LatencyHistogram([(latency_bucket(millis), requests)].into()),
        ..ReleaseCounts::default()
    }
}

struct Scenario {
    now: Millis,
    deployment: Deployment,
    rules: RollbackRules,
    totals: BTreeMap<NodeId, TrafficStats>,
}

impl Scenario {
    /// Starts a deployment with `baseline` as the old release's earlier traffic.
    fn with_baseline(baseline: ReleaseCounts) -> Self {
        let mut deployment = Deployment::new(DeploymentId(1), EnvironmentId(1), DeploymentKind::Deploy, NEW);
        deployment.phase = Phase::Stepping;
        deployment.from = Some(OLD);
        deployment.evidence.tolerates_blips = true;
        let stats = TrafficStats { releases: [(OLD, baseline)].into(), ..TrafficStats::default() };
        deployment.traffic.baseline.insert(NodeId(1), BaselineTraffic { duration: 300_000, stats });
        let mut sim = Self {
            now: 1_000_000,
            deployment,
            rules: RollbackRules::default(),
            totals: [1, 2, 3].map(|n| (NodeId(n), TrafficStats::default())).into(),
        };
        sim.deployment.started_at = Some(sim.now);
        sim.tick(&ReleaseCounts::default(), &ReleaseCounts::default());
        sim
    }

    /// Simulates one second in which each of the three nodes records the counts `new` and `old`. The nodes
    /// report at staggered times.
    fn tick(&mut self, new: &ReleaseCounts, old: &ReleaseCounts) {
        for (node, total) in &mut self.totals {
            for (release, counts) in [(NEW, new), (OLD, old)] {
                if counts.requests > 0 || counts.aborted > 0 || counts.stalled > 0 {
                    total.releases.or_default(release).add(counts);
                }
            }
            let delta = self.deployment.traffic.report(*node, total);
            record(&mut self.deployment, &self.rules, &delta, self.now + node.0 * 300);
        }
        self.now += 1_000;
    }

    /// Simulates up to `n` seconds. Returns the number of seconds until a regression was detected, if any.
    fn run_for(&mut self, n: u64, new: &ReleaseCounts, old: &ReleaseCounts) -> Option<u64> {
        (1..=n).find(|_| {
            self.tick(new, old);
            matches!(self.finding().conclusion, Conclusion::Failing | Conclusion::Slow | Conclusion::NotFound)
        })
    }

    /// Like [`Self::run_for`], at a time at which slow responses do not count yet.
    fn run_before_latency_counts(&mut self, n: u64, new: &ReleaseCounts) -> Option<u64> {
        (1..=n).find(|_| {
            self.tick(new, &no_traffic());
            Analysis::of_deployment(&self.deployment, &self.rules).breach(self.now, None).is_some()
        })
    }

    fn finding(&self) -> Finding {
        Analysis::of_deployment(&self.deployment, &self.rules).finding(self.now, true)
    }
}

fn no_traffic() -> ReleaseCounts {
    ReleaseCounts::default()
}

#[test]
fn detects_tenfold_but_not_threefold_error_rate() {
    let mut sim = Scenario::with_baseline(counts(10_000, 200, 5));
    assert!(sim.run_for(10, &counts(20, 4, 5), &counts(40, 1, 5)).is_some());
    let finding = sim.finding();
    assert_eq!(finding.conclusion, Conclusion::Failing);
    let message = finding.describe();
    assert!(message.starts_with("error rate 20% ("), "{message}");
    assert!(message.contains("previously 2% ("), "{message}");

    let mut sim = Scenario::with_baseline(counts(10_000, 200, 5));
    assert_eq!(sim.run_for(600, &counts(50, 3, 5), &counts(50, 1, 5)), None);
    assert_eq!(sim.finding().conclusion, Conclusion::WithinLimit);
}

#[test]
fn detects_missing_pages_above_limit_except_in_rollback() {
    let not_found = |regressed| ReleaseCounts { regressed, client_errors: 20, ..counts(20, 0, 5) };
    let scenario = || Scenario::with_baseline(counts(10_000, 0, 5));
    let mut broken_sim = scenario();
    assert!(broken_sim.run_for(10, &not_found(10), &no_traffic()).is_some());
    let message = broken_sim.finding().describe();
    assert!(message.starts_with("50% of requests (") && message.contains("not_found_limit"), "{message}");

    assert_eq!(
        scenario().run_for(600, &not_found(0), &no_traffic()),
        None,
        "404s caused by scanners do not count"
    );
    assert_eq!(scenario().run_for(600, &not_found(4), &no_traffic()), None);
    let mut lenient_sim = scenario();
    lenient_sim.rules.not_found_limit = 1_000_000;
    assert_eq!(lenient_sim.run_for(60, &not_found(20), &no_traffic()), None);
    let mut rollback_sim = scenario();
    rollback_sim.deployment.kind = DeploymentKind::Rollback { target: DeploymentId(0) };
    assert_eq!(rollback_sim.run_for(60, &not_found(20), &no_traffic()), None);
}

#[test]
fn too_few_requests_give_no_conclusion() {
    let mut sim = Scenario::with_baseline(counts(10_000, 0, 5));
    sim.tick(&counts(2, 1, 5), &counts(20, 0, 5));
    for _ in 0..60 {
        sim.tick(&no_traffic(), &counts(20, 0, 5));
    }
    let finding = sim.finding();
    assert_eq!(finding.conclusion, Conclusion::TooFewRequests);
    assert_eq!(
        finding.describe(),
        "Too few requests to analyze the new release (20 needed, 6 received, 3 failed), so only health checks were used"
    );
    let idle_finding = Scenario::with_baseline(no_traffic()).finding();
    assert_eq!(idle_finding.describe(), "No requests to judge the new release by: health checks decided");
}

#[test]
fn error_free_baseline_uses_floor_as_limit() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    assert_eq!(sim.run_for(300, &counts(50, 1, 5), &no_traffic()), None, "2% is below the floor");
    let finding = sim.finding();
    assert_eq!(
        finding.describe(),
        "Error rate 2% (900 of 45000 requests), previously 0% (0 of 5000): within the limit of 5%; 95% of responses within 5ms, previously 5ms"
    );
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    assert!(sim.run_for(20, &counts(10, 1, 5), &no_traffic()).is_some(), "10% is above the floor");
}

#[test]
fn never_rolls_back_release_within_limit() {
    for (new_counts, message) in [
        (counts(100, 4, 5), "Error rate 4% ("),
        (
            {
                let mut slow_counts = counts(60, 0, 5);
                slow_counts.add(&counts(40, 0, 3_000));
                slow_counts
            },
            "Error rate 0% (",
        ),
    ] {
        let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
        assert_eq!(sim.run_for(900, &new_counts, &no_traffic()), None, "{message}");
        assert!(sim.finding().describe().starts_with(message), "{}", sim.finding().describe());
    }
}

#[test]
fn error_limit_is_about_25_percent_without_baseline() {
    let mut sim = Scenario::with_baseline(no_traffic());
    assert_eq!(sim.run_for(300, &counts(10, 2, 5), &no_traffic()), None);
    assert!(sim.finding().describe().contains("previously unknown: within the limit of 27.5%"));
    let mut sim = Scenario::with_baseline(no_traffic());
    assert!(sim.run_for(20, &counts(10, 6, 5), &no_traffic()).is_some());
}

#[test]
fn outage_of_both_releases_is_not_a_regression() {
    for (requests, errors) in [(100, 50), (100, 100), (2, 2)] {
        let mut sim = Scenario::with_baseline(counts(5_000, 5, 5));
        let healthy_counts = counts(requests, 0, 5);
        sim.run_for(30, &healthy_counts, &healthy_counts);
        let failing_counts = counts(requests, errors, 5);
        assert_eq!(sim.run_for(60, &failing_counts, &failing_counts), None, "{errors} of {requests}");
    }
    // If only the new release fails, blame it, even if the old release gets very few requests.
    let mut sim = Scenario::with_baseline(counts(5_000, 5, 5));
    assert!(sim.run_for(20, &counts(100, 50, 5), &counts(1, 0, 5)).is_some());
}

#[test]
fn partial_failures_are_weighted_by_request_share() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    assert_eq!(sim.run_for(120, &counts(100, 2, 5), &counts(100, 0, 5)), None);
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    assert!(sim.run_for(20, &counts(100, 15, 5), &counts(100, 0, 5)).is_some());
}

#[test]
fn ignores_seven_second_error_spike() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    for _ in 0..7 {
        sim.tick(&counts(50, 50, 5), &no_traffic());
    }
    for _ in 0..30 {
        sim.tick(&counts(50, 0, 5), &no_traffic());
        assert_ne!(sim.finding().conclusion, Conclusion::Failing);
    }
}

#[test]
fn detects_failure_quickly_after_long_healthy_period() {
    for (tolerates_blips, limit) in [(false, 7), (true, 9)] {
        let mut sim = Scenario::with_baseline(counts(50_000, 50, 5));
        sim.deployment.evidence.tolerates_blips = tolerates_blips;
        assert_eq!(sim.run_for(600, &counts(100, 0, 5), &no_traffic()), None);
        let detected_after = sim.run_for(30, &counts(100, 100, 5), &no_traffic());
        assert!(detected_after.is_some_and(|seconds| seconds <= limit), "after {detected_after:?} s");
    }
}

#[test]
fn detects_spikes_that_keep_returning() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    assert_eq!(sim.run_for(4, &counts(2, 2, 5), &no_traffic()), None);
    assert_eq!(sim.run_for(8, &counts(2, 0, 5), &no_traffic()), None);
    assert!(sim.run_for(4, &counts(2, 2, 5), &no_traffic()).is_some());
}

#[test]
fn connection_failures_count_but_client_aborts_do_not() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    let refused_counts = ReleaseCounts { requests: 10, refused: 5, reset: 1, ..ReleaseCounts::default() };
    assert!(sim.run_for(20, &refused_counts, &counts(10, 0, 5)).is_some());
    assert!(sim.finding().describe().contains("0 returned 5xx"), "{}", sim.finding().describe());
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    let aborted_counts = ReleaseCounts { aborted: 500, ..counts(20, 0, 5) };
    assert_eq!(sim.run_for(60, &aborted_counts, &counts(10, 0, 5)), None);
}

#[test]
fn slow_start_or_burst_is_reported_without_a_rollback() {
    for per_node in [2, 20] {
        let mut sim = Scenario::with_baseline(counts(1_800, 0, 5));
        assert_eq!(sim.run_before_latency_counts(60, &counts(per_node, 0, 2_500)), None);
        assert_eq!(sim.finding().conclusion, Conclusion::Slow);
        assert_eq!(sim.run_before_latency_counts(600, &counts(2, 0, 5)), None);
        assert_eq!(sim.finding().conclusion, Conclusion::WithinLimit);
    }
}

#[test]
fn slow_responses_hide_no_errors_or_lost_pages() {
    for new in [counts(20, 10, 2_500), ReleaseCounts { regressed: 10, ..counts(20, 0, 2_500) }] {
        let mut sim = Scenario::with_baseline(counts(1_800, 0, 5));
        assert!(sim.run_before_latency_counts(10, &new).is_some(), "{new:?}");
    }
}

#[test]
fn detects_tenfold_latency_above_floor() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 200));
    assert!(sim.run_for(20, &counts(10, 0, 2_500), &counts(10, 0, 200)).is_some());
    let message = sim.finding().describe();
    assert!(message.starts_with("100% of responses took longer than 2s ("), "{message}");
    // A large relative increase is allowed while latency stays below the floor.
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    assert_eq!(sim.run_for(60, &counts(10, 0, 500), &counts(10, 0, 5)), None);
    // Both releases are slow, so the new one is not at fault.
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 50));
    assert_eq!(sim.run_for(60, &counts(10, 0, 5_000), &counts(10, 0, 5_000)), None);
    // Slow requests are tolerated if the baseline had the same share of them.
    let mut mixed_counts = counts(600, 0, 5);
    mixed_counts.add(&counts(400, 0, 3_000));
    let mut sim = Scenario::with_baseline(mixed_counts.clone());
    assert_eq!(sim.run_for(60, &mixed_counts, &mixed_counts), None);
    // Without a baseline, no response counts as slow.
    let mut sim = Scenario::with_baseline(no_traffic());
    assert_eq!(sim.run_for(60, &counts(10, 0, 30_000), &no_traffic()), None);
}

#[test]
fn edge_restart_loses_no_counts() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    sim.tick(&counts(50, 5, 5), &no_traffic());
    sim.totals.values_mut().for_each(|total| *total = TrafficStats::default());
    sim.tick(&counts(40, 4, 5), &no_traffic());
    let total = sim.deployment.traffic.total();
    assert_eq!((total.releases[&NEW].requests, total.releases[&NEW].errors), (270, 27));
}

#[test]
fn floor_of_100_percent_disables_error_analysis() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    sim.rules.error_rate_floor = 1_000_000;
    assert_eq!(sim.run_for(60, &counts(50, 50, 5), &no_traffic()), None);
    assert_eq!(sim.finding().conclusion, Conclusion::WithinLimit);
}

#[test]
fn rolled_back_release_does_not_raise_limit() {
    let mut sim = Scenario::with_baseline(counts(5_000, 0, 5));
    let failing_stats = TrafficStats {
        releases: [(ReleaseId(9), counts(5_000, 2_500, 5))].into(),
        ..TrafficStats::default()
    };
    sim.deployment
        .traffic
        .baseline
        .insert(NodeId(2), BaselineTraffic { duration: 300_000, stats: failing_stats });
    assert!(sim.run_for(20, &counts(10, 2, 5), &no_traffic()).is_some());
}

#[test]
fn unanswered_requests_are_failures_unless_the_application_usually_takes_long() {
    let abandoned = ReleaseCounts { aborted: 1, unanswered: 1, ..ReleaseCounts::default() };
    for hanging in [abandoned, ReleaseCounts { stalled: 1, ..ReleaseCounts::default() }] {
        let mut sim = Scenario::with_baseline(counts(28, 0, 5));
        assert!(sim.run_for(12, &hanging, &ReleaseCounts::default()).is_some());
        assert!(sim.finding().describe().contains("got no response"), "{}", sim.finding().describe());
        let mut long_polls = Scenario::with_baseline(counts(28, 0, 25_000));
        assert_eq!(long_polls.run_for(60, &hanging, &ReleaseCounts::default()), None);
    }
}

#[test]
fn excused_requests_cause_no_rollback_and_hide_no_others() {
    let none = Excused::default();
    for (failing, excused) in [
        (counts(20, 20, 5), Excused { errors: 20, ..none }),
        (counts(20, 0, 3_000), Excused { slow: 20, ..none }),
        (
            ReleaseCounts { aborted: 20, unanswered: 20, ..ReleaseCounts::default() },
            Excused { unanswered: 20, ..none },
        ),
    ] {
        let mut sim = Scenario::with_baseline(counts(1_000, 0, 5));
        let mut second = ReleaseCounts { excused, ..failing.clone() };
        second.add(&counts(2, 0, 5));
        assert_eq!(sim.run_for(60, &second, &ReleaseCounts::default()), None, "{excused:?}");
        second.add(&failing);
        assert!(sim.run_for(15, &second, &ReleaseCounts::default()).is_some(), "{excused:?}");
    }
}

#[test]
fn errors_that_were_excused_for_the_previous_release_raise_the_limit() {
    let excused = Excused { errors: 400, ..Excused::default() };
    let mut sim = Scenario::with_baseline(ReleaseCounts { excused, ..counts(1_000, 400, 5) });
    assert_eq!(sim.run_for(60, &counts(10, 4, 5), &ReleaseCounts::default()), None);
}
