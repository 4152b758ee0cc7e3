//! Tests for in-place replacement of processes and for placement by labels.

use super::{Cluster, bundle, web_spec};
use crate::command::{Command, Observation};
use crate::model::{
    DeploymentId, DesiredState, ErrorLines, Exit, InstanceId, NodeFacts, NodeId, ObservedState, Order,
    Placement, ProcessSpec, Spec, Strategy,
};
use crate::rollout::dry_run::simulate;

fn worker_spec(exclusive: bool) -> Spec {
    let mut spec = web_spec(1);
    let mut worker = spec.processes.remove("web").unwrap();
    worker.http = false;
    worker.order = Order::StopFirst;
    worker.exclusive = exclusive;
    worker.drain_timeout = Some(300_000);
    spec.processes.insert("worker".to_owned(), worker);
    spec
}

impl Cluster {
    pub(super) fn report_removed(&mut self, id: u64) {
        let instance = InstanceId(id);
        let node = self.state.instances[&instance].node;
        self.observe(
            node,
            Observation::Instance {
                instance,
                observed: ObservedState::Gone,
                endpoint: None,
                attempts: 0,
                last_check: None,
                log_tail: Vec::new(),
                exit: Some(Exit { requested: true, code: Some(0), ..Exit::default() }),
            },
        );
    }

    fn set_labels(&mut self, node: u64, labels: &[(&str, &str)]) {
        let labels = labels.iter().map(|(n, v)| ((*n).to_owned(), (*v).to_owned())).collect();
        self.observe(NodeId(node), Observation::Facts(NodeFacts { labels, ..NodeFacts::default() }));
    }

    pub(super) fn settle(&mut self) {
        for _ in 0..3 {
            self.plan();
            self.ack_routing_tables();
            self.now += 120_000;
        }
    }

    fn instance_nodes(&self) -> Vec<u64> {
        self.state.instances.values().map(|i| i.node.0).collect()
    }
}

#[test]
fn stop_first_stops_old_instance_before_starting_new() {
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), worker_spec(false));
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    cluster.report_ready(1);
    cluster.settle();
    cluster.deploy_with(bundle('b'), worker_spec(false));
    assert_eq!(cluster.plan(), ["drain i1"]);
    cluster.ack_routing_tables();
    cluster.observe(NodeId(1), Observation::Drained { instance: InstanceId(1) });
    assert_eq!(cluster.plan(), ["stop i1"], "no replacement starts until the old instance exits");
    cluster.report_removed(1);
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    // The new instance fails. The rollback is stop-first too: it stops the new instance before starting the
    // old release.
    cluster.report_state(2, ObservedState::Unready);
    let actions = cluster.plan();
    assert_eq!(actions, ["revert", "stop i2"]);
    cluster.report_removed(2);
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
}

#[test]
fn unhealthy_instance_without_surge_is_replaced_in_place() {
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), worker_spec(false));
    cluster.plan();
    cluster.report_ready(1);
    cluster.settle();
    cluster.report_state(1, ObservedState::Unready);
    assert_eq!(cluster.plan(), ["drain i1"]);
}

#[test]
fn unhealthy_instance_stays_until_replacement_is_ready() {
    let mut cluster = super::with_first_release();
    cluster.report_state(2, ObservedState::Unready);
    assert_eq!(cluster.plan(), ["start 1 on n1"]);
    assert_eq!(cluster.plan(), [""; 0], "the replacement is not stopped as an excess instance");
    cluster.report_ready(4);
    assert_eq!(cluster.plan(), ["admit i4", "drain i2"]);
}

#[test]
fn replaces_unhealthy_instances_one_at_a_time() {
    let mut cluster = super::with_first_release();
    cluster.report_state(1, ObservedState::Unready);
    cluster.report_state(2, ObservedState::Unready);
    // Instances that fail repeatedly are restarted with backoff.
    cluster.now += 60_000;
    let mut actions = cluster.plan();
    for new_id in [4, 5] {
        assert_eq!(actions.iter().filter(|action| action.starts_with("start")).count(), 1, "{actions:?}");
        cluster.report_ready(new_id);
        actions = cluster.plan();
        let draining_id =
            cluster.state.instances.values().find(|i| i.desired == DesiredState::Drain).map(|i| i.id.0);
        cluster.drain_and_remove(draining_id.expect("an unhealthy instance is draining"));
    }
    cluster.ack_routing_tables();
    assert_eq!(cluster.serving_ids(), [3, 4, 5]);
    cluster.advance(0);
    assert_eq!(cluster.serving_nodes(), [1, 2, 3]);
}

#[test]
fn retries_replacement_that_never_becomes_healthy() {
    let mut cluster = Cluster::new();
    cluster.deploy_with(bundle('a'), super::web_spec(1));
    cluster.plan();
    cluster.report_ready(1);
    cluster.settle();
    cluster.report_state(1, ObservedState::Unready);
    assert_eq!(cluster.plan(), ["start 0 on n2"]);
    cluster.report_state(2, ObservedState::Unready);
    assert_eq!(cluster.plan(), [""; 0], "both instances may depend on a service that can recover");
    cluster.now += 5_000;
    assert_eq!(cluster.plan(), ["stop i2", "start 0 on n3"], "the next attempt avoids the node of the last");
}

