//! A repository in a real Gitea, with the preview of a pull request from a fork.

use std::fs;

use serde_json::Value;
use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::services::gitea::{Gitea, READER};
use temps_tests::wait;

use super::{check_page, settings};
use crate::walk::Walk;

const PAGE: &str = "/previews";
const PROJECT: &str = "shop";
const LIST: (&str, &str) = ("repositories", "repositories");

pub(super) fn walk(cluster: &Cluster, walk: &Walk) -> Result {
    let (gitea, local) = (Gitea::start(cluster)?, Repository::init(cluster, PROJECT)?);
    commit(&local, "v1")?;
    gitea.host(PROJECT, &local)?;
    let token_path = gitea.token_path();
    let (url, token) = (gitea.url(PROJECT), fs::read_to_string(&token_path)?);
    let read = || settings(cluster, LIST, PROJECT, &["url", "forge", "api", "directory"]);

    walk.form("SaveRepository", PAGE)
        .button("Connect")
        .fill("project", PROJECT)
        .fill("url", &url)
        .fill("forge", "forgejo")
        .fill("token", &token)
        .fill("allow_private", "on")
        .invalid("forge", "", "cannot detect")
        .invalid("allow_private", "", "Allow a server on a private network")
        .invalid("token", "a-token-that-was-revoked", "cannot be read")
        .shows("The repository of shop is connected. This is its webhook")
        .shows("/hooks/shop")
        .reads_with(read)
        .expects(|repository| repository["url"] == *url)
        .then(|| await_version(cluster, "v1"))
        .undo(&["repositories", "rm", "-p", PROJECT])
        .run();

    let api = format!("http://{}/api/v1", gitea.proxy.address);
    walk.form("SaveRepository", PAGE)
        .having("project", PROJECT)
        .fill("api", &api)
        .fill("token", &token)
        .invalid("api", "api/v1", "the API address is invalid")
        .asks("Replace the credentials with which shop reads")
        .says("The repository of shop was changed.")
        .reads_with(read)
        .expects(|repository| repository["api"] == *api)
        .undo(&[
            "repositories",
            "connect",
            &url,
            "-p",
            PROJECT,
            "--unset",
            "api",
            "--token-file",
            &token_path,
        ])
        .run();

    // The cluster has just polled, so it would not find these commits by itself for a minute.
    let push =
        |version| commit(&local, version).and_then(|_| local.git(&["push", "-q", "forge", "main"])).map(drop);
    push("v2")?;
    walk.form("SyncRepository", PAGE)
        .says("checking the repository of shop")
        .reads_with(|| Ok(cluster.repository(PROJECT)["commits"][0]["commit"].clone()))
        .expects(|seen| local.git(&["rev-parse", "main"]).is_ok_and(|head| *seen == *head))
        .undo_with(|| push("v3"))
        .run();
    await_version(cluster, "v3")?;

    previews(cluster, walk, &gitea, &local)?;

    walk.form("DisconnectRepository", PAGE)
        .asks(format!("Stop deploying shop from {url}"))
        .says("The repository of shop was disconnected")
        .reads_with(read)
        .expects(Value::is_null)
        .undo_with(|| gitea.connect(cluster, PROJECT).map(drop))
        .run();
    Ok(())
}

fn previews(cluster: &Cluster, walk: &Walk, gitea: &Gitea, local: &Repository) -> Result {
    gitea.fork(PROJECT, local)?;
    local.git(&["checkout", "-q", "-b", "idea"])?;
    let propose = |version| {
        let hash = commit(local, version)?;
        local.git(&["push", "-q", "fork", "idea"]).map(|_| hash)
    };
    let await_request = |hash: &str| cluster.await_outcome(PROJECT, "pull request 1", hash).map(drop);
    let preview = || settings(cluster, ("previews", "previews"), PROJECT, &["environment", "commit"]);
    let is_newest =
        |preview: &Value| local.git(&["rev-parse", "idea"]).is_ok_and(|head| preview["commit"] == *head);
    let hash = propose("v4")?;
    gitea.open_pull_request(PROJECT, READER, "idea")?;
    await_request(&hash)?;

    walk.form("ApprovePreview", PAGE)
        .says("of pull request 1 of shop will be built")
        .reads_with(preview)
        .expects(is_newest)
        .then(|| check_page(walk))
        .undo_with(|| await_request(&propose("v5")?))
        .within(DEPLOY_TIMEOUT)
        .run();

    walk.form("RenewPreviewPassword", PAGE)
        .asks("Replace the password of all previews of shop")
        .says("The previews of shop have a new password")
        .reads(&["previews", "open", "pr-1", "-p", PROJECT], "/password")
        .run();

    walk.form("RemovePreview", PAGE)
        .asks("Remove the preview shop / pr-1")
        .says("The preview shop / pr-1 is being removed")
        .reads_with(preview)
        .expects(Value::is_null)
        .undo_with(|| {
            let hash = propose("v6")?;
            await_request(&hash)?;
            cluster.cli().text(&["previews", "approve", "1", &hash, "-p", PROJECT])?;
            wait::until("the preview to return", DEPLOY_TIMEOUT, || {
                preview().is_ok_and(|now| is_newest(&now))
            })
        })
        .within(DEPLOY_TIMEOUT)
        .run();
    Ok(())
}

fn commit(local: &Repository, version: &str) -> Result<String> {
    local.commit(&App::named(PROJECT, version)?.set("processes.web.instances", 1)?, version)
}

fn await_version(cluster: &Cluster, version: &str) -> Result {
    wait::until(&format!("{version} in production"), DEPLOY_TIMEOUT, || {
        let page = http_client::get(cluster.nodes[0].config.edge_addr, "shop.localhost", "/");
        page.is_ok_and(|page| page.version() == version)
    })
}
