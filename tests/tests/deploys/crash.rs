//! Instances that crash.

use std::collections::BTreeSet;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{deployment_number, json_list};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, faults, wait};

/// A release that passes its health check and then crash-loops is rolled back once, with its exit code and
/// logs.
#[test]
fn rolls_back_crash_looping_release_once() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let app = App::quick("v2")?.set("rollback.watch", "10m")?.env("CRASH_AFTER_MS", "3000")?;
        let (output, deployment) = cluster.deploy(&app)?;
        check_eq!(output.code, 3, "exit code\n{}", deployment.timeline());
        check_eq!(deployment.phase, "rolled_back", "{}", deployment.timeline());
        check_eq!(deployment.count_events("reverting"), 1, "{}", deployment.timeline());
        check_eq!(deployment.count_events("ended"), 1, "{}", deployment.timeline());
        check!(deployment.reason.contains("exit code 1"), "{}", deployment.reason);
        check!(
            deployment.log_tail.iter().any(|l| l.contains("simulated fault")),
            "{:?}",
            deployment.log_tail
        );
        check!(
            format!("{}{}", output.stdout, output.stderr).contains("simulated fault"),
            "the CLI output lacks the application log: {output:#?}"
        );

        cluster.await_settled("hello", 3, "v1")?;
        let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
        wait::sleep(Duration::from_secs(3))?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "after the rollback: {}", report.table());
        check_eq!(report.versions_since(0).into_iter().collect::<Vec<_>>(), ["v1"], "after the rollback");
        let deployments = cluster.cli().json(&["deployments", "list", "-p", "hello"])?;
        let newest_number =
            json_list(&deployments, "deployments").iter().filter_map(|d| deployment_number(d).ok()).max();
        check_eq!(newest_number, Some(deployment.number), "no automatic redeployment");
        Ok(())
    })
}

#[test]
fn a_crashed_instance_is_replaced() -> Result {
    with_cluster(Backend::Processes, replaces_crashed_instance)
}

/// An instance that crashes outside a deployment is replaced without a new deployment.
fn replaces_crashed_instance(cluster: &mut Cluster) -> Result {
    cluster.deploy_ok(&App::quick("v1")?)?;
    let instances_before = cluster.instances("hello")?;
    let page = http_client::get(cluster.nodes[0].config.edge_addr, "hello.localhost", "/")?;
    let crashed_instance_id = page.header("x-instance").to_owned();
    faults::sigkill(cluster.app_pid(&crashed_instance_id)?)?;
    wait::until("three instances without the dead one", DEPLOY_TIMEOUT, || {
        let instances = cluster.instances("hello").unwrap_or_default();
        instances.len() == 3 && instances.iter().all(|i| i.state == "serving" && i.id != crashed_instance_id)
    })?;
    let instances_after = cluster.instances("hello")?;
    let instance_ids = |instances: &[temps_tests::cluster::deployment::Instance]| {
        instances.iter().map(|i| i.id.clone()).collect::<BTreeSet<_>>()
    };
    check_eq!(
        instance_ids(&instances_before).intersection(&instance_ids(&instances_after)).count(),
        2,
        "the other two instances keep running: {instances_after:?}"
    );
    Ok(())
}
