//! The events that happen to the shop, and how Temps must handle each.

use std::fs;
use std::time::Duration;

use nix::sys::signal::Signal;
use rand::RngExt;
use rand::rngs::StdRng;

use super::shop::{PROJECT, PowerLoss, QUEUE, Shop, set_secret_key};
use super::silence::{self, Silence};
use super::source::Defect;
use crate::databases::{self, DATABASE, TIMEOUT};
use crate::error::Result;
use crate::{check, parallel, paths, wait};

const BURST_FACTOR: u32 = 10;
const BURST_TIME: Duration = Duration::from_secs(15);
/// Longer than the lease, so that some machines are declared lost and others are not.
const MAX_DOWNTIME: Duration = Duration::from_secs(20);
/// About as long as a push takes until its release is live.
const PUSH_TIME: Duration = Duration::from_secs(25);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Event {
    GoodRelease,
    FailingRelease,
    CrashingWorker,
    DroppedColumn,
    LockingMigration,
    DoublePush,
    SecretRotation,
    PostgresRotation,
    ValkeyRotation,
    Burst,
    PostgresPowerLoss,
    ValkeyPowerLoss,
    PowerLossInRollout,
    TotalPowerLoss,
    Reboot,
    Upgrade,
    Silence(Silence),
    PowerLossInSilence(Silence),
    StarvedCpu,
}

impl Event {
    pub const ALL: [(&str, Self); 23] = [
        ("good-release", Self::GoodRelease),
        ("failing-release", Self::FailingRelease),
        ("crashing-worker", Self::CrashingWorker),
        ("dropped-column", Self::DroppedColumn),
        ("locking-migration", Self::LockingMigration),
        ("double-push", Self::DoublePush),
        ("secret-rotation", Self::SecretRotation),
        ("postgres-rotation", Self::PostgresRotation),
        ("valkey-rotation", Self::ValkeyRotation),
        ("burst", Self::Burst),
        ("postgres-power-loss", Self::PostgresPowerLoss),
        ("valkey-power-loss", Self::ValkeyPowerLoss),
        ("power-loss-in-rollout", Self::PowerLossInRollout),
        ("total-power-loss", Self::TotalPowerLoss),
        ("reboot", Self::Reboot),
        ("upgrade", Self::Upgrade),
        ("servers-killed", Self::Silence(Silence::Killed)),
        ("server-frozen", Self::Silence(Silence::Frozen)),
        ("services-restarted", Self::Silence(Silence::Restarted)),
        ("killed-power-loss", Self::PowerLossInSilence(Silence::Killed)),
        ("frozen-power-loss", Self::PowerLossInSilence(Silence::Frozen)),
        ("restarted-power-loss", Self::PowerLossInSilence(Silence::Restarted)),
        ("starved-cpu", Self::StarvedCpu),
    ];

