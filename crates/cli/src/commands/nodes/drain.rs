//! `temps nodes drain`: starts draining a node and follows the progress until it is drained.

use std::collections::BTreeMap;
use std::time::Duration;

use serde_json::{Value, json};
use temps_core::text;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{DrainNodeRequest, GetNodeRequest, LeftOnNode, Node, NodeDetail};
use temps_wire::states::NodeState;
use temps_wire::wording::machine;
use tokio::time::{Instant, sleep};

use super::super::Console;
use crate::exit::{Code, Failure};
use crate::json::remaining_item as left_json;
use crate::screen::{Screen, escape};
use crate::watch::wait_for_interrupt;

const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How often to reprint the list of items still on the node when the list has not changed.
const REPRINT_INTERVAL: Duration = Duration::from_secs(15);

/// Flags that control whether and how long to wait for the drain.
#[derive(Clone, Copy, Debug, clap::Args)]
pub struct WaitArgs {
    /// Return as soon as draining has started
    #[arg(long)]
    detach: bool,
    /// How long to wait; draining continues after a timeout
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = super::super::parse_duration)]
    timeout: Duration,
}

pub(super) async fn drain(console: &mut Console, node: &Node, wait_args: WaitArgs) -> Result<Code, Failure> {
    let client = console.client()?;
    // Announce volume moves only if the node is not lost, because nothing can be copied from a lost node.
    if node.status() != Some(NodeState::Lost) {
        super::super::volumes::announce_moves(console, &node.name).await;
    }
    client.send(&DrainNodeRequest { node: node.id }, Api::drain_node).await?;
    let name = escape(&node.name);
    if wait_args.detach {
        let value = json!({ "node": node.name, "draining": true, "detached": true });
        let hint = format!("Follow the drain with  temps nodes drain {name}");
        return console.print_with_hint(&value, &format!("{name} is being drained."), &hint);
    }
    let mut progress = DrainProgress::default();
    let result = tokio::select! {
        biased;
        () = wait_for_interrupt() => Err(with_hints(Failure::new(Code::Interrupted, format!("stopped watching; {name} is still being drained")), &name)),
        result = follow(&client, &mut console.screen, node.id, wait_args.timeout, &mut progress) => result,
    };
    if console.screen.is_json() && !matches!(&result, Err(failure) if failure.code == Code::Unreachable) {
        let remaining_json: Vec<Value> = progress.remaining_items.iter().map(left_json).collect();
        console
            .screen
            .print_json(&json!({ "node": node.name, "drained": result.is_ok(), "left": remaining_json }))?;
    }
    let detail = result?;
    if !console.screen.is_json() {
        let is_lost = detail.node.is_some_and(|n| n.status() == Some(NodeState::Lost));
        let suffix = if is_lost { "; the node is unresponsive, so its instances were replaced" } else { "" };
        console.screen.print(&format!("No instances are left on {name}{suffix}."))?;
        console.screen.note(&format!("Remove the node with  temps nodes rm {name}"));
        console.screen.note(&format!("Return the node to service with  temps nodes uncordon {name}"));
    }
    Ok(Code::Success)
}

/// Tracks the items remaining on the node, and which of them have been printed.
#[derive(Debug, Default)]
struct DrainProgress {
    remaining_items: Vec<LeftOnNode>,
    printed_reasons: BTreeMap<String, String>,
    printed_at: Option<Instant>,
}

async fn follow(
    client: &Client,
    screen: &mut Screen,
    node: u64,
    timeout: Duration,
    progress: &mut DrainProgress,
) -> Result<NodeDetail, Failure> {
    let deadline = Instant::now().checked_add(timeout);
    loop {
        let detail = client.send(&GetNodeRequest { node }, Api::get_node).await?;
        progress.remaining_items.clone_from(&detail.left);
        progress.print_changes(screen);
        let node_status = detail.node.clone().unwrap_or_default();
        let name = escape(&node_status.name);
        if !node_status.draining {
            return Err(Failure::new(
                Code::Conflict,
                format!("{name} was uncordoned, which cancelled the drain"),
            ));
        }
        if detail.left.is_empty() {
            return Ok(detail);
        }
        if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
            let millis = u64::try_from(timeout.as_millis()).unwrap_or(u64::MAX);
            let timeout_text = text::duration(millis);
            let mut failure = Failure::new(
                Code::TimedOut,
                format!("{name} is not drained after {timeout_text}; draining continues"),
            );
            for item in &detail.left {
                failure = failure.help(format!("{}: {}", describe_item(item), escape(&item.why)));
            }
            return Err(with_hints(failure, &name));
        }
        sleep(POLL_INTERVAL).await;
    }
}

impl DrainProgress {
    /// Prints changed items, or all remaining items after `REPRINT_INTERVAL` without a change.
    fn print_changes(&mut self, screen: &mut Screen) {
        let reasons: BTreeMap<String, String> =
            self.remaining_items.iter().map(|item| (describe_item(item), escape(&item.why))).collect();
        let should_reprint_all = self.printed_at.is_none_or(|at| at.elapsed() >= REPRINT_INTERVAL);
        for (label, reason) in &reasons {
            if should_reprint_all || self.printed_reasons.get(label) != Some(reason) {
                let is_stuck =
                    self.remaining_items.iter().any(|item| item.stuck && describe_item(item) == *label);
                let line = format!("{label}: {reason}");
                if is_stuck {
                    screen.warn(&line)
                } else {
                    screen.note(&line)
                }
                self.printed_at = Some(Instant::now());
            }
        }
        for label in self.printed_reasons.keys().filter(|label| !reasons.contains_key(*label)) {
            screen.note(&format!("{label}: no longer on this node"));
            self.printed_at = Some(Instant::now());
        }
        self.printed_reasons = reasons;
    }
}

/// Describes a remaining item, such as `i2 (web of shop, production)`.
fn describe_item(item: &LeftOnNode) -> String {
    escape(&machine::remaining_item(item))
}

fn with_hints(failure: Failure, name: &str) -> Failure {
    failure
        .help(format!("follow the drain with  temps nodes drain {name}"))
        .help(format!("return the node to service with  temps nodes uncordon {name}"))
}
