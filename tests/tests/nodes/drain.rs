//! Draining a node moves all of its instances to other nodes.

use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};

/// How long a drain may take on a busy machine.
const TIMEOUT: Duration = DEPLOY_TIMEOUT;

#[test]
#[ignore = "slow"]
fn draining_every_node_fails_no_request() -> Result {
    with_cluster(Backend::Processes, drains_each_node_under_load)
}

/// Drains each node in turn, the leader first, under every kind of load.
fn drains_each_node_under_load(cluster: &mut Cluster) -> Result {
    cluster.deploy_ok(&App::quick("v1")?)?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    let leader = cluster.leader()?;
    for i in (0..3).map(|i| (leader + i) % 3) {
        let name = cluster.nodes[i].name.clone();
        let output = cluster.cli().run(&["nodes", "drain", &name, "--timeout", "100s"])?;
        check_eq!(output.code, 0, "{output:#?}");
        check!(output.stdout.contains(&format!("No instances are left on {name}")), "{output:#?}");
        let instances = cluster.instances("hello")?;
        check!(
            instances.iter().all(|instance| instance.node != name),
            "instances remain on the drained node: {instances:?}"
        );
        let node = cluster.cli().json(&["nodes", "show", &name])?;
        check_eq!(node["drained"], true, "{node}");
        cluster.await_settled("hello", 3, "v1")?;
        cluster.cli().text(&["nodes", "uncordon", &name])?;
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    Ok(())
}

/// A rollout continues on the other nodes during a drain. Once both the rollout and the drain finish, the
/// drained node has no instances.
#[test]
#[ignore = "slow"]
fn drains_node_during_rollout() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v2")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        let gate = Gate::start(cluster)?;
        gate.hold("v3", Point::Health);
        let number = cluster.deploy_detached(&gate.app("v3")?)?;
        gate.await_held()?;
        let name = cluster.nodes[1].name.clone();
        cluster.cli().text(&["nodes", "drain", &name, "--detach"])?;
        gate.release();
        let output = cluster.cli().run(&["nodes", "drain", &name, "--timeout", "100s"])?;
        check_eq!(output.code, 0, "{output:#?}");
        let deployment = cluster.await_finished(number, TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        let timeline = deployment.timeline();
        check!(
            timeline.contains(&format!("Node {name} draining")),
            "the timeline does not mention the drain: {timeline}"
        );
        cluster.await_settled("hello", 3, "v3")?;
        let instances = cluster.instances("hello")?;
        check!(
            instances.iter().all(|instance| instance.node != name),
            "instances remain on the drained node: {instances:?}"
        );
        cluster.cli().text(&["nodes", "uncordon", &name])?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        Ok(())
    })
}

/// An exclusive instance stops on its node before its replacement starts elsewhere.
#[test]
fn an_exclusive_process_moves_and_never_runs_twice() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = App::named("single", "v1")?
            .set("processes.web.instances", 1)?
            .set("processes.web.exclusive", true)?
            .set("deploy.drain_timeout", "2s")?;
        cluster.deploy_ok(&app)?;
        let instances_before = cluster.instances("single")?;
        check_eq!(instances_before.len(), 1, "{instances_before:?}");
        let name = instances_before[0].node.clone();
        cluster.cli().text(&["nodes", "drain", &name, "--detach"])?;
        let deadline = Instant::now() + TIMEOUT;
        loop {
            let running_count = cluster.app_pids("single").len();
            check!(running_count <= 1, "{running_count} instances run at once");
            let instances = cluster.instances("single")?;
            if instances.iter().any(|i| i.node != name && i.state == "serving") {
                break;
            }
            check!(Instant::now() < deadline, "the instance did not move: {instances:?}");
            wait::sleep(Duration::from_millis(20))?;
        }
        cluster.await_settled("single", 1, "v1")?;
        cluster.cli().text(&["nodes", "uncordon", &name])?;
        Ok(())
    })
}
