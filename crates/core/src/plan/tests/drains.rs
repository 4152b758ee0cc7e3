//! Tests for draining nodes.

use super::{Cluster, bundle, web_spec, with_first_release};
use crate::command::{Command, Observation};
use crate::model::{EventKind, InstanceId, NodeFacts, NodeId, ObservedState, Order, Strategy};
use crate::nodes::drain::{Obstacle, RemainingItem, WaitReason, remaining_items};

impl Cluster {
    fn drain(&mut self, node: u64) {
        self.write(Command::DrainNode { node: NodeId(node) });
    }

    /// Reports the release's artifact as stored on every node.
    fn store_artifact(&mut self) {
        for node in 1..=3 {
            let digest = "a".repeat(64);
            self.observe(NodeId(node), Observation::Artifact { digest, stored: true });
        }
    }

    fn remaining_on(&self, node: u64) -> Vec<RemainingItem> {
        remaining_items(&self.state, NodeId(node))
    }

    /// Reports the instance as drained, and then as removed.
    fn finish_drain(&mut self, id: u64) {
        let (instance, node) = (InstanceId(id), self.state.instances[&InstanceId(id)].node);
        self.ack_routing_tables();
        self.observe(node, Observation::Drained { instance });
        assert_eq!(self.plan(), [format!("stop {instance}")]);
        self.report_removed(id);
    }

    fn drained_event_count(&self) -> usize {
        let is_drained = |kind: &EventKind| matches!(kind, EventKind::NodeDrained { .. });
        self.state.events.values().filter(|e| is_drained(&e.kind)).count()
    }
}

#[test]
fn replacement_serves_before_instance_on_draining_node_is_withdrawn() {
    let mut cluster = with_first_release();
    cluster.store_artifact();
    cluster.drain(2);
    assert_eq!(cluster.remaining_on(2), [RemainingItem::Instance(InstanceId(2), WaitReason::Queued)]);
    assert_eq!(cluster.plan(), ["start 1 on n1"], "the replacement reuses the slot");
    assert_eq!(
        cluster.remaining_on(2),
        [RemainingItem::Instance(InstanceId(2), WaitReason::Replacement(InstanceId(4)))]
    );
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.report_ready(4);
    assert_eq!(cluster.plan(), ["admit i4"]);
    assert_eq!(cluster.plan(), [""; 0], "some edges do not route to the replacement yet");
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i2"]);
    assert_eq!(cluster.remaining_on(2), [RemainingItem::Instance(InstanceId(2), WaitReason::Draining)]);
    assert_eq!(cluster.drained_event_count(), 0);
    cluster.finish_drain(2);
    assert_eq!((cluster.remaining_on(2), cluster.drained_event_count()), (vec![], 1));
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.write(Command::UncordonNode { node: NodeId(2) });
    assert_eq!(cluster.plan(), [""; 0], "nothing moves back automatically");
    assert_eq!(cluster.serving_ids(), [1, 3, 4]);
}

#[test]
fn uncordon_during_drain_keeps_instance_in_place() {
    let mut cluster = with_first_release();
    cluster.drain(2);
    assert_eq!(cluster.plan(), ["start 1 on n1"]);
    cluster.write(Command::UncordonNode { node: NodeId(2) });
    assert_eq!(cluster.plan(), ["stop i4"]);
    cluster.report_removed(4);
    assert_eq!(cluster.serving_ids(), [1, 2, 3]);
    assert_eq!(cluster.plan(), [""; 0]);
}

#[test]
fn cordoned_node_keeps_instances_but_gets_no_new_ones() {
    let mut cluster = with_first_release();
    cluster.write(Command::CordonNode { node: NodeId(2) });
    assert_eq!(cluster.plan(), [""; 0]);
    let (project, environment) = ("shop".to_owned(), "production".to_owned());
    let instances = [("web".to_owned(), 4)].into();
    cluster.write(Command::Scale { project, environment, instances });
    assert_eq!(cluster.plan(), ["start 3 on n1"]);
}

