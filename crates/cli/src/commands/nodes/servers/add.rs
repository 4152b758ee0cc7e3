//! `temps nodes add`: joins machines to the current cluster.

use std::net::SocketAddr;

use ipnet::IpNet;
use semver::Version;
use serde_json::json;
use temps_core::model::Role;
use temps_identity::token::ApiToken;
use temps_wire::client::Api;
use temps_wire::proto::{ClusterStatusResponse, Node, WhoAmIRequest};
use temps_wire::states::NodeState;

use super::api::{self, NodeApi};
use super::machine::{self, Machine};
use super::packages::Packages;
use super::plan::{self, NewNode};
use super::ssh::Target;
use super::{
    CommonArgs, Problems, as_unfinished, checks, install, known_machines, network, until_interrupted,
    visitors,
};
use crate::commands::Console;
use crate::commands::monitoring::doctor;
use crate::connection;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::ConfirmArgs;

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Installs Docker and the cluster's version of Temps. If the command is interrupted, repeat it.\n\n\
    Example:\n  temps nodes add root@d"
)]
pub struct AddArgs {
    /// The SSH destinations of the machines to add
    #[arg(required = true, value_name = "[USER@]HOST")]
    machines: Vec<String>,
    /// The existing node from which to copy the shared settings and the container firewall. Defaults to a
    /// node that was set up from this computer
    #[arg(long, value_name = "[USER@]HOST")]
    like: Option<String>,
    /// The network for traffic between nodes, such as 10.0.0.0/16; defaults to the cluster's network
    #[arg(long, value_name = "CIDR")]
    network: Option<IpNet>,
    #[command(flatten)]
    common: CommonArgs,
    #[command(flatten)]
    consent: ConfirmArgs,
}

/// An existing node whose settings are copied to the new nodes. Its SSH connection also gives access to the
/// cluster's API if the cluster is behind a jump host.
struct Model {
    machine: Machine,
    api: NodeApi,
    status: ClusterStatusResponse,
}

pub(crate) async fn run(console: &mut Console, args: AddArgs) -> Result<Code, Failure> {
    until_interrupted(console, async |console| add(console, args).await).await
}

async fn add(console: &mut Console, args: AddArgs) -> Result<Code, Failure> {
    let token = connection::token_from_settings(&console.settings)?;
    let mut problems = Problems::default();
    let model = find_model(console, &args, &token).await?;
    if let Some(model) = &model {
        console.use_client(model.api.client.clone());
    }
    let cluster = console.client()?;
    let status = match &model {
        Some(model) => model.status.clone(),
        None => api::status(&cluster).await?,
    };
    let user = cluster.send(&WhoAmIRequest {}, Api::who_am_i).await?;
    if user.role != Role::Admin.as_str() {
        return Err(Failure::new(Code::Forbidden, "only an admin can add nodes"));
    }
    let peer = status.nodes.iter().find(|node| node.name == status.node && status.quorum);
    let peer = peer.ok_or_else(|| {
        Failure::new(Code::Unreachable, "no node can join without a quorum; see `temps doctor`")
    })?;
    let peer_address = peer.control.parse::<SocketAddr>().ok().map(|address| address.ip());

    let targets = args.machines.iter().map(|machine| args.common.ssh.target(machine)).collect();
    let mut machines = machine::inspect_all(console, targets, &mut problems).await?;
    for machine in &mut machines {
        if let Some(model) = &model {
            machine.temps.inherit(&model.machine.temps);
        }
        machine.temps.config.set_default("runtime", peer.runtime.as_str());
        check_machine(machine, &status.nodes, &token, &mut problems).await?;
    }
    let version = status
        .nodes
        .iter()
        .map(|node| node.version.as_str())
        .max_by_key(|version| Version::parse(version).ok());
    let packages =
        Packages::load(console, &args.common.packages, version, &Vec::from_iter(&machines), &mut problems)
            .await;
    let addresses = network::choose(&machines, args.network, peer_address, &mut problems).await?;
    let taken_names = status.nodes.iter().map(|node| node.name.clone()).collect();
    let nodes = plan::name_nodes(machines, addresses, taken_names, &mut problems);
    for node in &nodes {
        checks::check_is_distinct(node, &status.nodes, &mut problems);
    }
    problems.into_result()?;
    if model.is_none() {
        console.screen.warn("no node can be inspected, so the new ones get the default settings, and the firewall for containers; to copy those of a node, add --like USER@HOST");
    }
    if args.common.dry_run {
        return plan::print(console, &nodes, &packages.version, "join", &[]);
    }
    if model.is_none() {
        console.confirm("Add the nodes with the default settings?", args.consent)?;
    }

    let model = model.as_ref().map(|model| &model.machine);
    let set_up = async {
        install::prepare(&nodes, model.zip(peer_address), &packages).await?;
        for node in &nodes {
            install::join(node, model, &cluster, &token, &peer.control).await?;
        }
        install::support_addresses(&nodes, &cluster).await
    };
    set_up.await.map_err(as_unfinished)?;
    plan::remember(console, &nodes)?;
    packages.save_signer(&console.settings)?;
    print_result(console, &nodes).await
}

