//! Rolling upgrades of the Temps binary.

use nix::sys::signal::Signal;
use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, node};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, paths};

/// Upgrades three nodes from 0.17 to the current binary during a deployment, in the order follower, leader, follower.
/// No request fails, no server exits, and all nodes report the same state, even with mixed versions. A
/// downgraded node also keeps working. The cluster then switches to the new log format, deploys, and rolls back to
/// a release from before the switch.
#[test]
#[ignore = "needs released programs"]
fn rolling_upgrade_fails_no_request() -> Result {
    let (old_binary, new_binary) = (&paths::released_binary((0, 17))?, paths::temps_binary()?);
    let mut cluster = Cluster::start_with_binary(Backend::Processes, old_binary)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    let gate = Gate::start(&cluster)?;
    gate.hold("v2", Point::Health);
    let app = gate.app("v2")?.set("rollback.watch", "20s")?;
    let number = cluster.deploy_detached(&app)?;

    let leader = cluster.leader()?;
    for node in [(leader + 1) % 3, leader, (leader + 2) % 3] {
        // Each node is upgraded during another step of the rollout.
        gate.await_held()?;
        cluster.restart_with_binary(node, &new_binary, Signal::SIGKILL)?;
        let deployment = cluster.deployment(number)?;
        check!(
            deployment.count_events("healthy") < deployment.count_events("starting"),
            "{}",
            deployment.timeline()
        );
        gate.pass_one();
    }
    gate.release();
    let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
    cluster.restart_with_binary(leader, old_binary, Signal::SIGKILL)?;
    // Nothing listens on this port, so the notifications stay queued in the state.
    let [unused_address] = node::free_addresses()?;
    let url = format!("http://{unused_address}/");
    cluster.cli().text(&[
        "notifications",
        "add",
        "--type",
        "webhook",
        "--name",
        "down",
        "--url",
        &url,
        "--allow-private",
        "-y",
    ])?;
    cluster.deploy_ok(&App::quick("v3")?)?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.await_equal_hashes()?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    cluster.restart_with_binary(leader, &new_binary, Signal::SIGKILL)?;
    cluster.await_settled("hello", 3, "v3")?;

    cluster.use_binary(&new_binary);
    let old_format = cluster.log_format()?;
    cluster.raise_log_format()?;
    check!(cluster.log_format()? > old_format, "log format {old_format} was not raised");
    cluster.deploy_ok(&App::quick("v4")?)?;
    cluster.cli().text(&["deployments", "rollback", "-p", "hello", "-y"])?;
    cluster.await_settled("hello", 3, "v3")?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());

    cluster.await_equal_hashes()?;
    cluster.close()
}
