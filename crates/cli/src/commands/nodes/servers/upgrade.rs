//! `temps nodes upgrade`: installs another version on one node at a time, and reverts a node whose upgrade fails.

mod changes;
pub(crate) mod health;
mod inspection;
mod lock;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

use serde_json::json;
use temps_core::version::supported_by;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{ListDatabasesRequest, Node};
use temps_wire::states::CopyRole;

use self::inspection::Member;
use self::lock::UpgradeLock;
use super::api::{self, wait_until};
use super::packages::Packages;
use super::ssh::Reply;
use super::{CommonArgs, REPEAT_ADVICE, known_machines, run_all, until_interrupted};
use crate::commands::backups::recovery_key;
use crate::commands::{Console, backups, parse_duration};
use crate::exit::{Code, Failure};
use crate::output_file::{self, Content};
use crate::screen::escape;
use crate::settings::ConfirmArgs;

const HELP: &str = "Lists what the new version changes for this cluster, saves a backup, and takes one node at a time, the leader last. Applications keep running. If a node fails, it gets its \
    previous package back, and the upgrade stops. If the command is interrupted, repeat it.\n\n\
    Examples:\n  temps nodes upgrade --from dist\n  temps nodes upgrade root@a root@b root@c --from https://example.com/temps\n\n\
    Exit codes:\n  0  the nodes run the new version\n  1  a step has failed\n  3  a node has failed, and runs its previous version again\n  \
    6  the inspection found problems or another upgrade, and nothing was changed\n  8  a connection was lost";

#[derive(Clone, Debug, clap::Args)]
#[command(after_help = HELP)]
pub struct UpgradeArgs {
    /// The SSH destinations of the machines to upgrade. Defaults to all nodes, provided that they were set up
    /// or upgraded from this computer
    #[arg(value_name = "[USER@]HOST")]
    machines: Vec<String>,
    #[command(flatten)]
    common: CommonArgs,
    /// Upgrade even if a node, an application or a database has a problem. Also skip the HTTP requests that
    /// check the applications on each node, and close ports that containers are using
    #[arg(long)]
    force: bool,
    /// Allow a version that is older than the installed one
    #[arg(long)]
    downgrade: bool,
    /// How long to wait for each node to become healthy
    #[arg(long, value_name = "DURATION", default_value = "3m", value_parser = parse_duration)]
    timeout: Duration,
    #[command(flatten)]
    consent: ConfirmArgs,
}

struct Upgrade {
    cluster: Client,
    packages: Packages,
    timeout: Duration,
    is_forced: bool,
    /// The faults that existed before the upgrade. The upgrade does not wait for them to clear.
    old_faults: BTreeMap<String, String>,
}

pub(crate) async fn run(console: &mut Console, args: UpgradeArgs) -> Result<Code, Failure> {
    until_interrupted(console, async |console| upgrade(console, args).await).await
}

async fn upgrade(console: &mut Console, args: UpgradeArgs) -> Result<Code, Failure> {
    let (members, packages, mut lock) = inspection::inspect(console, &args).await?;
    let (cluster, version) = (console.client()?, packages.version.clone());
    let mut waiting: Vec<_> = members.iter().filter(|member| member.needs(&packages)).collect();
    sort(&mut waiting, &cluster).await?;
    let names: Vec<_> = waiting.iter().map(|member| member.node.name.as_str()).collect();
    let changes = changes::list(&waiting, &version).await?;
    let mut result = json!({
        "dry_run": args.common.dry_run, "version": version, "nodes": names, "changes": changes, "backup": null
    });
    if !args.common.dry_run {
        let targets =
            members.iter().map(|member| (member.node.name.clone(), member.machine.ssh.target.clone()));
        known_machines::store(&console.settings, targets.collect())?;
    }
    if waiting.is_empty() {
        if !args.common.dry_run {
            save_signer(console, &packages, &members).await?;
        }
        return console.print_result(&result, &format!("The nodes already run Temps {version}."));
    }
    if let Some(text) = changes.text() {
        console.screen.note(&text);
    }
    let nodes: Vec<_> =
        waiting.iter().map(|Member { node, .. }| format!("{} ({})", node.name, node.version)).collect();
    let plan =
        format!("Save a backup, and install Temps {version} on {}, one at a time", escape(&nodes.join(", ")));
    if args.common.dry_run {
        return console.print_result(&result, &format!("{plan}.\nThis was a dry run; nothing was changed."));
    }
    console.confirm(&format!("{plan}?"), args.consent)?;

    lock.check()?;
    save_signer(console, &packages, &members).await?;
    result["backup"] = json!(save_backup(console).await?.display().to_string());
    let old_faults = if args.force { health::faults(&cluster).await? } else { BTreeMap::new() };
    let upgrade = Upgrade { cluster, packages, timeout: args.timeout, is_forced: args.force, old_faults };
    let uploads = run_all(waiting.iter().map(|member| upgrade.upload(member))).await;
    uploads.map_err(|failure| failure.help("no node was upgraded"))?;
    while !waiting.is_empty() {
        sort(&mut waiting, &upgrade.cluster).await.map_err(|failure| failure.help(REPEAT_ADVICE))?;
        upgrade.switch(waiting.remove(0), &mut lock).await?;
    }
    console.print_result(&result, &conclusion(&upgrade.cluster, &version).await?)
}

