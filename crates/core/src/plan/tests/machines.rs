//! Machines that return, reboot, or leave with their volumes.

use std::collections::BTreeSet;

use super::{Cluster, bundle, web};
use crate::command::{Command, Lifecycle, NewChannel, Observation, Reboot};
use crate::drain::may_power_off;
use crate::model::{NodeFacts, NodeId, NodeStatus, Opaque, Order, Receiver, RuntimeKind, Seen, Spec, Want};
use crate::version::{self, ASSETS, MACHINES};

impl Cluster {
    /// A cluster with a channel for notifications, whose first deployment has succeeded.
    pub(super) fn deployed(spec: Spec) -> Self {
        let mut cluster = if spec.volumes.is_empty() { Self::new() } else { Self::with_containers() };
        cluster.deploy_runnable('a', spec);
        cluster.pass(121_000);
        cluster.write(Command::AddChannel(NewChannel {
            name: "pager".to_owned(),
            receiver: Receiver::Slack { host: "hooks.example.com".to_owned(), channel: None },
            secret: Opaque("sealed".to_owned()),
            root: None,
            projects: BTreeSet::new(),
            topics: BTreeSet::new(),
            allow_private: false,
        }));
        cluster
    }

    /// Deploys a bundle, or an image if the nodes run containers, which every node stores.
    pub(super) fn deploy_runnable(&mut self, digest: char, spec: Spec) {
        if self.state.nodes[&NodeId(1)].facts.runtime == Some(RuntimeKind::Docker) {
            self.deploy_as(super::prepare::build(digest), spec);
            self.build_everywhere(digest);
        } else {
            self.deploy_as(bundle(digest), spec);
            (1..=3).for_each(|node| self.stores(node, digest));
        }
    }

    /// The image of the last deployment is built, and copied to every node.
    pub(super) fn build_everywhere(&mut self, digest: char) {
        let builder = self.plan().iter().find_map(|step| step.strip_prefix("build on n")?.parse().ok());
        self.built(builder.unwrap(), digest);
        (1..=3).for_each(|node| self.stores(node, digest));
    }

    /// Changes what a node reports about itself.
    pub(super) fn report(&mut self, node: u64, change: impl FnOnce(&mut NodeFacts)) {
        let mut facts = self.state.nodes[&NodeId(node)].facts.clone();
        change(&mut facts);
        self.see(NodeId(node), Observation::Facts(facts));
    }

    /// Lets time pass, in which the agents of live nodes with a working engine do what they are told.
    pub(super) fn pass(&mut self, time: u64) {
        let until = self.now + time;
        loop {
            while self.step() {}
            if self.now >= until {
                return;
            }
            self.now = until.min(self.now + 1_000);
        }
    }

    fn step(&mut self) -> bool {
        let mut is_busy = !self.plan().is_empty();
        for node in self.state.up().map(|node| node.id).collect::<Vec<_>>() {
            if crate::assignment::assignment(&self.state, node).awaited.is_some() {
                self.see(node, Observation::Applied { index: self.state.index });
            }
        }
        is_busy |= !self.plan().is_empty();
        for instance in self.state.instances.values().cloned().collect::<Vec<_>>() {
            let revision = self.state.revision;
            let node = self.state.nodes.get(&instance.node).filter(|node| node.status == NodeStatus::Up);
            let Some(has_engine) = node.map(|node| node.facts.trouble.is_none()) else { continue };
            match (instance.want, instance.seen) {
                (Want::Run, Seen::Pending) if has_engine => self.ready(instance.id.0),
                (Want::Drain, _) => self.see(instance.node, Observation::Drained { instance: instance.id }),
                (Want::Stop, seen) if has_engine && seen != Seen::Gone => self.gone(instance.id.0),
                (_, _) => {}
            }
            is_busy |= self.state.revision != revision;
        }
        is_busy
    }

    pub(super) fn lose(&mut self, node: u64) {
        self.write(Command::Liveness { lost: vec![NodeId(node)], back: vec![] });
    }

