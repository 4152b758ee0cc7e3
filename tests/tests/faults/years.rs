//! Runs a cluster through five years of simulated time, in monthly rounds.
//!
//! Every year has the same work and the same failures, so anything that is larger in the fifth year than in the fourth
//! grows without limit. The server and the edge run through the last three years without a restart.

mod clock;
mod duties;
mod growth;
mod site;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::io::{Write, stderr};
use std::time::{Duration, Instant};

use jiff::Timestamp;
use serde_json::Value;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq, paths, wait};

use self::clock::{DAY, HOUR, MINUTE};
use self::duties::{Duty, serves_https};
use self::site::{DOMAIN, Site};
use crate::leader::crash_in_phases;

const YEARS: u32 = 5;
/// Longer than the 31 days for which metrics are kept, so that each round starts without those of the one before.
const MONTH: Duration = Duration::from_secs(32 * DAY.as_secs());
/// The last year in which the server is restarted before the end. A restart frees memory, so the years that are compared
/// must not follow one.
const LAST_RESTART_YEAR: u32 = 2;
const EXIT_UNAUTHORIZED: i32 = 7;
const EXIT_UNHEALTHY: i32 = 9;

#[test]
#[ignore = "needs age and curl"]
fn cluster_stays_correct_and_bounded_for_five_years() -> Result {
    // Rounds start at 6:00, far from the nightly job. The last one is a week before the present.
    let midnight = Timestamp::from_second(Timestamp::now().as_second() / 86_400 * 86_400)?;
    let mut today = midnight - 7 * DAY - 12 * YEARS * MONTH + 6 * HOUR;
    let mut site = Site::start(today)?;
    site.upload_certificate(DOMAIN, MONTH + 7 * DAY)?;

    let (mut years, mut restart_times, started) = (Vec::new(), Vec::new(), Instant::now());
    for year in 1..=YEARS {
        let mut samples = Vec::new();
        for month in 1..=12 {
            today += MONTH;
            let round = format!("year {year}, month {month}");
            check_duties(&mut site, today, year, month).context(&round)?;
            // The state is read from the latest backup, and the daily one may precede this month's preview.
            site.run("backups run nas")?;
            let sample = growth::measure(&site)?;
            let memory = sample[&("server memory".to_owned(), growth::Unit::Bytes)] >> 20;
            samples.push(sample);
            do_routine_work(&site, month).context(&round)?;
            writeln!(stderr(), "{round}: {:.0?}, the server has {memory} MiB", started.elapsed())?;
        }
        years.push(samples);
        if year == LAST_RESTART_YEAR {
            // As in an upgrade, the next start replaces the edge, and the new one inherits its counters.
            site.cluster.nodes[0].configure("edge", "trusted = [\"10.0.0.0/8\"]")?;
        }
        if year <= LAST_RESTART_YEAR || year == YEARS {
            restart_times.push(expire_tokens_across_restarts(&mut site).context(format!("year {year}"))?);
        }
    }

    let (table, growing) = growth::compare(&years)?;
    writeln!(stderr(), "{table}CPU time of a restart: {restart_times:?}")?;
    site.run("audit --verify")?;

    site.jump_to(Timestamp::now())?;
    join_from_snapshot(&mut site.cluster)?;
    check_eq!(site.cluster.leader()?, 0, "the aged node should lead");
    crash_in_phases(&mut site.cluster, &["removed"])?;

    check!(growing.is_empty(), "these still grow in the last year:\n{growing}");
    if let [.., before, last] = restart_times[..] {
        check!(last < before * 3 / 2, "restarts keep getting slower: {restart_times:?}");
    }
    site.cluster.close()
}

/// Returns the duty that fails in a month of every year.
fn planned_failure(month: u32) -> Option<Duty> {
    match month {
        2 => Some(Duty::Https),
        5 => Some(Duty::Push),
        8 => Some(Duty::Job),
        11 => Some(Duty::Backup),
        _ => None,
    }
}

/// Jumps to `today`, tries each duty, and compares the results with what Temps reports. Repairs a planned failure.
fn check_duties(site: &mut Site, today: Timestamp, year: u32, month: u32) -> Result {
    let (failure, earlier_webhooks) = (planned_failure(month), site.webhooks.received_webhooks().len());
    if let Some(duty) = failure {
        duty.disrupt(site)?;
    }
    site.jump_to(today)?;
    for duty in Duty::ALL {
        check_eq!(duty.works(site, today)?, failure != Some(duty), "whether {duty:?} works");
    }
    if let Some(duty) = failure {
        await_status(site, failure)?;
        // Advance the clock, because Temps reports a problem only after it has lasted for a while.
        site.jump_to(site.clock.now() + MINUTE)?;
        wait::until(&format!("the notification {}", duty.topic()), DEPLOY_TIMEOUT, || {
            site.webhooks.received_webhooks()[earlier_webhooks..]
                .iter()
                .any(|w| w.body["topic"] == duty.topic())
        })?;
        // Neither another domain's certificate nor a restart may hide the failure.
        site.upload_certificate("other.example.com", 12 * MONTH)?;
        if year == LAST_RESTART_YEAR {
            site.restart(Duration::ZERO)?;
        }
        check_eq!(serves_https(site)?, duty != Duty::Https, "whether HTTPS works");
        check_status(site, failure)?;
        duty.repair(site)?;
        await_status(site, None)?;
    }
    check_status(site, None)?;
    let is_announced = conditions(site, "warning")?.contains("certificate_expiring");
    check_eq!(
        is_announced,
        planned_failure(month + 1) == Some(Duty::Https),
        "whether an expiry is announced"
    );

    site.await_idle()?;
    run_suggested_commands(site, earlier_webhooks)
}

