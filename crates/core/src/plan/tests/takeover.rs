//! Tests for back-to-back deployments and rollbacks.

use super::{Cluster, bundle, deploy_command, web_spec, with_first_drain, with_first_release};
use crate::command::Command;
use crate::model::{DeploymentId, DesiredState, NodeId, ObservedState, Phase, ReleaseId};

const SECOND_DEPLOY: DeploymentId = DeploymentId(2);

impl Cluster {
    /// Returns a cluster in which the second release has replaced the first and is in its watch period.
    fn in_watch_phase() -> Self {
        let mut cluster = with_first_release();
        cluster.deploy('b');
        cluster.plan();
        for _ in 0..3 {
            cluster.replace_one_instance();
        }
        assert_eq!(cluster.phase_of(SECOND_DEPLOY), Phase::Watching);
        cluster
    }

    fn running_count(&self, release: u64) -> usize {
        let is_running =
            |i: &&crate::model::Instance| i.release == ReleaseId(release) && i.desired == DesiredState::Run;
        self.state.instances.values().filter(is_running).count()
    }
}

#[test]
fn rollback_shifts_traffic_to_old_instances_immediately() {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    cluster.plan();
    cluster.replace_one_instance();
    cluster.replace_one_instance();
    assert_eq!(cluster.traffic_shares(), [(1, 33), (2, 66)]);
    cluster.report_state(4, ObservedState::Unready);
    assert!(cluster.plan().contains(&"revert".to_owned()));
    assert_eq!(cluster.traffic_shares(), [(1, 100), (2, 0)], "the remaining old instance takes all traffic");
}

#[test]
fn newer_deployment_takes_over_during_watch_phase() {
    let mut cluster = Cluster::in_watch_phase();
    cluster.deploy('c');
    assert_eq!(cluster.plan(), ["succeeded", "start 0 on n1"]);
    assert_eq!(cluster.state.instances.values().next_back().unwrap().release, ReleaseId(3));
}

#[test]
fn rollback_takes_over_during_watch_phase_and_gets_all_traffic() {
    let mut cluster = Cluster::in_watch_phase();
    cluster.try_rollback(None).unwrap();
    let actions = cluster.plan();
    assert_eq!(actions, ["revert", "cancelled", "start 0 on n1", "start 1 on n2", "start 2 on n3"]);
    cluster.report_ready(7);
    cluster.plan();
    assert_eq!(cluster.traffic_shares(), [(1, 100), (2, 0)]);
}

#[test]
fn superseding_mid_rollout_does_not_restore_old_instances() {
    let mut cluster = with_first_drain();
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let (source, spec) = (bundle('c'), web_spec(3));
    cluster.write(Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: true,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    });
    let actions = cluster.plan();
    assert_eq!(actions[..2], ["revert", "cancelled"]);
    cluster.drain_and_remove(1);
    cluster.plan();
    assert_eq!((cluster.running_count(1), cluster.running_count(2), cluster.running_count(3)), (2, 1, 1));
}

#[test]
fn superseding_keeps_a_first_release_that_is_live() {
    let mut cluster = Cluster::new();
    cluster.write(super::deploy_command("shop", bundle('a'), web_spec(1)));
    cluster.advance(1_000);
    assert_eq!(cluster.phase_of(DeploymentId(1)), Phase::Watching);
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let (source, spec) = (bundle('b'), web_spec(1));
    cluster.write(Command::Deploy {
        project,
        environment,
        source,
        spec,
        supersede: true,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    });
    cluster.plan();
    cluster.now += web_spec(1).deploy.deadline;
    assert!(cluster.plan().contains(&"revert".to_owned()));
    cluster.advance(60_000);
    assert_eq!((cluster.phase_of(DeploymentId(2)), cluster.running_count(1)), (Phase::RolledBack, 1));
}

#[test]
fn reverting_deployment_does_not_block_next_one() {
    let mut cluster = Cluster::in_watch_phase();
    cluster.report_state(4, ObservedState::Unready);
    assert!(cluster.plan().contains(&"revert".to_owned()));
    cluster.deploy('c');
    let actions = cluster.plan();
    assert_eq!(actions[0], "rolled_back");
    assert_eq!(cluster.phase_of(DeploymentId(3)), Phase::Stepping);
    assert!(cluster.running_count(1) <= 1, "the rollback starts no further instances");
}

#[test]
fn spreads_instances_of_lost_node_over_remaining_nodes() {
    let mut cluster = Cluster::new();
    for n in 0..12 {
        cluster.write(deploy_command(&format!("p{n}"), bundle('a'), web_spec(1)));
    }
    cluster.plan();
    let count_on = |cluster: &Cluster, node| {
        cluster.state.instances.values().filter(|i| i.node == NodeId(node) && !i.lost).count()
    };
    assert_eq!([1, 2, 3].map(|node| count_on(&cluster, node)), [4, 4, 4]);
    cluster.write(Command::Liveness { lost: vec![NodeId(2)], returned: vec![] });
    cluster.plan();
    assert_eq!([1, 3].map(|node| count_on(&cluster, node)), [6, 6]);
}

#[test]
fn rollback_starts_all_instances_at_once() {
    for manual in [true, false] {
        let mut cluster = Cluster::in_watch_phase();
        match manual {
            true => drop(cluster.try_rollback(None).unwrap()),
            false => cluster.report_state(6, ObservedState::Unready),
        }
        cluster.plan();
        assert_eq!(cluster.running_count(1), 3, "manual: {manual}");
        for id in 7..=9 {
            cluster.report_ready(id);
        }
        cluster.plan();
        cluster.ack_routing_tables();
        cluster.plan();
        assert_eq!((cluster.running_count(1), cluster.running_count(2)), (3, 0));
    }
}