    /// A lost node is back, and nothing runs on it.
    pub(super) fn boot(&mut self, node: u64) {
        self.write(Command::Liveness { lost: vec![], back: vec![NodeId(node)] });
        let ran: Vec<_> =
            self.state.instances_on(NodeId(node)).filter(|i| i.seen < Seen::Exited).map(|i| i.id.0).collect();
        for id in ran {
            self.exits(id, crate::model::Exit { excused: true, ..Default::default() });
        }
    }

    /// The nodes of the instances that serve, in order.
    pub(super) fn hosts(&self) -> Vec<u64> {
        let mut nodes: Vec<_> =
            self.state.instances.values().filter(|i| i.serves()).map(|i| i.node.0).collect();
        nodes.sort_unstable();
        nodes
    }

    /// The topics of all notifications, apart from those about deployments.
    pub(super) fn notified(&self) -> Vec<&'static str> {
        let notices = self.state.notifications.notices.values();
        notices.filter(|notice| notice.deployment.is_none()).map(|notice| notice.topic.word()).collect()
    }

    pub(super) fn refusal(&mut self, command: Command) -> String {
        self.answer(command).unwrap_err().to_string()
    }
}

/// One instance with a volume that must never run twice.
fn database() -> Spec {
    let mut spec = web(1);
    spec.volumes.insert("data".to_owned(), "/data".to_owned());
    let process = spec.processes.get_mut("web").unwrap();
    (process.exclusive, process.order) = (true, Order::StopFirst);
    spec
}

fn reboot(node: u64) -> Command {
    Command::Reboot(Reboot::Begin { node: NodeId(node), force: false })
}

#[test]
fn instances_spread_out_again_after_a_machine_has_been_back_for_30_seconds() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.lose(3);
    cluster.pass(10_000);
    cluster.boot(3);
    cluster.pass(29_000);
    assert_eq!(cluster.hosts(), [1, 1, 2]);
    cluster.now += 1_000;
    assert_eq!(cluster.plan().last().unwrap(), "start 2 on n3");
    assert_eq!(cluster.hosts(), [1, 1, 2], "the new one starts first");
    cluster.pass(0);
    assert_eq!(cluster.hosts(), [1, 2, 3]);
    let instances = cluster.state.instances.len();
    cluster.pass(300_000);
    assert_eq!(cluster.state.instances.len(), instances, "nothing moves again");
}

#[test]
fn a_machine_that_keeps_failing_waits_longer_each_time() {
    let mut cluster = Cluster::deployed(web(3));
    let waits = [(); 4].map(|()| {
        (1..=2).for_each(|node| cluster.report(node, |facts| facts.unreachable = [NodeId(3)].into()));
        cluster.lose(3);
        cluster.pass(10_000);
        // The others report that they reach it only after it is back.
        cluster.boot(3);
        (1..=2).for_each(|node| cluster.report(node, |facts| facts.unreachable.clear()));
        let back = cluster.now;
        while cluster.hosts() != [1, 2, 3] {
            assert!(cluster.now < back + 600_000, "{:?}", cluster.hosts());
            cluster.pass(1_000);
        }
        (cluster.now - back) / 1_000
    });
    assert_eq!(waits, [30, 60, 120, 240]);
}

#[test]
fn a_reboot_moves_a_single_instance_first_and_notifies_nobody() {
    let mut cluster = Cluster::deployed(web(1));
    cluster.write(reboot(1));
    assert!(!may_power_off(&cluster.state, NodeId(1)));
    assert!(cluster.refusal(reboot(2)).contains("n1 is rebooting"));
    cluster.pass(0);
    assert_eq!(cluster.hosts(), [2]);
    assert!(may_power_off(&cluster.state, NodeId(1)));
    cluster.lose(1);
    cluster.pass(60_000);
    cluster.boot(1);
    cluster.write(Command::Reboot(Reboot::End { node: NodeId(1) }));
    assert!(!cluster.state.nodes[&NodeId(1)].cordoned);
    assert_eq!(cluster.notified(), [""; 0]);
    cluster.write(reboot(2));
}

