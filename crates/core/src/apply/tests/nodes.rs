//! Tests for cordoning, draining and removing nodes.

use std::sync::Arc;

use super::{Cluster, deploy, new_node, spec};
use crate::command::{Action, Command, Observation, Outcome};
use crate::model::{
    DesiredState, EnvironmentId, Exit, InstanceId, NodeFacts, NodeId, NodeStatus, ObservedState, Order,
    ReleaseId, RuntimeKind, Spec,
};

impl Cluster {
    /// Creates a three-node cluster in which the first node stores the bundle.
    pub(super) fn with_three_nodes() -> Self {
        let mut cluster = Self::new();
        cluster.write_ok(Command::CreateJoinToken { hash: "j".to_owned(), ttl: 60_000, uses: 2 });
        cluster.write_ok(Command::AddNode(new_node("n2", Some("j"))));
        cluster.write_ok(Command::AddNode(new_node("n3", Some("j"))));
        cluster
    }

    /// Adds a volume to the first release.
    fn add_volume(&mut self) {
        let release = self.state.releases.get_mut(&ReleaseId(1)).unwrap();
        Arc::make_mut(&mut release.spec).volumes.insert("data".to_owned(), "/data".to_owned());
    }

    fn report_from(&mut self, node: u64, observation: Observation) {
        let (node, seq) = (NodeId(node), self.state.index + 10);
        self.write_ok(Command::Report { node, boot: 1, seq, observations: vec![observation] });
    }

    /// Starts an instance of the first release on `node` and reports it ready.
    fn start_instance_on(&mut self, node: u64) -> InstanceId {
        self.apply_action(Action::Start {
            environment: EnvironmentId(1),
            deployment: None,
            release: ReleaseId(1),
            process: "web".to_owned(),
            slot: 0,
            node: NodeId(node),
            reason: None,
        });
        let instance = InstanceId(self.state.last_ids.instance);
        self.report_state(node, instance, ObservedState::Ready);
        instance
    }

    fn report_state(&mut self, node: u64, instance: InstanceId, observed: ObservedState) {
        let exit = (observed >= ObservedState::Exited).then(|| Exit { requested: true, ..Exit::default() });
        let (endpoint, last_check, log_tail) = (None, None, Vec::new());
        self.report_from(
            node,
            Observation::Instance { instance, observed, endpoint, attempts: 1, last_check, log_tail, exit },
        );
    }

    fn drain_command(&self, node: u64) -> Command {
        Command::DrainNode { node: NodeId(node) }
    }

    fn mark_lost(&mut self, node: u64) {
        self.write_ok(Command::Liveness { lost: vec![NodeId(node)], returned: vec![] });
    }
}

fn remove_node(node: u64) -> Command {
    Command::RemoveNode { node: NodeId(node), force: false }
}

fn remove_by_force(node: u64) -> Command {
    Command::RemoveNode { node: NodeId(node), force: true }
}

#[test]
fn cordon_drain_and_uncordon_each_emit_one_event() {
    let mut cluster = Cluster::with_three_nodes();
    let node = NodeId(2);
    cluster.write_ok(Command::CordonNode { node });
    assert!(matches!(cluster.write(Command::CordonNode { node }).outcome, Outcome::NoChange(_)));
    cluster.write_ok(cluster.drain_command(2));
    assert!(matches!(cluster.write(cluster.drain_command(2)).outcome, Outcome::NoChange(_)));
    cluster.write_ok(Command::UncordonNode { node });
    assert!(matches!(cluster.write(Command::UncordonNode { node }).outcome, Outcome::NoChange(_)));
    let lines: Vec<_> = cluster.state.events.values().map(|e| e.kind.describe()).collect();
    assert_eq!(
        lines[3..],
        [
            "Node n2 cordoned by ann",
            "Node n2 draining, requested by ann: its instances are being moved",
            "Node n2 drained, no instances remain",
            "Node n2 uncordoned by ann",
        ]
    );
    let record = &cluster.state.nodes[&node];
    assert_eq!((record.cordoned, record.draining, record.drained), (false, false, false));
    assert_eq!(cluster.write_err(Command::CordonNode { node: NodeId(9) }), "there is no node n9");
}

