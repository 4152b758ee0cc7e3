//! A node whose server is down for longer than its lease.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};

/// A node lease that is short enough for tests, but more than twice as long as an election.
const LEASE: &str = "6s";

/// The rollout continues without the lost node, whose edge keeps serving from a stale routing table. Once the
/// node returns, no old or surplus instances remain.
#[test]
#[ignore = "slow"]
fn rollout_continues_without_lost_node() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    let bundle = cluster.write_app(&App::quick("v2")?)?;
    let victim = (cluster.leader()? + 1) % 3;
    let name = cluster.nodes[victim].name.clone();
    cluster.nodes[victim].kill()?;

    let survivors: Vec<usize> = (0..3).filter(|i| *i != victim).collect();
    let output = cluster.cli_at(&survivors).run(&["deploy", "-p", "hello", &bundle, "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    check!(
        output.stderr.contains(&format!("Node {name} lost")),
        "the lost node was not reported: {}",
        output.stderr
    );
    // Let the lost node's edge serve from its stale routing table for a while.
    wait::sleep(Duration::from_secs(3))?;

    cluster.heal()?;
    cluster.await_settled("hello", 3, "v2")?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    cluster.close()
}