fn do_routine_work(site: &Site, month: u32) -> Result {
    let earlier_webhooks = site.webhooks.received_webhooks().len();
    roll_back(site, if month == 12 { usize::MAX } else { 1 })?;
    // Wait for a backup now. A change of the release triggers one some seconds later, and the next jump would make it
    // time out.
    site.run("backups run nas")?;
    site.churn()?;
    run_suggested_commands(site, earlier_webhooks)?;
    check_status(site, None)
}

/// Returns the kinds of the current conditions that have a severity.
fn conditions(site: &Site, severity: &str) -> Result<BTreeSet<String>> {
    let status = site.json("status")?;
    let matching = json_list(&status, "conditions").iter().filter(|c| c["severity"] == severity);
    Ok(matching.map(|condition| json_str(condition, "kind")).collect())
}

/// Checks that `status --check` fails if and only if a duty fails, and that it reports nothing else.
fn check_status(site: &Site, failure: Option<Duty>) -> Result {
    let output = site.cluster.cli().run(&["status", "--check"])?;
    check_eq!(
        output.code,
        failure.map_or(0, |_| EXIT_UNHEALTHY),
        "with the failure {failure:?}: {output:#?}"
    );
    if failure.is_some() {
        let blamed: BTreeSet<_> = conditions(site, "problem")?.iter().map(|k| Duty::of_problem(k)).collect();
        check_eq!(blamed, BTreeSet::from([failure]), "{}", output.stdout);
    }
    Ok(())
}

/// Waits until the status reflects a failure or a repair that has just happened.
fn await_status(site: &Site, failure: Option<Duty>) -> Result {
    wait::until("the status to change", MINUTE, || check_status(site, failure).is_ok())
        .or_else(|_| check_status(site, failure))
}

/// Rolls back to each of the newest `count` releases that are offered, beginning with the oldest.
fn roll_back(site: &Site, count: usize) -> Result {
    let list = site.json("deployments list -p hello -e production --limit 1000")?;
    let offers = json_list(&list, "deployments").iter().filter(|d| d["rollback_target"] == true);
    let by_release: BTreeMap<_, _> = offers.map(|offer| (offer["release"].as_u64(), offer)).collect();
    check!(!by_release.is_empty(), "no rollback is offered");
    for target in by_release.values().rev().take(count).rev() {
        site.run(&format!("rollback hello -y --to {}", target["deployment"]))?;
        // Each commit's message is its version.
        check_eq!(
            site.visit("hello.localhost")?.version(),
            json_str(&target["commit"], "subject"),
            "{target}"
        );
    }
    Ok(())
}

/// Runs the commands that notifications suggest, except for the first `skip_count` notifications.
fn run_suggested_commands(site: &Site, skip_count: usize) -> Result {
    let files = format!("--cert {0} --key {0}.key", site.path(DOMAIN));
    for webhook in &site.webhooks.received_webhooks()[skip_count..] {
        let lines = json_list(&webhook.body, "lines").iter().filter_map(Value::as_str);
        for (_, commands) in lines.filter_map(|line| line.split_once("Next: temps ")) {
            for command in commands.split(", temps ") {
                site.run(&command.replace("--cert FILE --key FILE", &files)).context(&webhook.body)?;
            }
        }
    }
    Ok(())
}

/// One token expires while the server is idle, and one while it is down. Returns the CPU time of a restart.
fn expire_tokens_across_restarts(site: &mut Site) -> Result<Duration> {
    let create = |name: &str, lifetime: &str| -> Result<Cli> {
        let token = site.run(&format!("tokens create {name} --role admin --expires {lifetime}"))?;
        Ok(Cli { token: token.trim().to_owned(), ..site.cluster.cli() })
    };
    let (short, long) = (create("short", "1m")?, create("long", "1d")?);
    let exit_codes = || -> Result<_> { Ok([short.run(&["whoami"])?.code, long.run(&["whoami"])?.code]) };
    check_eq!(exit_codes()?, [0, 0], "new tokens");
    site.jump_to(site.clock.now() + 2 * MINUTE)?;
    check_eq!(exit_codes()?, [EXIT_UNAUTHORIZED, 0], "after two minutes");
    let first_time = site.restart(Duration::ZERO)?;
    check_eq!(exit_codes()?, [EXIT_UNAUTHORIZED, 0], "after a restart");
    // Measure the second restart. The first replays the write-ahead log, whose size depends on timing and not on the
    // cluster's age.
    let second_time = site.restart(Duration::ZERO)?;
    let during_downtime = site.clock.now() + 2 * DAY;
    site.restart(3 * DAY)?;
    check_eq!(exit_codes()?, [EXIT_UNAUTHORIZED; 2], "after three days of downtime");
    for duty in [Duty::Job, Duty::Backup] {
        check!(duty.works(site, during_downtime)?, "{duty:?} was not made up after the downtime");
    }
    site.run("tokens revoke short")?;
    site.run("tokens revoke long")?;
    writeln!(stderr(), "CPU time of two restarts: {first_time:?}, {second_time:?}")?;
    Ok(first_time.min(second_time))
}

/// Adds two nodes that run in real time.
fn join_from_snapshot(cluster: &mut Cluster) -> Result {
    let program = paths::temps_binary()?;
    cluster.use_binary(&program);
    cluster.nodes[0].use_binary(&program);
    for i in 1..3 {
        let mut node = cluster.new_node(&format!("n{}", i + 1), &cluster.nodes[0].config.lease)?;
        node.log_filter = Some("info,openraft=info");
        cluster.nodes.push(node);
        cluster.join(i)?;
    }
    cluster.heal()?;
    for node in &cluster.nodes[1..] {
        let log = fs::read_to_string(node.log_path())?;
        check!(log.contains("install complete snapshot"), "{} did not join from a snapshot", node.name);
    }
    Ok(())
}
