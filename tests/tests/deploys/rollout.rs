//! Zero downtime: a rollout drops no requests.

use std::collections::BTreeSet;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::deployment_number;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestKind, RequestMix};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq, wait};

/// Number of deploy-and-rollback cycles during one load test.
const ROUNDS: usize = 2;

#[test]
fn rollout_under_load_drops_no_requests() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&App::quick("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
        wait::until("the first responses", DEPLOY_TIMEOUT, || load.completed_count() > 0)?;
        cluster.deploy_ok(&App::quick("v2")?)?;
        cluster.await_settled("hello", 3, "v2")?;
        let report = load.stop()?;
        check!(report.has_no_failures() && report.app_errors == 0, "{}", report.table());
        check_eq!(report.versions_since(0), BTreeSet::from(["v1", "v2"]), "versions that users saw");
        Ok(())
    })
}

/// An HTTP/2-only application is health-checked over HTTP/2 and loses no requests during a rollout.
#[test]
fn rolls_out_http2_app_under_load() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app = |version: &str| {
            App::named("two", version)?.env("HTTP2", "yes")?.set("processes.web.protocol", "h2c")
        };
        cluster.deploy_ok(&app("v1")?)?;
        let load = Load::start(cluster.edges(), RequestMix::short_requests("two.localhost"));
        cluster.deploy_ok(&app("v2")?)?;
        cluster.await_settled("two", 3, "v2")?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        check_eq!(report.app_errors, 0, "application errors");
        Ok(())
    })
}

#[test]
#[ignore = "slow"]
fn deploy_and_rollback_under_load_drop_no_requests() -> Result {
    with_cluster(Backend::Processes, deploy_and_roll_back)
}

#[test]
#[ignore = "needs Docker"]
fn deploy_and_rollback_under_load_drop_no_requests_on_containers() -> Result {
    let mut cluster = Cluster::start_with_containerd_store(3, None)?;
    deploy_and_roll_back(&mut cluster)?;
    cluster.heal()?;
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn deploy_and_rollback_under_load_drop_no_requests_with_the_classic_store_on_containers() -> Result {
    with_cluster(Backend::Docker, deploy_and_roll_back)
}

/// Deploys and rolls back under every kind of load, and counts side effects inside the application.
fn deploy_and_roll_back(cluster: &mut Cluster) -> Result {
    let effect_log = LogCollector::open(cluster.host_ip())?;
    let app = |version: &str| App::quick(version)?.env("COUNT_TO", &effect_log.address());
    let first_deployment = cluster.deploy_ok(&app("v1")?)?;
    let mix = RequestMix::all_kinds("hello.localhost").with_rate(RequestKind::Count, 15.0);
    let load = Load::start(cluster.edges(), mix);
    wait::sleep(Duration::from_secs(1))?;
    for _ in 0..ROUNDS {
        let deployment = cluster.deploy_ok(&app("v2")?)?;
        check_eq!(deployment.count_events("starting"), 3, "instances started\n{}", deployment.timeline());
        let target = first_deployment.number.to_string();
        let args = ["deployments", "rollback", "-p", "hello", "--to", &target, "-y", "--detach"];
        let number = deployment_number(&cluster.cli().json(&args)?)?;
        let rollback = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(rollback.phase, "succeeded", "the rollback\n{}", rollback.timeline());
        check_eq!(rollback.count_events("starting"), 3, "instances started\n{}", rollback.timeline());
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    check_eq!(report.app_errors, 0, "application errors");
    cluster.await_settled("hello", 3, "v1")?;
    // Each counted POST took effect exactly once, despite the rollouts.
    let lines = effect_log.lines();
    let distinct_effects: BTreeSet<&String> = lines.iter().collect();
    check_eq!(lines.len(), distinct_effects.len(), "duplicate side effects");
    let sent_request_ids: BTreeSet<String> =
        report.sent_post_numbers.iter().map(|n| format!("r{n}")).collect();
    check_eq!(
        distinct_effects.into_iter().collect::<Vec<_>>(),
        sent_request_ids.iter().collect::<Vec<_>>(),
        "side effects match the requests sent"
    );
    Ok(())
}

#[test]
#[ignore = "slow"]
fn no_request_reaches_an_application_after_its_stop_signal() -> Result {
    with_cluster(Backend::Processes, sends_no_request_after_sigterm)
}

#[test]
#[ignore = "needs Docker"]
fn no_request_reaches_an_application_after_its_stop_signal_on_containers() -> Result {
    with_cluster(Backend::Docker, sends_no_request_after_sigterm)
}

/// No request reaches an instance after SIGTERM. v1 lingers to log late requests; later versions exit
/// immediately.
fn sends_no_request_after_sigterm(cluster: &mut Cluster) -> Result {
    let log = LogCollector::open(cluster.host_ip())?;
    let app = |version: &str| App::quick(version)?.env("LOG_TO", &log.address());
    cluster.deploy_ok(&app("v1")?.env("EXIT_ON_TERM", "300")?)?;
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    let mut connections: Vec<HttpClient> = Vec::new();
    for target in cluster.edges() {
        let mut browser = HttpClient::connect(target.address, "hello.localhost")?;
        check_eq!(browser.get("/")?.version(), "v1", "before the rollout");
        connections.push(browser);
    }
    for version in ["v2", "v3"] {
        cluster.deploy_ok(&app(version)?)?;
        for browser in &mut connections {
            check_eq!(browser.get("/")?.version(), version, "on a connection kept open during the rollout");
            check!(!browser.is_closed(), "a client's connection was closed by the rollout");
        }
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    let text = log.lines().join("\n");
    let sigterm_lines = text.lines().filter(|line| line.contains("SIGTERM with"));
    check_eq!(sigterm_lines.clone().count(), 6, "stop signals\n{text}");
    check!(
        sigterm_lines.clone().all(|line| line.contains("with 0 requests")),
        "an instance was stopped with requests in flight:\n{text}"
    );
    check!(!text.contains("LATE"), "requests came after the stop signal:\n{text}");
    Ok(())
}
