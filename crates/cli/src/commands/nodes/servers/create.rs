//! `temps cluster create`: creates a cluster on fresh machines, or recovers a lost one on them.

mod args;
mod recovery;
mod services;
mod summary;

use temps_identity::token::ApiToken;
use temps_wire::client::Api;
use temps_wire::proto::GetClusterDomainRequest;

pub(crate) use self::args::CreateArgs;
use self::recovery::Recovery;
use self::services::Services;
use super::api::{self, NodeApi};
use super::machine::{self, Machine};
use super::packages::Packages;
use super::plan::{self, NewNode};
use super::server_config::Start;
use super::{API_PORT, Problems, as_unfinished, checks, install, known_machines, network, until_interrupted};
use crate::commands::Console;
use crate::commands::access::login;
use crate::exit::{Code, Failure};
use crate::screen::ConfirmMode;
use crate::settings::{Credentials, Origin};

const REHEARSAL_CONTEXT: &str = "rehearsal";

/// The plan for creating the cluster, based on the inspection of the machines.
struct Setup {
    /// The nodes to set up. The first node, called the founder, creates the cluster, and the others join it.
    nodes: Vec<NewNode>,
    start: Start,
    packages: Packages,
    services: Services,
    recovery: Option<Recovery>,
}

pub(crate) async fn run(console: &mut Console, args: CreateArgs) -> Result<Code, Failure> {
    until_interrupted(console, async |console| {
        let mut setup = inspect(console, &args).await?;
        if setup.nodes.len() == 2 {
            console
                .screen
                .warn("a cluster of two machines accepts no changes while either is down; use one or three");
        }
        if args.common.dry_run {
            // Tell the user if this dry run has not tested the `--backups` destination. A dry run reads the
            // destination only with `--recover`, and only if it has to look for saved packages there.
            let is_read = setup.recovery.is_some() && !args.common.packages.is_named(console);
            if args.backups.backups.is_some() && !is_read {
                console.screen.note(
                    "A dry run does not test --backups or its key. The first machine does, before it starts the cluster.",
                );
            }
            let start = if setup.recovery.is_some() { "recover the cluster" } else { "create the cluster" };
            return plan::print(
                console,
                &setup.nodes,
                &setup.packages.version,
                start,
                &setup.services.describe(),
            );
        }
        if setup.recovery.is_none() && console.settings.confirm_mode(args.consent) == ConfirmMode::Prompt {
            setup.services.ask_about_terms(console)?;
        }
        create(console, &args, &setup).await.map_err(as_unfinished)
    })
    .await
}

async fn inspect(console: &mut Console, args: &CreateArgs) -> Result<Setup, Failure> {
    let mut problems = Problems::default();
    let start = args.domain.clone().map_or(Start::Recover, |domain| Start::Create { domain });
    let services = Services::read(console, args, &mut problems);
    let recovery = args.backups.recover.then(|| problems.check(Recovery::read(console, args))).flatten();
    problems.check(Credentials::load(&console.settings.paths.credentials));

    let targets = args.machines.iter().map(|machine| args.common.ssh.target(machine)).collect();
    let mut machines = machine::inspect_all(console, targets, &mut problems).await?;
    // Sort the founder first, followed by the machines that have already joined. This lets the user list the
    // machines in any order when repeating the command.
    machines.sort_by_key(|machine| (machine.temps.config.founded.is_none(), !machine.is_member()));
    if let Some(first) = machines.first_mut()
        && let Some(current) = current_domain(first).await
        && let Some(Start::Create { domain }) = &mut first.temps.config.founded
    {
        *domain = current;
    }
    if let Some((first, others)) = machines.split_first_mut() {
        others.iter_mut().for_each(|machine| machine.temps.inherit(&first.temps));
    }
    let founder = machines
        .first()
        .filter(|machine| machine.is_member() && machine.temps.config.founded.as_ref() == Some(&start));
    // If no founder was found, report a machine as belonging to another cluster only if every inspection
    // succeeded. A machine that could not be inspected may be this cluster's founder.
    let is_complete = machines.len() == args.machines.len();
    for machine in &machines {
        if !machine.is_member() {
            checks::check_new_node(machine, &mut problems);
        } else if founder.map_or(is_complete, |founder| founder.temps.cluster != machine.temps.cluster) {
            let domain = match &machine.temps.config.founded {
                Some(Start::Create { domain }) => format!(" for {domain}"),
                _ => String::new(),
            };
            problems.add(machine.ssh.describe(&format!(
                "it is a node of a cluster{domain}, which this command never overwrites; repeat that cluster's command with all its machines, or use `temps nodes add`"
            )));
        }
    }
    if is_complete && !machines.iter().any(Machine::is_member) {
        services.check_key_is_new(&mut problems);
    }
    let packages = match machines.iter().filter(|machine| !machine.is_member()).collect::<Vec<_>>() {
        new if new.is_empty() && founder.is_some() => Packages::default(),
        new => {
            let version = founder.and_then(|founder| founder.temps.version.as_deref());
            let flags = &args.common.packages;
            match &recovery {
                Some(recovery) => recovery.load_packages(console, flags, version, &new, &mut problems).await,
                // Load no packages, because the recovery flags are invalid. That problem has already been
                // reported.
                None if args.backups.recover => Packages::default(),
                None => Packages::load(console, flags, version, &new, &mut problems).await,
            }
        }
    };
    let addresses = network::choose(&machines, args.network, None, &mut problems).await?;
    let nodes = plan::name_nodes(machines, addresses, Vec::new(), &mut problems);
    problems.into_result()?;
    Ok(Setup { nodes, start, packages, services, recovery })
}

