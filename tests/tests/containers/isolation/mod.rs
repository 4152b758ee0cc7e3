//! Tests that a project's Docker resources are inaccessible to other projects and to the project's own
//! previews.

mod backups;
mod builds;
mod images;
mod table;
mod volumes;

use std::process::Command;

use http::Method;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq, paths};

/// Starts a single-node cluster, so that all projects share one engine.
fn single_node_cluster() -> Result<Cluster> {
    Cluster::start_n_with_binary(Backend::Docker, 1, &paths::temps_binary()?)
}

/// Returns an application with one instance that serves `file` at `/file`.
fn app(project: &str, version: &str, file: &str) -> Result<App> {
    let app = App::named(project, version)?.set("processes.web.instances", 1)?;
    app.set("processes.web.command", "/hello")?.env("FILE", file)
}

/// Returns a CLI whose token may deploy only these projects.
fn deployer_cli(cluster: &Cluster, projects: &[&str]) -> Result<Cli> {
    cluster.cli_with_role("deployer", projects)
}

/// Deploys a directory as the preview of a branch.
fn deploy_preview(cli: &Cli, project: &str, directory: &str, branch: &str) -> Result {
    for args in
        [&["init", "-q", "-b", branch][..], &["add", "temps.toml"], &["commit", "-q", "-m", "Add a page"]]
    {
        let author = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];
        let output =
            Command::new("git").args(author).args(args).current_dir(directory).output().context("git")?;
        check!(output.status.success(), "{args:?}: {}", String::from_utf8_lossy(&output.stderr));
    }
    cli.text(&["deploy", project, directory, "--preview", "-y"]).map(drop)
}

/// Returns the file that the application at `host` serves, or an empty string if it has none.
fn read_file(cluster: &Cluster, host: &str) -> Result<String> {
    let page =
        HttpClient::connect(cluster.nodes[0].config.edge_addr, &format!("{host}.localhost"))?.get("/file")?;
    check!(!page.version().is_empty(), "{host} is not running: {}", page.text());
    Ok(if page.status == 200 { page.text() } else { String::new() })
}

fn append_to_file(cluster: &Cluster, host: &str, text: &str) -> Result {
    let mut client = HttpClient::connect(cluster.nodes[0].config.edge_addr, &format!("{host}.localhost"))?;
    check_eq!(client.send(Method::POST, "/file", &[], text)?.status, 200, "status of the write to {host}");
    Ok(())
}
