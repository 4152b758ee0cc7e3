//! Isolation of pushes, branches and project tokens. `tests/containers/isolation` tests every actor against
//! every resource, and has the cases that need a container engine.

mod branches;
mod projects;
mod pushes;

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::http_client;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;

/// How long a step may take on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);

fn app(project: &str, version: &str) -> Result<App> {
    App::named(project, version)?.set("processes.web.instances", 1)
}

/// Creates a repository that pushes to the first node with a token scoped to `project`.
fn scoped_repository(cluster: &Cluster, project: &str) -> Result<Repository> {
    let mut repository = Repository::init(cluster, project)?;
    repository.use_token(&cluster.cli_with_role("deployer", &[project])?.token);
    Ok(repository)
}

/// Returns the version served at `host` and `path`, or an empty string if no application responds.
fn served_version(cluster: &Cluster, host: &str, path: &str) -> Result<String> {
    Ok(http_client::get(cluster.nodes[0].config.edge_addr, &format!("{host}.localhost"), path)?
        .version()
        .to_owned())
}

/// Returns the environment of each of the project's deployments, newest first.
fn deployed_environments(cluster: &Cluster, project: &str) -> Result<Vec<String>> {
    let listing = cluster.cli().json(&["deployments", "list", "-p", project])?;
    Ok(json_list(&listing, "deployments")
        .iter()
        .map(|deployment| json_str(deployment, "environment"))
        .collect())
}
