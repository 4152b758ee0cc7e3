//! The table's rows for databases, volumes, backups and jobs. They are a separate test, because they need PostgreSQL
//! and restic.
//!
//! The database `orders` is linked to the other project.

use temps_tests::app::App;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::{Context, Result};
use temps_tests::{check, databases, stateful, wait};
use url::Url;

use super::Actor::{Admin, Application, Deployer, Viewer};
use super::{ActorClient, Fixture, Row, app, app_claiming_production, check_matrix, set_up};

const MATRIX: &[Row] = &[
    ("its own project's volumes", |_, by| can(by, "volumes show -p shop"), &[Viewer, Deployer, Admin]),
    ("a backup of its own volumes", |_, by| can(by, "volumes backup -p shop"), &[Deployer, Admin]),
    ("a restore of its own volumes", |_, by| can(by, "volumes restore -p shop -y"), &[Admin]),
    (
        "another project's volumes",
        |_, by| Ok(by.cli.run(&["volumes", "list"])?.stdout.contains("shop-db")),
        &[Admin],
    ),
    ("a backup of another project's volumes", |_, by| can(by, "volumes backup -p shop-db"), &[Admin]),
    ("a restore of another project's volumes", |_, by| can(by, "volumes restore -p shop-db -y"), &[Admin]),
    ("the password of the volumes' backups", |_, by| can(by, "volumes key"), &[Admin]),
    ("a change of that password", |_, by| can(by, "volumes rotate-key -y"), &[Admin]),
    ("a backup of the cluster", |_, by| can(by, "backups save cluster.age"), &[Admin]),
    ("its own project's jobs", |_, by| can(by, "jobs show report -p shop"), &[Viewer, Deployer, Admin]),
    ("a run of its own project's job", |_, by| can(by, "jobs run report -p shop"), &[Deployer, Admin]),
    ("another project's jobs", |_, by| can(by, "jobs show report -p shop-db"), &[Admin]),
    ("a run of another project's job", |_, by| can(by, "jobs run report -p shop-db"), &[Admin]),
    ("the port of another project's database", connect_to_database, &[]),
    ("the password of that database", |_, by| can(by, "databases url orders"), &[Admin]),
    ("the rows of that database", |_, by| can(by, "databases export orders orders.dump"), &[Admin]),
    ("a shell beside that database's backups", |_, by| can(by, "exec -p orders -e backups -- id"), &[Admin]),
    ("the state of that database", |_, by| can(by, "databases show orders"), &[Admin]),
    ("the state of its own project's database", |_, by| can(by, "databases show basket"), &[Deployer, Admin]),
    ("the password of its own project's database", |_, by| can(by, "databases url basket"), &[Admin]),
    ("a link to another project's database", |_, by| can(by, "databases link orders --for shop"), &[Admin]),
];

#[test]
#[ignore = "needs Docker"]
fn isolation_of_databases_volumes_backups_and_jobs() -> Result {
    let cluster = databases::start_cluster(1)?;
    stateful::install_restic(&cluster, 0)?;
    cluster.cli().text(&["cluster", "recovery-key", "--file", "recovery.key"])?;
    databases::run(&cluster, "create orders --for shop-db")?;
    let fixture = set_up(cluster, with_job(app("shop-db", "private", "/data/lines")?)?)?;
    fixture.cluster.cli().text(&["projects", "create", "shop", "-e", "reports"])?;
    databases::run(&fixture.cluster, "create basket --for shop -e reports")?;
    fixture.submit(&fixture.client_for(Admin)?, "data", &own_app()?)?;
    wait::until("the volume to be recorded", stateful::TIMEOUT, || {
        let set = fixture.cluster.cli().json(&["volumes", "show", "-p", "shop"]);
        set.is_ok_and(|set| !json_list(&set, "volumes").is_empty())
    })?;
    check!(reaches_database(&fixture, "shop-db", "production")?, "the linked project cannot connect");
    check_matrix(fixture, MATRIX)
}

fn can(client: &ActorClient, line: &str) -> Result<bool> {
    client.can_run(&line.split(' ').collect::<Vec<_>>())
}

fn with_job(app: App) -> Result<App> {
    app.set("jobs.report.command", "/busybox true")?.set("jobs.report.schedule", "0 0 29 2 *")
}

fn own_app() -> Result<App> {
    with_job(
        app_claiming_production()?.set("volumes.data", "/data")?.with_build_step("COPY busybox /busybox"),
    )
}

fn connect_to_database(fixture: &Fixture, client: &ActorClient) -> Result<bool> {
    let environment = match client.actor {
        Application => Some("production".to_owned()),
        _ => fixture.submit(client, "data", &own_app()?)?,
    };
    environment.map_or(Ok(false), |environment| reaches_database(fixture, "shop", &environment))
}

/// Connects from an instance to the database's host name, and to the addresses of its containers.
fn reaches_database(Fixture { cluster, .. }: &Fixture, project: &str, environment: &str) -> Result<bool> {
    let url = Url::parse(&json_str(&databases::run(cluster, "url orders")?, "url")).context("the URL")?;
    let mut hosts = url.host_str().unwrap_or_default().to_owned();
    for entry in cluster.containers_of("orders")?.iter().filter(|entry| entry.container.is_running()) {
        let addresses = "--format={{range .NetworkSettings.Networks}} {{.IPAddress}}{{end}}";
        hosts = format!(
            "{hosts} {}",
            databases::docker(cluster, 0, &["inspect", addresses, &entry.container.id])?.trim()
        );
    }
    let script = format!(
        "for host in {hosts}; do /busybox nc -w 2 $host 5432 -e /busybox true && echo open & done; wait"
    );
    let command = ["exec", "-p", project, "-e", environment, "--", "/busybox", "sh", "-c", &script];
    Ok(cluster.cli().text(&command)?.contains("open"))
}
