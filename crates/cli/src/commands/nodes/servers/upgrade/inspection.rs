//! Finds the machine of each node, and the problems that prevent its upgrade.

use semver::Version;
use temps_core::version::{LogFormat, old_format_error, supported_by};
use temps_wire::client::Client;
use temps_wire::proto::Node;

use super::lock::UpgradeLock;
use super::{UpgradeArgs, health};
use crate::commands::Console;
use crate::commands::nodes::servers::api::{self, NodeApi};
use crate::commands::nodes::servers::machine::Machine;
use crate::commands::nodes::servers::packages::Packages;
use crate::commands::nodes::servers::ssh::{Reply, Ssh};
use crate::commands::nodes::servers::{Problems, checks, known_machines};
use crate::connection;
use crate::exit::{Code, Failure};
use crate::screen::escape;

/// Minimum free disk space. An upgrade temporarily stores both the old and the new package, and both
/// executables.
const MIN_FREE_BYTES: u64 = 1_000_000_000;
const REVERT_ADVICE: &str = "its upgrade was interrupted; to undo that, run `dpkg -i /var/cache/temps/previous.deb && systemctl restart temps` there";

pub(super) struct Member {
    pub(super) machine: Machine,
    pub(super) api: NodeApi,
    pub(super) node: Node,
    /// What an upgrade would change on the machine.
    pub(super) changes: Reply,
}

impl Member {
    pub(super) fn needs(&self, packages: &Packages) -> bool {
        self.node.version != packages.version || self.machine.temps.is_upgrade_pending
    }
}

pub(super) async fn inspect(
    console: &mut Console,
    args: &UpgradeArgs,
) -> Result<(Vec<Member>, Packages, UpgradeLock), Failure> {
    let (mut problems, mut lock) = (Problems::default(), UpgradeLock::new());
    let mut members = find_members(console, args, &mut lock, &mut problems).await?;
    let machines: Vec<_> = members.iter().map(|member| &member.machine).collect();
    let packages = Packages::load(console, &args.common.packages, None, &machines, &mut problems).await;
    let cluster = console.client()?;
    let status = api::status(&cluster).await?;
    let format = u16::try_from(status.version).unwrap_or(u16::MAX);
    if !LogFormat(format).can_run() {
        return Err(Failure::new(Code::Conflict, old_format_error(format)));
    }
    for Member { machine, .. } in &mut members {
        // Resume an interrupted upgrade only if it was installing the same version as this one.
        machine.temps.is_upgrade_pending &= machine.temps.version.as_ref() == Some(&packages.version);
    }
    // Require an existing recovery key if stdin is not a terminal. The backup before the upgrade would
    // otherwise create a key, and on a CI runner the only copy of that key would be lost.
    if status.recovery_key.is_none() && !console.screen.options.is_tty.stdin {
        problems.add("the backup needs a recovery key; run `temps cluster recovery-key`");
    }
    if !packages.version.is_empty() && supported_by(&packages.version) < format {
        problems.add(format!(
            "the cluster uses log format {format}, which Temps {} cannot read",
            packages.version
        ));
    }
    let enables_firewall = LogFormat::of_program(&packages.version).has_uniform_defaults();
    for Member { machine, node, changes, .. } in members.iter().filter(|member| member.needs(&packages)) {
        let Machine { ssh, temps, system, .. } = machine;
        if !temps.is_upgrade_pending && (temps.version.as_ref() != Some(&node.version) || !temps.is_running) {
            problems.add(ssh.describe("its server does not run from the installed Debian package; restart it, or upgrade it by hand"));
        }
        let versions = Version::parse(&packages.version).ok().zip(Version::parse(&node.version).ok());
        if !args.downgrade && versions.is_some_and(|(new, old)| new < old) {
            problems.add(format!(
                "{} is older than {}; correct --from, or add --downgrade",
                packages.version, node.version
            ));
        }
        for port in changes.all("closed_port").filter(|_| enables_firewall && !args.force) {
            problems.add(ssh.describe(&format!(
                "a container is connected to port {port} of this machine, which the upgrade's firewall would close; add the port to \
                 ALLOW_PORTS in /etc/temps/firewall.conf, or decline the firewall with `systemctl mask temps-firewall`"
            )));
        }
        problems.check(health::check_can_restart(&status, node));
        if let Some(problem) = checks::disk_problem(system, MIN_FREE_BYTES) {
            problems.add(ssh.describe(&problem));
        }
    }
    // Skip the health check when resuming an interrupted upgrade. That upgrade may itself have caused the
    // faults, and `temps nodes upgrade` must continue so that it can revert the node.
    let is_resumed = members.iter().any(|member| member.machine.temps.is_upgrade_pending);
    if !args.force && !is_resumed && members.iter().any(|member| member.needs(&packages)) {
        for fault in health::faults(&cluster).await?.values() {
            problems.add(format!("{fault}; fix that first, or add --force"));
        }
    }
    problems.into_result()?;
    if !args.common.dry_run && members.iter().any(|member| member.needs(&packages)) {
        let is_other = |node: &&Node| members.iter().all(|member| member.node.id != node.id);
        lock_others(console, args, &mut lock, status.nodes.iter().filter(is_other).collect()).await?;
    }
    Ok((members, packages, lock))
}

