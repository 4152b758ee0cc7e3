//! A cluster whose programs are replaced one by one.

use std::path::Path;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::{Cluster, DEPLOYMENT};
use temps_tests::load::{Load, Mix};
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{check, check_eq, node, paths, wait};

/// How long a node may take to be back, on a busy machine.
const SOON: Duration = Duration::from_secs(60);

/// Upgrades a cluster of each earlier release.
pub(crate) fn one_by_one(shared: &mut Cluster) -> Result {
    paths::released()?.iter().try_for_each(|old| {
        upgrade(shared, old).map_err(|error| Trouble::new(format!("from {}: {error}", old.display())))
    })
}

/// Three nodes of an earlier release get today's program, the leader in the middle, with a deployment under way. No request
/// fails, no node ends by itself, and all report the same state, also beside an old node. One that gets the old program back goes on, too.
fn upgrade(shared: &Cluster, old: &Path) -> Result {
    let new = paths::temps()?;
    let mut cluster = Cluster::start_from(shared.ground(), old)?;
    cluster.deploy_well(&App::quick("v1")?)?;
    let load = Load::start(cluster.edges(), Mix::everything("hello.localhost"));
    let app = App::quick("v2")?.set("rollback.watch", "20s")?;
    let number = cluster.deploy_detached(&app)?;

    let leader = cluster.leader()?;
    for node in [(leader + 1) % 3, leader, (leader + 2) % 3] {
        replace(&mut cluster, node, &new)?;
    }
    let deployment = cluster.await_end(number, DEPLOYMENT)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.story());
    replace(&mut cluster, leader, old)?;
    // Its notices stay in the state, as nobody receives them.
    let [nobody] = node::free()?;
    let url = format!("http://{nobody}/");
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
    cluster.deploy_well(&App::quick("v3")?)?;
    let report = load.stop()?;
    check!(report.is_clean(), "{}", report.table());
    await_equal_hashes(&cluster)?;
    let load = Load::start(cluster.edges(), Mix::everything("hello.localhost"));
    replace(&mut cluster, leader, &new)?;
    cluster.settled("hello", 3, "v3")?;
    let report = load.stop()?;
    check!(report.is_clean(), "{}", report.table());

    await_equal_hashes(&cluster)?;
    cluster.close()
}

fn await_equal_hashes(cluster: &Cluster) -> Result {
    let agree = || {
        let told = |node: usize| cluster.cli_at(&[node]).json(&["cluster", "status"]).ok();
        let all: Option<Vec<_>> = (0..3).map(told).collect();
        all.is_some_and(|all| all.iter().all(|status| status["state_hash"] == all[0]["state_hash"]))
    };
    wait::until("all nodes to have the same state", SOON, agree)
}

fn replace(cluster: &mut Cluster, node: usize, program: &Path) -> Result {
    check!(cluster.nodes[node].is_up(), "it ended by itself: {}", cluster.nodes[node].log_tail(20));
    cluster.nodes[node].kill()?;
    cluster.nodes[node].use_program(program);
    cluster.nodes[node].restart()?;
    let answers = || cluster.cli_at(&[node]).json(&["cluster", "status"]).is_ok_and(|s| s["quorum"] == true);
    wait::until("a node to be back with another program", SOON, answers)?;
    wait::until("all nodes to be up", SOON, || cluster.nodes_up() == 3)
}