#[test]
fn a_machine_that_does_not_return_from_its_reboot_is_reported_lost() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.write(Command::Reboot(Reboot::Shutdown { node: NodeId(1) }));
    cluster.pass(0);
    cluster.lose(1);
    cluster.pass(599_000);
    assert_eq!(cluster.notified(), [""; 0]);
    cluster.pass(60_000);
    assert_eq!(cluster.notified(), ["node_lost"]);
}

#[test]
fn a_reboot_that_would_interrupt_an_application_or_cost_the_quorum_is_refused() {
    let mut cluster = Cluster::deployed(database());
    let refusal = cluster.refusal(reboot(1));
    assert!(refusal.contains("shop") && refusal.contains("--force"), "{refusal}");
    cluster.report(3, |facts| facts.trouble = Some("the disk is full".to_owned()));
    assert!(cluster.refusal(reboot(2)).contains("n3 has a problem (the disk is full)"));
    cluster.lose(3);
    assert!(cluster.refusal(reboot(2)).contains("n3 is lost"));
}

#[test]
fn nothing_starts_on_empty_volumes_until_somebody_asks_for_that() {
    let names = || ("shop".to_owned(), "production".to_owned());
    let mut cluster = Cluster::deployed(database());
    cluster.lose(1);
    cluster.pass(300_000);
    cluster.write(Command::RemoveNode { node: NodeId(1), force: true });
    cluster.pass(300_000);
    assert_eq!(cluster.hosts(), [0; 0]);
    let (project, environment) = names();
    let refusal = cluster.refusal(Command::Lifecycle(Lifecycle::Start { project, environment }));
    assert!(refusal.contains("temps start --empty-volumes -p shop -e production"), "{refusal}");
    let ((project, environment), source) = (names(), super::prepare::build('b'));
    let deploy = Command::Deploy { project, environment, source, spec: database(), supersede: false };
    assert!(cluster.refusal(deploy).contains("--empty-volumes"));
    let (project, environment) = names();
    cluster.write(Command::Lifecycle(Lifecycle::StartEmpty { project, environment }));
    cluster.pass(0);
    assert_eq!(cluster.hosts(), [2]);
}

#[test]
fn volumes_are_not_given_up_in_a_log_format_that_would_start_on_empty_ones() {
    let mut cluster = Cluster::deployed(database());
    cluster.lose(1);
    cluster.state.version = ASSETS;
    let remove = Command::RemoveNode { node: NodeId(1), force: true };
    let mut with_programs = |programs: [&str; 3]| {
        for (node, program) in (1..).zip(programs) {
            program.clone_into(&mut cluster.state.nodes.get_mut(&NodeId(node)).unwrap().version);
        }
        version::of_entry(&cluster.state, &remove).map_err(|refusal| refusal.to_string())
    };
    assert_eq!(with_programs(["0.9.0", "0.10.0", "0.10.0"]), Ok(MACHINES), "the dead one cannot be upgraded");
    assert!(
        with_programs(["0.9.0", "0.9.0", "0.10.0"]).unwrap_err().contains("n2 (0.9.0); upgrade them first")
    );
}

#[test]
fn an_exclusive_process_with_volumes_is_not_started_elsewhere_while_its_node_may_run_it() {
    let mut cluster = Cluster::deployed(database());
    cluster.lose(1);
    let mut stateless = database();
    stateless.volumes.clear();
    cluster.deploy_runnable('b', stateless);
    cluster.pass(300_000);
    assert_eq!(cluster.state.instances.len(), 1);
}

#[test]
fn a_frozen_engine_rolls_back_no_good_release() {
    let mut cluster = Cluster::deployed(web(3));
    cluster.deploy_runnable('b', web(3));
    assert_eq!(cluster.plan(), ["start 0 on n1"]);
    cluster.report(1, |facts| facts.trouble = Some("the engine does not answer".to_owned()));
    cluster.pass(125_000);
    assert_eq!(cluster.phase().word(), "succeeded", "{}", cluster.cause());
    assert!(cluster.hosts().len() == 3 && !cluster.hosts().contains(&1), "{:?}", cluster.hosts());
    assert_eq!(cluster.notified(), ["node_trouble"]);
}
