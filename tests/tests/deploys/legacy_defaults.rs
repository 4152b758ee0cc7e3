//! Environments that version 0.7.0 created keep their behaviour after an upgrade.

use std::fs;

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
fn legacy_defaults_keep_routes_and_empty_secrets() -> Result {
    let mut cluster = start_0_7(Backend::Processes)?;
    let cli = current_cli(&cluster)?;
    let set_empty_secret = |project: &str, code: i32| -> Result {
        let output = cli.run(&["secrets", "set", "EMPTY", "--file", "/dev/null", "-p", project])?;
        check!(output.code == code && output.stderr.contains("--allow-empty"), "{output:#?}");
        Ok(())
    };
    let deploy = |cluster: &Cluster, app: &App, flag: &str, warnings: usize| -> Result {
        let output = cli.run(&["deploy", &cluster.write_app(app)?, flag])?;
        check!(output.code == 0 && count_warnings(&output.stderr) == warnings, "{output:#?}");
        Ok(())
    };
    cluster.deploy_ok(&protected_app("old", "v1")?)?;
    check_routes(&cluster, "old", (true, "/login"))?;
    set_empty_secret("old", 0)?;

    upgrade_node(&mut cluster)?;
    set_empty_secret("old", 0)?;
    deploy(&cluster, &protected_app("old", "v2")?, "-y", 2)?;

    cli.text(&["cluster", "upgrade", "-y"])?;
    set_empty_secret("old", 0)?;
    for flag in ["--dry-run", "-y"] {
        deploy(&cluster, &protected_app("old", "v3")?, flag, 2)?;
        deploy(&cluster, &protected_app("new", "v1")?, flag, 0)?;
    }
    check_routes(&cluster, "old", (true, "/login"))?;
    check_routes(&cluster, "new", (false, "/api/login"))?;
    set_empty_secret("new", 2)?;

    let repository = Repository::init(&cluster, "old")?;
    repository.commit(&protected_app("old", "v4")?, "Begin")?;
    let output = repository.git(&["push", "temps", "main"])?;
    check_eq!(count_warnings(&output), 2, "{output}");
    check_routes(&cluster, "old", (true, "/login"))?;

    let app = protected_app("old", "v5")?.set("routes.pass_authorization", false)?;
    deploy(&cluster, &app.set("routes.rewrite_redirects", true)?, "-y", 0)?;
    check_routes(&cluster, "old", (false, "/api/login"))?;

    let output = cli.run(&["deployments", "rollback", "-p", "old", "-y"])?;
    check!(output.code == 0 && count_warnings(&output.stderr) == 2, "{output:#?}");
    check_routes(&cluster, "old", (true, "/login"))?;
    cluster.close()
}

#[test]
#[ignore = "needs released programs and Gitea"]
fn legacy_defaults_deploy_without_a_missing_submodule() -> Result {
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

    upgrade_node(&mut cluster)?;
    let push = |app: App| {
        let commit = repository.commit(&app, "Change")?;
        repository.git(&["push", "-q", "forge", "main"])?;
        await_result(&cluster, &commit)
    };
    let await_warnings = |count: usize| {
        wait::until(&format!("{count} warnings about the repository"), DEPLOY_TIMEOUT, || {
            cli.text(&["repositories", "list"]).is_ok_and(|text| count_warnings(&text) == count)
        })
    };
    check_eq!(push(app("shop", "v2")?)?, "succeeded", "in the old log format");
    cli.text(&["cluster", "upgrade", "-y"])?;
    check_eq!(push(app("shop", "v3")?)?, "succeeded", "in the new log format");
    await_warnings(1)?;

    for refused_app in [
        app("shop", "v4")?.set("push.allow_missing_files", false)?,
        app("shop", "v4")?.set("push.branches.main", "staging")?,
    ] {
        let reason = push(refused_app)?;
        check!(reason.contains("cannot fetch the submodule notes"), "{reason}");
    }
    check_eq!(push(app("shop", "v5")?.set("push.allow_missing_files", true)?)?, "succeeded", "if allowed");
    await_warnings(0)?;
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

fn upgrade_node(cluster: &mut Cluster) -> Result {
    cluster.nodes[0].kill()?;
    cluster.nodes[0].use_binary(&paths::temps_binary()?);
    cluster.nodes[0].restart()?;
    wait::until("the node to report its new version", DEPLOY_TIMEOUT, || {
        let listing = cluster.cli().json(&["nodes", "list"]).unwrap_or_default();
        listing["nodes"][0]["version"].as_str().is_some_and(|version| version != "0.7.0")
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

fn count_warnings(output: &str) -> usize {
    output.matches("as in temps 0.7").count()
}

/// Returns the final phase of the commit's deployment, or why the commit was not deployed.
fn await_result(cluster: &Cluster, commit: &str) -> Result<String> {
    let outcome = cluster.await_outcome("shop", "branch main", commit)?;
    match outcome["deployment"].as_u64() {
        Some(number) => Ok(cluster.await_finished(number, DEPLOY_TIMEOUT)?.phase),
        None => Ok(json_str(&outcome, "not_deployed")),
    }
}
