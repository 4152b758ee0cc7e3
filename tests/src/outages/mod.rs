//! Faults of whole machines, judged from the visitors' side. Each trial has a cluster of its own.

mod outcome;
mod site;
mod visitors;

use std::time::{Duration, Instant};

pub use self::outcome::Outcome;
use self::site::{SINGLE, Site, TRIPLE};
use self::visitors::Visitors;
use crate::ground::Ground;
use crate::trouble::{Result, Trouble};
use crate::{check, check_eq, faults, wait};

/// How long visitors come before a fault, and after the cluster has healed.
const CALM: Duration = Duration::from_secs(2);
/// How long a fault lasts at least: longer than a node's lease and the start of a replacement.
const FAULT: Duration = Duration::from_secs(25);
/// How long a machine takes to boot.
const BOOT: Duration = Duration::from_secs(5);
/// The longest wait for anything, which a deployment with its default watch of two minutes fits into.
const PATIENCE: Duration = Duration::from_secs(300);

/// What goes wrong with a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Fault {
    /// Its cable and all its processes go at once.
    PowerLoss,
    /// It goes on without a network.
    CablePull,
    /// It sends, and receives nothing.
    OneWayLoss,
    /// A firewall drops what other edges send it, and meanwhile the single instance is redeployed.
    BlockedPort,
    /// Its instances hold their sockets and answer nothing.
    HungInstance,
    /// Its Docker engine stops responding, and meanwhile the three instances are redeployed.
    FrozenEngine,
    /// Somebody runs `reboot` there.
    Reboot,
    /// Somebody runs `temps nodes reboot --all`.
    RollingReboot,
}

impl Fault {
    /// Every fault, by its name on the command line.
    pub const ALL: [(&str, Self); 8] = [
        ("power-loss", Self::PowerLoss),
        ("cable-pull", Self::CablePull),
        ("one-way-loss", Self::OneWayLoss),
        ("blocked-port", Self::BlockedPort),
        ("hung-instance", Self::HungInstance),
        ("frozen-engine", Self::FrozenEngine),
        ("reboot", Self::Reboot),
        ("rolling-reboot", Self::RollingReboot),
    ];

    /// Its name on the command line.
    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, fault)| *fault == self).map_or("", |(name, _)| name)
    }

    /// Whether the machine disappears without notice.
    fn loses_machine(self) -> bool {
        matches!(self, Self::PowerLoss | Self::CablePull | Self::OneWayLoss)
    }

    fn is_orderly(self) -> bool {
        matches!(self, Self::Reboot | Self::RollingReboot)
    }
}

/// One fault on one machine, which holds the virtual IP and runs the single instance.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// What goes wrong.
    pub fault: Fault,
    /// Whether that machine leads the cluster.
    pub on_leader: bool,
}

impl Trial {
    /// Starts a cluster, sends visitors, injects the fault, repairs it, and waits for the cluster to heal.
    ///
    /// # Errors
    /// When the cluster does not start or heal, or a command does not do what it should during the fault.
    pub fn run(self, ground: Ground) -> Result<Outcome> {
        let mut site = Site::start(ground, self.on_leader)?;
        let victim_serves =
            matches!(self.fault, Fault::HungInstance | Fault::FrozenEngine | Fault::RollingReboot);
        let edges: Vec<_> = (0..3).filter(|node| victim_serves || *node != site.victim).collect();
        let mut visitors = Visitors::start(&site, &edges);
        wait::nap(CALM)?;
        self.inject(&mut site, &mut visitors)?;
        let returned = Instant::now();
        wait::until("instances on three machines", PATIENCE, || site.machines_of(TRIPLE) == 3)?;
        let spread = returned.elapsed();
        let mut last = String::new();
        let healthy = wait::until("`temps status --check` to pass", PATIENCE, || {
            let ran = site.cluster.cli().run(&["status", "--check"]);
            last = format!("{ran:?}");
            ran.is_ok_and(|ran| ran.code == 0)
        });
        healthy.map_err(|why| Trouble::new(format!("{why}: {last}")))?;
        wait::until("a notification that every outage is over", PATIENCE, || {
            site.notices("app_down").len() == site.notices("app_recovered").len()
        })?;
        wait::nap(CALM)?;
        let outcome = Outcome::of(self, &site, &visitors.stop()?, spread);
        if outcome.failures.is_empty() {
            site.cluster.close()?;
        }
        Ok(outcome)
    }

