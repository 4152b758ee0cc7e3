//! Environments that version 0.7.0 created get today's defaults with an upgrade.

use std::fs;
use std::path::Path;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::Method;
use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::clients::repository::Repository;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::cluster::{Cluster, DEPLOY_TIMEOUT};
use temps_tests::error::Result;
use temps_tests::services::gitea::Gitea;
use temps_tests::{check, check_eq, paths, wait};

#[test]
#[ignore = "needs released programs"]
fn old_environment_gets_the_defaults_and_its_live_release_stays() -> Result {
    let mut cluster = start_0_7(Backend::Processes)?;
    let cli = current_cli(&cluster)?;
    cluster.deploy_ok(&protected_app("old", "v1")?)?;
    // Version 0.17 marks the environment as one that keeps its defaults.
    let previous = Cli { binary: paths::released_binary((0, 17))?, ..cluster.cli() };
    upgrade_node(&mut cluster, &previous.binary)?;
    previous.text(&["cluster", "upgrade", "-y"])?;
    let set_empty_secret = ["secrets", "set", "EMPTY", "--file", "/dev/null", "-p", "old"];
    previous.text(&set_empty_secret)?;

    upgrade_node(&mut cluster, &cli.binary)?;
    for client in [&cli, &previous] {
        let output = client.run(&set_empty_secret)?;
        check!(output.code == 2 && output.stderr.contains("--allow-empty"), "{output:#?}");
    }
    cli.text(&["cluster", "upgrade", "-y"])?;
    check_routes(&cluster, "old", (true, "/login"))?;

    let output = cli.run(&["deploy", &cluster.write_app(&protected_app("old", "v2")?)?, "-y"])?;
    check!(output.code == 0 && output.stderr.contains("buffer_uploads"), "{output:#?}");
    check_routes(&cluster, "old", (false, "/api/login"))?;

    let app = protected_app("old", "v3")?.set("routes.pass_authorization", true)?;
    cli.text(&["deploy", &cluster.write_app(&app.set("routes.rewrite_redirects", false)?)?, "-y"])?;
    check_routes(&cluster, "old", (true, "/login"))?;
    cluster.close()
}

#[test]
#[ignore = "needs released programs and Gitea"]
fn old_environment_refuses_a_missing_submodule() -> Result {
    let mut cluster = start_0_7(Backend::Processes)?;
    let (cli, gitea) = (current_cli(&cluster)?, Gitea::start(&cluster)?);
    let repository = Repository::init(&cluster, "shop")?;
    fs::create_dir(repository.directory.join("notes"))?;
    let modules = "[submodule \"notes\"]\npath = notes\nurl = ../absent\n";
    fs::write(repository.directory.join(".gitmodules"), modules)?;
    repository.git(&["update-index", "--add", "--cacheinfo", &format!("160000,{},notes", "a".repeat(40))])?;
    let commit = repository.commit(&app("shop", "v1")?, "Begin")?;
    gitea.host("shop", &repository)?;
    gitea.connect(&cluster, "shop")?;
    check_eq!(await_result(&cluster, &commit)?, "succeeded", "on 0.7.0");

    upgrade_node(&mut cluster, &cli.binary)?;
    let push = |app: App| {
        let commit = repository.commit(&app, "Change")?;
        repository.git(&["push", "-q", "forge", "main"])?;
        await_result(&cluster, &commit)
    };
    let reason = push(app("shop", "v2")?)?;
    check!(reason.contains("cannot fetch the submodule notes"), "{reason}");
    cli.text(&["cluster", "upgrade", "-y"])?;
    check_eq!(push(app("shop", "v3")?.set("push.allow_missing_files", true)?)?, "succeeded", "if allowed");
    drop(gitea);
    cluster.close()
}

/// Starts one node of version 0.7.0. The cluster's own client has that version too.
fn start_0_7(backend: Backend) -> Result<Cluster> {
    Cluster::start_n_with_binary(backend, 1, &paths::released_binary((0, 7))?)
}

fn current_cli(cluster: &Cluster) -> Result<Cli> {
    Ok(Cli { binary: paths::temps_binary()?, ..cluster.cli() })
}

fn upgrade_node(cluster: &mut Cluster, binary: &Path) -> Result {
    let (major, minor) = paths::version_of(binary)?;
    cluster.nodes[0].kill()?;
    cluster.nodes[0].use_binary(binary);
    cluster.nodes[0].restart()?;
    wait::until("the node to report its new version", DEPLOY_TIMEOUT, || {
        let listing = cluster.cli().json(&["nodes", "list"]).unwrap_or_default();
        json_str(&listing["nodes"][0], "version").starts_with(&format!("{major}.{minor}."))
    })
}

fn app(project: &str, version: &str) -> Result<App> {
    App::named(project, version)?.set("processes.web.instances", 1)
}

/// Returns an application below `/api` with a password. Its health page has the header `Location: /login`.
fn protected_app(project: &str, version: &str) -> Result<App> {
    app(project, version)?
        .env("LOGIN", "ann:secret")?
        .env("LOCATION", "/login")?
        .set("routes.domains", vec![format!("{project}.test")])?
        .set("routes.basic_auth", "LOGIN")?
        .set("routes.path_prefix", "/api")?
        .set("routes.strip_prefix", true)
}

/// Checks whether the application gets the password, and which `Location` a visitor gets.
fn check_routes(cluster: &Cluster, project: &str, expected: (bool, &str)) -> Result {
    let login = format!("Basic {}", STANDARD.encode("ann:secret"));
    let mut client = HttpClient::connect(cluster.nodes[0].config.edge_addr, &format!("{project}.test"))?;
    let mut get = |path: &str| client.send(Method::GET, path, &[("authorization", &login)], "");
    let (headers, health) = (get("/api/headers")?.text(), get("/api/up")?);
    check_eq!((headers.contains(&login), health.header("location")), expected, "{project}: {headers}");
    Ok(())
}

/// Returns the final phase of the commit's deployment, or why the commit was not deployed.
fn await_result(cluster: &Cluster, commit: &str) -> Result<String> {
    let outcome = cluster.await_outcome("shop", "branch main", commit)?;
    match outcome["deployment"].as_u64() {
        Some(number) => Ok(cluster.await_finished(number, DEPLOY_TIMEOUT)?.phase),
        None => Ok(json_str(&outcome, "not_deployed")),
    }
}