async fn find_model(
    console: &mut Console,
    args: &AddArgs,
    token: &ApiToken,
) -> Result<Option<Model>, Failure> {
    if let Some(like) = &args.like {
        return open_model(console, args.common.ssh.target(like), token).await.map(Some);
    }
    for saved in known_machines::load(&console.settings)?.into_values() {
        // Try the saved SSH options first, because the SSH flags of this command may be meant only for the
        // new machines. Fall back to those flags.
        let updated = Some(args.common.ssh.update(&saved)).filter(|target| target.options != saved.options);
        for target in std::iter::once(saved).chain(updated) {
            match open_model(console, target, token).await {
                Err(failure) if failure.code != Code::Interrupted => console.screen.warn(&failure.message),
                result => return result.map(Some),
            }
        }
    }
    Ok(None)
}

async fn open_model(console: &mut Console, target: Target, token: &ApiToken) -> Result<Model, Failure> {
    let machine = Machine::inspect(console, target).await?;
    let (api, _, status) = NodeApi::identify(&machine, token).await?;
    if !status.quorum {
        return Err(machine.ssh.failure("its node has no quorum; see `temps doctor`"));
    }
    Ok(Model { machine, api, status })
}

async fn check_machine(
    machine: &Machine,
    nodes: &[Node],
    token: &ApiToken,
    problems: &mut Problems,
) -> Result<(), Failure> {
    if machine.is_member() {
        let advice =
            "it has the data of a node, which this command never overwrites; see `journalctl -u temps` there";
        problems.check(NodeApi::identify(machine, token).await.map_err(|failure| failure.help(advice)));
        return Ok(());
    }
    checks::check_new_node(machine, problems);
    let addresses = nodes
        .iter()
        .filter(|node| node.status() == Some(NodeState::Up))
        .filter_map(|node| node.control.parse::<SocketAddr>().ok());
    // Assume that a node with the default API port also uses the default edge peer port, because the API does
    // not report that port. For other nodes, test only the API port.
    let edge_port = |address: SocketAddr| {
        (address.port() == super::API_PORT).then_some((address.ip(), super::EDGE_PEER_PORT))
    };
    let ports: Vec<_> = addresses
        .flat_map(|address| [Some((address.ip(), address.port())), edge_port(address)])
        .flatten()
        .collect();
    if let Some(problem) = network::describe_blocked(machine, &ports).await? {
        problems.add(problem);
    }
    Ok(())
}

async fn print_result(console: &mut Console, nodes: &[NewNode]) -> Result<Code, Failure> {
    let mut findings = doctor::fetch(&console.client()?).await?;
    visitors::check_ports(nodes, &mut findings).await;
    let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
    let text = format!(
        "{}\n\nAdded {}. If your DNS records or load balancer list the machines, add the new ones there.",
        doctor::render(&findings),
        escape(&names.join(", "))
    );
    let nodes: Vec<_> = nodes.iter().map(NewNode::to_json).collect();
    console.print_result(&json!({ "nodes": nodes, "doctor": doctor::to_json(&findings) }), &text)?;
    Ok(doctor::exit_code(&findings))
}
