//! Clusters from before version 0.17, whose data this version opens but whose nodes it does not work with.

use std::path::Path;

use nix::sys::signal::Signal;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Context, Result};
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, paths, wait};

const REMEDY: &str = "stop all servers and start this version on the same data";

#[test]
#[ignore = "needs released programs"]
fn old_cluster_of_each_release_starts_this_version_after_a_stop() -> Result {
    for binary in paths::released_binaries()? {
        if paths::version_of(&binary)? < (0, 17) {
            restart_all(&binary).context(binary.display())?;
        }
    }
    Ok(())
}

/// The edges and instances keep serving while all servers are stopped.
fn restart_all(old_binary: &Path) -> Result {
    let new_binary = paths::temps_binary()?;
    let mut cluster = Cluster::start_with_binary(Backend::Processes, old_binary)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let output = Cli { binary: new_binary.clone(), ..cluster.cli() }.run(&["status", "--check"])?;
    check!(output.code == 6 && output.stderr.contains(REMEDY), "{output:#?}");

    let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
    start_after_stop(&mut cluster, 3)?;
    cluster.await_settled("hello", 3, "v1")?;
    cluster.raise_log_format()?;
    cluster.deploy_ok(&App::quick("v2")?)?;
    cluster.cli().text(&["deployments", "rollback", "-p", "hello", "-y"])?;
    cluster.await_settled("hello", 3, "v1")?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.await_equal_hashes()?;
    cluster.close()
}

/// One upgraded node among older ones changes nothing and can go back. A majority needs no lost node to go on.
#[test]
#[ignore = "needs released programs"]
fn old_cluster_switches_only_with_a_majority_of_new_nodes() -> Result {
    let old_binary = paths::released_binary((0, 16))?;
    let mut cluster = Cluster::start_with_binary(Backend::Processes, &old_binary)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let node = &mut cluster.nodes[0];
    node.kill()?;
    node.use_binary(&paths::temps_binary()?);
    node.restart()?;
    wait::until("the node to say why it waits", DEPLOY_TIMEOUT, || node.log_tail(20).contains(REMEDY))?;
    check_eq!(cluster.log_format()?, 21, "the log format with one new node");
    let output = cluster.cli_at(&[0]).run(&["status", "--check"])?;
    check!(output.code != 0 && format!("{}{}", output.stdout, output.stderr).contains(REMEDY), "{output:#?}");
    let node = &mut cluster.nodes[0];
    node.kill()?;
    node.use_binary(&old_binary);
    node.restart()?;
    cluster.deploy_ok(&App::quick("v2")?)?;

    start_after_stop(&mut cluster, 2)?;
    // The client works only while the old node counts as lost.
    cluster.nodes[2].use_binary(&old_binary);
    cluster.nodes[2].restart()?;
    cluster.deploy_ok(&App::quick("v3")?)?;
    cluster.cli().text(&["nodes", "rm", &cluster.nodes[2].name, "--force", "-y"])?;
    cluster.raise_log_format()?;
    cluster.close()
}

/// The owner has installed 0.17 everywhere, but has not run `temps cluster upgrade`.
#[test]
#[ignore = "needs released programs"]
fn old_cluster_of_0_17_nodes_switches_for_its_first_new_node() -> Result {
    let mut cluster = Cluster::start_with_binary(Backend::Processes, &paths::released_binary((0, 16))?)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let binary = paths::released_binary((0, 17))?;
    for node in &mut cluster.nodes {
        node.stop_server(Signal::SIGTERM)?;
        node.use_binary(&binary);
    }
    cluster.use_binary(&binary);
    cluster.nodes.iter_mut().try_for_each(|node| node.restart())?;
    cluster.await_settled("hello", 3, "v1")?;
    check_eq!(cluster.log_format()?, 21, "the log format under 0.17");

    let follower = (cluster.leader()? + 1) % 3;
    let node = &mut cluster.nodes[follower];
    node.stop_server(Signal::SIGTERM)?;
    node.use_binary(&paths::temps_binary()?);
    node.restart()?;
    wait::until("log format 22", DEPLOY_TIMEOUT, || cluster.log_format().is_ok_and(|format| format == 22))?;
    cluster.deploy_ok(&App::quick("v2")?)?;
    cluster.close()
}

/// Stops all servers, starts the first `count` with this version, and waits for the log format of version 0.17.
fn start_after_stop(cluster: &mut Cluster, count: usize) -> Result {
    let binary = paths::temps_binary()?;
    for node in &mut cluster.nodes {
        node.stop_server(Signal::SIGTERM)?;
        node.use_binary(&binary);
    }
    cluster.use_binary(&binary);
    cluster.nodes[..count].iter_mut().try_for_each(|node| node.restart())?;
    wait::until("log format 22", DEPLOY_TIMEOUT, || cluster.log_format().is_ok_and(|format| format == 22))
}