#[test]
fn drain_rejection_names_stuck_applications_and_remedies() {
    let drain_error = |change: &dyn Fn(&mut Spec), setup: &dyn Fn(&mut Cluster)| {
        let mut cluster = Cluster::with_three_nodes();
        cluster.succeed(deploy('a', spec()));
        cluster.start_instance_on(1);
        setup(&mut cluster);
        change(Arc::make_mut(&mut cluster.state.releases.get_mut(&ReleaseId(1)).unwrap().spec));
        cluster.write_err(cluster.drain_command(1))
    };
    let add_ssd_label = |c: &mut Cluster| {
        let labels = [("disk".to_owned(), "ssd".to_owned())].into();
        c.report_from(1, Observation::Facts(NodeFacts { labels, ..NodeFacts::default() }));
    };
    let reason = drain_error(
        &|s| s.placement.required_labels = [("disk".to_owned(), "ssd".to_owned())].into(),
        &add_ssd_label,
    );
    assert_eq!(
        reason,
        "node n1 cannot be drained (nothing was changed): shop (production) cannot be moved: no other node \
         has the labels disk=ssd (add these labels to another node, or redeploy with a different `placement.require`)"
    );
    let enable_docker = |c: &mut Cluster| {
        for node in [2, 3] {
            let runtime = Some(RuntimeKind::Docker);
            c.report_from(node, Observation::Facts(NodeFacts { runtime, ..NodeFacts::default() }));
        }
    };
    let reason = drain_error(&|_| {}, &enable_docker);
    assert!(reason.contains("no other node runs local processes (add a node with that runtime)"), "{reason}");
    let disable_other_nodes = |c: &mut Cluster| {
        c.mark_lost(2);
        c.write_ok(Command::CordonNode { node: NodeId(3) });
    };
    let reason = drain_error(&|_| {}, &disable_other_nodes);
    assert!(reason.contains("no other node is available: n2 is lost, n3 is cordoned ("), "{reason}");

    let mut volume_cluster = Cluster::with_three_nodes();
    volume_cluster.succeed(deploy('a', spec()));
    volume_cluster.add_volume();
    volume_cluster.start_instance_on(1);
    volume_cluster.write_ok(volume_cluster.drain_command(1));

    let mut single_node = Cluster::new();
    single_node.succeed(deploy('a', spec()));
    single_node.start_instance_on(1);
    let reason = single_node.write_err(single_node.drain_command(1));
    assert!(reason.contains("there is no other node (add another node first"), "{reason}");
}

#[test]
fn rejects_deployment_when_all_nodes_are_cordoned() {
    let mut cluster = Cluster::with_three_nodes();
    for node in 1..=3 {
        cluster.write_ok(Command::CordonNode { node: NodeId(node) });
    }
    let reason = cluster.write_err(deploy('a', spec()));
    assert_eq!(
        reason,
        "every node that could run this release is cordoned (n1, n2, n3); uncordon one with `temps nodes uncordon`"
    );
}

#[test]
fn removes_only_drained_or_lost_nodes() {
    let mut cluster = Cluster::with_three_nodes();
    cluster.succeed(deploy('a', spec()));
    cluster.report_from(1, Observation::Artifact { digest: "a".repeat(64), stored: true });
    let instance = cluster.start_instance_on(2);
    assert_eq!(cluster.write_err(remove_node(9)), "there is no node n9");
    assert_eq!(
        cluster.write_err(remove_by_force(2)),
        "n2 has 1 instance; drain the node first: `temps nodes drain n2`"
    );
    assert_eq!(
        cluster.write_err(remove_node(3)),
        "n3 still accepts new instances; drain the node first: `temps nodes drain n3`"
    );
    cluster.write_ok(cluster.drain_command(2));
    cluster.report_state(2, instance, ObservedState::Gone);
    assert!(cluster.state.nodes[&NodeId(2)].drained);
    cluster.write_ok(remove_node(2));
    assert!(!cluster.state.nodes.contains_key(&NodeId(2)));
    assert_eq!(cluster.state.node_name(NodeId(2)), "n2", "past events keep the node's name");
    let last_event = cluster.state.events.values().next_back().unwrap();
    assert_eq!(last_event.kind.describe(), "Node n2 removed by ann");
    let report = Command::Report {
        node: NodeId(2),
        boot: 9,
        seq: 1,
        observations: vec![Observation::Applied { index: 1 }],
    };
    assert_eq!(cluster.write_err(report), "there is no node n2");

    cluster.write_ok(cluster.drain_command(3));
    cluster.write_ok(remove_node(3));
    cluster.write_ok(cluster.drain_command(1));
    assert_eq!(
        cluster.write_err(remove_by_force(1)),
        "n1 is the only node, and a cluster needs at least one"
    );
}