    #[must_use]
    pub fn name(self) -> &'static str {
        Self::ALL.iter().find(|(_, event)| *event == self).map_or("", |(name, _)| name)
    }

    #[must_use]
    pub fn restarts_servers(self) -> bool {
        matches!(
            self,
            Self::PostgresPowerLoss
                | Self::ValkeyPowerLoss
                | Self::PowerLossInRollout
                | Self::TotalPowerLoss
                | Self::Reboot
                | Self::Upgrade
                | Self::Silence(_)
                | Self::PowerLossInSilence(_)
                | Self::StarvedCpu
        )
    }

    /// Whether the event may cost the cluster its quorum, so that the shop may take longer to recover than a failover
    /// does.
    pub(super) fn can_stop_the_cluster(self) -> bool {
        matches!(self, Self::TotalPowerLoss | Self::PowerLossInSilence(_) | Self::StarvedCpu)
    }

    /// Runs the event, and returns a short description of what happened.
    pub(super) fn run(self, shop: &mut Shop, rng: &mut StdRng) -> Result<String> {
        let node = rng.random_range(0..3);
        let delay = PUSH_TIME.mul_f64(rng.random());
        let downtime = MAX_DOWNTIME.mul_f64(rng.random());
        match self {
            Self::GoodRelease => shop.source.push("until-live"),
            Self::FailingRelease => shop.source.push_defect(Defect::FailingOrders),
            Self::CrashingWorker => shop.source.push_defect(Defect::CrashingWorker),
            Self::DroppedColumn => shop.source.push_defect(Defect::DroppedColumn),
            Self::LockingMigration => shop.source.push_defect(Defect::LockedTable),
            Self::DoublePush => {
                let first = shop.source.push("detach")?;
                wait::sleep(delay)?;
                Ok(format!("{first}, and {} after {delay:.0?}", shop.source.push("until-live")?))
            }
            Self::SecretRotation => {
                set_secret_key(&shop.cluster, rng.random())?;
                rotate(shop, "SECRET_KEY", &["restart", "-p", PROJECT, "--until-live"])
            }
            Self::PostgresRotation => rotate(shop, "DATABASE_URL", &["databases", "rotate", DATABASE]),
            Self::ValkeyRotation => rotate(shop, "REDIS_URL", &["databases", "rotate", QUEUE]),
            Self::Burst => {
                shop.visitors.set_rate_factor(BURST_FACTOR);
                wait::sleep(BURST_TIME)?;
                shop.visitors.set_rate_factor(1);
                Ok(String::new())
            }
            Self::PostgresPowerLoss | Self::ValkeyPowerLoss => {
                let primary =
                    shop.primary_of(if self == Self::PostgresPowerLoss { DATABASE } else { QUEUE })?;
                // Keep the machine off until the others have taken over. An early return could hide a failed failover.
                cut_power(shop, &[primary], |shop| {
                    shop.await_completed_order().and_then(|()| wait::sleep(downtime))
                })
            }
            Self::PowerLossInRollout => {
                let version = shop.source.push("detach")?;
                wait::sleep(delay)?;
                let course = cut_power(shop, &[node], |_| wait::sleep(downtime))?;
                Ok(format!("{course}, {} s after {version}", delay.as_secs()))
            }
            Self::TotalPowerLoss => cut_power(shop, &[0, 1, 2], |_| Ok(())),
            Self::Reboot => reboot(shop, node),
            Self::Upgrade => upgrade(shop),
            Self::Silence(silence) => silence.run(shop),
            Self::PowerLossInSilence(silence) => silence.run_with_power_loss(shop, node),
            Self::StarvedCpu => silence::starve(shop),
        }
    }
}

/// Runs a command that must give the application a new value of `variable`.
fn rotate(shop: &Shop, variable: &str, command: &[&str]) -> Result<String> {
    let before = shop.digest_of(variable)?;
    databases::cli(&shop.cluster).text(command)?;
    check!(shop.digest_of(variable)? != before, "the application still has its old {variable}");
    Ok(variable.to_owned())
}

fn cut_power(shop: &mut Shop, nodes: &[usize], while_off: impl FnOnce(&Shop) -> Result) -> Result<String> {
    let victims = if let [node] = nodes { shop.describe_node(*node)? } else { "all machines".to_owned() };
    let time = shop.visitors.elapsed();
    shop.power_losses.push(PowerLoss { time, is_total: nodes.len() > 1 });
    shop.cluster.power_off(nodes)?;
    let result = while_off(shop);
    shop.cluster.power_on(nodes)?;
    result.map(|()| format!("{victims} for {} s", (shop.visitors.elapsed() - time).as_secs()))
}

fn reboot(shop: &mut Shop, index: usize) -> Result<String> {
    let description = shop.describe_node(index)?;
    let cli = databases::cli(&shop.cluster);
    let node = &mut shop.cluster.nodes[index];
    let name = node.name.clone();
    parallel::both(
        || cli.text(&["nodes", "reboot", &name]),
        || {
            wait::until("the node to request its reboot", TIMEOUT, || node.take_reboot_request())?;
            node.shut_down()?;
            node.power_on()
        },
    )?;
    Ok(description)
}

/// Replaces the server and the edge of one node after another, as a package does. The new program is a copy of the
/// current one, because no earlier release runs Valkey. A server detects it by its modification time.
fn upgrade(shop: &mut Shop) -> Result<String> {
    let program = shop.cluster.root().join(format!("temps-{}", shop.visitors.elapsed().as_secs()));
    fs::copy(paths::temps_binary()?, &program)?;
    for node in 0..3 {
        shop.cluster.restart_with_binary(node, &program, Signal::SIGTERM)?;
        shop.await_health()?;
    }
    Ok(String::new())
}