#[test]
fn stop_first_process_stops_before_starting_elsewhere() {
    for (exclusive, http) in [(false, true), (true, false), (true, true)] {
        let mut cluster = Cluster::new();
        let mut spec = web_spec(1);
        if let Some(process) = spec.processes.get_mut("web") {
            process.order = Order::StopFirst;
            (process.exclusive, process.http) = (exclusive, http);
        }
        cluster.deploy_with(bundle('a'), spec);
        assert_eq!(cluster.plan(), ["start 0 on n1"]);
        cluster.report_ready(1);
        cluster.settle();
        cluster.drain(1);
        assert_eq!(cluster.plan(), ["drain i1"]);
        cluster.ack_routing_tables();
        cluster.observe(NodeId(1), Observation::Drained { instance: InstanceId(1) });
        assert_eq!(cluster.plan(), ["stop i1"], "no replacement starts until the old instance exits");
        cluster.report_removed(1);
        assert_eq!(cluster.plan(), ["start 0 on n2"]);
    }
}

#[test]
fn recreate_strategy_allows_overlap_within_one_release() {
    let mut cluster = Cluster::new();
    let mut spec = web_spec(1);
    spec.deploy.strategy = Strategy::Recreate;
    cluster.deploy_with(bundle('a'), spec);
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    cluster.report_ready(1);
    cluster.settle();
    cluster.drain(1);
    assert_eq!(cluster.plan(), ["start 0 on n2"]);
    cluster.report_ready(2);
    assert_eq!(cluster.plan(), ["admit i2"]);
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i1"]);
}

#[test]
fn rollout_replaces_instances_on_draining_node_first() {
    let mut cluster = with_first_release();
    cluster.deploy('b');
    cluster.drain(3);
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    cluster.report_ready(4);
    assert_eq!(cluster.plan(), ["admit i4"]);
    cluster.ack_routing_tables();
    assert_eq!(cluster.plan(), ["drain i3"]);
    cluster.finish_drain(3);
    assert_eq!(cluster.plan(), ["start 1 on n2"]);
    cluster.report_ready(5);
    assert_eq!(cluster.plan(), ["admit i5"]);
}

#[test]
fn instance_without_target_node_stays_and_reports_obstacle() {
    let mut cluster = with_first_release();
    cluster.store_artifact();
    cluster.drain(2);
    cluster.plan();
    cluster.write(Command::Liveness { lost: vec![NodeId(1)], returned: vec![] });
    cluster.write(Command::CordonNode { node: NodeId(3) });
    let obstacle = Obstacle::OthersUnavailable("n1 is lost, n3 is cordoned".to_owned());
    assert_eq!(
        cluster.remaining_on(2),
        [RemainingItem::Instance(InstanceId(2), WaitReason::Stuck(obstacle))]
    );
    assert_eq!(cluster.plan(), [""; 0]);
    cluster.write(Command::UncordonNode { node: NodeId(3) });
    let actions = cluster.plan();
    assert_eq!(actions, ["start 0 on n3", "start 1 on n3"]);
}

#[test]
fn instance_that_never_served_moves_immediately() {
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), web_spec(3));
    assert_eq!(cluster.plan(), ["start 0 on n1", "start 1 on n2", "start 2 on n3"]);
    cluster.report_state(2, ObservedState::Starting);
    cluster.drain(2);
    assert_eq!(cluster.plan(), ["stop i2", "start 1 on n1"]);
}

#[test]
fn refuses_to_drain_the_only_node_of_an_architecture() {
    let mut cluster = with_first_release();
    for node in [2, 3] {
        let facts = NodeFacts { arch: Some("arm64".to_owned()), ..NodeFacts::default() };
        cluster.observe(NodeId(node), Observation::Facts(facts));
    }
    let refusal = cluster.try_write(Command::DrainNode { node: NodeId(1) }).unwrap_err().to_string();
    assert!(refusal.contains("no other node has the CPU architecture"), "{refusal}");
}
