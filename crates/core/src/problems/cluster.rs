//! The problems of nodes, public addresses and notification channels.

use super::{Freshness, List, Owner, ProblemKind as Kind, applications};
use crate::model::{Node, NodeStatus};
use crate::nodes::{capacity, disk, public_addresses, reach};
use crate::version::{LogFormat, old_format_error};
use crate::{text, waits};

const CLUSTER: (Owner, &str) = (Owner::Cluster, "the cluster");

pub(super) fn add_freshness(list: &mut List<'_>, freshness: Freshness) {
    let subject = (Owner::Everyone, CLUSTER.1);
    match freshness {
        Freshness::Current => {}
        Freshness::NoQuorum => {
            let text = "no quorum: nothing can be changed or repaired, and this status may be out of date";
            list.add(Kind::NoQuorum, subject, text, "temps cluster status").explain(
                "this node cannot reach a majority of the nodes, so bring the others back online; if they are permanently lost, see `--without` in `temps server --help`",
            );
        }
        Freshness::Starting(_) if !list.state.format().can_run() => {
            let text = format!(
                "this node only replays the log, because {}",
                old_format_error(list.state.format().0)
            );
            list.add(Kind::NodeStarting, subject, text, "temps nodes list");
        }
        Freshness::Starting(node) => {
            let mut serving = list.state.instances_on(node).filter(|instance| instance.is_serving());
            if serving.any(|instance| (list.is_selected)(Owner::Environment(instance.environment))) {
                let text = "this status may be out of date, because the node has not checked its instances since it started";
                list.add(Kind::NodeStarting, subject, text, "temps status").explain("try again in a moment");
            }
        }
    }
}

pub(super) fn add(list: &mut List<'_>) {
    let state = list.state;
    for wait in waits::of_nodes(state, list.clocks.now) {
        applications::add_wait(list, None, &wait);
    }
    add_addresses(list);
    for node in state.nodes.values() {
        add_node(list, node);
        add_tasks(list, node);
    }
    if state.nodes.len() < 3 {
        let text = format!("a {}-node cluster cannot recover from the loss of a node", state.nodes.len());
        list.add(Kind::FewNodes, CLUSTER, text, "temps nodes add --help")
            .explain("add nodes until there are three, with `temps nodes add`");
    }
    for text in capacity::memory_warnings(state) {
        list.add(Kind::MemoryLow, CLUSTER, text, "temps nodes list")
            .explain("lower `memory` or the number of instances, or add a machine");
    }
    add_channels(list);
}

fn add_node(list: &mut List<'_>, node: &Node) {
    let (state, name) = (list.state, &node.name);
    let label = format!("node {name}");
    let subject = (Owner::Cluster, label.as_str());
    if node.status == NodeStatus::Lost && node.rebooting.is_none_or(|reboot| reboot.overdue) {
        let remedy = if LogFormat::of_program(&node.version).can_run() {
            "start the machine and run `systemctl start temps` on it"
        } else {
            "its version cannot read the cluster's log, so install this version of temps on it"
        };
        list.add(Kind::NodeLost, subject, format!("{label} is lost"), "temps nodes list")
            .explain(format!("{remedy}, or remove the node with `temps nodes rm {name}`"));
    } else if node.rebooting.is_some() {
        list.add(Kind::NodeRebooting, subject, format!("{label} is rebooting"), "temps nodes list");
    }
    // Skip the other checks for a lost node, because its last report may be outdated.
    if node.status == NodeStatus::Lost {
        return;
    }
    let free_space = "free up disk space on that node, for example with `docker image prune` and `journalctl --vacuum-size=100M`";
    if let Some(problem) = &node.facts.problem {
        let (kind, advice) = match node.facts.is_disk_full() {
            true => (Kind::DiskFull, free_space),
            false => (
                Kind::EngineFailing,
                "see `journalctl -u docker` on that node, then run `systemctl restart docker`",
            ),
        };
        list.add(kind, subject, format!("{label}: {problem}"), "temps doctor").explain(advice);
    }
    if let Some(free) =
        node.facts.free_disk.filter(|_| disk::is_low(&node.facts) && !node.facts.is_disk_full())
    {
        let text = format!("{name} has only {} of free disk space", text::bytes(free));
        list.add(Kind::DiskLow, subject, text, "temps nodes list").explain(free_space);
    }
    if let Some(problem) = reach::network_problem(state, node) {
        list.add(Kind::NodeUnreachable, subject, format!("{label}: {problem}"), "temps doctor").explain(
            "allow that port between all nodes; if it is open, see `journalctl -u temps` on both machines",
        );
    }
}

/// Adds a node's failing background tasks. The failures stay listed while the node is lost, because it cannot
/// report that the tasks have recovered.
fn add_tasks(list: &mut List<'_>, node: &Node) {
    let (state, name) = (list.state, &node.name);
    for (task, failure) in state.task_failures.get(&node.id).into_iter().flatten() {
        let task = format!("{task} on {name}");
        if failure.is_warning {
            let text = format!("node {name}: {}", failure.reason);
            list.add(Kind::NodeAtRisk, (Owner::Cluster, &task), text, "temps doctor").since =
                Some(failure.since);
            continue;
        }
        let text = format!("{task} keeps failing: {}", failure.reason);
        let problem = list.add(Kind::TaskFailing, (Owner::Cluster, &task), text, "journalctl -u temps");
        problem.step("For details, on that node").since = Some(failure.since);
    }
}

fn add_addresses(list: &mut List<'_>) {
    let state = list.state;
    let help = "temps cluster address add --help";
    if state.addresses.is_empty() && state.nodes.len() > 1 {
        let text = "traffic will not fail over to other nodes; use `temps cluster address add` to add a public address or to register your load balancer";
        list.add(Kind::NoFailover, CLUSTER, text, help).explain(format!("see `{help}`"));
    }
    for (name, address) in &state.addresses {
        let label = format!("address {name}");
        let subject = (Owner::Cluster, label.as_str());
        if let Some(problem) = public_addresses::address_problem(state, address) {
            list.add(Kind::AddressFailing, subject, format!("{label}: {problem}"), "temps cluster address list").explain(
                "correct the address's settings with `temps cluster address add`, or fix the nodes' configuration",
            );
            continue;
        }
        for obstacle in public_addresses::ineligibility_reasons(state, address) {
            let text = format!("{label} cannot fail over to {obstacle}");
            list.add(Kind::NoFailover, subject, text, help).explain(format!("see `{help}`"));
        }
    }
}

fn add_channels(list: &mut List<'_>) {
    let channels = &list.state.notifications.channels;
    if channels.is_empty() {
        let text = "nobody is notified when an application is down";
        list.add(Kind::NoChannel, CLUSTER, text, "temps notifications add --help")
            .explain("add a channel with `temps notifications add`");
    }
    for channel in channels.values().filter(|channel| channel.consecutive_failures > 0) {
        let (name, reason) =
            (&channel.name, channel.last_failure.as_ref().map_or("", |failure| &failure.reason));
        let (label, text) =
            (format!("channel {name}"), format!("notifications to {name} are failing: {reason}"));
        list.add(Kind::ChannelFailing, (Owner::Cluster, &label), text, "temps notifications list")
            .explain("fix the channel, then check it with `temps notifications test`");
    }
}
