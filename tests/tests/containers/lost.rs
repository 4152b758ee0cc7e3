//! Tests the loss of a machine that a build or rollback depends on.

use std::fs;
use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, wait};

/// Returns the node that most recently started to build a deployment's image.
fn builder_node(cluster: &Cluster, deployment: &Deployment) -> Result<usize> {
    let event = deployment.events.iter().rfind(|event| event.kind == "building");
    let event =
        event.ok_or_else(|| TestError::new(format!("nothing was built: {}", deployment.timeline())))?;
    cluster.node_index(event.text.rsplit(' ').next().unwrap_or_default())
}

/// A build restarts on another node if its machine fails.
#[test]
#[ignore = "needs Docker"]
fn build_survives_machine_loss() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let slow_build_app =
        App::quick("v2")?.with_build_step("ENV MIGRATE_MS=8000\nRUN [\"/hello\", \"migrate\"]");
    let number = cluster.deploy_detached(&slow_build_app)?;
    let running_build =
        cluster.await_deployment(number, "to be building", DEPLOY_TIMEOUT, |d| d.has_event("building"))?;
    let lost_node = builder_node(&cluster, &running_build)?;
    wait::sleep(Duration::from_secs(1))?;
    cluster.nodes[lost_node].power_off()?;
    let deployment = await_finished_on_survivors(&cluster, lost_node, number)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
    check_eq!(deployment.count_events("building"), 2, "{}", deployment.timeline());
    check!(builder_node(&cluster, &deployment)? != lost_node, "{}", deployment.timeline());
    cluster.heal()?;
    cluster.await_settled("hello", 3, "v2")?;
    cluster.close()
}

/// A rollback to an image that was built on a failed machine uses a replica of the image and serves within seconds.
#[test]
#[ignore = "needs Docker"]
fn rollback_survives_machine_loss_timed() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    let first_deployment = cluster.deploy_ok(&App::quick("v1")?)?;
    cluster.deploy_ok(&App::quick("v2")?)?;
    let source_node = builder_node(&cluster, &first_deployment)?;
    let other_nodes: Vec<usize> = (0..3).filter(|node| *node != source_node).collect();
    cluster.nodes[source_node].power_off()?;
    let up_node_count = || {
        let status = cluster.cli_at(&other_nodes).json(&["cluster", "status"]).unwrap_or_default();
        temps_tests::cluster::deployment::json_list(&status, "nodes")
            .iter()
            .filter(|n| n["status"] == "up")
            .count()
    };
    wait::until("the node to be lost", DEPLOY_TIMEOUT, || up_node_count() == 2)?;
    let started = Instant::now();
    let target = first_deployment.number.to_string();
    let rollback_args = ["deployments", "rollback", "-p", "hello", "--to", &target, "-y", "--detach"];
    let number = deployment_number(&cluster.cli_at(&other_nodes).json(&rollback_args)?)?;
    let edge = cluster.nodes[other_nodes[0]].config.edge_addr;
    let time_to_first_response = wait::find("the old version to respond", DEPLOY_TIMEOUT, || {
        let page = http_client::get(edge, "hello.localhost", "/").ok()?;
        (page.version() == "v1").then(|| started.elapsed())
    })?;
    check!(
        time_to_first_response < Duration::from_secs(5),
        "the first response from v1 came after {time_to_first_response:?}"
    );
    check_eq!(
        await_finished_on_survivors(&cluster, source_node, number)?.phase,
        "succeeded",
        "the phase of the rollback"
    );
    cluster.heal()?;
    cluster.await_settled("hello", 3, "v1")?;
    cluster.close()
}

/// The builder loses power when the first instance is healthy, but the image exists nowhere else.
#[test]
#[ignore = "needs Docker"]
fn deployment_survives_builder_loss_while_storing() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    let builder = builder_node(&cluster, &cluster.deploy_ok(&App::quick("v1")?)?)?;
    // Without these directories, no node can fetch a chunk.
    let download_dirs: Vec<_> =
        cluster.nodes.iter().map(|node| node.dir().join("artifacts/partial-chunks")).collect();
    download_dirs.iter().try_for_each(fs::remove_dir)?;
    let number = cluster.deploy_detached(&App::quick("v2")?.with_build_step("COPY hello /copy"))?;
    let early =
        cluster.await_deployment(number, "to start early", DEPLOY_TIMEOUT, |d| d.has_event("healthy"))?;
    cluster.nodes[builder].power_off()?;
    download_dirs.iter().try_for_each(fs::create_dir)?;
    check_eq!(early.phase, "building", "{}", early.timeline());
    let deployment = await_finished_on_survivors(&cluster, builder, number)?;
    check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
    check!(builder_node(&cluster, &deployment)? != builder, "{}", deployment.timeline());
    let last_build = deployment.events.iter().rposition(|event| event.kind == "building");
    // The timeline also shows the replacement of the builder's instance of v1, which may serve at any time.
    let instances = || early.instances.iter().chain(&deployment.instances);
    let is_new = |id: &str| instances().any(|i| i.id == id && i.release == deployment.release);
    check!(early.events.iter().any(|event| is_new(&event.instance)), "{}", early.timeline());
    let first_admission =
        deployment.events.iter().position(|event| event.kind == "admitted" && is_new(&event.instance));
    check!(last_build < first_admission, "traffic before the image was safe:\n{}", deployment.timeline());
    cluster.heal()?;
    cluster.await_settled("hello", 3, "v2")?;
    cluster.close()
}

/// Waits for a deployment to finish, without querying the lost node.
fn await_finished_on_survivors(cluster: &Cluster, lost_node: usize, number: u64) -> Result<Deployment> {
    let other_nodes: Vec<usize> = (0..3).filter(|node| *node != lost_node).collect();
    wait::find("the deployment to finish", DEPLOY_TIMEOUT, || {
        let json = cluster.cli_at(&other_nodes).json(&["deployments", "show", &number.to_string()]).ok()?;
        Deployment::from_json(&json).ok().filter(|deployment| deployment.ended)
    })
}
