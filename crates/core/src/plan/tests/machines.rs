//! Tests for node recovery, reboots, and the removal of nodes that hold volumes.

use std::collections::BTreeSet;

use super::{Cluster, bundle, web_spec};
use crate::command::{Command, Lifecycle, NewChannel, Observation, Reboot};
use crate::model::{
    DesiredState, Exit, InstanceId, NodeFacts, NodeId, NodeStatus, ObservedState, Order, Receiver, Redacted,
    RuntimeKind, Spec,
};
use crate::nodes::drain::may_power_off;

impl Cluster {
    /// Returns a cluster with a notification channel and one successful deployment.
    pub(super) fn with_deployment(spec: Spec) -> Self {
        let mut cluster = if spec.volumes.is_empty() { Self::new() } else { Self::with_containers() };
        cluster.deploy_runnable('a', spec);
        cluster.advance(121_000);
        cluster.write(Command::AddChannel(NewChannel {
            name: "pager".to_owned(),
            receiver: Receiver::Slack { host: "hooks.example.com".to_owned(), channel: None },
            secret: Redacted("sealed".to_owned()),
            root_cert: None,
            projects: BTreeSet::new(),
            topics: BTreeSet::new(),
            allow_private: false,
        }));
        cluster
    }

    /// Deploys a bundle (or an image, if the nodes run containers) and stores the artifact on every node.
    pub(super) fn deploy_runnable(&mut self, digest: char, spec: Spec) {
        if self.state.nodes[&NodeId(1)].facts.runtime == Some(RuntimeKind::Docker) {
            self.deploy_with(super::prepare::build_source(digest), spec);
            self.build_everywhere(digest);
        } else {
            self.deploy_with(bundle(digest), spec);
            (1..=3).for_each(|node| self.report_stored(node, digest));
        }
    }

    /// Builds the image of the last deployment and copies it to every node.
    pub(super) fn build_everywhere(&mut self, digest: char) {
        let builder = self.plan().iter().find_map(|step| step.strip_prefix("build on n")?.parse().ok());
        self.report_built(builder.unwrap(), digest);
        (1..=3).for_each(|node| self.report_stored(node, digest));
    }

    /// Updates the properties that a node reports about itself.
    pub(super) fn update_facts(&mut self, node: u64, update: impl FnOnce(&mut NodeFacts)) {
        let mut facts = self.state.nodes[&NodeId(node)].facts.clone();
        update(&mut facts);
        self.observe(NodeId(node), Observation::Facts(facts));
    }

    /// Advances the clock and simulates the agent on each live node that has a working container engine.
    pub(super) fn advance(&mut self, millis: u64) {
        let end_time = self.now + millis;
        let mut changed_at = self.now;
        loop {
            while self.simulate_step() {
                changed_at = self.now;
            }
            if self.now >= end_time {
                return;
            }
            // Use longer steps while nothing happens, because planning a database is slow and its timers are long.
            let max_seconds = if crate::databases::all(&self.state).next().is_some() { 10 } else { 1 };
            let seconds = ((self.now - changed_at) / 3_000).clamp(1, max_seconds);
            self.now = end_time.min(self.now + seconds * 1_000);
        }
    }

    fn simulate_step(&mut self) -> bool {
        let mut made_progress = !self.plan().is_empty();
        for node in self.state.up_nodes().map(|node| node.id).collect::<Vec<_>>() {
            if crate::nodes::assignment::assignment(&self.state, node).awaited_index.is_some() {
                self.observe(node, Observation::Applied { index: self.state.index });
            }
        }
        made_progress |= !self.plan().is_empty();
        for instance in self.state.instances.values().cloned().collect::<Vec<_>>() {
            let revision = self.state.revision;
            let node = self.state.nodes.get(&instance.node).filter(|node| node.status == NodeStatus::Up);
            let Some(has_engine) = node.map(|node| node.facts.problem.is_none()) else { continue };
            match (instance.desired, instance.observed) {
                (DesiredState::Run, ObservedState::Pending) if has_engine => self.report_ready(instance.id.0),
                (DesiredState::Drain, _) => {
                    self.observe(instance.node, Observation::Drained { instance: instance.id })
                }
                (DesiredState::Stop, observed) if has_engine && observed != ObservedState::Gone => {
                    self.report_removed(instance.id.0)
                }
                (_, _) => {}
            }
            made_progress |= self.state.revision != revision;
        }
        made_progress
    }

    pub(super) fn mark_node_lost(&mut self, node: u64) {
        self.write(Command::Liveness { lost: vec![NodeId(node)], returned: vec![] });
    }

