//! Tests network partitions.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::deployment_number;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

/// A partitioned leader commits nothing. The other nodes continue without it, and after it rejoins only one
/// version runs.
#[test]
#[ignore = "needs Docker"]
fn partitioned_leader_commits_nothing() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    cluster.deploy_ok(&App::named("parted", "v1")?)?;
    let leader = cluster.leader()?;
    let followers: Vec<usize> = (0..3).filter(|node| *node != leader).collect();
    cluster.nodes[leader].netns()?.set_link_down()?;
    wait::until("another leader", DEPLOY_TIMEOUT, || {
        cluster.leader_seen_by(&followers).is_some_and(|new_leader| new_leader != leader)
    })?;
    let isolated_cli = cluster.cli_on(leader)?.with_env("TEMPS_PATIENCE", "3s");
    let output = isolated_cli.run(&["env", "set", "-p", "parted", "LOST=1"])?;
    check_eq!(output.code, 8, "exit code of a write without a quorum: {output:#?}");

    let dir = cluster.write_app(&App::named("parted", "v2")?)?;
    let command = ["deploy", "-p", "parted", &dir, "-y", "--detach"];
    let number = deployment_number(&cluster.cli_at(&followers).json(&command)?)?;
    let number_arg = number.to_string();
    wait::until("the deployment to succeed without the old leader", DEPLOY_TIMEOUT, || {
        let deployment =
            cluster.cli_at(&followers).json(&["deployments", "show", &number_arg]).unwrap_or_default();
        deployment.get("phase").is_some_and(|phase| phase == "succeeded")
    })?;
    cluster.nodes[leader].netns()?.set_link_up()?;
    cluster.heal()?;
    cluster.await_settled("parted", 3, "v2")?;
    cluster.await_no_stray_containers("parted", 3, Duration::from_secs(30))?;
    let variables = cluster.cli().json(&["env", "list", "-p", "parted"])?;
    check!(!variables.to_string().contains("LOST"), "a write without a quorum was applied: {variables}");
    cluster.close()
}
