//! Releases whose watch period is interrupted by failovers. Log format 22 must keep its old results.

use crate::command::Observation;
use crate::model::{
    BaselineTraffic, CanaryStep, CopyId, Deployment, DeploymentId, ErrorLines, InstanceId, LatencyHistogram,
    Millis, NodeId, Phase, ProcessSpec, ReleaseCounts, ReleaseId, Spec, Strategy, TrafficStats, Verdict,
    latency_bucket,
};
use crate::plan::tests::prepare::build_source;
use crate::plan::tests::{Cluster, web_spec};
use crate::version::{FORMAT_0_17, FORMAT_0_18};

/// A release with a watch period of one minute, which has just begun.
struct Site {
    cluster: Cluster,
    id: DeploymentId,
    counts: ReleaseCounts,
    old_counts: ReleaseCounts,
    has_visitors: bool,
}

fn spec() -> Spec {
    let mut spec = web_spec(1);
    spec.rollback.watch = 60_000;
    spec
}

fn responses(requests: u64, latency: Millis) -> ReleaseCounts {
    let latency = LatencyHistogram([(latency_bucket(latency), requests)].into());
    ReleaseCounts { requests, latency, ..ReleaseCounts::default() }
}

fn errors(errors: u64) -> ReleaseCounts {
    ReleaseCounts { errors, ..responses(20, 5) }
}

fn stats(release: ReleaseId, counts: ReleaseCounts) -> TrafficStats {
    TrafficStats { releases: [(release, counts)].into(), ..TrafficStats::default() }
}

/// Adds the responses that visitors got to the counts of the releases.
fn with_visitors(mut stats: TrafficStats) -> TrafficStats {
    stats.traffic.requests = stats.releases.values().map(|counts| counts.requests).sum();
    stats.traffic.app_errors = stats.releases.values().map(|counts| counts.errors).sum();
    stats
}

impl Site {
    fn new(format: u16) -> Self {
        let site = Self::with_baseline(format, spec());
        assert_eq!(site.deployment().phase, Phase::Watching);
        site
    }

    fn with_baseline(format: u16, spec: Spec) -> Self {
        let mut site = Self::deploying(Cluster::with_database(), format, spec);
        let baseline = stats(site.deployment().from.unwrap(), responses(1_000, 5));
        let baseline = BaselineTraffic { duration: 300_000, stats: with_visitors(baseline) };
        site.cluster.observe(NodeId(1), Observation::Baseline { deployment: site.id, baseline });
        site.report_traffic();
        site
    }

    fn deploying(mut cluster: Cluster, format: u16, spec: Spec) -> Self {
        // The creation of the database has excused the first deployment, which format 22 does not record.
        cluster.state.environments.update_where(|e| e.excuse.is_some(), |e| e.excuse = None);
        (cluster.state.version, cluster.format) = (format, format);
        cluster.deploy_runnable('f', spec);
        let id = cluster.state.deployments.last().unwrap().id;
        let (counts, old_counts) = Default::default();
        Self { cluster, id, counts, old_counts, has_visitors: false }
    }

    fn deployment(&self) -> &Deployment {
        &self.cluster.state.deployments[&self.id]
    }

    fn verdict(&self) -> Verdict {
        self.cluster.state.verdict(self.deployment().to)
    }

    /// Makes the primary look newly promoted, which excuses the next 20 s.
    fn fail_over(&mut self) {
        let id = self.cluster.database().database.id;
        let database = self.cluster.state.databases.get_mut(&id).unwrap();
        database.copies.get_mut(&CopyId(1)).unwrap().since = self.cluster.now;
        self.cluster.plan();
    }

    fn serve(&mut self, seconds: u64, each_second: &ReleaseCounts) {
        for _ in 0..seconds {
            self.cluster.now += 1_000;
            self.counts.add(each_second);
            self.report_traffic();
        }
    }

    fn report_traffic(&mut self) {
        let Deployment { environment, from, to, .. } = *self.deployment();
        let mut stats = stats(to, self.counts.clone());
        stats.releases.insert(from.unwrap(), self.old_counts.clone());
        let stats = if self.has_visitors { with_visitors(stats) } else { stats };
        self.cluster.observe(NodeId(1), Observation::Traffic { environment, stats });
        self.cluster.advance(0);
    }

