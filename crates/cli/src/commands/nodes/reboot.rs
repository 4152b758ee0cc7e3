//! `temps nodes reboot`: one machine after the other, each drained first.

use std::collections::BTreeSet;
use std::time::Duration;

use serde_json::json;
use temps_wire::client::{Client, ClientError};
use temps_wire::proto::{GetNodeRequest, Node, NodeDetail, RebootNodeRequest};
use tokio::time::{Instant, sleep, timeout};

use super::super::Console;
use super::find;
use crate::exit::{Code, Failure};
use crate::screen::{Screen, escape};
use crate::settings::Consent;
use crate::watch::interrupted;

/// Interval between checks of a node.
const POLL: Duration = Duration::from_millis(500);
/// A drained machine that is still up after this time may not reboot by itself.
const PROMPT: Duration = Duration::from_secs(45);

/// Arguments of `nodes reboot`.
#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Each machine is drained, rebooted, and used again before the next one begins. Nobody is notified of its \
    absence, unless it is not back within ten minutes. `temps nodes uncordon` cancels a reboot.\n\n\
    Exit codes:\n  0    all machines are back\n  5    a machine is not back in time\n  6    refused, or cancelled\n  \
    130  interrupted; the reboot under way goes on"
)]
pub struct Reboot {
    /// Their names, or numbers such as n2
    #[arg(value_name = "NODE", required_unless_present = "all")]
    names: Vec<String>,
    /// All machines, the leader last
    #[arg(long, conflicts_with = "names")]
    all: bool,
    /// Even if another machine has a problem, or applications that can run nowhere else are down meanwhile
    #[arg(long)]
    force: bool,
    /// How long to wait for each machine
    #[arg(long, value_name = "DURATION", default_value = "15m", value_parser = super::super::duration)]
    timeout: Duration,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn reboot(console: &mut Console, nodes: &[Node], args: Reboot) -> Result<Code, Failure> {
    let mut chosen = args.names.iter().map(|name| find(nodes, name)).collect::<Result<Vec<_>, _>>()?;
    if args.all {
        chosen = nodes.iter().collect();
        chosen.sort_by_key(|node| (!node.rebooting, node.leader));
    }
    let names: Vec<_> = chosen.iter().map(|node| node.name.as_str()).collect();
    let agreed = console.settings.agreed(args.consent);
    console
        .screen
        .confirm(&format!("Drain and reboot {}, one at a time?", escape(&names.join(", "))), agreed)?;
    let client = console.client()?;
    for (at, node) in chosen.iter().enumerate() {
        let name = escape(&node.name);
        let rebooted = tokio::select! {
            biased;
            () = interrupted() => Err(Failure::new(Code::Interrupted, format!("stopped watching; the reboot of {name} goes on"))),
            rebooted = timeout(args.timeout, one(&client, &mut console.screen, node, args.force)) => rebooted.unwrap_or_else(|_| {
                Err(Failure::new(Code::TimedOut, format!("{name} is not back in time")).help(format!("see  temps nodes show {name}")))
            }),
        };
        rebooted.map_err(|failure| match &names[at + 1..] {
            [] => failure,
            rest => failure.help(format!("not rebooted: {}", escape(&rest.join(", ")))),
        })?;
        if !console.screen.is_json() {
            console.screen.say(&format!("{name} is back."))?;
        }
    }
    if console.screen.is_json() {
        console.screen.object(&json!({ "rebooted": names }))?;
    }
    Ok(Code::Live)
}

/// Reboots one machine, and waits until it serves again.
async fn one(client: &Client, screen: &mut Screen, node: &Node, force: bool) -> Result<(), Failure> {
    let (name, request) = (escape(&node.name), RebootNodeRequest { node: node.id, force });
    client.call(|mut api| async move { api.reboot_node(request).await }).await?;
    screen.note(&format!("{name}: draining"));
    let (mut drained, mut prompted, mut named) = (None, false, BTreeSet::new());
    loop {
        sleep(POLL).await;
        let request = GetNodeRequest { node: node.id };
        let NodeDetail { node, left, events } =
            match client.call(|mut api| async move { api.get_node(request).await }).await {
                // In a cluster of one or two, nobody answers meanwhile.
                Err(ClientError::Unreachable { .. } | ClientError::NoQuorum { .. }) => continue,
                detail => detail?,
            };
        let node = node.unwrap_or_default();
        for address in left.iter().filter(|left| left.state == "moving" && named.insert(left.why.clone())) {
            screen.note(&format!("{name}: {}", escape(&address.why)));
        }
        if !node.rebooting {
            let last = events
                .iter()
                .rfind(|event| ["node_rebooted", "node_uncordoned"].contains(&event.kind.as_str()));
            if last.is_some_and(|event| event.kind == "node_uncordoned") {
                return Err(Failure::new(
                    Code::Conflict,
                    format!("{name} was uncordoned, which cancelled its reboot"),
                ));
            }
            // The next machine's instances need a place.
            if node.status == "up" && node.trouble.is_empty() {
                return Ok(());
            }
        } else if drained.is_none() && left.iter().all(|left| left.stuck || left.state == "copying") {
            drained = Some(Instant::now());
            screen.note(&format!("{name}: rebooting"));
        } else if !prompted && node.status == "up" && drained.is_some_and(|at| at.elapsed() > PROMPT) {
            prompted = true;
            screen.warn(&format!(
                "{name} is drained, but has not rebooted; check temps-reboot.path there, or reboot it by hand"
            ));
        }
    }
}