/// Sorts the nodes into upgrade order. A node whose upgrade was interrupted comes first. The leader comes
/// last, so that leadership changes only once.
///
/// Nodes that host a database primary come just before the leader, so that a bad package fails on another
/// node first. A primary stops accepting writes if the Temps server on its node stays down.
async fn sort(members: &mut [&Member], cluster: &Client) -> Result<(), Failure> {
    let status = api::status(cluster).await?;
    let databases = cluster.send(&ListDatabasesRequest {}, Api::list_databases).await?.databases;
    let copies = databases.into_iter().flat_map(|database| database.copies);
    let primaries: Vec<_> =
        copies.filter(|copy| copy.role() == Some(CopyRole::Primary)).map(|copy| copy.node).collect();
    members.sort_by_key(|Member { machine, node, .. }| {
        (!machine.temps.is_upgrade_pending, Some(node.id) == status.leader, primaries.contains(&node.name))
    });
    Ok(())
}

async fn save_signer(console: &Console, packages: &Packages, members: &[Member]) -> Result<(), Failure> {
    run_all(members.iter().map(|member| packages.save_signer_on(&member.machine))).await?;
    packages.save_signer(&console.settings)
}

async fn save_backup(console: &mut Console) -> Result<PathBuf, Failure> {
    let time = jiff::Timestamp::now().strftime("%FT%H%M%SZ").to_string();
    let key_file = recovery_key::default_file(&console.settings, &time);
    if recovery_key::create_if_missing(console, &key_file).await? {
        console.screen.warn("the cluster had no recovery key; keep a copy of the new one elsewhere, because its backups need it");
    }
    let path = console.settings.paths.config.with_file_name(format!("before-upgrade-{time}.age"));
    output_file::write(&path, Content::Backup, &backups::download(&console.client()?).await?)?;
    console.screen.note(&format!("Saved a backup in {}", escape(&path.display().to_string())));
    Ok(path)
}

impl Upgrade {
    async fn upload(&self, member: &Member) -> Result<(), Failure> {
        self.packages.upload(&member.machine).await?;
        member.machine.ssh.run(&["check_package", &self.packages.version]).await.map(drop)
    }

