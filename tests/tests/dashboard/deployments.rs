//! The forms of deployments, and the filters of deployments and logs.

mod images;

use serde_json::{Value, json};
use temps_tests::app::App;
use temps_tests::check_eq;
use temps_tests::clients::chrome::Viewport;
use temps_tests::clients::http_client;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{Deployment, deployment_number};
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;

use crate::walk::Walk;

/// The first form needs containers, and has its cases in [`images`].
pub(crate) const FORMS: &[&str] = &[
    "DeployImage",
    "RollBackTo",
    "RollBack",
    "Restart",
    "Redeploy",
    "DeployToProduction",
    "PauseDeployment",
    "ResumeDeployment",
    "SkipWait",
    "SkipAllWaits",
    "KeepRelease",
    "CancelDeployment",
    "deployments.html",
    "logs.html",
    "requests.html",
];

const OVERVIEW: &str = "/projects/shop/production";
const LIST: &[&str] = &["deployments", "list"];
const NEWEST: &str = "/deployments/0/deployment";

#[test]
#[ignore = "needs Chromium"]
fn forms_work_in_a_browser() -> Result {
    let cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    let blog = app("v1")?.set("project.name", "blog")?;
    cluster.deploy_ok(&app("v1")?)?;
    cluster.deploy_ok(&blog.set("processes.web.command", "echo apples; echo pears; exec ./hello")?)?;
    let walk = Walk::start(&cluster, &FORMS[1..])?;
    filters(&walk);
    stored_releases(&cluster, &walk)?;
    canary(&cluster, &walk)?;
    check_pages_fit(&walk, &["/deploy", "/deployments", "/deployments/1", "/instances/1"])?;
    check_pages_fit(
        &walk,
        &[&newest_page(&cluster)?, "/projects/blog/production/logs", "/projects/blog/production/requests"],
    )?;
    walk.finish()?;
    cluster.close()
}

fn filters(walk: &Walk) {
    walk.form("deployments.html", "/deployments")
        .fill("project", "blog")
        .fill("environment", "production")
        .shows("blog / production")
        .hides("shop / production")
        .run();
    walk.form("logs.html", "/projects/blog/production/logs")
        .fill("q", "apples")
        .accepts_any_text()
        .shows("apples")
        .hides("pears")
        .run();
    walk.form("requests.html", "/projects/blog/production/requests")
        .fill("since", "last Tuesday")
        .invalid("since", "soon", "is not a time")
        .shows("No requests in this period")
        .run();
}

fn stored_releases(cluster: &Cluster, walk: &Walk) -> Result {
    let deploy = |version| cluster.deploy_ok(&app(version)?).map(drop);
    deploy("v2")?;
    walk.form("RollBackTo", "/deployments/1")
        .asks("Roll back shop / production to r1 (deployment #1)")
        .says("was started to roll back shop / production")
        .reads(LIST, NEWEST)
        .then(|| await_serving(cluster, "v1"))
        .undo_with(|| deploy("v3"))
        .run();
    deploy("v4")?;
    walk.form("RollBack", OVERVIEW)
        .asks("Roll back shop / production to r1")
        .says("was started to roll back shop / production")
        .reads(LIST, NEWEST)
        .then(|| await_serving(cluster, "v1"))
        .undo_with(|| deploy("v5"))
        .run();
    deploy("v6")?;
    walk.form("Restart", OVERVIEW)
        .asks("Restart shop / production")
        .says("was started to restart shop / production")
        .reads(LIST, NEWEST)
        .then(|| await_serving(cluster, "v6"))
        .run();
    walk.form("Redeploy", "/deployments/3")
        .having("way", "plain")
        .asks("Redeploy r3 (deployment #3) of shop / production")
        .says("was started to repeat deployment #3")
        .reads(LIST, NEWEST)
        .then(|| await_serving(cluster, "v2"))
        .run();
    let staged = cluster.write_app(&app("tested")?)?;
    let staged = deployment_number(&cluster.cli().json(&["deploy", &staged, "-e", "staging"])?)?;
    walk.form("DeployToProduction", format!("/deployments/{staged}"))
        .asks("to shop / production")
        .says("was started to run the build of deployment")
        .reads(LIST, NEWEST)
        .then(|| await_serving(cluster, "tested"))
        .undo_with(|| deploy("v2"))
        .run();
    Ok(())
}

