//! Traffic keeps flowing without the control plane.

use std::fs;
use std::process::Command;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// With two of three servers down, every edge keeps serving and writes fail with a clear error. The cluster
/// recovers once the servers return.
#[test]
#[ignore = "slow"]
fn edges_keep_serving_without_quorum() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let instances_before = cluster.instances("hello")?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let leader = cluster.leader()?;
        let survivor = (leader + 1) % 3;
        let killed_nodes = [leader, (leader + 2) % 3];
        for i in killed_nodes {
            cluster.nodes[i].kill()?;
        }
        let bundle = cluster.write_app(&App::quick("v2")?)?;
        let cli = cluster.cli_at(&[survivor]).with_env("TEMPS_PATIENCE", "3s");
        for args in [&["deploy", "-p", "hello", &bundle, "-y"][..], &["env", "set", "-p", "hello", "LOST=1"]]
        {
            let output = cli.run(args)?;
            check_eq!(output.code, 8, "exit code without a quorum: {output:#?}");
            check!(output.stderr.contains("majority"), "the error gives no reason: {}", output.stderr);
        }
        for args in [&["deployments", "list", "-p", "hello"][..], &["status"], &["nodes", "list"]] {
            let output = cluster.cli().run(args)?;
            check_eq!(output.code, 0, "exit code of a read: {output:#?}");
            check!(output.stderr.contains("no quorum"), "no warning about stale data: {}", output.stderr);
        }
        let output = cli.run(&["status", "--check"])?;
        let count = format!("{}{}", output.stdout, output.stderr).matches("no quorum").count();
        check!(output.code == 9 && count == 1, "{output:#?}");
        wait::sleep(Duration::from_secs(3))?;
        cluster.heal()?;
        check_eq!(cluster.instances("hello")?, instances_before, "instances");
        cluster.deploy_ok(&App::quick("v3")?)?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

#[test]
#[ignore = "timed"]
fn commands_return_within_seconds_without_quorum_timed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let bundle = cluster.write_app(&App::quick("v2")?)?;
        let leader = cluster.leader()?;
        cluster.nodes[leader].kill()?;
        cluster.nodes[(leader + 2) % 3].kill()?;
        let cli = cluster.cli_at(&[(leader + 1) % 3]).with_env("TEMPS_PATIENCE", "3s");
        for args in [&["deploy", "-p", "hello", &bundle, "-y"][..], &["env", "set", "-p", "hello", "LOST=1"]]
        {
            let output = cli.run(args)?;
            check!(output.code == 8 && output.elapsed < Duration::from_secs(10), "{args:?}: {output:#?}");
        }
        for args in [&["deployments", "list", "-p", "hello"][..], &["status"], &["nodes", "list"]] {
            let output = cluster.cli().run(args)?;
            check!(output.code == 0 && output.elapsed < Duration::from_secs(5), "{args:?}: {output:#?}");
        }
        Ok(())
    })
}

/// A killed edge is restarted with its routes, without needing a quorum.
#[test]
fn killed_edge_restarts_with_its_routes() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let address = cluster.nodes[2].config.edge_addr;
        let old_pid = cluster.nodes[2].edge_pid().unwrap_or_default();
        faults::sigkill(old_pid)?;
        wait::until("the edge to respond again", DEPLOY_TIMEOUT, || {
            http_client::get(address, "hello.localhost", "/").is_ok_and(|page| page.version() == "v1")
        })?;
        // Wait for the PID, because the edge responds before its server has recorded it.
        wait::until("the new edge's PID to be recorded", DEPLOY_TIMEOUT, || {
            cluster.nodes[2].edge_pid().is_some_and(|pid| pid != old_pid)
        })?;
        cluster.deploy_ok(&App::quick("v2")?)?;
        Ok(())
    })
}

/// A named pipe in place of one of RocksDB's files blocks the server before it has replayed its log.
#[test]
fn edge_serves_before_the_log_is_replayed() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let node = &mut cluster.nodes[2];
        let address = node.config.edge_addr;
        let is_serving =
            || http_client::get(address, "hello.localhost", "/").is_ok_and(|page| page.version() == "v1");
        node.kill()?;
        faults::sigkill(node.edge_pid().ok_or_else(|| TestError::new("the edge has no PID"))?)?;
        wait::until("the edge to exit", DEPLOY_TIMEOUT, || !is_serving())?;
        let (file, saved_file) = (node.dir().join("raft/CURRENT"), node.dir().join("CURRENT"));
        fs::rename(&file, &saved_file)?;
        check!(Command::new("mkfifo").arg(&file).status()?.success(), "mkfifo failed");
        node.restart()?;
        let result = wait::until("the edge to serve its saved table", DEPLOY_TIMEOUT, is_serving);
        node.kill()?;
        fs::rename(&saved_file, &file)?;
        cluster.heal()?;
        cluster.deploy_ok(&App::quick("v2")?)?;
        result
    })
}

#[test]
#[ignore = "slow"]
fn state_survives_full_cluster_restart() -> Result {
    with_cluster(Backend::Processes, survives_full_restart)
}

/// All servers stop at once and come back. The state is intact and no instance was restarted.
fn survives_full_restart(cluster: &mut Cluster) -> Result {
    cluster.deploy_ok(&App::quick("v1")?)?;
    let instances_before = cluster.instances("hello")?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    for node in &mut cluster.nodes {
        node.kill()?;
    }
    wait::sleep(Duration::from_secs(2))?;
    cluster.heal()?;
    wait::sleep(Duration::from_secs(2))?;
    check_eq!(cluster.instances("hello")?, instances_before, "instances");
    cluster.deploy_ok(&App::quick("v2")?)?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    Ok(())
}
