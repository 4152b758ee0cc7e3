//! Permanent removal of a node.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::faults::tamper;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// A node lease that is short enough for tests, but more than twice as long as an election.
const LEASE: &str = "3s";
/// Timeout for operations that normally take seconds, with slack for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// The exit code of a server whose node was removed.
const REMOVED_EXIT_CODE: i32 = 9;

/// The cluster refuses to remove a node that runs instances, to drain a node whose instances cannot move, or
/// to remove the last node.
#[test]
fn refused_drain_or_removal_reports_reason() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::named("here", "v1")?)?;
        let name = cluster.nodes[1].name.clone();
        let output = cluster.cli().run(&["nodes", "rm", &name, "-y"])?;
        check_eq!(output.code, 6, "{output:#?}");
        check!(
            output.stderr.contains(&format!("drain the node first: `temps nodes drain {name}`")),
            "{output:#?}"
        );
        let output = cluster.cli().run(&["nodes", "rm", &name])?;
        check_eq!(output.code, 2, "exit code without confirmation: {output:#?}");

        // Each node has a unique `number` label, so only n1 matches.
        let pinned_app = App::named("bound", "v1")?.set("placement.require", number_label("1"))?;
        cluster.deploy_ok(&pinned_app)?;
        let output = cluster.cli().run(&["nodes", "drain", "n1"])?;
        check_eq!(output.code, 6, "{output:#?}");
        check!(
            output
                .stderr
                .contains("bound (production) cannot be moved: no other node has the labels number=1"),
            "{output:#?}"
        );
        let node = cluster.cli().json(&["nodes", "show", "n1"])?;
        check_eq!(node["cordoned"], false, "{node}");

        let mut single_node_cluster = Cluster::start_with(cluster.backend(), 1, LEASE)?;
        let output = single_node_cluster.cli().run(&["nodes", "rm", "n1", "-y", "--force"])?;
        check_eq!(output.code, 6, "{output:#?}");
        check!(output.stderr.contains("n1 is the only node"), "{output:#?}");
        check!(single_node_cluster.nodes[0].is_up(), "the server exited");
        single_node_cluster.close()
    })
}

fn number_label(number: &str) -> toml::Value {
    toml::Value::Table([("number".to_owned(), number.into())].into_iter().collect())
}

#[test]
#[ignore = "slow"]
fn removed_node_cannot_rejoin() -> Result {
    check_removed_node_cannot_rejoin(Backend::Processes)
}

#[test]
#[ignore = "needs Docker"]
fn removed_node_cannot_rejoin_on_containers() -> Result {
    check_removed_node_cannot_rejoin(Backend::Docker)
}

/// A node removed while it was down is refused when it returns, and stops its instances. A new node can then
/// join.
fn check_removed_node_cannot_rejoin(backend: Backend) -> Result {
    let mut cluster = Cluster::start_with(backend, 3, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let victim = (cluster.leader()? + 1) % 3;
    let name = cluster.nodes[victim].name.clone();
    cluster.nodes[victim].kill()?;
    let is_lost = || cluster.cli().json(&["nodes", "show", &name]).is_ok_and(|node| node["status"] == "lost");
    wait::until("the node to be lost", TIMEOUT, is_lost)?;

    let mut node = cluster.nodes.remove(victim);
    let result = check_cannot_rejoin(&mut cluster, &mut node);
    node.destroy()?;
    result?;
    cluster.close()
}

fn check_cannot_rejoin(cluster: &mut Cluster, node: &mut Node) -> Result {
    let name = node.name.clone();
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    let output = cluster.cli().run(&["nodes", "rm", &name, "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    check_eq!(cluster.up_node_count(), 2, "nodes");
    check!(!node.instance_pids().is_empty(), "the instances stopped before the node learned of its removal");

    node.restart()?;
    await_removed_exit(node)?;
    check_eq!(remaining_processes(node)?, Vec::<String>::new(), "processes left on the removed node");
    // A second restart has the same result.
    node.restart()?;
    await_removed_exit(node)?;

    let status = cluster.cli().json(&["cluster", "status"])?;
    check_eq!(status["nodes"].as_array().map(Vec::len), Some(2), "{status}");
    cluster.deploy_ok(&App::quick("v2")?)?;
    join_node(cluster, "n4")?;
    cluster.await_settled("hello", 3, "v2")?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    Ok(())
}

/// Removing the leader transfers leadership first, and no request fails.
#[test]
#[ignore = "slow"]
fn removes_leader_node() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    for remaining_nodes in [2, 1] {
        let leader = cluster.leader()?;
        let name = cluster.nodes[leader].name.clone();
        let other_nodes: Vec<usize> = (0..cluster.nodes.len()).filter(|i| *i != leader).collect();
        let load = Load::start(cluster.edges_of(&other_nodes), RequestMix::all_kinds("hello.localhost"));
        let output = cluster.cli().run(&["nodes", "drain", &name])?;
        check_eq!(output.code, 0, "{output:#?}");
        let output = cluster.cli().run(&["nodes", "rm", &name, "-y"])?;
        check_eq!(output.code, 0, "{output:#?}");
        await_removed_exit(&mut cluster.nodes[leader])?;
        let mut node = cluster.nodes.remove(leader);
        check_eq!(remaining_processes(&node)?, Vec::<String>::new(), "processes left on the removed node");
        node.destroy()?;
        check_eq!(cluster.up_node_count(), remaining_nodes, "nodes");
        let output = cluster.cli().run(&["scale", "web=3", "-p", "hello"])?;
        check_eq!(output.code, 0, "the cluster no longer accepts writes: {output:#?}");
        cluster.await_settled("hello", 3, "v1")?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
    }
    join_node(&mut cluster, "n4")?;
    cluster.deploy_ok(&App::quick("v2")?)?;
    cluster.close()
}

/// Returns the node's remaining processes and containers, excluding the engine, which belongs to the machine.
fn remaining_processes(node: &Node) -> Result<Vec<String>> {
    let processes = faults::processes_using(node.dir()).into_iter().map(|(_, line)| line);
    let mut names: Vec<String> = processes.filter(|line| !line.contains("-engine/")).collect();
    if let Ok(machine) = node.machine() {
        names.extend(
            tamper::find_running_container(&machine.engine, "hello")?.map(|container| container.name),
        );
    }
    Ok(names)
}

/// Waits for a removed node's server to exit, and checks its log message and exit code.
fn await_removed_exit(node: &mut Node) -> Result {
    wait::until("the removed node to exit", TIMEOUT, || !node.is_up()).context(node.log_tail(20))?;
    let log = node.log_tail(20);
    check_eq!(node.exit_code(), Some(REMOVED_EXIT_CODE), "{log}");
    check!(log.contains("this node was removed from its cluster"), "unexpected message: {log}");
    Ok(())
}

fn join_node(cluster: &mut Cluster, name: &str) -> Result {
    let initial_count = cluster.up_node_count();
    let token = cluster.join_token()?;
    let mut node = cluster.new_node(name, LEASE)?;
    let endpoint = cluster.nodes[0].config.listen_addr.to_string();
    node.launch(&["--join", &endpoint, "--token", &token])?;
    cluster.nodes.push(node);
    wait::until("the new node to join", TIMEOUT, || cluster.up_node_count() == initial_count + 1)
}
