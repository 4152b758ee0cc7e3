//! Raft between nodes of the previous release and of this version, which use different versions of openraft.

use std::fs;
use std::path::Path;

use nix::sys::signal::Signal;
use temps_tests::clients::registers::Registers;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Context, Result, TestError};
use temps_tests::{check, check_eq, faults, parallel, paths, wait};

/// The indexes of the nodes that run 0.17, and of the one that runs this version.
const OLD: usize = 0;
const NEW: usize = 1;
const OTHER_OLD: usize = 2;

/// A leader that stops waits 2 s for its successor. With these timeouts no election can start that soon, so
/// only a handover that the voter honours makes the successor the leader.
const SLOW_ELECTIONS: &str = "3s-4s";

#[test]
#[ignore = "needs released programs"]
fn nodes_of_0_17_and_this_version_elect_hand_over_and_install_snapshots() -> Result {
    let (old, new) = (paths::released_binary((0, 17))?, paths::temps_binary()?);
    let mut cluster = Cluster::start_n_with_binary(Backend::Processes, 1, &old)?;
    cluster.nodes[OLD].kill()?;
    configure(&mut cluster, OLD)?;
    cluster.heal()?;

    join_from_snapshot(&mut cluster, NEW, &new).context("a snapshot of 0.17")?;
    hand_over(&mut cluster, OLD, NEW).context("a handover by 0.17")?;
    cluster.heal()?;
    check_eq!(cluster.leader()?, NEW, "the leader");
    join_from_snapshot(&mut cluster, OTHER_OLD, &old).context("a snapshot of this version")?;

    leave_behind(&mut cluster, OTHER_OLD)?;
    hand_over(&mut cluster, NEW, OLD).context("a handover to 0.17")?;
    cluster.heal()?;
    check_eq!(cluster.leader()?, OLD, "the leader");

    elect(&mut cluster, OLD, NEW, OTHER_OLD).context("a vote by 0.17")?;
    elect(&mut cluster, NEW, OLD, OTHER_OLD)?;
    elect(&mut cluster, OLD, OTHER_OLD, NEW).context("a vote by this version")?;

    cluster.await_equal_hashes()?;
    cluster.close()
}

fn configure(cluster: &mut Cluster, index: usize) -> Result {
    let node = &mut cluster.nodes[index];
    node.log_filter = Some("info,openraft::engine=info");
    node.set_election_timeout(SLOW_ELECTIONS)
}

/// Writes until the leader has made a snapshot and purged its log, and then adds a node.
fn join_from_snapshot(cluster: &mut Cluster, index: usize, binary: &Path) -> Result {
    let registers = Registers::new(cluster)?;
    parallel::all(16, |number| {
        let mut client = registers.client(16 * index + number, 1);
        (0..140).try_for_each(|_| client.write("A", false).map(drop))
    })?;
    cluster.use_binary(binary);
    let node = cluster.new_node(&format!("n{}", index + 1), &cluster.nodes[OLD].config.lease)?;
    cluster.nodes.push(node);
    configure(cluster, index)?;
    cluster.join(index)?;
    cluster.heal()?;
    check!(count_in_log(cluster, index, "install full snapshot")? > 0, "the node has installed no snapshot");
    cluster.await_equal_hashes()
}

/// Stops the leader, which is the only node that can vote for `successor`.
fn hand_over(cluster: &mut Cluster, leader: usize, successor: usize) -> Result {
    let elections_won = count_in_log(cluster, successor, "becomes leader")?;
    let node = &mut cluster.nodes[leader];
    faults::signal(node.server_pid().ok_or_else(|| TestError::new("the leader is down"))?, Signal::SIGTERM)?;
    wait::until("the leader to exit", DEPLOY_TIMEOUT, || !node.is_up())?;
    check_eq!(count_in_log(cluster, successor, "becomes leader")?, elections_won + 1, "elections won");
    Ok(())
}

/// Kills the leader so that only `successor` can win the election, with the vote of `voter`.
fn elect(cluster: &mut Cluster, leader: usize, successor: usize, voter: usize) -> Result {
    leave_behind(cluster, voter)?;
    cluster.nodes[leader].kill()?;
    cluster.nodes[voter].restart()?;
    await_leader(cluster, successor)?;
    cluster.heal()
}

/// Kills a follower, and commits an entry that it lacks.
fn leave_behind(cluster: &mut Cluster, follower: usize) -> Result {
    cluster.nodes[follower].kill()?;
    let others: Vec<usize> = (0..3).filter(|index| *index != follower).collect();
    let index = cluster.cli_at(&others).json(&["cluster", "status"])?["index"].clone();
    cluster.cli_at(&others).text(&["env", "set", "-p", "registers", &format!("B={index}")]).map(drop)
}

fn await_leader(cluster: &Cluster, index: usize) -> Result {
    wait::until("the election", DEPLOY_TIMEOUT, || cluster.leader_seen_by(&[index]) == Some(index))
}

fn count_in_log(cluster: &Cluster, index: usize, text: &str) -> Result<usize> {
    Ok(fs::read_to_string(cluster.nodes[index].log_path())?.matches(text).count())
}
