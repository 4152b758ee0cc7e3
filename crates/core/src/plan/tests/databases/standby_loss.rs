//! A release whose health check fails while commits wait for a lost standby.

use crate::model::{ObservedState, Phase};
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

/// The watch period ends before the instances' time to recover does.
#[test]
fn release_is_rolled_back_if_its_instances_still_fail_after_two_minutes() {
    let (mut cluster, _) = after_replacement();
    for _ in 0..120 {
        cluster.now += 1_000;
        cluster.ack_routing_tables();
        cluster.plan();
        assert_ne!(cluster.phase(), Phase::Succeeded);
    }
    assert!(cluster.failure_cause().contains("health check"), "{:?}", cluster.phase());
}