fn canary(cluster: &Cluster, walk: &Walk) -> Result {
    let page = || newest_page(cluster);
    let count = |kind| move || Ok(json!(newest(cluster)?.count_events(kind)));
    let control =
        |verb| cluster.cli().text(&["deployments", verb, &newest(cluster)?.number.to_string()]).map(drop);
    let await_watching = || await_newest(cluster, "the watch period", |d| d.phase == "watching");
    let await_end = || await_newest(cluster, "the end", |d| d.ended);

    start_canary(cluster, "v7")?;
    walk.form("PauseDeployment", page)
        .says("pauses after its current step")
        .reads(LIST, "/deployments/0/paused")
        .expects(|user| user == "ada")
        .undo_with(|| control("resume"))
        .run();
    walk.form("ResumeDeployment", page)
        .says("was resumed")
        .reads(LIST, "/deployments/0/paused")
        .expects(Value::is_null)
        .undo_with(|| control("pause"))
        .run();
    walk.form("SkipWait", page)
        .says("continues with its next step")
        .reads_with(count("promoted"))
        .then(|| {
            await_newest(cluster, "the next step", |d| d.count_events("share") > d.count_events("promoted"))
        })
        .run();
    walk.form("CancelDeployment", page)
        .asks("of shop / production?")
        .says("was cancelled")
        .reads(LIST, "/deployments/0/phase")
        .expects(|phase| phase == "cancelled")
        .undo_with(|| start_canary(cluster, "v8"))
        .run();

    start_canary(cluster, "v9")?;
    walk.form("SkipAllWaits", page)
        .says("continues without waiting")
        .reads_with(count("promoted"))
        .then(await_watching)
        .undo_with(|| {
            control("promote").and_then(|()| await_end()).and_then(|()| start_canary(cluster, "v10"))
        })
        .run();
    walk.form("KeepRelease", page)
        .asks("will not roll it back")
        .says("keeps its release")
        .reads_with(count("release_promoted"))
        .then(await_end)
        .undo_with(|| {
            cluster.deploy_detached(&app("v11")?.set("rollback.watch", "10m")?)?;
            await_watching()
        })
        .run();
    // This page has the most buttons.
    start_canary(cluster, "v12")
}

fn app(version: &str) -> Result<App> {
    App::named("shop", version)?.set("processes.web.instances", 1)
}

/// Starts a canary with three steps, and returns once it waits at the first.
fn start_canary(cluster: &Cluster, version: &str) -> Result {
    let step = |weight: i64| toml::Value::try_from(json!({ "weight": weight, "hold": "10m" }));
    let steps = vec![step(10)?, step(20)?, step(30)?];
    let app = app(version)?.set("deploy.strategy", "canary")?.set("deploy.canary.steps", steps)?;
    cluster.deploy_detached(&app.set("rollback.watch", "10m")?)?;
    await_newest(cluster, "the first step", |deployment| deployment.has_event("share"))
}

fn newest(cluster: &Cluster) -> Result<Deployment> {
    cluster.deployment(deployment_number(&cluster.cli().json(LIST)?["deployments"][0])?)
}

fn newest_page(cluster: &Cluster) -> Result<String> {
    Ok(format!("/deployments/{}", newest(cluster)?.number))
}

fn await_newest(cluster: &Cluster, description: &str, condition: impl Fn(&Deployment) -> bool) -> Result {
    cluster.await_deployment(newest(cluster)?.number, description, DEPLOY_TIMEOUT, condition).map(drop)
}

fn await_serving(cluster: &Cluster, version: &str) -> Result {
    await_newest(cluster, "the end", |deployment| deployment.ended)?;
    let page = http_client::get(cluster.nodes[0].config.edge_addr, "shop.localhost", "/")?;
    check_eq!(page.version(), version, "the version that serves");
    Ok(())
}

/// Checks that the pages need no sideways scrolling on a phone.
fn check_pages_fit(walk: &Walk, paths: &[&str]) -> Result {
    walk.chrome.set_viewport(Viewport { width: 375, dark: false })?;
    for path in paths {
        walk.open(path)?;
        let overflow = "const page = document.documentElement; return page.scrollWidth - page.clientWidth";
        check_eq!(walk.chrome.evaluate(overflow)?, 0, "the pixels by which {path} is too wide");
    }
    Ok(())
}
