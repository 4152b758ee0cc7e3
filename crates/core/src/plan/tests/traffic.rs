//! Tests for traffic analysis of new releases.

use super::{Cluster, bundle, web_spec, with_first_release};
use crate::command::Observation;
use crate::model::{
    BaselineTraffic, Cause, DeploymentId, EnvironmentId, EventKind, Excused, LatencyHistogram, NodeId,
    ObservedState, Phase, REPORT_TIMEOUT, ReleaseCounts, ReleaseId, Spec, Traffic, TrafficStats, Verdict,
    latency_bucket,
};
use crate::rollout::caveats::caveats;
use crate::routing::table_builder::routes;

const SECOND_DEPLOY: DeploymentId = DeploymentId(2);
const OLD_RELEASE: ReleaseId = ReleaseId(1);
const NEW_RELEASE: ReleaseId = ReleaseId(2);

fn counts(requests: u64, errors: u64) -> ReleaseCounts {
    ReleaseCounts { requests, errors, ..ReleaseCounts::default() }
}

/// Returns the report of an edge whose visitors were all served by its own node.
fn served<const N: usize>(releases: [(ReleaseId, ReleaseCounts); N]) -> TrafficStats {
    let mut sum = ReleaseCounts::default();
    releases.iter().for_each(|(_, counts)| sum.add(counts));
    let ReleaseCounts { requests, errors: app_errors, reset, .. } = sum;
    let traffic = Traffic { requests, app_errors, reset, ..Traffic::default() };
    TrafficStats { traffic, releases: releases.into() }
}

impl Cluster {
    /// Reports the cumulative request counts of n1's edge.
    fn report_traffic(&mut self, old: ReleaseCounts, new: ReleaseCounts) {
        self.report_from(1, served([(OLD_RELEASE, old), (NEW_RELEASE, new)]));
    }

    fn report_from(&mut self, node: u64, stats: TrafficStats) {
        self.observe(NodeId(node), Observation::Traffic { environment: EnvironmentId(1), stats });
    }

    /// Deploys the second release, with a baseline of `requests` successful requests to the first release.
    fn deploy_with_baseline(&mut self, spec: Spec, requests: u64) {
        self.deploy_after(spec, served([(OLD_RELEASE, counts(requests, 0))]));
    }

    fn deploy_after(&mut self, spec: Spec, stats: TrafficStats) {
        self.deploy_with(bundle('b'), spec);
        self.plan();
        let baseline = BaselineTraffic { duration: 300_000, stats: stats.clone() };
        self.observe(NodeId(1), Observation::Baseline { deployment: SECOND_DEPLOY, baseline });
        self.report_from(1, stats);
    }

    fn end_watch_period(&mut self) -> Phase {
        self.now += 140_000;
        self.plan();
        self.ack_routing_tables();
        self.plan();
        self.phase_of(SECOND_DEPLOY)
    }

    fn replace_all_instances(&mut self) {
        for (new, old) in [(4, 1), (5, 2), (6, 3)] {
            self.report_ready(new);
            self.plan();
            self.ack_routing_tables();
            self.plan();
            if self.state.instances[&crate::model::InstanceId(old)].withdrawn.is_some() {
                self.drain_and_remove(old);
                self.plan();
            }
        }
    }

    fn verdict_lines(&self) -> Vec<String> {
        let verdicts = self.state.events.values().filter(|e| matches!(e.kind, EventKind::Analyzed { .. }));
        verdicts.map(|e| e.kind.describe()).collect()
    }
}

#[test]
fn rolls_back_on_errors_after_last_step() {
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(web_spec(3), 1_000);
    cluster.replace_all_instances();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Watching);
    for second in 1..=9 {
        cluster.now += 1_000;
        cluster.report_traffic(counts(1_000, 0), counts(second * 20, second * 10));
        cluster.plan();
    }
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Reverting);
    let cause = cluster.state.deployments[&SECOND_DEPLOY].cause.as_ref().unwrap().describe();
    assert!(cause.starts_with("error rate 50% ("), "{cause}");
    assert!(cause.contains("previously 0% (0 of 1000); the limit is 5%"), "{cause}");
    assert_eq!(cluster.serving_ids().len(), 3, "the new instances serve until the old ones are back");
}

