//! A release whose health check fails while commits wait for a lost standby.

use crate::model::{ObservedState, Phase, ReleaseVerdict};
use crate::plan::tests::{Cluster, web_spec};

/// Returns a cluster in its watch period, just after copy 3 has replaced the lost synchronous standby. The returned
/// instance has not passed a health check since.
fn after_replacement() -> (Cluster, u64) {
    let mut cluster = Cluster::with_database();
    cluster.deploy_runnable('b', web_spec(3));
    cluster.advance(5_000);
    assert_eq!(cluster.phase(), Phase::Watching);
    let deployment = cluster.state.deployments.values().next_back().unwrap().id;
    let instance = cluster.state.instances_created_by(deployment).find(|i| i.node.0 == 1).unwrap().id.0;
    cluster.mark_node_lost(2);
    cluster.advance(0);
    cluster.report_state(instance, ObservedState::Unready);
    cluster.plan();
    assert!(cluster.name_standby(1, 3));
    cluster.now += 4_000;
    cluster.plan();
    assert_eq!(cluster.phase(), Phase::Watching, "{}", cluster.failure_cause());
    (cluster, instance)
}

#[test]
fn release_stays_if_its_instances_recover() {
    let (mut cluster, instance) = after_replacement();
    cluster.report_ready(instance);
    cluster.advance(130_000);
    assert_eq!(cluster.phase(), Phase::Succeeded);
}

#[test]
fn release_does_not_pass_while_its_instances_fail() {
    let (mut cluster, _) = after_replacement();
    let release = cluster.state.deployments.values().next_back().unwrap().to;
    cluster.now += 112_000;
    cluster.plan();
    assert_ne!(cluster.state.verdict(release), ReleaseVerdict::Good);
}

#[test]
fn release_is_rolled_back_if_its_instances_still_fail_after_two_minutes() {
    let (mut cluster, _) = after_replacement();
    cluster.now += 117_000;
    cluster.plan();
    assert!(cluster.failure_cause().contains("health check"), "{:?}", cluster.phase());
}
