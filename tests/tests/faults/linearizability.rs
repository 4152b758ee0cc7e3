//! Linearizability of reads and writes under faults.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};
use temps_tests::clients::linearizability::{Action, Operation, check_exactly_once, check_linearizable};
use temps_tests::clients::registers::{Client, REGISTER_NAMES, Registers};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{check, faults, parallel, wait};

const CLIENT_COUNT: usize = 5;

/// Number of writes that must be acknowledged before and during each fault. Exceeds the number that can be in
/// flight at once.
const WRITES_PER_PHASE: usize = 4 * CLIENT_COUNT;

#[derive(Clone, Copy, Debug)]
enum Fault {
    Killed,
    /// Stopped with SIGSTOP and resumed later.
    Frozen,
    /// Reachable by clients but not by the other nodes.
    Partitioned,
}

#[test]
#[ignore = "needs Docker"]
fn history_is_linearizable_under_faults_on_containers() -> Result {
    with_cluster(Backend::Docker, history_is_linearizable)
}

/// Clients write and read through all nodes while servers, leaders included, are killed, frozen and
/// partitioned. No write may be lost or duplicated, and the history must be linearizable. `TEMPS_SIM_SEED`
/// replays a run's random choices.
fn history_is_linearizable(cluster: &mut Cluster) -> Result {
    let seed = match std::env::var("TEMPS_SIM_SEED") {
        Ok(seed) => seed.parse()?,
        Err(_) if std::env::var("TEMPS_NEW_SEEDS").is_ok_and(|value| value == "1") => rand::random(),
        Err(_) => 1,
    };
    writeln!(io::stderr(), "TEMPS_SIM_SEED={seed}")?;
    run_with_seed(cluster, seed).context(format!("with TEMPS_SIM_SEED={seed}"))
}

fn run_with_seed(cluster: &mut Cluster, seed: u64) -> Result {
    let registers = Registers::new(cluster)?;
    let mut verifier = registers.client(0, seed);
    REGISTER_NAMES.iter().try_for_each(|register| verifier.write(register, false).map(drop))?;

    let stop = AtomicBool::new(false);
    let run_client = |number| {
        let mut client = registers.client(number + 1, seed);
        while !stop.load(Ordering::SeqCst) {
            client.step()?;
        }
        Ok(())
    };
    let run_faults = || {
        let result = inject_faults(cluster, &registers, seed);
        stop.store(true, Ordering::SeqCst);
        result
    };
    parallel::both(|| parallel::all(CLIENT_COUNT, run_client), run_faults)?;
    cluster.heal()?;
    read_from_all_nodes(cluster, &mut verifier)?;

    let history = registers.history();
    check_linearizable(&history).map_err(TestError::new)?;
    check_exactly_once(&history, &verifier.write_counts()?).map_err(TestError::new)?;
    check_detects_anomalies(cluster, &registers, &mut verifier)?;
    cluster.await_equal_hashes()
}

/// Injects each fault once into the leader and once into a follower, in random order.
fn inject_faults(cluster: &mut Cluster, registers: &Registers, seed: u64) -> Result {
    let mut rng = StdRng::seed_from_u64(seed);
    let kinds = [Fault::Killed, Fault::Frozen, Fault::Partitioned];
    let mut schedule: Vec<_> =
        kinds.into_iter().flat_map(|fault| [(fault, 0), (fault, rng.random_range(1..3))]).collect();
    schedule.shuffle(&mut rng);
    for (fault, leader_offset) in schedule {
        await_writes(registers).context(format!("before a server is {fault:?}"))?;
        let victim = (cluster.leader()? + leader_offset) % cluster.nodes.len();
        let pid = cluster.nodes[victim].server_pid().unwrap_or_default();
        match fault {
            Fault::Killed => cluster.nodes[victim].kill()?,
            Fault::Frozen => faults::freeze(pid)?,
            Fault::Partitioned => cluster.partition(victim)?,
        }
        let result =
            await_writes(registers).context(format!("while {} is {fault:?}", cluster.nodes[victim].name));
        match fault {
            Fault::Killed => cluster.nodes[victim].restart()?,
            Fault::Frozen => faults::thaw(pid)?,
            Fault::Partitioned => cluster.rejoin(victim)?,
        }
        result?;
    }
    await_writes(registers)
}

fn await_writes(registers: &Registers) -> Result {
    let initial_count = registers.acknowledged_writes();
    wait::until("writes", DEPLOY_TIMEOUT, || {
        registers.acknowledged_writes() > initial_count + WRITES_PER_PHASE
    })
}

fn read_from_all_nodes(cluster: &Cluster, client: &mut Client) -> Result {
    (0..cluster.nodes.len()).try_for_each(|node| retry_until_response(|| client.read(node)))
}

/// Retries `request` until it gets a response.
fn retry_until_response(mut request: impl FnMut() -> Result<bool>) -> Result {
    wait::find("a response", DEPLOY_TIMEOUT, || match request() {
        Ok(false) => None,
        result => Some(result.map(drop)),
    })?
}

/// Verifies that the checkers detect an injected stale read and a write that takes effect twice.
fn check_detects_anomalies(cluster: &Cluster, registers: &Registers, verifier: &mut Client) -> Result {
    let mut history = registers.history();
    let first_read = history.iter().find(|operation| matches!(operation.action, Action::Read(_)));
    let first_read = first_read.cloned().ok_or_else(|| TestError::new("the history contains no reads"))?;
    // Simulate a cached response.
    history.push(Operation { started_at: registers.now(), ended_at: Some(registers.now()), ..first_read });
    check!(check_linearizable(&history).is_err(), "the stale read was not detected");

    let duplicate_value = verifier.write(REGISTER_NAMES[0], false)?;
    verifier.write(REGISTER_NAMES[0], false)?;
    read_from_all_nodes(cluster, verifier)?;
    // With a different idempotency key, this counts as a new write.
    retry_until_response(|| verifier.set(0, REGISTER_NAMES[0], &duplicate_value, "another"))?;
    read_from_all_nodes(cluster, verifier)?;
    let history = registers.history();
    check!(check_linearizable(&history).is_err(), "the reappearance of {duplicate_value} was not detected");
    check!(
        check_exactly_once(&history, &verifier.write_counts()?).is_err(),
        "{duplicate_value} took effect twice but was counted once"
    );
    Ok(())
}