#[test]
fn exclusive_process_on_lost_node_restarts_after_grace_period() {
    for (exclusive, should_wait) in [(false, false), (true, true)] {
        let mut cluster = Cluster::new();
        cluster.deploy_with(bundle('a'), worker_spec(exclusive));
        cluster.plan();
        cluster.report_ready(1);
        cluster.settle();
        cluster.write(Command::Liveness { lost: vec![NodeId(1)], returned: vec![] });
        assert_eq!(cluster.plan().is_empty(), should_wait);
        if should_wait {
            // The planner waits for the stop grace period (here the drain timeout) plus 5 s for clock drift.
            cluster.now += 304_000;
            assert_eq!(cluster.plan(), [""; 0]);
            cluster.now += 1_000;
            assert_eq!(cluster.plan(), ["start 0 on n2"]);
        }
    }
}

#[test]
fn labels_control_placement_and_spread() {
    let mut cluster = Cluster::new();
    cluster.set_labels(1, &[("disk", "hdd"), ("zone", "a")]);
    cluster.set_labels(2, &[("disk", "ssd"), ("zone", "a")]);
    cluster.set_labels(3, &[("disk", "ssd"), ("zone", "b")]);
    let mut spec = web_spec(4);
    spec.placement = Placement { topology_key: "zone".to_owned(), required_labels: Default::default() };
    cluster.deploy_with(bundle('a'), spec);
    cluster.plan();
    let nodes = cluster.instance_nodes();
    assert_eq!(
        nodes.iter().filter(|n| **n == 3).count(),
        2,
        "both zones have the same number of instances: {nodes:?}"
    );

    let mut cluster = Cluster::new();
    cluster.set_labels(2, &[("disk", "ssd")]);
    let mut spec = web_spec(3);
    spec.placement.required_labels = [("disk".to_owned(), "ssd".to_owned())].into();
    cluster.deploy_with(bundle('a'), spec);
    cluster.plan();
    assert_eq!(cluster.instance_nodes(), [2, 2, 2]);
}

#[test]
fn degraded_node_gets_no_new_instances() {
    let mut cluster = Cluster::new();
    let problem = Some("the engine does not answer".to_owned());
    cluster.observe(NodeId(1), Observation::Facts(NodeFacts { problem, ..NodeFacts::default() }));
    cluster.deploy_with(bundle('a'), web_spec(2));
    cluster.plan();
    assert_eq!(cluster.instance_nodes(), [2, 3]);
}

#[test]
fn worker_with_replace_first_is_replaced_before_the_web_process_starts() {
    let mut spec = web_spec(1);
    let worker =
        ProcessSpec { replace_first: true, ..worker_spec(false).processes.remove("worker").unwrap() };
    spec.processes.insert("worker".to_owned(), worker);
    let mut cluster = Cluster::with_deployment(spec.clone());
    spec.deploy.strategy = Strategy::BlueGreen;
    let plan = simulate(
        &cluster.state,
        cluster.now,
        "admin",
        crate::command::Command::deploy_shop(&bundle('b'), &spec),
    )
    .unwrap();
    assert_eq!(Vec::from_iter(&plan.processes["web"].after), ["worker"]);
    assert!(plan.processes["worker"].after.is_empty());
    cluster.deploy_runnable('b', spec);
    assert_eq!(cluster.plan(), ["drain i2"]);
    cluster.advance(200_000);
    assert_eq!(cluster.serving_ids(), [3, 4]);
    assert_eq!(cluster.state.instances[&InstanceId(3)].process, "worker");
}

/// Starts to replace a worker. Its old instance is i1, and its new one i2.
fn replacing_worker(on_worker_errors: bool) -> Cluster {
    let mut spec = worker_spec(false);
    spec.processes.get_mut("worker").unwrap().order = Order::StartFirst;
    spec.rollback.on_worker_errors = on_worker_errors;
    let mut cluster = Cluster::with_deployment(spec.clone());
    cluster.deploy_runnable('b', spec);
    cluster.plan();
    cluster
}

fn report_error_lines(cluster: &mut Cluster, instance: u64, count: u64, seconds: u64) {
    let (instance, lines) = (InstanceId(instance), ErrorLines { count, duration: seconds * 1_000 });
    let node = cluster.state.instances[&instance].node;
    cluster.observe(node, Observation::ErrorLines { deployment: DeploymentId(2), instance, lines });
}

fn jump_warnings(cluster: &Cluster) -> usize {
    cluster
        .state
        .events
        .values()
        .filter(|event| event.kind.describe().starts_with("Warning: the jobs"))
        .count()
}

#[test]
fn jump_in_error_lines_warns_and_rolls_back_only_if_asked() {
    // Each row begins with the old worker's error lines in five minutes, and the new worker's in ten seconds.
    for (old_count, new_count, is_asked, warns) in
        [(0, 30, false, true), (3, 30, true, true), (0, 9, true, false), (600, 30, true, false)]
    {
        let mut cluster = replacing_worker(is_asked);
        report_error_lines(&mut cluster, 1, old_count, 300);
        report_error_lines(&mut cluster, 2, new_count, 10);
        let is_rolled_back = cluster.plan().contains(&"revert".to_owned());
        let expected = (usize::from(warns), warns && is_asked);
        assert_eq!((jump_warnings(&cluster), is_rolled_back), expected, "{old_count} and {new_count}");
    }
}

#[test]
fn jump_from_a_short_baseline_only_warns_and_hides_no_clear_one() {
    let mut cluster = replacing_worker(true);
    report_error_lines(&mut cluster, 1, 0, 5);
    report_error_lines(&mut cluster, 2, 10, 100);
    report_error_lines(&mut cluster, 2, 11, 105);
    assert_eq!((jump_warnings(&cluster), cluster.plan().contains(&"revert".to_owned())), (1, false));
    report_error_lines(&mut cluster, 2, 200, 110);
    assert!(cluster.plan().contains(&"revert".to_owned()));
}
