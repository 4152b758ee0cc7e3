//! Servers that hang, hit a bug, or are restarted by a system update.

use std::fs;
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::error::{Context, Result, TestError};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, faults, paths, wait};

const TIMEOUT: Duration = Duration::from_secs(60);
const PANIC_VARIABLE: &str = "TEMPS_TEST_PANIC_AT";
const FAILED_ENTRY_EXIT_CODE: i32 = 11;

fn await_status(node: &Node, host: &str, path: &str, status: u16) -> Result {
    wait::until(&format!("status {status} for {host}{path} from {}", node.name), TIMEOUT, || {
        http_client::get(node.config.edge_addr, host, path).is_ok_and(|page| page.status == status)
    })
}

fn server_of(node: &Node) -> Result<u32> {
    node.server_pid().ok_or_else(|| TestError::new("no server runs"))
}

#[test]
#[ignore = "slow"]
fn edge_of_a_frozen_server_serves_and_fails_its_health_check() -> Result {
    const HEALTH: &str = "/.well-known/temps/health";
    let cluster = Cluster::start_with(Backend::Processes, 3, "6s")?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let node = &cluster.nodes[2];
    faults::freeze(server_of(node)?)?;
    await_status(node, "balancer.invalid", HEALTH, 503)?;
    await_status(node, "hello.localhost", "/", 200)?;
    await_status(&cluster.nodes[0], "balancer.invalid", HEALTH, 200)?;
    faults::thaw(server_of(node)?)?;
    await_status(node, "balancer.invalid", HEALTH, 200)?;
    cluster.close()
}

#[test]
#[ignore = "slow"]
fn restarted_server_feeds_the_watchdog_and_gives_its_edge_updated_libraries() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, "6s")?;
    let (socket_path, library) = (cluster.root().join("notify"), cluster.root().join("libupdated.so.1"));
    let manager = UnixDatagram::bind(&socket_path)?;
    manager.set_read_timeout(Some(TIMEOUT))?;
    let maps = fs::read_to_string("/proc/self/maps")?;
    let mut paths = maps.split_whitespace();
    let original =
        paths.find(|path| path.contains("libgcc_s")).ok_or_else(|| TestError::new("no library"))?;
    fs::copy(original, &library)?;
    let node = &mut cluster.nodes[0];
    node.variables = vec![
        ("NOTIFY_SOCKET", socket_path.display().to_string()),
        ("WATCHDOG_USEC", "1000000".to_owned()),
        ("LD_PRELOAD", library.display().to_string()),
    ];
    let restart = |node: &mut Node| -> Result {
        node.kill()?;
        node.restart()?;
        let mut messages = std::iter::from_fn(|| {
            let mut buffer = [0; 32];
            manager.recv(&mut buffer).ok().map(|length| buffer[..length].to_vec())
        });
        check!(messages.any(|message| message == b"READY=1"), "{}", node.log_tail(20));
        check_eq!(messages.take(10).filter(|message| message == b"WATCHDOG=1").count(), 10, "signs of life");
        Ok(())
    };
    let has_library = |node: &Node| {
        let maps = node.edge_pid().map(|pid| faults::read_proc_file(pid, "maps")).unwrap_or_default();
        maps.lines().any(|line| line.ends_with("libupdated.so.1"))
    };
    node.kill()?;
    node.edge_pid().map_or(Ok(()), faults::sigkill)?;
    restart(node)?;
    wait::until("an edge with the library", TIMEOUT, || has_library(node))?;
    let edge = node.edge_pid();
    restart(node)?;
    check_eq!(node.edge_pid(), edge, "the edge after a restart without an update");

    fs::remove_file(&library)?;
    fs::copy(original, &library)?;
    restart(node)?;
    wait::until("an edge with the new library", TIMEOUT, || has_library(node))?;
    cluster.close()
}

/// Returns the index of the entry that the server's log last advises to skip.
fn named_entry(node: &Node) -> String {
    let log = node.log_tail(200);
    log.rsplit("--skip-entry ").next().and_then(|rest| rest.split('`').next()).unwrap_or_default().to_owned()
}

fn skip_and_restart(node: &mut Node, index: &str) -> Result {
    check!(node.command(&["--skip-entry", index])?.status()?.success(), "{}", node.log_tail(5));
    node.restart()
}

/// The third node runs a program without the bug, so it applies the entry that the others skip.
#[test]
#[ignore = "slow"]
fn entry_that_panics_is_named_reported_and_skipped_without_a_split() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, "6s")?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let receiver = WebhookReceiver::subscribe(&cluster)?;
    // Only the debug build reads the variable.
    let debug_binary = paths::debug_binary()?;
    for node in &mut cluster.nodes[..2] {
        node.kill()?;
        node.use_binary(&debug_binary);
        node.variables = vec![(PANIC_VARIABLE, "SetMaintenance".to_owned())];
        node.restart()?;
    }
    wait::until("all nodes", TIMEOUT, || {
        cluster.cli().run(&["status", "--check"]).is_ok_and(|o| o.code == 0)
    })?;
    cluster.cli().run(&["maintenance", "on", "-p", "hello"])?;
    receiver.await_notification("quorum_lost", "SetMaintenance", TIMEOUT)?;
    // Keep restarting the nodes, because one may have stopped before it told the others that the entry is
    // committed.
    let nodes = &mut cluster.nodes;
    wait::until("both servers to meet the entry, and the third to apply it", TIMEOUT, || {
        nodes.iter_mut().for_each(|node| _ = node.restart());
        nodes[..2].iter().all(|node| node.log_tail(200).contains("--skip-entry "))
            && http_client::get(nodes[2].config.edge_addr, "hello.localhost", "/")
                .is_ok_and(|page| page.status == 503)
    })?;
    let index = named_entry(&nodes[0]);
    for node in &mut nodes[..2] {
        node.kill()?;
        await_status(node, "hello.localhost", "/", 200)?;
        check!(!node.command(&["--skip-entry", "1"])?.status()?.success(), "another entry can be skipped");
        skip_and_restart(node, &index)?;
    }

    let [isolated, cli] = [cluster.cli_at(&[2]), cluster.cli_at(&[0, 1])];
    wait::until("the third node to be lost", TIMEOUT, || {
        // The client may have sent its command again before it gave up, which adds a second such entry.
        for node in &mut cluster.nodes[..2] {
            if node.exit_code() == Some(FAILED_ENTRY_EXIT_CODE) {
                _ = skip_and_restart(node, &named_entry(node));
            }
        }
        cli.text(&["nodes", "list"]).is_ok_and(|nodes| nodes.contains("lost"))
    })?;
    cli.text(&["deploy", "-p", "hello", &cluster.write_app(&App::quick("v2")?)?, "-y"])
        .context("deploying")?;
    await_status(&cluster.nodes[0], "hello.localhost", "/", 200)?;
    let list = isolated.run(&["deployments", "list", "-p", "hello"])?;
    check!(!list.stdout.contains("#2"), "the node that applied the entry follows the others: {list:?}");
    cluster.close()
}
