//! Injects faults into the copies of a managed database, one after another, while Django writes numbered rows.

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use serde_json::json;
use temps_tests::console::{Console, Verdict};
use temps_tests::databases::faults::{Fault, ROLES, Trial, limit_volume_disks};
use temps_tests::databases::{self, Writer};
use temps_tests::error::{Context, Result};

/// The faults of the primary after which writes must resume in time, in seconds. They run first, and nothing else fails.
const LIMITS: [(Fault, u64); 2] = [(Fault::Crash, 5), (Fault::PowerLoss, 25)];
const TIMED_ROUNDS: usize = 3;

pub(crate) fn run(console: Console, seed: u64, rounds: usize, faults: &[Fault]) -> Result<Verdict> {
    let mut cluster = databases::start_cluster_with_volatile_disks()?;
    limit_volume_disks(&mut cluster)?;
    databases::create_with_shop(&cluster, "--pool")?;
    let (writer, mut rng) = (Writer::start(&cluster), StdRng::seed_from_u64(seed));
    let timed = LIMITS.into_iter().filter(|(fault, _)| faults.contains(fault));
    let timed = timed.flat_map(|(fault, limit)| {
        [(Trial { fault, role: ROLES[0], leader_kill: None }, Some(limit)); TIMED_ROUNDS]
    });
    let pairs = ROLES
        .into_iter()
        .flat_map(|role| faults.iter().map(move |fault| (*fault, role)))
        .cycle()
        .take(rounds);
    let others = pairs.map(|(fault, role)| {
        (Trial { fault, role, leader_kill: Some(Duration::from_millis(rng.random_range(0..5_000))) }, None)
    });
    let (mut rows, mut failures) = (Vec::new(), Vec::new());
    console.print(&format!(
        "seed {seed}\n{:<15}{:<13}{:<15}{:>15}{:>8}",
        "fault", "role", "leader killed", "without writes", "failed"
    ));
    for (trial, limit) in timed.chain(others) {
        let writes = trial.run(&mut cluster, &writer).context(format!("{trial:?}"))?;
        let (fault, role, is_killed) =
            (format!("{:?}", trial.fault), trial.role, trial.leader_kill.is_some());
        let (seconds, failed) = (writes.longest_gap.as_secs_f64(), writes.failures.len());
        console.print(&format!("{fault:<15}{role:<13}{is_killed:<15}{seconds:>13.1} s{failed:>8}"));
        if let Some(limit) = limit.filter(|limit| writes.longest_gap > Duration::from_secs(*limit)) {
            failures.push(format!("{fault}: writes resumed after {seconds:.1} s, not within {limit} s"));
        }
        rows.push(json!({ "fault": fault, "role": role, "leader_killed": is_killed, "seconds": seconds, "failed": failed }));
    }
    let confirmed = writer.check_nothing_is_lost(&cluster)?;
    console.print(&format!("None of {confirmed} confirmed rows was lost in {} faults.", rows.len()));
    drop(writer);
    databases::run(&cluster, &format!("backup {}", databases::DATABASE))?;
    cluster.close()?;
    Ok(Verdict { json: json!({ "seed": seed, "confirmed": confirmed, "trials": rows }), failures })
}
