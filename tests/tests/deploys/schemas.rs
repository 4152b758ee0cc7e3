//! Schema compatibility between releases and their database.

use temps_tests::app::App;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::log_collector::LogCollector;
use temps_tests::{check, check_eq};

/// Returns an app that supports the schema range `requires` and migrates the database to schema `provides`.
fn app_with_schema(version: &str, provides: i64, requires: &str) -> Result<App> {
    App::named("shop", version)?
        .set("schema.provides", provides)?
        .set("schema.requires", requires)?
        .set("release.command", "./hello migrate")
}

/// An incompatible release is refused with a suggested upgrade path. A contracting migration runs only after
/// the old instances have stopped, and a rollback to the old schema is then refused.
#[test]
fn releases_with_incompatible_schemas_never_overlap() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let app_log = LogCollector::open(cluster.host_ip())?;
        let release = |version: &str, provides, requires| {
            app_with_schema(version, provides, requires)?.env("LOG_TO", &app_log.address())
        };
        let old_deployment = cluster.deploy_ok(&release("v1", 11, "10..11")?)?;

        let initial_line_count = app_log.lines().len();
        let bundle = cluster.write_app(&release("v9", 13, "12..13")?)?;
        for extra_args in [&["--dry-run"][..], &[]] {
            let output =
                cluster.cli().run(&[&["deploy", "-p", "shop", &bundle, "-y"], extra_args].concat())?;
            check!(output.code != 0, "{output:#?}");
            let text = format!("{}{}", output.stdout, output.stderr);
            check!(text.contains("the database is at schema 11"), "{text}");
            check!(
                text.contains("first deploy an intermediate release with `requires = \"11..13\"`"),
                "{text}"
            );
        }
        check_eq!(
            app_log.lines().len(),
            initial_line_count,
            "the refused release started a process: {:?}",
            app_log.lines()
        );
        cluster.await_settled("shop", 3, "v1")?;

        let load = Load::start(cluster.edges(), RequestMix::short_requests("shop.localhost"));
        let migrating_deployment = cluster.deploy_ok(&release("v2", 12, "11..12")?)?;
        let report = load.stop()?;
        check!(report.has_no_failures(), "{}", report.table());
        let lines = app_log.lines().split_off(initial_line_count);
        let migration_start = lines.iter().position(|line| line.contains("migration started"));
        let last_stop = lines.iter().rposition(|line| line.contains("SIGTERM"));
        check_eq!(app_log.count_matching("SIGTERM"), 3, "{lines:?}");
        check!(
            last_stop < migration_start && migration_start.is_some(),
            "an old instance was still running during the migration: {lines:?}"
        );
        check_eq!(app_log.count_matching("migration started"), 2, "one migration per release: {lines:?}");
        cluster.await_settled("shop", 3, "v2")?;

        let target = old_deployment.number.to_string();
        let rollback_args = ["deployments", "rollback", "-p", "shop", "--to", &target, "-y"];
        let output = cluster.cli().run(&rollback_args)?;
        check!(output.code != 0, "{output:#?}");
        check!(output.stderr.contains("needs schema 10..11 while the database is at 12"), "{output:#?}");
        let listing = cluster.cli().json(&["deployments", "list", "-p", "shop"])?;
        let newest_deployment = listing["deployments"]
            .as_array()
            .and_then(|deployments| deployments.first())
            .cloned()
            .unwrap_or_default();
        check_eq!(newest_deployment["deployment"], migrating_deployment.number, "{listing}");
        Ok(())
    })
}