    fn newest_worker(&self) -> InstanceId {
        let workers = self.cluster.state.instances_of(self.deployment().environment, "worker");
        workers.map(|worker| worker.id).max().unwrap()
    }

    fn report_error_lines(&mut self, instance: InstanceId, count: u64, seconds: u64) {
        let (node, lines) =
            (self.cluster.state.instances[&instance].node, ErrorLines { count, duration: seconds * 1_000 });
        self.cluster.observe(node, Observation::ErrorLines { deployment: self.id, instance, lines });
    }
}

#[test]
fn evidence_from_before_a_failover_stays() {
    for (format, is_caught) in [(FORMAT_0_17, false), (FORMAT_0_18, true)] {
        let mut site = Site::new(format);
        site.serve(45, &responses(20, 2_500));
        site.fail_over();
        site.serve(5, &responses(20, 2_500));
        site.cluster.advance(90_000);
        assert_eq!(site.deployment().phase == Phase::RolledBack, is_caught, "format {format}");
        assert_eq!(site.verdict() == Verdict::Good, !is_caught, "format {format}");
    }
}

#[test]
fn release_does_not_pass_on_the_few_seconds_after_a_failover() {
    for (format, phase) in [(FORMAT_0_17, Phase::Succeeded), (FORMAT_0_18, Phase::RolledBack)] {
        let mut site = Site::new(format);
        site.cluster.advance(37_000);
        site.fail_over();
        site.serve(50, &ReleaseCounts { regressed: 1, ..responses(1, 5) });
        assert_eq!(site.deployment().phase, phase, "format {format}");
    }
}

#[test]
fn deployment_waits_for_a_whole_watch_period_without_an_excuse() {
    for (format, phase) in [(FORMAT_0_17, Phase::Succeeded), (FORMAT_0_18, Phase::Watching)] {
        let mut site = Site::new(format);
        site.serve(55, &errors(0));
        site.fail_over();
        site.serve(34, &errors(0));
        assert_eq!((site.deployment().phase, site.verdict()), (phase, Verdict::Unproven));
        site.serve(2, &errors(0));
        assert_eq!(site.deployment().phase, Phase::Succeeded);
        assert_eq!(site.verdict() == Verdict::Good, format == FORMAT_0_18);
    }
}

#[test]
fn failures_before_a_failover_is_noticed_do_not_count() {
    for is_on_probation in [false, true] {
        let mut site = Site::new(FORMAT_0_18);
        if is_on_probation {
            site.cluster.deploy_with(build_source('e'), spec());
            site.cluster.advance(0);
            assert_eq!(site.deployment().phase, Phase::Succeeded);
        }
        for _ in 0..2 {
            site.serve(6, &errors(20));
            site.fail_over();
            site.serve(19, &errors(20));
            site.serve(2, &errors(10));
            site.serve(30, &errors(0));
            assert!(!site.verdict().is_bad(), "on probation: {is_on_probation}");
        }
        site.serve(50, &errors(0));
        assert_eq!(site.verdict(), Verdict::Good, "on probation: {is_on_probation}");
    }
}

#[test]
fn repeated_failovers_protect_a_bad_release_for_five_minutes_at_most() {
    for (format, is_caught) in [(FORMAT_0_17, false), (FORMAT_0_18, true)] {
        let mut site = Site::new(format);
        for _ in 0..21 {
            assert!(!site.verdict().is_bad());
            site.fail_over();
            site.serve(1, &errors(20));
            site.cluster.advance(12_000);
        }
        for _ in 0..3 {
            site.fail_over();
            site.serve(15, &errors(20));
        }
        assert_eq!(site.verdict().is_bad(), is_caught, "format {format}");
    }
}

