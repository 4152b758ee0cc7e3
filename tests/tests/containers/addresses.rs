//! Tests that reused container addresses never route requests to the wrong application.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::faults::tamper;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};

const PROJECTS: [&str; 2] = ["mine", "yours"];

fn deploy_both_projects(cluster: &Cluster) -> Result {
    for project in PROJECTS {
        cluster.deploy_ok(&App::named(project, "v1")?)?;
    }
    Ok(())
}

fn start_loads(cluster: &Cluster) -> [Load; 2] {
    PROJECTS.map(|project| {
        Load::start(cluster.edges(), RequestMix::short_requests(&format!("{project}.localhost")))
    })
}

/// When a container is removed and another application takes over its IP address, no request reaches that
/// application.
#[test]
#[ignore = "needs Docker"]
fn reused_address_never_routes_to_wrong_application() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        deploy_both_projects(cluster)?;
        let [first_load, second_load] = start_loads(cluster);
        let mut completed_swaps = 0;
        for node in 0..cluster.nodes.len() {
            let engine = cluster.engine(node)?;
            let Some(swap) = tamper::swap_addresses(engine, PROJECTS, [&first_load, &second_load])? else {
                continue;
            };
            completed_swaps += usize::from(swap.is_complete);
            wait::sleep(Duration::from_secs(2))?;
            swap.unmanaged_ids.iter().try_for_each(|container| engine.remove(container))?;
        }
        for (load, project) in [(first_load, PROJECTS[0]), (second_load, PROJECTS[1])] {
            let report = load.stop()?;
            check_eq!(
                report.wrong_app_responses(),
                0,
                "responses from the wrong application for {project}: {}",
                report.table()
            );
            check!(report.has_no_failures(), "{project}: {}", report.table());
            cluster.await_settled(project, 3, "v1")?;
        }
        check!(completed_swaps > 0, "no container address was reused");
        Ok(())
    })
}

/// Simulates a reboot: all containers of a node stop and restart in a different order, and the server starts
/// last. Requests may fail until the server is back, but must never reach the wrong application.
#[test]
#[ignore = "needs Docker"]
fn reboot_never_routes_to_wrong_application() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        deploy_both_projects(cluster)?;
        let [first_load, second_load] = start_loads(cluster);
        cluster.nodes[1].kill()?;
        let engine = cluster.engine(1)?;
        let running_containers: Vec<_> =
            engine.containers()?.into_iter().filter(|container| container.is_running()).collect();
        running_containers.iter().try_for_each(|container| engine.stop_container(&container.id))?;
        running_containers.iter().rev().try_for_each(|container| engine.start_container(&container.id))?;
        wait::sleep(Duration::from_secs(1))?;
        cluster.nodes[1].restart()?;
        cluster.heal()?;
        for (load, project) in [(first_load, PROJECTS[0]), (second_load, PROJECTS[1])] {
            cluster.await_settled(project, 3, "v1")?;
            let report = load.stop()?;
            check_eq!(
                report.wrong_app_responses(),
                0,
                "responses from the wrong application for {project}: {}",
                report.table()
            );
            cluster.await_no_stray_containers(project, 3, Duration::from_secs(30))?;
        }
        Ok(())
    })
}
