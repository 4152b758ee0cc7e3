//! `temps nodes reboot`: drains and reboots nodes one at a time.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use temps_core::model::EventType;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{GetNodeRequest, Node, NodeDetail, RebootNodeRequest};
use temps_wire::states::{DrainWork, NodeState};
use tokio::time::{Instant, sleep, timeout};

use super::super::Console;
use super::find_node;
use crate::exit::{Code, Failure};
use crate::screen::{Screen, escape};
use crate::settings::ConfirmArgs;
use crate::watch::wait_for_interrupt;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// If a drained node is still up after this delay, the user is warned that the node may need a manual reboot.
const REBOOT_WARNING_DELAY: Duration = Duration::from_secs(45);

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Each node is drained, rebooted and returned to service before the next node is drained. A notification is sent only if a node stays down for more than ten minutes. `temps nodes uncordon` cancels a reboot.\n\n\
    Exit codes:\n  0    all nodes are back\n  5    timed out waiting for a node\n  6    refused, or cancelled\n  \
    130  interrupted; the current reboot continues"
)]
pub struct RebootArgs {
    /// Node names, or IDs such as n2
    #[arg(value_name = "NODE", required_unless_present = "all")]
    names: Vec<String>,
    /// Reboot all nodes, the leader last
    #[arg(long, conflicts_with = "names")]
    all: bool,
    /// Reboot even if another node has a problem, or if the reboot stops applications that cannot move to
    /// another node
    #[arg(long)]
    force: bool,
    /// How long to wait for each node
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = super::super::parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    consent: ConfirmArgs,
}

pub(super) async fn reboot(console: &mut Console, nodes: &[Node], args: RebootArgs) -> Result<Code, Failure> {
    let mut targets = args.names.iter().map(|name| find_node(nodes, name)).collect::<Result<Vec<_>, _>>()?;
    if args.all {
        targets = nodes.iter().collect();
        targets.sort_by_key(|node| (!node.rebooting, node.leader));
    }
    let names: Vec<_> = targets.iter().map(|node| node.name.as_str()).collect();
    console.confirm(&format!("Drain and reboot {}, one at a time?", names.join(", ")), args.consent)?;
    let client = console.client()?;
    for (i, node) in targets.iter().enumerate() {
        let name = escape(&node.name);
        let result = tokio::select! {
            biased;
            () = wait_for_interrupt() => Err(Failure::new(Code::Interrupted, format!("stopped watching; the reboot of {name} continues"))),
            result = timeout(args.timeout, reboot_node(&client, &mut console.screen, node, args.force)) => result.unwrap_or_else(|_| {
                Err(Failure::new(Code::TimedOut, format!("timed out waiting for {name} to come back")).help(format!("see  temps nodes show {name}")))
            }),
        };
        result.map_err(|failure| match &names[i + 1..] {
            [] => failure,
            skipped_names => failure.help(format!("not rebooted: {}", escape(&skipped_names.join(", ")))),
        })?;
        if !console.screen.is_json() {
            console.screen.print(&format!("{name} is back."))?;
        }
    }
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "rebooted": names }))?;
    }
    Ok(Code::Success)
}

/// Reboots one node and waits until it is serving again.
async fn reboot_node(client: &Client, screen: &mut Screen, node: &Node, force: bool) -> Result<(), Failure> {
    let (name, request) = (escape(&node.name), RebootNodeRequest { node: node.id, force });
    client.send(&request, Api::reboot_node).await?;
    screen.note(&format!("{name}: draining"));
    // A cluster of one or two nodes is unavailable during the reboot, so failed polls are not reported.
    let client = client.clone().with_warning_handler(|_| {});
    let (mut drained_at, mut has_warned, mut printed_reasons) = (None, false, BTreeSet::new());
    loop {
        sleep(POLL_INTERVAL).await;
        let request = GetNodeRequest { node: node.id };
        let NodeDetail { node, left, events } = match client.send(&request, Api::get_node).await {
            Err(ClientError::Unreachable { .. } | ClientError::NoQuorum { .. }) => continue,
            detail => detail?,
        };
        let node = node.unwrap_or_default();
        for address in left.iter().filter(|item| {
            item.state() == Some(DrainWork::Moving) && printed_reasons.insert(item.why.clone())
        }) {
            screen.note(&format!("{name}: {}", escape(&address.why)));
        }
        if !node.rebooting {
            let last_event = events.iter().rfind(|event| {
                matches!(event.kind(), Some(EventType::NodeRebooted | EventType::NodeUncordoned))
            });
            if last_event.is_some_and(|event| event.kind() == Some(EventType::NodeUncordoned)) {
                return Err(Failure::new(
                    Code::Conflict,
                    format!("{name} was uncordoned, which cancelled its reboot"),
                ));
            }
            // Wait until this node is healthy, so that it can take over the instances of the next node to
            // reboot.
            if node.status() == Some(NodeState::Up) && node.trouble.is_empty() {
                return Ok(());
            }
        } else if drained_at.is_none()
            && left.iter().all(|item| item.stuck || item.state() == Some(DrainWork::Copying))
        {
            drained_at = Some(Instant::now());
            screen.note(&format!("{name}: rebooting"));
        } else if !has_warned
            && node.status() == Some(NodeState::Up)
            && drained_at.is_some_and(|at| at.elapsed() > REBOOT_WARNING_DELAY)
        {
            has_warned = true;
            screen.warn(&format!(
                "{name} is drained, but has not rebooted; check the systemd unit temps-reboot.path on that node, or reboot the node manually"
            ));
        }
    }
}
