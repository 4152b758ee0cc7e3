//! A rollback that fails, and how users learn of it. The simulation has many more cases.

use std::fs;

use temps_tests::app::App;
use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq};

const HOST: &str = "hello.localhost";

fn single_instance(version: &str) -> Result<App> {
    App::quick(version)?.set("processes.web.instances", 1)
}

/// The new release fails all requests, and its migration prevents the old release from starting.
#[test]
#[ignore = "needs Chromium"]
fn failed_rollback_is_reported_everywhere() -> Result {
    let cluster = Cluster::start(Backend::Processes)?;
    let (receiver, cli) = (WebhookReceiver::subscribe(&cluster)?, cluster.cli());
    let migrated = cluster.root().join("migrated");
    let script = format!("test ! -e {} && exec ./hello", migrated.display());
    cluster.deploy_ok(
        &single_instance("v1")?.with_file("start", &script).set("processes.web.command", "sh start")?,
    )?;
    fs::write(migrated, "")?;
    let load = Load::start(cluster.edges(), RequestMix::short_requests(HOST));
    let (output, deployment) =
        cluster.deploy(&single_instance("v2")?.env("ERROR_FRACTION", "100")?.set("rollback.watch", "1m")?)?;
    check_eq!(output.code, 4, "{}", deployment.timeline());
    receiver.await_notification("failed", "Returning to r2, because r1 is no better", DEPLOY_TIMEOUT)?;

    let problem = "a release that works: r2 is failing: error rate 100%";
    receiver.await_notification("blocked", problem, DEPLOY_TIMEOUT)?;
    for (command, code) in [("status", 0), ("status --check", 9), ("doctor", 9), ("deployments why i2", 0)] {
        let output = cli.run(&command.split(' ').collect::<Vec<_>>())?;
        check!(output.code == code && output.stdout.matches(problem).count() == 1, "{command}: {output:?}");
    }
    let chrome = sign_in(&cluster, "dora", 0)?;
    for path in ["/", "/projects/hello/production"] {
        chrome.open(&url_at(&cluster, 0, path))?;
        chrome.await_text("main", problem)?;
    }
    load.stop()?;

    let (output, _) = cluster.deploy(&single_instance("v3")?.set("rollback.watch", "17s")?)?;
    check!(output.code == 0 && output.stderr.contains("for the end of its watch period"), "{output:?}");
    check_eq!(cli.text(&["status", "--check"])?.trim(), "ok", "the status after a fix");
    drop(chrome);
    cluster.close()
}
