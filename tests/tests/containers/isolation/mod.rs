//! What a project owns in the engine is out of reach for other projects and for its own previews.

pub(crate) mod builds;
pub(crate) mod images;
pub(crate) mod table;
pub(crate) mod volumes;

use std::process::Command;

use http::Method;
use temps_tests::app::App;
use temps_tests::browser::Browser;
use temps_tests::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::ground::Ground;
use temps_tests::trouble::{Context, Result};
use temps_tests::{check, check_eq, paths};

/// A cluster of one node, so that everything meets in one engine.
fn one_node() -> Result<Cluster> {
    Cluster::start_of(Ground::Docker, 1, &paths::temps()?)
}

/// One instance that serves a file at `/file`.
fn app(project: &str, version: &str, file: &str) -> Result<App> {
    let app = App::named(project, version)?.set("processes.web.instances", 1)?;
    app.set("processes.web.command", "/hello")?.env("FILE", file)
}

/// The command line with a token that may deploy these projects and no others.
fn deployer(cluster: &Cluster, projects: &[&str]) -> Result<Cli> {
    cluster.cli_of("deployer", projects)
}

/// Deploys a directory as the preview of a branch.
fn preview(cli: &Cli, project: &str, directory: &str, branch: &str) -> Result {
    for words in
        [&["init", "-q", "-b", branch][..], &["add", "temps.toml"], &["commit", "-q", "-m", "Add a page"]]
    {
        let author = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"];
        let ran =
            Command::new("git").args(author).args(words).current_dir(directory).output().context("git")?;
        check!(ran.status.success(), "{words:?}: {}", String::from_utf8_lossy(&ran.stderr));
    }
    cli.text(&["deploy", project, directory, "--preview", "-y"]).map(drop)
}

/// The file that the application at a host serves; empty if it has none.
fn read(cluster: &Cluster, host: &str) -> Result<String> {
    let page = Browser::open(cluster.nodes[0].shape.edge, &format!("{host}.localhost"))?.get("/file")?;
    check!(!page.version().is_empty(), "{host} does not run: {}", page.text());
    Ok(if page.status == 200 { page.text() } else { String::new() })
}

fn append(cluster: &Cluster, host: &str, text: &str) -> Result {
    let mut browser = Browser::open(cluster.nodes[0].shape.edge, &format!("{host}.localhost"))?;
    check_eq!(browser.ask(Method::POST, "/file", &[], text)?.status, 200, "writing at {host}");
    Ok(())
}