#[test]
fn next_deployment_waits_for_the_verdict_on_a_release_whose_first_requests_fail() {
    for (errors_per_second, expected) in [(4, Phase::RolledBack), (0, Phase::Succeeded)] {
        let mut cluster = with_first_release();
        cluster.deploy_with_baseline(web_spec(3), 1_000);
        cluster.replace_all_instances();
        cluster.report_traffic(counts(1_000, 0), counts(3, 3));
        cluster.deploy('c');
        cluster.plan();
        assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Watching);
        for second in 1..=12 {
            cluster.now += 1_000;
            cluster.report_traffic(counts(1_000, 0), counts(3 + second * 4, 3 + second * errors_per_second));
            cluster.plan();
        }
        assert_eq!(cluster.phase_of(SECOND_DEPLOY), expected);
        assert_eq!(cluster.phase_of(DeploymentId(3)), Phase::Stepping);
    }
}

#[test]
fn burst_postpones_a_latency_rollback_until_the_deployment_must_end() {
    let responses = |count, millis| ReleaseCounts {
        latency: LatencyHistogram([(latency_bucket(millis), count)].into()),
        ..counts(count, 0)
    };
    for (latency_afterwards, expected) in [(5, Phase::Succeeded), (2_500, Phase::Reverting)] {
        let mut spec = web_spec(3);
        spec.rollback.watch = 60_000;
        let mut cluster = with_first_release();
        cluster.deploy_with_baseline(spec, 0);
        cluster.replace_all_instances();
        let mut new = ReleaseCounts::default();
        let last_second = (0..80).find(|second| {
            new.add(&match second {
                0..10 => responses(6, 5),
                10..40 => responses(60, 2_500),
                _ => responses(6, latency_afterwards),
            });
            cluster.now += 1_000;
            cluster.report_traffic(responses(30, 5), new.clone());
            cluster.ack_routing_tables();
            cluster.plan();
            cluster.phase_of(SECOND_DEPLOY) != Phase::Watching
        });
        assert_eq!(cluster.phase_of(SECOND_DEPLOY), expected);
        assert!(last_second >= Some(59), "{last_second:?}");
    }
}

#[test]
fn verdict_event_includes_request_counts() {
    for (new_counts, line) in [
        (
            counts(200, 2),
            "Error rate 1% (2 of 200 requests), previously 0% (0 of 1000): within the limit of 5%",
        ),
        (
            counts(7, 1),
            "Too few requests to analyze the new release (20 needed, 7 received, 1 failed), so only health checks were used",
        ),
        (counts(0, 0), "No requests to judge the new release by: health checks decided"),
    ] {
        let mut cluster = with_first_release();
        cluster.deploy_with_baseline(web_spec(3), 1_000);
        cluster.replace_all_instances();
        cluster.report_traffic(counts(1_000, 0), new_counts);
        cluster.now += 120_000;
        cluster.plan();
        cluster.ack_routing_tables();
        cluster.plan();
        assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Succeeded);
        assert_eq!(cluster.verdict_lines(), [line]);
    }
}

#[test]
fn does_not_roll_back_while_old_instances_also_fail_checks() {
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(web_spec(3), 1_000);
    cluster.report_ready(4);
    cluster.plan();
    cluster.ack_routing_tables();
    cluster.plan();
    cluster.report_state(2, ObservedState::Unready);
    cluster.report_state(4, ObservedState::Unready);
    cluster.plan();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Stepping);
    // The old instance recovers, but the new one does not.
    cluster.report_state(2, ObservedState::Ready);
    cluster.plan();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Reverting);
}

#[test]
fn rollback_to_warm_release_is_immediate() {
    let mut spec = web_spec(3);
    spec.rollback.warm = true;
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(spec, 1_000);
    cluster.replace_all_instances();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Watching);
    assert_eq!(cluster.serving_ids(), [1, 2, 3, 4, 5, 6]);
    assert_eq!(cluster.traffic_shares(), [(1, 0), (2, 100)], "the warm instances get no traffic");
    let mut healthy_cluster = Cluster { state: cluster.state.clone(), now: cluster.now + 120_000, ..cluster };
    assert_eq!(healthy_cluster.plan(), [""; 0]);
    healthy_cluster.ack_routing_tables();
    assert_eq!(healthy_cluster.plan(), ["succeeded", "drain i3", "drain i2", "drain i1"]);

    for second in 1..=9 {
        cluster.now += 1_000;
        cluster.report_traffic(counts(1_000, 0), counts(second * 20, second * 20));
        let actions = cluster.plan();
        if actions.contains(&"revert".to_owned()) {
            assert_eq!(actions, ["revert", "drain i6", "drain i5", "drain i4"], "no instance has to start");
        }
    }
    assert_eq!(cluster.serving_ids(), [1, 2, 3]);
    assert_eq!(cluster.traffic_shares(), [(1, 100)]);
}

