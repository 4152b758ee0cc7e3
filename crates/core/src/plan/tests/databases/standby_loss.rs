//! A release whose health checks or requests fail while commits wait for a lost standby.

use crate::command::Observation;
use crate::model::{DeploymentId, NodeId, ObservedState, Phase, ReleaseCounts, Spec, Traffic, TrafficStats};
use crate::plan::tests::prepare::build_source;
use crate::plan::tests::{Cluster, web_spec};

/// Returns a cluster in its watch period, with the deployment and its instance on node 1.
fn watching(spec: Spec) -> (Cluster, DeploymentId, u64) {
    let mut cluster = Cluster::with_database();
    cluster.deploy_runnable('b', spec);
    cluster.advance(5_000);
    assert_eq!(cluster.phase(), Phase::Watching);
    let deployment = cluster.state.deployments.values().next_back().unwrap().id;
    let instance = cluster.state.instances_created_by(deployment).find(|i| i.node.0 == 1).unwrap().id.0;
    (cluster, deployment, instance)
}

/// Returns a cluster in its watch period, just after copy 3 has replaced the lost synchronous standby. The returned
/// instance has not passed a health check since.
fn after_replacement() -> (Cluster, DeploymentId, u64) {
    let (mut cluster, deployment, instance) = watching(web_spec(3));
    cluster.mark_node_lost(2);
    cluster.report_state(instance, ObservedState::Unready);
    cluster.plan();
    assert!(cluster.name_standby(1, 3));
    cluster.now += 4_000;
    cluster.plan();
    assert_eq!(cluster.phase(), Phase::Watching, "{}", cluster.failure_cause());
    (cluster, deployment, instance)
}

#[test]
fn release_stays_if_its_instances_recover() {
    let (mut cluster, _, instance) = after_replacement();
    cluster.report_ready(instance);
    cluster.advance(130_000);
    assert_eq!(cluster.phase(), Phase::Succeeded);
}

/// The watch period ends before the instances' time to recover does.
#[test]
fn release_is_rolled_back_if_its_instances_still_fail_after_two_minutes() {
    let (mut cluster, ..) = after_replacement();
    for _ in 0..120 {
        cluster.now += 1_000;
        cluster.ack_routing_tables();
        cluster.plan();
        assert_ne!(cluster.phase(), Phase::Succeeded);
    }
    assert!(cluster.failure_cause().contains("health check"), "{:?}", cluster.phase());
}

#[test]
fn queued_deployment_waits_until_the_instances_have_recovered() {
    let (mut cluster, deployment, instance) = after_replacement();
    cluster.deploy_with(build_source('d'), web_spec(3));
    cluster.plan();
    assert_eq!(cluster.state.deployments[&deployment].phase, Phase::Watching);
    cluster.report_ready(instance);
    cluster.plan();
    assert_eq!(cluster.state.deployments[&deployment].phase, Phase::Succeeded);
}

/// Such an instance is stopped before its replacement starts, so its recovery could not be seen.
#[test]
fn release_without_surge_is_rolled_back_at_once() {
    let mut spec = web_spec(3);
    (spec.deploy.max_surge, spec.deploy.max_unavailable) = (0, 1);
    let (mut cluster, _, instance) = watching(spec);
    cluster.mark_node_lost(3);
    cluster.report_state(instance, ObservedState::Unready);
    cluster.plan();
    assert!(cluster.failure_cause().contains("health check"), "{:?}", cluster.phase());
}

/// Loses the synchronous standby, which another replaces at once. All requests then fail for `outage` seconds, and
/// succeed afterwards. Returns how the watch period ends, and after how many seconds.
fn watch_with_failing_requests(outage: u64) -> (Phase, u64) {
    let (mut cluster, id, _) = watching(web_spec(3));
    let (environment, release) =
        (cluster.state.deployments[&id].environment, cluster.state.deployments[&id].to);
    cluster.mark_node_lost(2);
    cluster.plan();
    cluster.lead(1, 3);
    for second in 1..=180 {
        cluster.now += 1_000;
        let (requests, errors) = (20 * second, 20 * second.min(outage));
        let stats = TrafficStats {
            traffic: Traffic { requests, app_errors: errors, ..Traffic::default() },
            releases: [(release, ReleaseCounts { requests, errors, ..ReleaseCounts::default() })].into(),
        };
        cluster.observe(NodeId(1), Observation::Traffic { environment, stats });
        cluster.advance(0);
        if cluster.phase() != Phase::Watching {
            return (cluster.phase(), second);
        }
    }
    panic!("the watch period has not ended");
}

#[test]
fn release_stays_if_its_requests_fail_only_until_the_database_has_recovered() {
    assert_eq!(watch_with_failing_requests(16).0, Phase::Succeeded);
}

#[test]
fn release_is_rolled_back_within_half_a_minute_if_its_requests_keep_failing() {
    let (phase, seconds) = watch_with_failing_requests(180);
    assert!(matches!(phase, Phase::Reverting | Phase::RolledBack), "{phase:?}");
    assert!((20..=30).contains(&seconds), "{seconds} s");
}