#[test]
fn removing_lost_node_marks_its_instances_gone() {
    let mut cluster = Cluster::with_three_nodes();
    cluster.succeed(deploy('a', spec()));
    let instance = cluster.start_instance_on(2);
    cluster.mark_lost(2);
    cluster.write_ok(remove_node(2));
    assert_eq!(cluster.state.instances[&instance].desired, DesiredState::Gone);
    assert_eq!(crate::invariants::check(&cluster.state), Ok(()));
}

#[test]
fn rejects_removal_that_would_break_quorum() {
    let mut cluster = Cluster::with_three_nodes();
    cluster.mark_lost(3);
    cluster.write_ok(cluster.drain_command(2));
    assert_eq!(
        cluster.write_err(remove_by_force(2)),
        "removing n2 would leave the cluster without a quorum because n3 is lost; bring back or remove each lost node first"
    );
    cluster.write_ok(remove_node(3));
    cluster.write_ok(remove_node(2));
}

#[test]
fn removal_that_loses_data_requires_force() {
    let mut cluster = Cluster::with_three_nodes();
    cluster.succeed(deploy('a', spec()));
    cluster.add_volume();
    cluster.start_instance_on(1);
    cluster.report_from(2, Observation::Artifact { digest: "a".repeat(64), stored: true });
    cluster.mark_lost(1);
    assert_eq!(
        cluster.write_err(remove_node(1)),
        "the volumes of shop (production) are on n1 and would be lost with the node. Move them with `temps nodes drain n1`, or if the node is lost, use `temps volumes restore`. With --force, each affected environment will be left stopped"
    );
    cluster.write_ok(remove_by_force(1));
    assert_eq!(cluster.state.environments[&EnvironmentId(1)].volume_node, None);
    assert_eq!(crate::invariants::check(&cluster.state), Ok(()));

    let mut cluster = Cluster::with_three_nodes();
    cluster.succeed(deploy('a', spec()));
    cluster.write_ok(cluster.drain_command(1));
    let prefix = "only n1 stores the artifact of release r1 of shop (production)";
    let reason = cluster.write_err(remove_node(1));
    assert_eq!(reason, format!("{prefix}; another node is copying the artifact, so try again in a moment"));
    assert!(!cluster.state.nodes[&NodeId(1)].drained, "the node is not drained until the copy exists");
    let node_assignment = crate::nodes::assignment::assignment(&cluster.state, NodeId(1));
    assert!(
        node_assignment.artifacts.contains_key(&"a".repeat(64)),
        "the artifact is retained until other nodes store it"
    );
    for node in [2, 3] {
        let node_assignment = crate::nodes::assignment::assignment(&cluster.state, NodeId(node));
        assert!(node_assignment.artifacts.contains_key(&"a".repeat(64)), "n{node} copies the artifact");
    }
    cluster.mark_lost(1);
    let reason = cluster.write_err(remove_node(1));
    assert_eq!(reason, format!("{prefix}; bring the node back, or use --force and deploy the release again"));
}

#[test]
fn removal_waits_for_exclusive_process_on_lost_node_to_stop() {
    let mut cluster = Cluster::with_three_nodes();
    let mut exclusive_spec = spec();
    if let Some(process) = exclusive_spec.processes.get_mut("web") {
        process.order = Order::StopFirst;
        (process.exclusive, process.instances) = (true, 1);
    }
    cluster.succeed(deploy('a', exclusive_spec));
    cluster.report_from(1, Observation::Artifact { digest: "a".repeat(64), stored: true });
    cluster.start_instance_on(2);
    cluster.mark_lost(2);
    assert_eq!(
        cluster.write_err(remove_by_force(2)),
        "process \"web\" of shop (production) is exclusive and may still run on n2; try again in 15s"
    );
    cluster.clock += 15_000;
    assert_eq!(cluster.state.nodes[&NodeId(2)].status, NodeStatus::Lost);
    cluster.write_ok(remove_node(2));
}
