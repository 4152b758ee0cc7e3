//! Tags of connected repositories.

use serde_json::json;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::services::gitea::{Gitea, OWNER};
use temps_tests::{check, check_eq};

use super::{app, await_deployed, production_version};

const PROJECT: &str = "tagged";

/// Neither the order of their names nor an old tag takes production back, and reconnecting deploys nothing.
#[test]
#[ignore = "needs Gitea"]
fn connected_repository_deploys_only_its_newest_tag() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let gitea = Gitea::start(cluster)?;
        let repository = Repository::init(cluster, PROJECT)?;
        let commit = |version: &str| {
            let rules =
                "branches = { main = 'staging' }\ntags = { 'v*' = 'production' }".parse::<toml::Table>();
            let app = app(PROJECT, version)?.set("push", rules.map_err(std::io::Error::other)?)?;
            repository.commit(&app, version)
        };
        let first = commit("v1")?;
        gitea.host(PROJECT, &repository)?;
        let webhook_secret = gitea.connect(cluster, PROJECT)?;
        await_deployed(cluster, PROJECT, "branch main", &first)?;

        // Both tags must arrive in one poll.
        repository.git(&["tag", "v3.9.0", &commit("v9")?])?;
        let newest = commit("v10")?;
        repository.git(&["tag", "-am", "Ten", "v3.10.0"])?;
        repository.git(&["push", "-q", "--atomic", "--tags", "forge"])?;
        await_deployed(cluster, PROJECT, "tag v3.10.0", &newest)?;

        repository.git(&["push", "-q", "forge", &format!("{first}:refs/tags/v0.5")])?;
        let outcome = cluster.await_outcome(PROJECT, "tag v0.5", &first)?;
        check!(outcome["deployment"].as_u64().is_none(), "{outcome}");

        gitea.edit(PROJECT, &json!({ "name": "relabelled" }))?;
        let (url, token_path) = (gitea.url("relabelled.git"), gitea.token_path());
        let flags = ["--forge", "gitea", "--allow-private", "--token-file", &token_path, "-p", PROJECT];
        let response = cluster.cli().json(&[&["repositories", "connect", &url][..], &flags].concat())?;
        check_eq!(json_str(&response, "webhook_secret"), webhook_secret, "the secret after reconnecting");
        repository.git(&["remote", "set-url", "forge", &gitea.push_url(OWNER, OWNER, "relabelled")])?;
        repository.git(&["push", "-q", "forge", "main"])?;
        await_deployed(cluster, PROJECT, "branch main", &newest)?;

        let listing = cluster.cli().json(&["deployments", "list", "-p", PROJECT, "-e", "production"])?;
        let tags = json_list(&listing, "deployments").iter().map(|d| json_str(&d["commit"], "reference"));
        check_eq!(tags.collect::<Vec<_>>(), ["v3.10.0"], "{listing}");
        check_eq!(production_version(cluster, PROJECT)?, "v10", "the version in production");
        cluster.cli().text(&["repositories", "rm", "-p", PROJECT]).map(drop)
    })
}