    /// Simulates the reboot of a lost node: it reconnects and reports all its instances as exited.
    pub(super) fn boot_node(&mut self, node: u64) {
        self.write(Command::Liveness { lost: vec![], returned: vec![NodeId(node)] });
        let instances: Vec<_> = self
            .state
            .instances_on(NodeId(node))
            .filter(|i| i.observed < ObservedState::Exited)
            .map(|i| i.id.0)
            .collect();
        for id in instances {
            self.report_exit(id, Exit { external_cause: true, ..Default::default() });
        }
    }

    /// Returns the node id of each serving instance, in ascending order.
    pub(super) fn serving_nodes(&self) -> Vec<u64> {
        let mut nodes: Vec<_> =
            self.state.instances.values().filter(|i| i.is_serving()).map(|i| i.node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    /// Returns the topics of all notifications, except those about deployments.
    pub(super) fn notification_topics(&self) -> Vec<&'static str> {
        let notifications = self.state.notifications.queue.values();
        notifications.filter(|n| n.deployment.is_none()).map(|n| n.topic.as_str()).collect()
    }

    pub(super) fn rejection_message(&mut self, command: Command) -> String {
        self.try_write(command).unwrap_err().to_string()
    }
}

/// Returns the spec of a single exclusive instance with a volume.
pub(super) fn database_spec() -> Spec {
    let mut spec = web_spec(1);
    spec.volumes.insert("data".to_owned(), "/data".to_owned());
    let process = spec.processes.get_mut("web").unwrap();
    (process.exclusive, process.order) = (true, Order::StopFirst);
    spec
}

fn reboot_command(node: u64) -> Command {
    Command::Reboot(Reboot::Begin { node: NodeId(node), force: false })
}

#[test]
fn rebalances_30_seconds_after_node_returns() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.mark_node_lost(3);
    cluster.advance(10_000);
    cluster.boot_node(3);
    cluster.advance(29_000);
    assert_eq!(cluster.serving_nodes(), [1, 1, 2]);
    cluster.now += 1_000;
    assert_eq!(cluster.plan().last().unwrap(), "start 2 on n3");
    assert_eq!(cluster.serving_nodes(), [1, 1, 2], "the new instance starts before the old one stops");
    cluster.advance(0);
    assert_eq!(cluster.serving_nodes(), [1, 2, 3]);
    let instance_count = cluster.state.instances.len();
    cluster.advance(300_000);
    assert_eq!(cluster.state.instances.len(), instance_count, "no further instance is moved");
}

#[test]
fn rebalancing_backs_off_for_flapping_node() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    let delays_secs = [(); 4].map(|()| {
        (1..=2).for_each(|node| {
            cluster.update_facts(node, |facts| facts.unreachable_peers = [NodeId(3)].into())
        });
        cluster.mark_node_lost(3);
        cluster.advance(10_000);
        // The other nodes keep reporting n3 as unreachable until it has booted.
        cluster.boot_node(3);
        (1..=2).for_each(|node| cluster.update_facts(node, |facts| facts.unreachable_peers.clear()));
        let returned_at = cluster.now;
        while cluster.serving_nodes() != [1, 2, 3] {
            assert!(cluster.now < returned_at + 600_000, "{:?}", cluster.serving_nodes());
            cluster.advance(1_000);
        }
        (cluster.now - returned_at) / 1_000
    });
    assert_eq!(delays_secs, [30, 60, 120, 240]);
}

#[test]
fn reboot_moves_single_instance_first_without_notification() {
    let mut cluster = Cluster::with_deployment(web_spec(1));
    cluster.write(reboot_command(1));
    assert!(!may_power_off(&cluster.state, NodeId(1)));
    assert!(cluster.rejection_message(reboot_command(2)).contains("n1 is rebooting"));
    cluster.advance(0);
    assert_eq!(cluster.serving_nodes(), [2]);
    assert!(may_power_off(&cluster.state, NodeId(1)));
    cluster.mark_node_lost(1);
    cluster.advance(60_000);
    cluster.boot_node(1);
    cluster.write(Command::Reboot(Reboot::End { node: NodeId(1) }));
    assert!(!cluster.state.nodes[&NodeId(1)].cordoned);
    assert_eq!(cluster.notification_topics(), [""; 0]);
    cluster.write(reboot_command(2));
}

#[test]
fn node_that_does_not_return_from_reboot_is_reported_lost() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.write(Command::Reboot(Reboot::Shutdown { node: NodeId(1) }));
    cluster.advance(0);
    cluster.mark_node_lost(1);
    cluster.advance(599_000);
    assert_eq!(cluster.notification_topics(), [""; 0]);
    cluster.advance(60_000);
    assert_eq!(cluster.notification_topics(), ["node_lost"]);
}

