//! Clients and clusters of different versions.

use std::fs;
use std::path::Path;

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_str;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq, paths};

#[test]
#[ignore = "needs released programs"]
fn client_of_0_17_works_with_this_cluster() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        deploys_and_reports(cluster, &Cli { binary: paths::released_binary((0, 17))?, ..cluster.cli() })
    })
}

/// The client refuses what the cluster would ignore, also with a token that is limited to a project.
#[test]
#[ignore = "needs released programs"]
fn client_works_with_a_cluster_of_0_17() -> Result {
    let cluster = Cluster::start_n_with_binary(Backend::Processes, 1, &paths::released_binary((0, 17))?)?;
    let cli = Cli { binary: paths::temps_binary()?, ..cluster.cli() };
    deploys_and_reports(&cluster, &cli)?;
    let token = cli.json(&["tokens", "create", "ci", "--role", "deployer", "--project", "hello"])?;
    let limited_cli = Cli { token: json_str(&token, "token"), ..cli };
    let private_app = cluster.write_app(&App::quick("v2")?.set("routes.public", false)?)?;
    let output = limited_cli.run(&["deploy", &private_app, "-y"])?;
    check!(output.code == 6 && output.stderr.contains("upgrade them first"), "{output:#?}");
    cluster.close()
}

/// The application has a database elsewhere, and no `DATABASE_URL`.
#[test]
fn init_then_deploy_works_with_a_database_of_ones_own() -> Result {
    let cluster = Cluster::start_n_with_binary(Backend::Processes, 1, &paths::temps_binary()?)?;
    let cli = cluster.cli();
    let directory = cluster.write_app(&App::quick("v1")?)?;
    let path = |name: &str| Path::new(&directory).join(name);
    let file: toml::Table = fs::read_to_string(path("temps.toml"))?.parse().context("temps.toml")?;
    let command = file["processes"]["web"]["command"].as_str().unwrap_or_default();
    fs::remove_file(path("temps.toml"))?;
    fs::write(path("requirements.txt"), "psycopg2")?;
    fs::write(
        path("settings.py"),
        "connect(host=os.environ['DB_HOST'], password=os.getenv('DB_PASSWORD'))\nurl = os.getenv('APP_URL', 'http://localhost')",
    )?;
    cli.text(&["projects", "create", "hello"])?;
    cli.text(&["env", "set", "-p", "hello", "DB_HOST=db.example.com"])?;
    let output =
        cli.run(&["init", &directory, "-p", "hello", "--builder", "bundle", "--command", command])?;
    check!(output.code == 0 && output.stderr.contains("DB_PASSWORD"), "{output:#?}");
    cli.text(&["deploy", &directory, "-y", "--until-live"])?;
    let edge = cluster.nodes[0].config.edge_addr;
    check_eq!(
        temps_tests::clients::http_client::get(edge, "hello.localhost", "/")?.status,
        200,
        "the status"
    );
    cluster.close()
}

fn deploys_and_reports(cluster: &Cluster, cli: &Cli) -> Result {
    cli.text(&["deploy", &cluster.write_app(&App::quick("v1")?)?, "-y"])?;
    let edge = cluster.nodes[0].config.edge_addr;
    check_eq!(
        temps_tests::clients::http_client::get(edge, "hello.localhost", "/")?.version(),
        "v1",
        "the release"
    );
    for args in [&["status"][..], &["deployments", "list"], &["nodes", "list"], &["logs", "-p", "hello"]] {
        cli.text(args)?;
    }
    Ok(())
}
