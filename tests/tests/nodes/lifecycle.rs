//! Application lifecycle: restart, stop, start and remove.

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client::get;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(20);

#[test]
#[ignore = "slow"]
fn an_application_is_restarted_stopped_started_and_removed() -> Result {
    with_cluster(Backend::Processes, restart_stop_start_remove)
}

/// A restart fails no request. A stopped application serves 503 until it is started again. Removing a project
/// leaves nothing behind and frees its name.
fn restart_stop_start_remove(cluster: &mut Cluster) -> Result {
    let host = "ending.localhost";
    let app = |version: &str| App::named("ending", version);
    cluster.deploy_ok(&app("v1")?)?;
    let old_pids = cluster.app_pids("ending");
    let load = Load::start(cluster.edges(), RequestMix::all_kinds(host));
    cluster.cli().text(&["restart", "-p", "ending", "-y"])?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    check!(cluster.app_pids("ending").is_disjoint(&old_pids), "the processes were not restarted");

    let all_edges_return = |status: u16| {
        cluster
            .nodes
            .iter()
            .all(|n| get(n.config.edge_addr, host, "/").is_ok_and(|page| page.status == status))
    };
    cluster.cli().text(&["stop", "-p", "ending", "-y"])?;
    wait::until("all edges to return 503", TIMEOUT, || all_edges_return(503))?;
    check!(
        get(cluster.nodes[0].config.edge_addr, host, "/")?.text().contains("stopped"),
        "the error page gives no reason"
    );
    wait::until("the processes to exit", TIMEOUT, || cluster.app_pids("ending").is_empty())?;
    check!(cluster.cli().text(&["status", "-p", "ending"])?.contains("temps start -p ending"), "status");
    cluster.cli().text(&["start", "-p", "ending"])?;
    wait::until("the application to respond again", TIMEOUT, || all_edges_return(200))?;

    cluster.cli().text(&["projects", "rm", "ending", "-y"])?;
    check!(cluster.app_pids("ending").is_empty(), "processes of the removed project still run");
    check_eq!(cluster.cli().run(&["status", "-p", "ending"])?.code, 1, "status of a removed project");
    wait::until("all edges to return 404", TIMEOUT, || all_edges_return(404))?;
    cluster.deploy_ok(&app("v2")?)?;
    Ok(())
}