#[test]
fn refuses_reboot_that_would_cause_downtime_or_lose_quorum() {
    let mut cluster = Cluster::with_deployment(database_spec());
    let refusal = cluster.rejection_message(reboot_command(1));
    assert!(refusal.contains("shop") && refusal.contains("--force"), "{refusal}");
    cluster.update_facts(3, |facts| facts.problem = Some("the disk is full".to_owned()));
    assert!(cluster.rejection_message(reboot_command(2)).contains("n3 is degraded (the disk is full)"));
    cluster.mark_node_lost(3);
    assert!(cluster.rejection_message(reboot_command(2)).contains("n3 is lost"));
}

#[test]
fn starting_on_empty_volumes_requires_explicit_request() {
    let names = || ("shop".to_owned(), "production".to_owned());
    let mut cluster = Cluster::with_deployment(database_spec());
    cluster.mark_node_lost(1);
    cluster.advance(300_000);
    cluster.write(Command::RemoveNode { node: NodeId(1), force: true });
    cluster.advance(300_000);
    assert_eq!(cluster.serving_nodes(), [0; 0]);
    let (project, environment) = names();
    let refusal = cluster.rejection_message(Command::Lifecycle(Lifecycle::Start { project, environment }));
    assert!(refusal.contains("temps start --empty-volumes -p shop -e production"), "{refusal}");
    let ((project, environment), source) = (names(), super::prepare::build_source('b'));
    let deploy = Command::Deploy {
        project,
        environment,
        source,
        spec: database_spec(),
        supersede: false,
        upload_time: None,
        build_of: None,
        turn: None,
        no_rollback: false,
        basis: None,
    };
    assert!(cluster.rejection_message(deploy).contains("--empty-volumes"));
    let (project, environment) = names();
    cluster.write(Command::Lifecycle(Lifecycle::StartEmpty { project, environment }));
    cluster.advance(0);
    assert_eq!(cluster.serving_nodes(), [2]);
}

#[test]
fn exclusive_process_with_volumes_is_not_restarted_while_its_node_is_lost() {
    let mut cluster = Cluster::with_deployment(database_spec());
    cluster.mark_node_lost(1);
    let mut stateless_spec = database_spec();
    stateless_spec.volumes.clear();
    cluster.deploy_runnable('b', stateless_spec);
    cluster.advance(300_000);
    assert_eq!(cluster.state.instances.len(), 1);
}

#[test]
fn frozen_engine_does_not_roll_back_healthy_release() {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.deploy_runnable('b', web_spec(3));
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    cluster.update_facts(1, |facts| facts.problem = Some("the engine does not answer".to_owned()));
    cluster.advance(125_000);
    assert_eq!(cluster.phase().as_str(), "succeeded", "{}", cluster.failure_cause());
    assert!(
        cluster.serving_nodes().len() == 3 && !cluster.serving_nodes().contains(&1),
        "{:?}",
        cluster.serving_nodes()
    );
    assert_eq!(cluster.notification_topics(), ["node_trouble"]);
}

/// Starts a rollout whose first instance, 4, fails on n1. The node reports no problem, as when it only lacks the
/// space for this release.
fn rollout_after_exit(disk_full: bool) -> Cluster {
    let mut cluster = Cluster::with_deployment(web_spec(3));
    cluster.deploy_runnable('b', web_spec(3));
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    cluster.report_exit(4, Exit { code: Some(1), disk_full, ..Exit::default() });
    cluster
}

#[test]
fn instance_that_fails_on_a_full_disk_is_placed_elsewhere() {
    let mut cluster = rollout_after_exit(true);
    cluster.advance(125_000);
    assert_eq!(cluster.phase().as_str(), "succeeded", "{}", cluster.failure_cause());
    let nodes = [5, 6, 7].map(|id| cluster.state.instances[&InstanceId(id)].node.0);
    assert!(!nodes.contains(&1), "{nodes:?}");

    let mut cluster = rollout_after_exit(false);
    cluster.advance(125_000);
    assert_eq!(cluster.phase().as_str(), "rolled_back");
}

#[test]
fn release_that_fails_on_a_second_full_disk_is_rolled_back() {
    let mut cluster = rollout_after_exit(true);
    cluster.plan();
    cluster.report_removed(4);
    cluster.plan();
    cluster.report_exit(5, Exit { code: Some(1), disk_full: true, ..Exit::default() });
    cluster.advance(125_000);
    assert_eq!(cluster.phase().as_str(), "rolled_back");
    assert!(cluster.failure_cause().contains("i5"), "{}", cluster.failure_cause());
}