#[test]
fn receipt_has_the_last_failures_and_names_a_silent_node() {
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(web_spec(3), 1_000);
    cluster.replace_all_instances();
    cluster.now += 120_000;
    let table = routes(&cluster.state, NodeId(1));
    assert_eq!(cluster.plan(), [""; 0]);
    assert!(!table.is_equivalent(&routes(&cluster.state, NodeId(1))), "the edge itself must answer");
    let stats = TrafficStats {
        traffic: Traffic { requests: 1_090, cut: 2, ..Traffic::default() },
        releases: [(OLD_RELEASE, counts(1_000, 0)), (NEW_RELEASE, counts(88, 0))].into(),
    };
    cluster.observe(NodeId(1), Observation::Traffic { environment: EnvironmentId(1), stats });
    for node in [1, 2] {
        cluster.observe(NodeId(node), Observation::Applied { index: cluster.state.index });
    }
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.now += REPORT_TIMEOUT;
    assert_eq!(cluster.plan(), ["succeeded"]);
    let mut lines = cluster.state.events.values().map(|event| event.kind.describe());
    assert!(lines.any(|line| line.contains("2 errors") && line.contains("Some requests were not counted")));
    assert_eq!(
        caveats(&cluster.state, &cluster.state.deployments[&SECOND_DEPLOY]),
        ["Not counted: some requests to n3, from which reports are missing"]
    );
}

#[test]
fn receipt_has_the_last_failures_before_the_next_deployment() {
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(web_spec(3), 1_000);
    cluster.replace_all_instances();
    cluster.report_traffic(counts(1_000, 0), counts(500, 0));
    cluster.deploy_with(bundle('c'), web_spec(3));
    cluster.plan();
    cluster.report_traffic(counts(1_000, 0), counts(503, 3));
    cluster.ack_routing_tables();
    cluster.plan();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Succeeded);
    let errors = |id| cluster.state.deployments[&id].traffic.total().traffic.app_errors;
    assert_eq!([SECOND_DEPLOY, DeploymentId(3)].map(errors), [3, 0]);
}

#[test]
fn late_errors_of_the_old_release_fail_the_deployment_only_if_it_worked_before() {
    let resets = |requests, reset| ReleaseCounts { requests, reset, ..ReleaseCounts::default() };
    for failing in [counts, resets] {
        for (errors_before, phase) in [(600, Phase::Succeeded), (0, Phase::Failed)] {
            let mut cluster = with_first_release();
            cluster.deploy_after(web_spec(3), served([(OLD_RELEASE, failing(1_000, errors_before))]));
            cluster.replace_all_instances();
            cluster.report_traffic(failing(1_100, errors_before + 60), counts(30, 0));
            assert_eq!(cluster.end_watch_period(), phase);
        }
    }
}

#[test]
fn deployment_that_breaks_an_unproven_release_of_a_quiet_site_fails() {
    let mut cluster = with_first_release();
    cluster.state.releases.get_mut(&OLD_RELEASE).unwrap().verdict = Verdict::Unproven;
    cluster.deploy_with_baseline(web_spec(3), 5);
    cluster.report_traffic(counts(25, 20), counts(0, 0));
    cluster.replace_all_instances();
    assert_eq!(cluster.end_watch_period(), Phase::Failed);
}

#[test]
fn repair_succeeds_although_an_earlier_release_dominates_the_baseline() {
    let mut cluster = with_first_release();
    let earlier = (ReleaseId(9), counts(5_000, 0));
    cluster.deploy_after(web_spec(3), served([earlier.clone(), (OLD_RELEASE, counts(100, 60))]));
    cluster.report_from(1, served([earlier, (OLD_RELEASE, counts(500, 300)), (NEW_RELEASE, counts(200, 0))]));
    cluster.replace_all_instances();
    assert_eq!(cluster.end_watch_period(), Phase::Succeeded);
}

#[test]
fn late_report_of_another_node_does_not_change_the_outcome() {
    // The visitors' edge had counted the old release's requests before the watch period.
    for (old, new, phase) in
        [(counts(100, 60), counts(15, 10), Phase::Failed), (counts(500, 0), counts(300, 6), Phase::Succeeded)]
    {
        let mut cluster = with_first_release();
        cluster.deploy_with_baseline(web_spec(3), 1_000);
        cluster.report_from(2, TrafficStats::default());
        cluster.replace_all_instances();
        cluster.report_traffic(counts(1_000, 0), new);
        cluster.report_from(2, TrafficStats { traffic: Traffic::default(), ..served([(OLD_RELEASE, old)]) });
        assert_eq!(cluster.end_watch_period(), phase);
        let finding = cluster.state.deployments[&SECOND_DEPLOY].cause.as_deref();
        let is_blamed = matches!(finding, Some(Cause::Traffic { finding }) if finding.window.is_some());
        assert_eq!(is_blamed, phase == Phase::Failed);
    }
}

