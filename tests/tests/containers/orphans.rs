//! Tests the handling of orphaned and unmanaged containers.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::engines::NodeContainer;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::machine::UnmanagedContainer;
use temps_tests::{check, check_eq, wait};

/// Returns the first container that is not in `known_ids`. Polls without sleeping, to catch a container
/// between its creation and its start.
fn await_new_container(
    cluster: &Cluster,
    known_ids: &BTreeSet<String>,
    must_be_running: bool,
) -> Result<NodeContainer> {
    let deadline = Instant::now() + DEPLOY_TIMEOUT;
    while Instant::now() < deadline {
        let containers = cluster.containers_of("orphan")?;
        let is_new = |c: &NodeContainer| {
            !known_ids.contains(&c.container.id) && (!must_be_running || c.container.is_running())
        };
        if let Some(container) = containers.into_iter().find(is_new) {
            return Ok(container);
        }
    }
    Err(TestError::new("no new container appeared"))
}

/// The server is killed right after a container is created, started or found healthy. After a restart it
/// adopts the container and creates no duplicate.
#[test]
#[ignore = "needs Docker"]
fn killed_agent_leaves_no_orphaned_container() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("orphan", "v0")?)?;
        let gate = Gate::start(cluster)?;
        for stage in ["created", "started", "healthy"] {
            let known_ids =
                cluster.containers_of("orphan")?.into_iter().map(|entry| entry.container.id).collect();
            gate.hold(stage, Point::Health);
            let number = cluster.deploy_detached(&gate.attach(App::named("orphan", stage)?)?)?;
            let mut node = await_new_container(cluster, &known_ids, stage != "created")?.node;
            if stage == "healthy" {
                gate.pass_one();
                let deployment = cluster
                    .await_deployment(number, "to be healthy", DEPLOY_TIMEOUT, |d| d.has_event("healthy"))?;
                let event = deployment.events.iter().find(|event| event.kind == "healthy");
                node = cluster.node_index(&event.map(|event| event.node.clone()).unwrap_or_default())?;
            }
            cluster.nodes[node].kill()?;
            wait::sleep(Duration::from_secs(1))?;
            cluster.nodes[node].restart()?;
            let held = cluster.deployment(number)?;
            check_eq!(held.count_events("healthy"), usize::from(stage == "healthy"), "{}", held.timeline());
            gate.release();
            let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
            check_eq!(deployment.phase, "succeeded", "{stage}\n{}", deployment.timeline());
            check_eq!(deployment.count_events("starting"), 3, "{stage}\n{}", deployment.timeline());
            cluster.heal()?;
            cluster.await_settled("orphan", 3, stage)?;
            cluster.await_no_stray_containers("orphan", 3, Duration::from_secs(30))?;
        }
        Ok(())
    })
}

/// An orphaned container with this cluster's labels is removed promptly. Containers without labels or with
/// another cluster's labels are kept.
#[test]
#[ignore = "needs Docker"]
fn removes_orphans_but_not_unmanaged_containers() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        cluster.deploy_ok(&App::named("orphan", "v1")?.set("processes.web.instances", 1)?)?;
        let containers = cluster.containers_of("orphan")?;
        let NodeContainer { node, container } =
            containers.first().ok_or_else(|| TestError::new("no container is running"))?;
        let engine = cluster.engine(*node)?;
        let mut our_labels: Vec<(&str, &str)> =
            container.labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
        for (name, value) in &mut our_labels {
            if *name == "dev.temps.instance" {
                *value = "i999999";
            }
        }
        let foreign_labels: Vec<(&str, &str)> = our_labels
            .iter()
            .map(|(name, value)| (*name, if *name == "dev.temps.cluster" { "0123456789ab" } else { *value }))
            .collect();
        let cluster_id = container.label("cluster");
        check!(!cluster_id.is_empty(), "the cluster label is missing: {:?}", container.labels);
        let name = format!("temps-{cluster_id}-i999999");
        let start_container = |name: &str, labels: &[(&str, &str)]| -> Result<String> {
            let id = engine.create(&UnmanagedContainer {
                name,
                image: &container.image,
                labels,
                ..UnmanagedContainer::default()
            })?;
            engine.start_container(&id)?;
            Ok(id)
        };
        let unlabeled_id = start_container("somebodys-database", &[])?;
        let foreign_id = start_container("temps-0123456789ab-i1", &foreign_labels)?;
        let orphan_id = start_container(&name, &our_labels)?;
        let exists =
            |id: &str| engine.containers().is_ok_and(|containers| containers.iter().any(|c| c.id == id));
        let removal_result =
            wait::until("the orphan to be removed", Duration::from_secs(30), || !exists(&orphan_id));
        let still_running = [&unlabeled_id, &foreign_id].map(|id| {
            engine
                .containers()
                .is_ok_and(|containers| containers.iter().any(|c| c.id == *id && c.is_running()))
        });
        for id in [&unlabeled_id, &foreign_id, &orphan_id] {
            engine.remove(id)?;
        }
        removal_result?;
        check_eq!(still_running, [true, true], "the unmanaged containers must keep running");
        cluster.await_settled("orphan", 1, "v1")
    })
}
