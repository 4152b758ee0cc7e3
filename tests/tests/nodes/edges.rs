//! Edge replacement and socket activation.

use std::fs;
use std::net::TcpListener;
use std::time::Duration;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client::get;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::Node;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// How long a new edge may take to take over on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

/// A server restarted with a new configuration replaces its edge. Open WebSockets stay on the old edge.
#[test]
#[ignore = "slow"]
fn replacing_edge_on_config_change_fails_no_request() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        for i in 0..3 {
            let log_path = cluster.root().join(format!("access-{i}.log"));
            let node = &mut cluster.nodes[i];
            let pid_file = node.dir().join("edge.pid");
            let read_pid = || fs::read_to_string(&pid_file).unwrap_or_default();
            let previous_pid = read_pid();
            let config = format!(
                "trusted = [\"127.0.0.0/8\", \"10.0.0.0/8\"]\naccess_log = {:?}",
                log_path.display().to_string()
            );
            node.configure("edge", &config)?;
            node.kill()?;
            node.restart()?;
            wait::until("another edge to take over", TIMEOUT, || {
                !read_pid().is_empty() && read_pid() != previous_pid
            })?;
            // The new edge writes one access log line per request.
            let page = get(node.config.edge_addr, "hello.localhost", "/?secret=1")?;
            check_eq!(page.status, 200, "{page:?}");
            let id = page.header("x-request-id").to_owned();
            let line = wait::find("the request in the log", TIMEOUT, || {
                let text = fs::read_to_string(&log_path).ok()?;
                text.lines().find(|line| line.contains(&id)).map(str::to_owned)
            })?;
            let line: Value = serde_json::from_str(&line)?;
            check_eq!(
                (&line["status"], &line["path"], &line["host"]),
                (&200.into(), &"/".into(), &"hello.localhost".into()),
                "{line}"
            );
        }
        cluster.deploy_ok(&App::quick("v2")?)?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

/// While no edge is running, connections queue in the socket held by the service manager.
#[test]
fn activated_socket_queues_connections_while_edge_is_down() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let socket = TcpListener::bind("127.0.0.1:0")?;
        let address = socket.local_addr()?;
        let node = &mut cluster.nodes[1];
        node.kill()?;
        node.sockets = vec![("http", socket)];
        node.restart()?;
        let mut killed_pid = 0;
        for _ in 0..2 {
            killed_pid = kill_edge(node, killed_pid)?;
            let page = get(address, "hello.localhost", "/")?;
            check_eq!(page.status, 200, "{page:?}");
        }
        node.kill()?;
        node.sockets.clear();
        node.restart()?;
        kill_edge(node, killed_pid)?;
        let edge = node.config.edge_addr;
        wait::until("the edge to respond at its configured address", TIMEOUT, || {
            get(edge, "hello.localhost", "/").is_ok_and(|page| page.status == 200)
        })
    })
}

/// Kills the edge with SIGKILL and returns its PID. Waits first until the PID file no longer contains
/// `previous_pid`, the PID of the last killed edge.
fn kill_edge(node: &Node, previous_pid: u32) -> Result<u32> {
    let pid_file = node.dir().join("edge.pid");
    let pid = wait::find("the edge's pid", TIMEOUT, || {
        let pid: u32 = fs::read_to_string(&pid_file).ok()?.trim().parse().ok()?;
        (pid != previous_pid).then_some(pid)
    })?;
    faults::sigkill(pid)?;
    faults::await_exit(pid)?;
    Ok(pid)
}

#[test]
#[ignore = "slow"]
fn failures_of_the_edge_process_reach_the_status() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let await_status = |text: &str, is_shown: bool| {
        wait::until(&format!("{text:?} in the status to be {is_shown}"), 2 * TIMEOUT, || {
            cluster
                .cli()
                .json(&["status"])
                .is_ok_and(|s| s["conditions"].to_string().contains(text) == is_shown)
        })
    };
    let table = cluster.nodes[0].dir().join("table.json");
    wait::until("a directory in place of the table", TIMEOUT, || {
        fs::remove_file(&table).and_then(|()| fs::create_dir(&table)).is_ok()
    })?;
    cluster.deploy_ok(&App::quick("v2")?)?;
    await_status("could not write its copy of the routing table", true)?;
    fs::remove_dir(&table)?;
    cluster.deploy_ok(&App::quick("v3")?)?;
    await_status("could not write", false)?;

    let edge = wait::find("the edge's process", TIMEOUT, || cluster.nodes[0].edge_pid())?;
    faults::freeze(edge)?;
    let result = await_status("the edge on n1 keeps failing", true);
    faults::thaw(edge)?;
    result?;
    wait::until("the check to pass", TIMEOUT, || cluster.cli().text(&["status", "--check"]).is_ok())?;
    cluster.close()
}