/// Locks the nodes that this command does not upgrade, because concurrent upgrades of different nodes could
/// break the quorum.
async fn lock_others(
    console: &mut Console,
    args: &UpgradeArgs,
    lock: &mut UpgradeLock,
    nodes: Vec<&Node>,
) -> Result<(), Failure> {
    let saved = known_machines::load(&console.settings)?;
    for node in nodes {
        let result = async {
            let target =
                saved.get(&node.name).ok_or_else(|| Failure::other("its machine is not known here"))?;
            let (ssh, login) = Ssh::connect(console, args.common.ssh.update(target)).await?;
            lock.extend(&ssh, &login).await?;
            // Wait for any remote step that an interrupted upgrade left running. Steps run one at a time, so
            // this no-op step returns only after the earlier one has finished.
            ssh.run(&["true"]).await?;
            lock.keep_open(ssh);
            Ok::<_, Failure>(())
        };
        match result.await {
            Ok(()) => {}
            Err(failure) if matches!(failure.code, Code::Interrupted | Code::Conflict) => {
                return Err(failure);
            }
            Err(failure) => console.screen.warn(&format!(
                "make sure that nobody upgrades {} meanwhile, because it cannot be locked: {}",
                escape(&node.name),
                failure.message
            )),
        }
    }
    Ok(())
}

/// Inspects the machines named on the command line, or all saved machines if none are named. Also switches
/// the console's client to one that can reach the cluster through these machines.
async fn find_members(
    console: &mut Console,
    args: &UpgradeArgs,
    lock: &mut UpgradeLock,
    problems: &mut Problems,
) -> Result<Vec<Member>, Failure> {
    let token = connection::token_from_settings(&console.settings)?;
    let mut targets: Vec<_> =
        args.machines.iter().map(|machine| (None, args.common.ssh.target(machine))).collect();
    let saved = known_machines::load(&console.settings)?;
    if targets.is_empty() {
        targets.extend(saved.iter().map(|(name, target)| (Some(name), args.common.ssh.update(target))));
    }
    let (mut members, mut failures) = (Vec::<Member>::new(), Vec::new());
    for (name, target) in targets {
        let destination = target.destination.clone();
        let find = async {
            let (ssh, login) = Ssh::connect(console, target).await?;
            // Lock the machine before inspecting it, so that another upgrade cannot make the results stale.
            if !args.common.dry_run {
                lock.extend(&ssh, &login).await?;
            }
            let machine = Machine::inspect_connected(ssh, &login).await?;
            let (api, node, _) = match NodeApi::identify(&machine, &token).await {
                Err(failure) if machine.temps.is_upgrade_pending => Err(failure.help(REVERT_ADVICE)),
                result => result,
            }?;
            let changes = machine.ssh.run(&["inspect_changes"]).await?;
            Ok::<_, Failure>(Member { machine, api, node, changes })
        };
        match find.await {
            Ok(member) if members.iter().any(|other| other.node.id == member.node.id) => {}
            Ok(member) => members.push(member),
            Err(failure) if matches!(failure.code, Code::Interrupted | Code::Conflict) => {
                return Err(failure);
            }
            Err(failure) => {
                lock.release(&destination);
                failures.push((name, failure));
            }
        }
    }
    let endpoints = members
        .iter()
        .flat_map(|member| member.api.endpoints.clone())
        .chain(console.settings.endpoints().value);
    console.use_client(Client::new(endpoints.collect(), &token));
    let nodes = api::status(&console.client()?).await.map(|status| status.nodes);
    let nodes = nodes
        .map_err(|failure| failures.iter().fold(failure, |all, (_, next)| all.help(next.to_string())))?;
    // Ignore failures of saved machines that have since left the cluster.
    failures.retain(|(name, _)| name.is_none_or(|name| nodes.iter().any(|node| node.name == *name)));
    for node in nodes.iter().filter(|_| args.machines.is_empty()) {
        if !members.iter().any(|member| member.node.id == node.id)
            && !failures.iter().any(|(name, _)| *name == Some(&node.name))
        {
            problems.add(format!(
                "the machine of {} is not known here; name all machines once, as for ssh",
                node.name
            ));
        }
    }
    for (_, failure) in failures {
        problems.add_failure(failure);
    }
    Ok(members)
}
