//! The four duties that must keep working, and how each one is broken, tested and repaired.

use std::fs;

use jiff::Timestamp;
use serde_json::Value;
use temps_tests::check_eq;
use temps_tests::cluster::DEPLOY_TIMEOUT;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::wait;

use super::MONTH;
use super::clock::DAY;
use super::site::{DESTINATION, DOMAIN, FORGE_TOKEN, JOB_INPUT, RECOVERY_KEY, Site};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Duty {
    Https,
    Job,
    Backup,
    Push,
}

impl Duty {
    pub(super) const ALL: [Self; 4] = [Self::Https, Self::Job, Self::Backup, Self::Push];

    /// Returns the duty that a kind of problem is about.
    pub(super) fn of_problem(kind: &str) -> Option<Self> {
        match kind {
            "certificate_expired" => Some(Self::Https),
            "job_failing" => Some(Self::Job),
            "backup_failing" | "backup_overdue" => Some(Self::Backup),
            "repository_unreadable" => Some(Self::Push),
            _ => None,
        }
    }

    /// Returns the topic of the notification about a failure.
    pub(super) fn topic(self) -> &'static str {
        match self {
            Self::Https | Self::Push => "problem",
            Self::Job => "job_failed",
            Self::Backup => "backup_failed",
        }
    }

    /// Causes a failure from outside Temps.
    pub(super) fn disrupt(self, site: &Site) -> Result {
        match self {
            // The certificate expires by itself.
            Self::Https => {}
            Self::Job => fs::remove_file(site.path(JOB_INPUT))?,
            Self::Backup => fs::rename(site.path(DESTINATION), site.path("unmounted"))?,
            Self::Push => fs::remove_file(site.path(FORGE_TOKEN))?,
        }
        Ok(())
    }

    /// Returns whether the duty works after a jump to `today`. It never consults the list of problems.
    pub(super) fn works(self, site: &mut Site, today: Timestamp) -> Result<bool> {
        let is_today = |time: &Value| is_since(time, today);
        match self {
            Self::Https => serves_https(site),
            Self::Job => {
                let due_run = |job: &Value| {
                    json_list(job, "runs").iter().find(|run| is_today(&run["ended_at"])).cloned()
                };
                let job = site.await_json("jobs show report -p hello", |job| due_run(job).is_some())?;
                let number = &due_run(&job).unwrap_or_default()["number"];
                Ok(site.run(&format!("jobs logs report -p hello --run {number}"))?.contains("orders"))
            }
            Self::Backup => {
                let list = site.await_json("backups list", |list| {
                    let place = &list["places"][0];
                    is_today(&place["last"]["taken_at"]) || is_today(&place["failing_since"])
                })?;
                let last = &list["places"][0]["last"];
                let file = format!("{}/{}", site.path(DESTINATION), json_str(last, "file"));
                let command = format!("backups check {file} --key-file {}", site.path(RECOVERY_KEY));
                Ok(is_today(&last["taken_at"]) && site.run(&command).is_ok())
            }
            Self::Push => {
                site.push()?;
                let refusals = site.forge.refusal_count();
                site.cluster.sync_until(
                    "hello",
                    "the commit to be deployed, or its fetch to be refused",
                    || {
                        let is_served = site.serves_push();
                        (is_served || site.forge.refusal_count() > refusals).then_some(is_served)
                    },
                )
            }
        }
    }

    /// Removes the cause of the failure, as an operator would.
    pub(super) fn repair(self, site: &Site) -> Result {
        match self {
            Self::Https => {
                site.upload_certificate(DOMAIN, 11 * MONTH + 7 * DAY)?;
                wait::until("the new certificate", DEPLOY_TIMEOUT, || serves_https(site).unwrap_or(false))
            }
            Self::Job => {
                fs::write(site.path(JOB_INPUT), "orders")?;
                site.run("jobs run report -p hello").map(drop)
            }
            Self::Backup => {
                fs::rename(site.path("unmounted"), site.path(DESTINATION))?;
                site.run("backups run nas").map(drop)
            }
            Self::Push => site.connect_repository(),
        }
    }
}

fn is_since(time: &Value, start: Timestamp) -> bool {
    time.as_str().and_then(|time| time.parse::<Timestamp>().ok()).is_some_and(|time| time >= start)
}

/// Requests a page, and verifies the certificate at the simulated time. Plain HTTP must redirect in either case.
pub(super) fn serves_https(site: &Site) -> Result<bool> {
    check_eq!(site.visit(DOMAIN)?.status, 308, "plain HTTP must redirect to HTTPS");
    let mut curl = site.clock.command("curl");
    curl.args(["--fail", "--max-time", "60", "--noproxy", "*", "--cacert", &site.path(DOMAIN)]);
    curl.args(["--connect-to", &format!("::{}", site.cluster.nodes[0].config.edge_tls_addr)]);
    Ok(curl.arg(format!("https://{DOMAIN}/")).output()?.status.success())
}