#[test]
fn probation_takes_over_if_failovers_do_not_end() {
    let mut site = Site::new(FORMAT_0_18);
    for _ in 0..24 {
        assert_eq!(site.deployment().phase, Phase::Watching);
        site.fail_over();
        site.cluster.advance(15_000);
    }
    assert_eq!((site.deployment().phase, site.verdict()), (Phase::Succeeded, Verdict::Unproven));
    site.cluster.advance(70_000);
    assert_eq!(site.verdict(), Verdict::Good);
}

#[test]
fn errors_of_workers_during_a_failover_neither_count_nor_become_the_baseline() {
    let mut spec = spec();
    let worker = ProcessSpec { command: "./worker".to_owned(), instances: 1, ..ProcessSpec::default() };
    spec.processes.insert("worker".to_owned(), worker);
    spec.rollback.on_worker_errors = true;
    for (format, later_errors, is_caught) in
        [(FORMAT_0_17, 200, false), (FORMAT_0_18, 200, true), (FORMAT_0_18, 2, false)]
    {
        let mut cluster = Cluster::with_database();
        cluster.deploy_runnable('e', spec.clone());
        cluster.advance(61_000);
        let old_worker = cluster.state.instances.values().find(|i| i.process == "worker").unwrap().id;
        let mut site = Site::deploying(cluster, format, spec.clone());
        site.report_error_lines(old_worker, 0, 300);
        site.cluster.advance(15_000);
        site.fail_over();
        site.cluster.advance(15_000);
        site.report_error_lines(site.newest_worker(), 150, 30);
        site.cluster.advance(8_000);
        site.report_error_lines(site.newest_worker(), 200, 38);
        site.cluster.advance(17_000);
        // In format 23, nodes count from the end of the excuse.
        let (count, seconds) =
            if format == FORMAT_0_18 { (later_errors, 10) } else { (200 + later_errors, 55) };
        site.report_error_lines(site.newest_worker(), count, seconds);
        site.cluster.advance(0);
        assert_eq!(site.verdict().is_bad(), is_caught, "format {format}, {later_errors} errors");
    }
}

#[test]
fn excused_errors_of_the_old_release_do_not_raise_the_limit() {
    let mut site = Site::new(FORMAT_0_18);
    site.fail_over();
    site.old_counts = ReleaseCounts { errors: 400, ..responses(400, 5) };
    site.serve(20, &errors(20));
    site.serve(40, &errors(4));
    assert_eq!(site.deployment().phase, Phase::RolledBack);
}

#[test]
fn visitors_excused_failures_fail_the_deployment_without_blaming_its_release() {
    let mut site = Site::new(FORMAT_0_18);
    site.has_visitors = true;
    site.fail_over();
    site.serve(19, &errors(20));
    for _ in 0..140 {
        site.serve(1, &errors(0));
        assert!(!site.verdict().is_bad());
    }
    assert_eq!((site.deployment().phase, site.verdict()), (Phase::Failed, Verdict::Good));
}

/// Returns a release that has passed half of its canary step.
fn canary(format: u16) -> Site {
    let mut spec = Spec { processes: web_spec(4).processes, ..spec() };
    (spec.deploy.strategy, spec.deploy.canary) =
        (Strategy::Canary, vec![CanaryStep { weight: 25, hold: 30_000 }]);
    let mut site = Site::with_baseline(format, spec);
    site.serve(15, &errors(0));
    site
}

#[test]
fn failover_does_not_advance_a_failing_canary_in_the_older_format() {
    let mut site = canary(FORMAT_0_17);
    site.fail_over();
    for _ in 0..14 {
        site.old_counts.add(&errors(0));
        site.serve(1, &errors(20));
    }
    assert_eq!(site.deployment().phase, Phase::RolledBack);
}

#[test]
fn failover_extends_a_canary_step_and_hides_no_later_errors() {
    let mut site = canary(FORMAT_0_18);
    let deadline = site.deployment().deadline.unwrap();
    site.fail_over();
    for _ in 0..19 {
        site.old_counts.add(&errors(20));
        site.serve(1, &errors(20));
    }
    assert_eq!(site.deployment().phase, Phase::Stepping);
    assert!(site.deployment().deadline.unwrap() >= deadline + 20_000);
    site.serve(20, &errors(4));
    assert_eq!(site.deployment().phase, Phase::RolledBack);
}
