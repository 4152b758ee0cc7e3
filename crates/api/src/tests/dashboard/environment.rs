//! Tests for an environment's overview and settings.

use temps_core::command::{Action, Observation};
use temps_core::model::{DeploymentId, Environment, Phase};
use temps_ledger::Ledger;

use super::super::cluster::{Cluster, deploy, digest};
use super::Browser;
use super::forms::PageForm;
use super::text::{assert_contains, assert_not_contains};

const OVERVIEW: &str = "/projects/shop/production";
const SETTINGS: &str = "/projects/shop/production/settings";

pub(super) async fn finish(cluster: &Cluster, content: &'static str, phase: Phase) {
    let deployment = DeploymentId(deploy(&cluster.client(), content).await);
    cluster.report(1, Observation::Artifact { digest: digest(content), stored: true }).await;
    cluster.apply_plan(vec![Action::Begin { deployment }]).await;
    cluster.apply_plan(vec![Action::End { deployment, phase }]).await;
}

pub(super) async fn start() -> Cluster {
    let cluster = Cluster::start(1).await;
    finish(&cluster, "v1", Phase::Succeeded).await;
    cluster
}

pub(super) fn stored(cluster: &Cluster) -> Environment {
    cluster.log.state().environment("shop", "production").unwrap().clone()
}

#[tokio::test]
async fn variables_and_settings_can_be_set_before_anything_is_deployed() {
    let cluster = Cluster::start(1).await;
    let browser = Browser::sign_in(&cluster).await;
    let create = async |project| browser.submit("/deploy", "CreateProject", &[("project", project)]).await;
    create("Shop").await.refused("project", "lower-case");
    assert_contains(
        &create("shop").await.done("The project shop was created.").page,
        &["Nothing deployed yet"],
    );
    create("shop").await.done("already exists");
    assert_contains(&browser.get("/").await.text, &["href=\"/projects/shop/production\""]);
    browser
        .submit(SETTINGS, "SaveSettings", &[("settings.health.path", "/up")])
        .await
        .done("health.path is /up");
    let variables = "/projects/shop/preview/variables";
    let page = browser.submit(variables, "SetVariable", &[("name", "KEY"), ("value", "CANARY")]).await.page;
    assert_contains(&page, &["<code>KEY</code>"]);
    assert_not_contains(&page, &["CANARY", "pending"]);
    assert_contains(&browser.submit(variables, "ShowValues", &[]).await.page, &[">CANARY</span></pre>"]);
    assert_eq!(browser.get("/projects/unknown/production").await.status, 404);
}

#[tokio::test]
async fn settings_return_with_their_error_and_are_marked_until_they_are_deployed() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let (timeout, path) = ("settings.deploy.drain_timeout", "settings.health.path");
    let save = async |values: &[(&str, &str)]| browser.submit(SETTINGS, "SaveSettings", values).await;
    assert_not_contains(&save(&[]).await.done("Nothing was changed").page, &["pending"]);
    let page = save(&[(timeout, "5"), (path, "/up")]).await.refused(timeout, "5").page;
    let mut returned = PageForm::find(&page, "data-form=\"SaveSettings\"", &[(timeout, "5s")]);
    assert_eq!(returned.value(path), "/up");
    let page = browser.send(&returned).await.done("deploy.drain_timeout is 5s, health.path is /up").page;
    assert_contains(
        &page,
        &["2 pending changes", "Drain timeout (pending)", "running: 30s", "Restart to apply"],
    );

    returned.fields.retain(|(name, _)| name != path);
    returned.fields.push((path.to_owned(), "/late".to_owned()));
    browser.send(&returned).await.refused(path, "somebody has set this to /up");
    let page = save(&[(timeout, ""), (path, "")]).await.done("health.path is no longer overridden").page;
    assert_not_contains(&page, &["pending"]);
    assert!(stored(&cluster).settings.0.is_empty());
}

#[tokio::test]
async fn an_outdated_count_is_refused_once_and_an_untouched_one_undoes_nothing() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let fill = async |count| browser.fill(OVERVIEW, "Scale", &[("instances.web", count)]).await;
    let (untouched, outdated) = (fill("2").await, fill("3").await);
    browser.send(&fill("many").await).await.refused("instances.web", "whole number");
    assert_eq!(browser.send(&fill("7").await).await.done("web=7").question, "");
    browser.send(&untouched).await.done("Nothing was changed");
    let page = browser.send(&outdated).await.refused("instances.web", "somebody has set this to 7").page;
    assert_eq!(stored(&cluster).scale["web"], 7);
    browser.send(&PageForm::find(&page, "data-form=\"Scale\"", &[])).await.done("web=3");

    let page = browser.send(&fill("0").await).await.asked("Scale shop / production to web=0?").page;
    assert_contains(&page, &["web is scaled to 0:</b> visitors get status 503", "<dt>No instances</dt>"]);
    let page = browser.submit(OVERVIEW, "ResetScale", &[]).await.asked("from 0 to 2").page;
    assert_not_contains(&page, &["scaled to 0", "ResetScale"]);
}

#[tokio::test]
async fn the_overview_says_why_visitors_get_503_and_ends_it() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    let maintain =
        async |message| browser.submit(SETTINGS, "StartMaintenance", &[("message", message)]).await;
    maintain("Soon").await.asked("with “Soon”").done("is in maintenance mode");
    assert_contains(&browser.get(OVERVIEW).await.text, &["<dt>In maintenance</dt>"]);
    let outdated = browser.fill(OVERVIEW, "EndMaintenance", &[]).await;
    browser.submit(OVERVIEW, "EndMaintenance", &[]).await.done("has ended");
    maintain("Migrating").await.done("is in maintenance mode");
    browser.send(&outdated).await.refused("", "another message");
    browser.submit(SETTINGS, "EndMaintenance", &[]).await.done("has ended");

    let scale = browser.fill(OVERVIEW, "Scale", &[("instances.web", "5")]).await;
    browser.submit(SETTINGS, "StopEnvironment", &[]).await.asked("Stop shop / production?").done("will stop");
    assert_contains(&browser.get(OVERVIEW).await.text, &["<dt>Stopped</dt>"]);
    browser.send(&scale).await.refused("", "no longer running");
    let page = browser.submit(OVERVIEW, "StartEnvironment", &[]).await.done("is starting").page;
    assert_not_contains(&page, &["<dt>Stopped</dt>"]);
    let removal = browser.submit(SETTINGS, "RemoveEnvironment", &[]).await;
    assert_eq!(removal.asked("Permanently remove shop / production?").done("is being removed").path, "/");
}

#[tokio::test]
async fn the_overview_rolls_back_after_many_failed_deployments() {
    let cluster = start().await;
    let browser = Browser::sign_in(&cluster).await;
    assert_not_contains(&browser.get(OVERVIEW).await.text, &["RollBack"]);
    finish(&cluster, "v2", Phase::Succeeded).await;
    for content in ["v3", "v4", "v5", "v6", "v7", "v8"] {
        finish(&cluster, content, Phase::Failed).await;
    }
    assert_contains(&browser.get(OVERVIEW).await.text, &["</time>, by admin"]);
    browser.submit(OVERVIEW, "RollBack", &[]).await.asked("deployment #1");
}
