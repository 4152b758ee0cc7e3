//! `temps nodes`: lists and manages the cluster's nodes.
//!
//! The submodules also hold `temps cluster`, and the setup of machines through SSH.

mod addresses;
pub(super) mod authority;
pub(super) mod cluster;
mod drain;
pub(super) mod known_nodes;
mod reboot;
mod remove;
pub(super) mod servers;

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{CordonNodeRequest, GetNodeRequest, Node, UncordonNodeRequest};
use temps_wire::wording::machine::{self, free_space, labels, role, status};

use self::known_nodes::fetch_nodes;
use self::servers::{add, known_machines, upgrade};
use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;
use crate::{json, timeline};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum NodesCommand {
    /// List nodes
    #[command(visible_alias = "ls")]
    List,
    /// Show the details of a node
    Show {
        /// The node name, or its ID such as n2
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Install Temps on machines through SSH, and join them to the cluster
    Add(Box<add::AddArgs>),
    /// Install a new version of Temps through SSH, one node at a time
    Upgrade(Box<upgrade::UpgradeArgs>),
    /// Stop scheduling new instances on a node; running instances are not affected
    Cordon {
        /// The node name, or its ID such as n2
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Allow new instances on a node again after cordon or drain
    Uncordon {
        /// The node name, or its ID such as n2
        #[arg(value_name = "NODE")]
        name: String,
    },
    /// Cordon a node and move all its instances to other nodes without downtime
    #[command(after_help = DRAIN_HELP)]
    Drain {
        /// The node name, or its ID such as n2
        #[arg(value_name = "NODE")]
        name: String,
        #[command(flatten)]
        waiting: drain::WaitArgs,
    },
    /// Drain and reboot nodes one at a time
    Reboot(reboot::RebootArgs),
    /// Permanently remove a drained or unresponsive (lost) node from the cluster
    #[command(visible_alias = "remove", after_help = REMOVE_HELP)]
    Rm {
        /// The node name, or its ID such as n2
        #[arg(value_name = "NODE")]
        name: String,
        /// Remove the node even if its volumes, or the only copy of a release, would be lost
        #[arg(long)]
        force: bool,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

const DRAIN_HELP: &str = "Each instance is replaced on another node first, and finishes its requests before it stops. Processes with \
    `order = \"stop_first\"` or `exclusive = true` stop before they are replaced. Draining is refused if an instance cannot run on any \
    other node.\n\n\
    Exit codes:\n  0    the node is drained\n  5    timed out; draining continues\n  \
    6    refused, or cancelled by uncordon\n  130  interrupted; draining continues";

const REMOVE_HELP: &str = "A node that is up must be drained first. A lost node can be removed immediately; if it comes back, the \
    cluster rejects the node and its instances are stopped. The node's name can be reused, but its ID cannot.\n\n\
    Example:\n  temps nodes drain n2 && temps nodes rm n2 -y";

pub(super) async fn run(console: &mut Console, command: NodesCommand) -> Result<Code, Failure> {
    let mut nodes = Vec::new();
    // Do not fetch the nodes for `add` and `upgrade`, because the cluster may be reachable only through the
    // SSH tunnels that these commands open later.
    if !matches!(command, NodesCommand::Add(_) | NodesCommand::Upgrade(_)) {
        nodes = fetch_nodes(&console.client()?).await?;
        known_nodes::cache_endpoints(console, &nodes);
    }
    match command {
        NodesCommand::List => {
            let values: Vec<_> = nodes.iter().map(json::node).collect();
            console.print_result(&json!({ "nodes": values }), &render_table(&nodes))
        }
        NodesCommand::Add(args) => add::run(console, *args).await,
        NodesCommand::Upgrade(args) => upgrade::run(console, *args).await,
        NodesCommand::Show { name } => show(console, find_node(&nodes, &name)?.id).await,
        NodesCommand::Cordon { name } => cordon(console, find_node(&nodes, &name)?).await,
        NodesCommand::Uncordon { name } => uncordon(console, find_node(&nodes, &name)?).await,
        NodesCommand::Drain { name, waiting } => {
            drain::drain(console, find_node(&nodes, &name)?, waiting).await
        }
        NodesCommand::Reboot(args) => reboot::reboot(console, &nodes, args).await,
        NodesCommand::Rm { name, force, consent } => {
            let node = find_node(&nodes, &name)?;
            remove::remove(console, node, force, consent)
                .await
                .inspect(|_| known_machines::forget(&console.settings, |name| name == node.name))
        }
    }
}

async fn show(console: &mut Console, node: u64) -> Result<Code, Failure> {
    let detail = console.client()?.send(&GetNodeRequest { node }, Api::get_node).await?;
    if console.screen.is_json() {
        console.screen.print_json(&json::node_detail(&detail))?;
        return Ok(Code::Success);
    }
    console.screen.print(&render_details(&detail.node.clone().unwrap_or_default()))?;
    for item in &detail.left {
        let label = escape(&machine::remaining_item(item));
        console.screen.print(&format!("  Left      {label}: {}", escape(&item.why)))?;
    }
    let (zone, colours) = (console.screen.options.zone.clone(), console.screen.options.stdout_colours);
    for event in &detail.events {
        console.screen.print(&timeline::format_event(event, &zone, colours))?;
    }
    Ok(Code::Success)
}

async fn cordon(console: &mut Console, node: &Node) -> Result<Code, Failure> {
    let request = CordonNodeRequest { node: node.id };
    let no_change = console.client()?.send(&request, Api::cordon_node).await?.no_change;
    let state = match no_change {
        true => "is already cordoned",
        false => "is cordoned: no new instances are placed on it, and existing instances keep running",
    };
    let value = json!({ "node": node.name, "cordoned": true, "no_change": no_change });
    console.print_result(&value, &format!("{} {state}.", escape(&node.name)))
}

async fn uncordon(console: &mut Console, node: &Node) -> Result<Code, Failure> {
    let request = UncordonNodeRequest { node: node.id };
    let no_change = console.client()?.send(&request, Api::uncordon_node).await?.no_change;
    let state = if no_change { "is not cordoned" } else { "accepts new instances again" };
    let value = json!({ "node": node.name, "cordoned": false, "no_change": no_change });
    console.print_result(&value, &format!("{} {state}.", escape(&node.name)))
}

fn find_node<'a>(nodes: &'a [Node], name: &str) -> Result<&'a Node, Failure> {
    let is_match = |node: &&Node| node.name == name || format!("n{}", node.id) == name;
    nodes.iter().find(is_match).ok_or_else(|| {
        let names: Vec<&str> = nodes.iter().map(|node| node.name.as_str()).collect();
        Failure::other(format!("there is no node \"{}\"", escape(name)))
            .help(format!("known: {}", escape(&names.join(", "))))
    })
}

fn render_table(nodes: &[Node]) -> String {
    let mut table = Table::new([
        "NODE",
        "STATUS",
        "ROLE",
        "RUNTIME",
        "INSTANCES",
        "FREE",
        "LABELS",
        "ENDPOINT",
        "EDGE",
        "VERSION",
    ]);
    for n in nodes {
        table.add_row([
            n.name.clone(),
            status(n),
            role(n).to_owned(),
            n.runtime.clone(),
            n.instances.to_string(),
            free_space(n),
            labels(n),
            n.control.clone(),
            n.edge_http.clone(),
            n.version.clone(),
        ]);
    }
    let degraded_nodes = nodes.iter().filter(|node| !node.trouble.is_empty());
    let problems = degraded_nodes.map(|node| format!("\n{}: {}", escape(&node.name), escape(&node.trouble)));
    table.render() + &problems.collect::<String>()
}

fn render_details(n: &Node) -> String {
    let facts = machine::facts(n);
    let lines = facts.iter().map(|(name, value)| format!("  {name:<9} {}", escape(value)));
    std::iter::once(escape(&n.name)).chain(lines).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::Node;

    use super::{find_node, render_details, render_table};

    fn sample_nodes() -> Vec<Node> {
        let healthy_node = Node {
            id: 1,
            name: "n1".to_owned(),
            status: "up".to_owned(),
            leader: true,
            control: "10.0.0.1:7443".to_owned(),
            runtime: "docker".to_owned(),
            labels: [("zone", "b"), ("disk", "ssd")].map(|(k, v)| (k.to_owned(), v.to_owned())).into(),
            free_bytes: Some(42_000_000_000),
            instances: 3,
            ..Node::default()
        };
        let degraded_node = Node {
            id: 2,
            name: "n2".to_owned(),
            status: "up".to_owned(),
            cordoned: true,
            trouble: "the engine does not answer\x1b[2J".to_owned(),
            ..Node::default()
        };
        vec![healthy_node, degraded_node]
    }

    #[test]
    fn table_shows_instances_and_problems() {
        assert_eq!(
            render_table(&sample_nodes()),
            "\
NODE  STATUS                  ROLE    RUNTIME  INSTANCES  FREE  LABELS           ENDPOINT       EDGE  VERSION
n1    up                      leader  docker   3          42GB  disk=ssd,zone=b  10.0.0.1:7443
n2    up, cordoned, degraded                   0
n2: the engine does not answer\\x1b[2J"
        );
    }

    #[test]
    fn finds_node_and_renders_details() {
        let nodes = sample_nodes();
        assert_eq!(
            render_details(find_node(&nodes, "n2").unwrap()),
            "n2\n  Number    n2\n  Status    up, cordoned, degraded\n  Instances 0\n  Problem   the engine does not answer\\x1b[2J"
        );
        assert_eq!(
            find_node(&nodes, "n3").unwrap_err().to_string(),
            "there is no node \"n3\"\n  known: n1, n2"
        );
    }
}