#[test]
fn release_whose_visitors_all_leave_early_does_not_get_zero_errors() {
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(web_spec(3), 1_000);
    cluster.replace_all_instances();
    cluster.report_traffic(counts(1_000, 0), ReleaseCounts { aborted: 99, ..ReleaseCounts::default() });
    cluster.now += 120_000;
    cluster.plan();
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["succeeded"]);
    let last_line = cluster.state.events.values().next_back().unwrap().kind.describe();
    assert!(last_line.contains("left before it responded") && !last_line.contains("Zero"), "{last_line}");
}

#[test]
fn summary_names_the_failures_that_were_excused() {
    let mut cluster = with_first_release();
    cluster.deploy_with_baseline(web_spec(3), 1_000);
    cluster.replace_all_instances();
    let excused = Excused { errors: 400, unanswered: 0, slow: 7 };
    cluster.report_traffic(counts(1_000, 0), ReleaseCounts { excused, ..counts(1_000, 405) });
    cluster.now += 120_000;
    cluster.plan();
    cluster.ack_routing_tables();
    cluster.plan();
    assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Failed, "visitors have failed, whoever is to blame");
    assert_eq!(cluster.state.environments[&EnvironmentId(1)].current, Some(NEW_RELEASE));
    let caveats = caveats(&cluster.state, &cluster.state.deployments[&SECOND_DEPLOY]);
    assert!(
        caveats[0].ends_with("while other requests succeeded: 400 failed and 7 slow requests"),
        "{caveats:?}"
    );
}

/// Returns a cluster whose previous release served 1,000 requests before the release command, and has failed 500 of
/// 1,000 since.
fn harmed_by_release_command() -> Cluster {
    let mut cluster = with_first_release();
    let release = super::prepare::spec_with_release_command().release;
    cluster.deploy_with_baseline(Spec { release, ..web_spec(3) }, 1_000);
    cluster.report_traffic(counts(2_000, 500), counts(0, 0));
    let warnings =
        crate::rollout::caveats::warnings(&cluster.state, &cluster.state.environments[&EnvironmentId(1)]);
    assert!(warnings[0].contains("is the likely reason why r1 failed 500 of 1000 requests"), "{warnings:?}");
    cluster.report_exit(4, crate::model::Exit { code: Some(0), ..Default::default() });
    cluster.advance(0);
    cluster
}

#[test]
fn errors_of_a_release_command_do_not_raise_the_limit() {
    let mut cluster = harmed_by_release_command();
    for second in 1..=10 {
        cluster.report_traffic(counts(2_000, 500), counts(second * 100, second * 20));
        cluster.advance(1_000);
    }
    cluster.advance(30_000);
    let deployment = &cluster.state.deployments[&SECOND_DEPLOY];
    assert!(deployment.cause.as_ref().unwrap().describe().contains("the limit is 5%"));
    let warnings =
        crate::rollout::caveats::warnings(&cluster.state, &cluster.state.environments[&EnvironmentId(1)]);
    assert!(deployment.phase == Phase::RolledBack && warnings[0].contains("likely reason"), "{warnings:?}");
    assert!(
        caveats(&cluster.state, deployment)[0].contains("was not undone; the command is the likely reason")
    );
}

#[test]
fn release_command_that_breaks_both_releases_is_no_success() {
    let mut cluster = harmed_by_release_command();
    for second in 1..=200 {
        cluster.report_traffic(counts(2_020, 520), counts(second * 20, second * 20));
        cluster.advance(1_000);
    }
    let deployment = &cluster.state.deployments[&SECOND_DEPLOY];
    assert_eq!(deployment.phase, Phase::Failed);
    assert!(deployment.cause.as_ref().unwrap().describe().starts_with("error rate 100%"));
    assert!(caveats(&cluster.state, deployment)[0].contains("the command is the likely reason"));
    assert_eq!(
        cluster.state.environments[&EnvironmentId(1)].current,
        Some(NEW_RELEASE),
        "a rollback would not help"
    );
}
