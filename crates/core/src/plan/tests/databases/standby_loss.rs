//! A release whose health checks or requests fail while commits wait for a lost standby.

use crate::command::Observation;
use crate::model::{
    BaselineTraffic, DeploymentId, NodeId, ObservedState, Phase, ReleaseCounts, ReleaseId, Spec, Traffic,
    TrafficStats, Verdict,
};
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
    cluster.advance(160_000);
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

fn traffic(release: ReleaseId, requests: u64, errors: u64) -> TrafficStats {
    TrafficStats {
        traffic: Traffic { requests, app_errors: errors, ..Traffic::default() },
        releases: [(release, ReleaseCounts { requests, errors, ..ReleaseCounts::default() })].into(),
    }
}

/// Loses the synchronous standby, which another replaces at once. All requests then fail for `outage` seconds, and
/// succeed afterwards. Returns the second in which the release is replaced, or its verdict after five minutes.
fn serve_after_outage(outage: u64) -> Result<Verdict, u64> {
    let (mut cluster, id, _) = watching(web_spec(3));
    let deployment = &cluster.state.deployments[&id];
    let (environment, release) = (deployment.environment, deployment.to);
    let baseline = BaselineTraffic { duration: 300_000, stats: traffic(deployment.from.unwrap(), 1_000, 0) };
    cluster.observe(NodeId(1), Observation::Baseline { deployment: id, baseline });
    cluster.mark_node_lost(2);
    cluster.plan();
    cluster.lead(1, 3);
    for second in 1..=300 {
        cluster.now += 1_000;
        let stats = traffic(release, 20 * second, 20 * second.min(outage));
        cluster.observe(NodeId(1), Observation::Traffic { environment, stats });
        cluster.advance(0);
        if !cluster.state.instances_in(environment).any(|i| i.release == release && i.is_serving()) {
            return Err(second);
        }
    }
    Ok(cluster.state.verdict(release))
}

#[test]
fn release_stays_if_its_requests_fail_only_until_the_database_has_recovered() {
    assert_eq!(serve_after_outage(16), Ok(Verdict::Good));
}

#[test]
fn release_is_rolled_back_within_half_a_minute_if_its_requests_keep_failing() {
    let outcome = serve_after_outage(300);
    assert!(matches!(outcome, Err(20..=30)), "{outcome:?}");
}