async fn create(console: &mut Console, args: &CreateArgs, setup: &Setup) -> Result<Code, Failure> {
    let Setup { nodes, start, packages, services, recovery } = setup;
    let (first, ssh) = (&nodes[0], &nodes[0].machine.ssh);
    install::prepare(nodes, None, packages).await?;
    if !first.machine.is_member() {
        services.check_destination(ssh).await?;
        ssh.report(&format!("starting the cluster as {}, at {}", first.name, first.address));
        install::configure(first, start, "").await?;
    }
    let unfinished_recovery = match recovery {
        Some(recovery) if !recovery.run(ssh).await? => Some(recovery),
        _ => None,
    };
    ssh.run(&["start_server"]).await?;
    let token = read_admin_token(&first.machine).await?;
    let (api, ..) = NodeApi::identify(&first.machine, &token).await?;
    console.use_client(api.client.clone());
    log_in(console, args, nodes, &token)?;
    install::wait_until_ready(first, &api.client, &token).await?;
    let (existing, mut problems) = (api::status(&api.client).await?.nodes, Problems::default());
    nodes[1..].iter().for_each(|node| checks::check_is_distinct(node, &existing, &mut problems));
    problems
        .into_result()
        .map_err(|failure| Failure { message: "not all machines can join:".to_owned(), ..failure })?;
    // Remove the saved SSH targets of machines that are not in this cluster. After a recovery, the CLI
    // context may still list the machines of the lost cluster.
    known_machines::forget(&console.settings, |name| !existing.iter().any(|node| node.name == name));
    plan::remember(console, nodes)?;
    packages.save_signer(&console.settings)?;
    let model = Some(&first.machine).filter(|machine| machine.is_member());
    for node in &nodes[1..] {
        install::join(node, model, &api.client, &token, &first.advertised()).await?;
    }
    install::support_addresses(nodes, &api.client).await?;
    services.set_up(console, nodes).await?;
    // Resume an incomplete recovery now that all machines have joined. Applications that could not run on the
    // first node may find the memory or the node labels that they need on the new nodes.
    if let Some(recovery) = unfinished_recovery
        && !recovery.run(ssh).await?
    {
        return Err(Failure::other("the cluster runs, but not everything is back; see the report above"));
    }
    summary::print(console, args, setup, &token).await
}

/// Asks a running founder for the cluster's domain, which may have changed since `server.toml` was written.
async fn current_domain(machine: &Machine) -> Option<String> {
    if !machine.temps.is_running || machine.temps.config.founded.is_none() {
        return None;
    }
    let api = NodeApi::open(machine, &read_admin_token(machine).await.ok()?).await.ok()?;
    Some(api.client.send(&GetClusterDomainRequest {}, Api::get_cluster_domain).await.ok()?.domain)
}

async fn read_admin_token(machine: &Machine) -> Result<ApiToken, Failure> {
    let reply = machine.ssh.run(&["read_admin_token"]).await?;
    let token = reply.get("token").and_then(|text| text.parse().ok());
    token.ok_or_else(|| {
        machine.ssh.failure("its file admin-token is gone; to extend this cluster, use `temps nodes add`")
    })
}

/// Saves the login in a CLI context that no other cluster uses, and makes that context the current one. A
/// recovery rehearsal does not switch the current context.
fn log_in(
    console: &mut Console,
    args: &CreateArgs,
    nodes: &[NewNode],
    token: &ApiToken,
) -> Result<(), Failure> {
    let credentials = Credentials::load(&console.settings.paths.credentials)?;
    let is_free = |context: &str| credentials.of_other_cluster(context, token).is_none();
    let current = console.settings.context();
    let context = match (&current.origin, &args.domain) {
        _ if args.backups.rehearse => REHEARSAL_CONTEXT,
        (Origin::Flag(_) | Origin::Variable(_), _) => &current.value,
        _ if is_free(&current.value) && !current.value.starts_with(REHEARSAL_CONTEXT) => &current.value,
        (_, domain) => domain.as_deref().unwrap_or("recovered"),
    };
    let context = crate::commands::context::first_free(context, is_free);
    if !args.backups.rehearse {
        console.settings.user_file.context = Some(context.clone());
    }
    login::save(
        console,
        &context,
        nodes.iter().map(|node| node.machine.endpoint(API_PORT)).collect(),
        token,
    )?;
    let settings = &mut console.settings;
    settings.node_cache.store(&context, Vec::new(), &settings.paths.nodes);
    settings.globals.context = Some(context);
    Ok(())
}
