//! What a push, a branch or a project token cannot reach, case by case. `tests/containers/isolation` has the table of all actors
//! and resources, and what needs an engine.

pub(crate) mod branches;
pub(crate) mod projects;
pub(crate) mod pushes;

use std::time::Duration;

use temps_tests::app::App;
use temps_tests::browser;
use temps_tests::cluster::Cluster;
use temps_tests::deployment::{list, text};
use temps_tests::repository::Repository;
use temps_tests::trouble::Result;

/// How long a step may take on a busy machine.
const SOON: Duration = Duration::from_secs(60);

fn app(project: &str, version: &str) -> Result<App> {
    App::named(project, version)?.set("processes.web.instances", 1)
}

/// A repository that pushes to the first node, with a token for this project alone.
fn repository(cluster: &Cluster, project: &str) -> Result<Repository> {
    let mut repository = Repository::of(cluster, project)?;
    repository.use_token(&cluster.cli_of("deployer", &[project])?.token);
    Ok(repository)
}

/// The version that answers at a host and path; empty if no application does.
fn version(cluster: &Cluster, host: &str, path: &str) -> Result<String> {
    Ok(browser::get(cluster.nodes[0].shape.edge, &format!("{host}.localhost"), path)?.version().to_owned())
}

/// The environments of a project's deployments, the newest first.
fn deployed_to(cluster: &Cluster, project: &str) -> Result<Vec<String>> {
    let listed = cluster.cli().json(&["deployments", "list", "-p", project])?;
    Ok(list(&listed, "deployments").iter().map(|one| text(one, "environment")).collect())
}