    /// Injects the fault, and returns when it has been repaired.
    fn inject(self, site: &mut Site, visitors: &mut Visitors) -> Result {
        let victim = site.victim;
        match self.fault {
            Fault::PowerLoss => {
                site.cluster.nodes[victim].place()?.pull_cable()?;
                visitors.note_fault();
                site.cluster.nodes[victim].power_off()?;
                await_loss(site)?;
                site.cluster.nodes[victim].power_on()
            }
            Fault::CablePull => {
                let place = site.cluster.nodes[victim].place()?;
                place.pull_cable()?;
                visitors.note_fault();
                await_loss(site)?;
                place.plug_cable()
            }
            Fault::OneWayLoss => {
                let (place, packets) = (site.cluster.nodes[victim].place()?, "INPUT -i eth0");
                place.block(packets)?;
                visitors.note_fault();
                await_loss(site)?;
                place.unblock(packets)
            }
            Fault::BlockedPort => block_port(site, visitors),
            Fault::HungInstance => hang_instances(site, visitors),
            Fault::FrozenEngine => {
                let engine =
                    site.cluster.engine(victim)?.pid().ok_or_else(|| Trouble::new("no engine runs"))?;
                faults::freeze(engine)?;
                visitors.note_fault();
                let deployed = site.deploy_by_default(TRIPLE);
                faults::thaw(engine)?;
                deployed
            }
            Fault::Reboot => {
                visitors.note_fault();
                reboot(site, victim, visitors)
            }
            Fault::RollingReboot => reboot_all(site, visitors),
        }
    }
}

/// Waits while the victim is away, and checks that monitoring notices.
fn await_loss(site: &Site) -> Result {
    wait::nap(FAULT)?;
    let lost = format!("node {} is lost", site.victim_name());
    wait::until("`temps status --check` to name the lost node", PATIENCE, || {
        let ran = site.survivors().run(&["status", "--check"]);
        ran.is_ok_and(|ran| ran.code == 9 && ran.stdout.contains(&lost))
    })?;
    wait::until("the single instance to be replaced", PATIENCE, || site.machines_of(SINGLE) == 1)
}

fn block_port(site: &Site, visitors: &mut Visitors) -> Result {
    let node = &site.cluster.nodes[site.victim];
    let (address, packets) =
        (node.shape.peer.to_string(), format!("INPUT -p tcp --dport {}", node.shape.peer.port()));
    node.place()?.block(&packets)?;
    visitors.note_fault();
    site.deploy_by_default(SINGLE)?;
    for command in [&["status"][..], &["doctor"]] {
        let ran = site.cluster.cli().run(command)?;
        check!(ran.stdout.contains(&address), "the blocked port is not named: {ran:#?}");
    }
    check!(!site.notices("node_trouble").is_empty(), "nobody was notified of the blocked port");
    node.place()?.unblock(&packets)
}

fn hang_instances(site: &Site, visitors: &mut Visitors) -> Result {
    let mut hung = Vec::new();
    for project in [TRIPLE, SINGLE] {
        for instance in site.cluster.instances(project)?.iter().filter(|i| i.node == site.victim_name()) {
            hung.push(site.cluster.application(&instance.id)?);
        }
    }
    check_eq!(hung.len(), 2, "instances on the machine");
    hung.iter().copied().try_for_each(faults::freeze)?;
    visitors.note_fault();
    wait::until("the hung instances to be killed", PATIENCE, || !hung.iter().copied().any(faults::is_running))
}

fn reboot(site: &mut Site, node: usize, visitors: &mut Visitors) -> Result {
    let began = Instant::now();
    site.cluster.nodes[node].shut_down()?;
    wait::nap(BOOT)?;
    site.cluster.nodes[node].power_on()?;
    wait::until("the edge to be in service again", PATIENCE, || site.health(node) == Some(200))?;
    visitors.note_absence(&site.cluster.nodes[node].name, began);
    Ok(())
}

fn reboot_all(site: &mut Site, visitors: &mut Visitors) -> Result {
    let mut cli = site.cluster.cli();
    cli.limit = 3 * PATIENCE;
    visitors.note_fault();
    let command = std::thread::spawn(move || cli.json(&["nodes", "reboot", "--all", "-y"]));
    let mut rebooted = Vec::new();
    while !command.is_finished() {
        let asking: Vec<_> = (0..3).filter(|node| site.cluster.nodes[*node].take_reboot_request()).collect();
        check!(asking.len() <= 1, "the nodes {asking:?} reboot at once");
        for node in asking {
            reboot(site, node, visitors)?;
            rebooted.push(node);
        }
        wait::nap(Duration::from_millis(100))?;
    }
    command.join().map_err(|_| Trouble::new("a thread panicked"))??;
    rebooted.sort_unstable();
    check_eq!(rebooted, [0, 1, 2], "the machines that rebooted");
    Ok(())
}
