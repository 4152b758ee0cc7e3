//! Instances that outlast the stop grace period, and requests that outlast the drain timeout.

use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq};

#[test]
fn kills_app_that_ignores_sigterm_after_stop_grace() -> Result {
    with_cluster(Backend::Processes, kills_app_ignoring_sigterm)
}

#[test]
#[ignore = "needs Docker"]
fn kills_app_that_ignores_sigterm_after_stop_grace_on_containers() -> Result {
    with_cluster(Backend::Docker, kills_app_ignoring_sigterm)
}

/// An application that ignores SIGTERM is killed after the stop grace period, with a warning. The deployment
/// still succeeds.
fn kills_app_ignoring_sigterm(cluster: &mut Cluster) -> Result {
    let app = |version: &str| App::quick(version)?.set("deploy.stop_grace", "500ms");
    cluster.deploy_ok(&app("v1")?.env("IGNORE_SIGTERM", "1")?)?;
    let load = Load::start(cluster.edges(), RequestMix::short_requests("hello.localhost"));
    let deployment = cluster.deploy_ok(&app("v2")?)?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    let warnings = deployment.events.iter().filter(|e| e.kind == "removed" && e.text.contains("killed"));
    check_eq!(warnings.count(), 3, "warnings\n{}", deployment.timeline());
    Ok(())
}

/// A stream that outlasts the drain timeout is aborted, and the timeline reports it.
#[test]
fn aborts_and_counts_request_exceeding_drain_timeout() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version: &str| App::quick(version)?.set("deploy.drain_timeout", "1s");
        cluster.deploy_ok(&app("v1")?)?;
        let edge = cluster.nodes[0].config.edge_addr;
        let stream = HttpClient::connect(edge, "hello.localhost")?.get_stream("/sse")?;
        let deployment = cluster.deploy_ok(&app("v2")?)?;
        let result = stream.read_to_end();
        check!(result.is_err(), "the aborted stream looked complete: {result:?}");
        let timeouts: Vec<_> = deployment.events.iter().filter(|e| e.kind == "drain_timed_out").collect();
        check!(timeouts.len() == 1 && timeouts[0].text.contains("1 connection"), "{}", deployment.timeline());
        Ok(())
    })
}
