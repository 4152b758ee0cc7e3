//! Tests that the release command runs exactly once, before any new instance starts.

use std::collections::BTreeSet;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::app::gate::{Gate, Point};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT, with_cluster};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq, wait};

fn app(version: &str, logs: &LogCollector) -> Result<App> {
    App::named("migrated", version)?.set("release.command", "/hello migrate")?.env("LOG_TO", &logs.address())
}

/// If the leader dies while the release command runs, the next leader waits for the command instead of
/// running it again. No new instance starts until the command has exited.
#[test]
#[ignore = "needs Docker"]
fn release_command_runs_once() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let logs = LogCollector::open(cluster.host_ip())?;
        cluster.deploy_ok(&App::named("migrated", "v1")?)?;
        let gate = Gate::start(cluster)?;
        gate.hold("v2", Point::Command);
        let number = cluster.deploy_detached(&gate.attach(app("v2", &logs)?)?)?;
        gate.await_held()?;
        let leader = cluster.leader()?;
        cluster.nodes[leader].kill()?;
        wait::sleep(Duration::from_secs(1))?;
        cluster.heal()?;
        check_eq!(logs.count_matching("migration exited"), 0, "the crash missed the command");
        gate.release();
        let deployment = cluster.await_finished(number, DEPLOY_TIMEOUT)?;
        check_eq!(deployment.phase, "succeeded", "{}", deployment.timeline());
        let lines = logs.lines();
        check_eq!(logs.count_matching("migration started"), 1, "{lines:?}");
        check_eq!(logs.count_matching("migration exited with code 0"), 1, "{lines:?}");
        let migration_end = lines.iter().position(|line| line.contains("migration exited"));
        let first_listen = lines.iter().position(|line| line.contains("listening"));
        check!(migration_end < first_listen, "an instance started before the migration ended: {lines:?}");
        cluster.heal()?;
        cluster.await_settled("migrated", 3, "v2")?;
        cluster.await_no_stray_containers("migrated", 3, Duration::from_secs(30))
    })
}

/// A failed release command changes nothing.
#[test]
#[ignore = "needs Docker"]
fn failed_release_command_changes_nothing() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let logs = LogCollector::open(cluster.host_ip())?;
        cluster.deploy_ok(&App::named("migrated", "v1")?)?;
        let container_ids = |cluster: &Cluster| -> Result<BTreeSet<String>> {
            Ok(cluster.containers_of("migrated")?.into_iter().map(|entry| entry.container.id).collect())
        };
        let ids_before = container_ids(cluster)?;
        let load = Load::start(cluster.edges(), RequestMix::short_requests("migrated.localhost"));
        let (output, deployment) =
            cluster.deploy(&app("v3", &logs)?.env("MIGRATE_EXIT", "5")?.env("MIGRATE_MS", "100")?)?;
        let report = load.stop()?;
        check!(matches!(output.code, 3 | 4), "exit code {}\n{}", output.code, deployment.timeline());
        check!(deployment.reason.contains("exit code 5"), "unexpected failure reason: {}", deployment.reason);
        check!(deployment.log_tail.join("\n").contains("with code 5"), "{:?}", deployment.log_tail);
        check_eq!(deployment.count_events("starting"), 0, "{}", deployment.timeline());
        check_eq!(logs.count_matching("migration started"), 1, "{:?}", logs.lines());
        check!(report.has_no_failures(), "{}", report.table());
        cluster.await_no_stray_containers("migrated", 3, Duration::from_secs(30))?;
        check_eq!(container_ids(cluster)?, ids_before, "the containers changed");
        Ok(())
    })
}