    async fn switch(&self, member: &Member, lock: &mut UpgradeLock) -> Result<(), Failure> {
        let Member { machine, node, .. } = member;
        let (ssh, version, seconds) =
            (&machine.ssh, &self.packages.version, self.timeout.as_secs().to_string());
        if !machine.temps.is_upgrade_pending {
            wait_until(ssh, self.timeout, async || self.check_faults().await)
                .await
                .map_err(|failure| failure.help(REPEAT_ADVICE))?;
        }
        let mut pages = health::pages(&self.cluster, node).await?;
        if self.is_forced {
            pages.truncate(1);
        }
        let mut words = vec!["switch_package", version, &self.packages.get(machine)?.checksum, &seconds];
        words.extend(pages.iter().map(String::as_str));
        lock.check()?;
        ssh.report(&format!("installing Temps {version}"));
        let reply = ssh
            .run(&words)
            .await
            .map_err(|failure| failure.help("see `temps doctor`, and then repeat this command"))?;
        if reply.get("reverted").is_some() {
            let failure = ssh.failure(&format!("Temps {version} has failed here, for the reason above"));
            return Err(self.describe_revert(failure, &reply, member).await);
        }
        ssh.report("its server and edge run; checking the cluster");
        match self.confirm(member).await {
            Ok(()) => ssh.report(&format!("{} runs Temps {version}", node.name)),
            Err(failure) if failure.code == Code::Unreachable => return Err(failure.help(REPEAT_ADVICE)),
            Err(failure) => {
                if let Err(obstacle) = self.check_can_revert(node).await {
                    return Err(failure
                        .help(format!("the node keeps the new version: {}", obstacle.message))
                        .help(REPEAT_ADVICE));
                }
                lock.check().map_err(|next| next.help(&failure.message))?;
                ssh.report("putting the previous package back");
                let reply = ssh
                    .run(&["revert", &seconds])
                    .await
                    .map_err(|next| next.help(&failure.message).help(REPEAT_ADVICE))?;
                return Err(self.describe_revert(failure, &reply, member).await);
            }
        }
        Ok(())
    }

    async fn confirm(&self, member: &Member) -> Result<(), Failure> {
        self.wait_for_version(member, &self.packages.version).await?;
        member.machine.ssh.run(&["confirm"]).await.map(drop)
    }

    async fn check_can_revert(&self, node: &Node) -> Result<(), Failure> {
        // If no node responds, allow the revert, because reverting cannot make the outage worse.
        let Ok(status) = api::status(&self.cluster).await else { return Ok(()) };
        if u32::from(supported_by(&node.version)) < status.version {
            return Err(Failure::other(
                "the cluster has switched to a log format that the previous one cannot read",
            ));
        }
        health::check_can_restart(&status, node)
    }

    /// Adds a note to `failure` that says whether the cluster is healthy again with the previous package.
    async fn describe_revert(&self, failure: Failure, reply: &Reply, member: &Member) -> Failure {
        let version = reply.get("reverted").unwrap_or_default();
        let failure = failure.help(escape(&format!(
            "{} runs Temps {version} again, and the upgrade has stopped",
            member.node.name
        )));
        match self.wait_for_version(member, version).await {
            Ok(()) => Failure { code: Code::RolledBack, ..failure }
                .help("`temps nodes list` shows each node's version"),
            Err(next) => {
                failure.help(next.message).help("the cluster is still not healthy; see `temps doctor`")
            }
        }
    }

    async fn wait_for_version(&self, member: &Member, version: &str) -> Result<(), Failure> {
        let check = async || {
            if member.api.check_is_current(&self.cluster).await?.version != version {
                return Err(Failure::other(format!("the node has not reported version {version}")));
            }
            self.check_faults().await
        };
        wait_until(&member.machine.ssh, self.timeout, check).await
    }

    async fn check_faults(&self) -> Result<(), Failure> {
        let fault = health::faults(&self.cluster)
            .await?
            .into_iter()
            .find(|(subject, _)| !self.old_faults.contains_key(subject));
        fault.map_or(Ok(()), |(_, fault)| Err(Failure::other(fault)))
    }
}

async fn conclusion(cluster: &Client, version: &str) -> Result<String, Failure> {
    let status = api::status(cluster).await?;
    let others: Vec<_> =
        status.nodes.iter().filter(|node| node.version != version).map(|node| escape(&node.name)).collect();
    Ok(if !others.is_empty() {
        format!("These nodes do not run Temps {version} yet: {}.", others.join(", "))
    } else if status.version < status.known_version {
        format!(
            "All nodes run Temps {version}. You can go back with --downgrade until the cluster switches its log format: in three days, \
             when an admin uses a new feature, or when you run  temps cluster upgrade"
        )
    } else {
        format!("All nodes run Temps {version}.")
    })
}
