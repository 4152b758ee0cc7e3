//! Volumes.

use std::collections::HashMap;
use std::fs;
use std::path::PathBuf;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::ground::Ground;
use temps_tests::trouble::{Result, Trouble};
use temps_tests::{check, check_eq, paths, wait};

use super::{app, append, deployer, preview, read};

const LIMIT: Duration = Duration::from_secs(30);

fn stored(project: &str, version: &str) -> Result<App> {
    app(project, version, "/data/lines")?.set("volumes.data", "/data")
}

/// Project `mall-db` in `production`, and project `mall` in the preview `db-production`.
pub(crate) fn similar_names(cluster: &mut Cluster) -> Result {
    let here = |app: App| app.set("placement.require.number", "1");
    cluster.deploy_well(&here(stored("mall-db", "v1")?)?)?;
    append(cluster, "mall-db", "orders")?;
    let directory = cluster.write(&here(stored("mall", "v1")?)?.set("preview.public", true)?)?;
    preview(&deployer(cluster, &["mall"])?, "mall", &directory, "db/production")?;
    check_eq!(read(cluster, "db-production-mall")?, "", "what the preview reads");
    append(cluster, "db-production-mall", "forged")?;
    check_eq!(read(cluster, "mall-db")?, "orders", "what the other project reads");
    Ok(())
}

/// The removal names the volume and its node, and the next project of that name starts empty.
pub(crate) fn removed_project(cluster: &mut Cluster) -> Result {
    let app = stored("again", "v1")?.set("placement.require.number", "2")?;
    cluster.deploy_well(&app)?;
    append(cluster, "again", "old data")?;
    let said = cluster.cli_at(&[0]).text(&["projects", "rm", "again", "-y"])?;
    let left = cluster.engine(1)?.volumes()?.into_iter().find(|name| name.contains("-again"));
    let left = left.ok_or_else(|| Trouble::new("the volume was deleted"))?;
    cluster.deploy_well(&app)?;
    check_eq!(read(cluster, "again")?, "", "what the new project reads");
    check!(said.contains(&format!("{left} on n2")), "{said}");
    Ok(())
}

/// Creates a volume with the name and labels that versions before 0.8 gave it.
fn legacy(
    cluster: &Cluster,
    (project, environment): (&str, &str),
    more: &[(&str, &str)],
    lines: &str,
) -> Result<String> {
    let containers = cluster.containers_of("old-db")?;
    let id = containers.first().ok_or_else(|| Trouble::new("nothing runs"))?.container.label("cluster");
    let name = format!("temps-{id}-{project}-{environment}-data");
    let labels = [("cluster", id), ("project", project), ("environment", environment)];
    let labels =
        labels.iter().chain(more).map(|(name, value)| (format!("dev.temps.{name}"), (*value).to_owned()));
    let directory = cluster.engine(0)?.create_volume(&name, labels.collect::<HashMap<_, _>>())?;
    fs::write(directory.join("lines"), lines)?;
    Ok(name)
}

/// Starts from each program in `TEMPS_RELEASED`, or else from the volumes that they would have left.
pub(crate) fn upgraded(_: &mut Cluster) -> Result {
    match paths::released() {
        Ok(programs) => programs.into_iter().try_for_each(|program| upgrade(Some(program))),
        Err(_) => upgrade(None),
    }
}

fn upgrade(released: Option<PathBuf>) -> Result {
    let new = paths::temps()?;
    let mut cluster = Cluster::start_of(Ground::Docker, 1, released.as_ref().unwrap_or(&new))?;
    let deploy = |cluster: &Cluster, cli: &Cli, app: App, environment: &str| {
        cli.text(&["deploy", "-p", app.project(), "-e", environment, &cluster.write(&app)?, "-y"])
    };
    if released.is_some() {
        deploy(&cluster, &cluster.cli(), stored("old-db", "v1")?, "production")?;
        append(&cluster, "old-db", "orders")?;
        deploy(&cluster, &cluster.cli(), stored("old", "v1")?, "db-production")?;
    } else {
        cluster.deploy_well(&app("old-db", "v1", "/build")?)?;
        legacy(&cluster, ("old-db", "production"), &[], "orders")?;
    }
    let cli = Cli { binary: new.clone(), ..cluster.cli() };

    // Left by a removed project, and by a removed preview.
    cluster.nodes[0].kill()?;
    legacy(&cluster, ("gone-x", "production"), &[], "old data")?;
    let stale = legacy(&cluster, ("old", "branch"), &[("preview", "1")], "")?;
    cluster.nodes[0].use_program(&new);
    cluster.heal()?;
    let has = |cluster: &Cluster, name: &String| cluster.engine(0)?.volumes().map(|all| all.contains(name));
    wait::until("the volume of a removed preview to go", LIMIT, || {
        has(&cluster, &stale).is_ok_and(|has| !has)
    })?;

    deploy(&cluster, &cli, stored("old", "v2")?, "db-production")?;
    check_eq!(read(&cluster, "old-db-production")?, "", "what the environment with the similar name reads");
    deploy(&cluster, &cli, stored("old-db", "v2")?, "production")?;
    check_eq!(read(&cluster, "old-db")?, "orders", "what the owner reads");
    deploy(&cluster, &cli, stored("gone-x", "v1")?, "production")?;
    check_eq!(read(&cluster, "gone-x")?, "", "what a new project with a removed one's name reads");

    // A removed preview of project `new` created the volume in which `new-db` has its data.
    deploy(&cluster, &cli, stored("new-db", "v1")?, "production")?;
    cluster.nodes[0].kill()?;
    let shared = legacy(&cluster, ("new", "db-production"), &[("preview", "1")], "orders")?;
    let stale = legacy(&cluster, ("old", "other"), &[("preview", "1")], "")?;
    cluster.heal()?;
    wait::until("the volume of a removed preview to go", LIMIT, || {
        has(&cluster, &stale).is_ok_and(|has| !has)
    })?;

    let said = cli.text(&["projects", "rm", "old-db", "-y"])?;
    check!(said.contains("-old-db-production-data on n1"), "{said}");
    deploy(&cluster, &cli, stored("old-db", "v3")?, "production")?;
    check_eq!(read(&cluster, "old-db")?, "", "what the owner's successor reads");
    check!(has(&cluster, &shared)?, "the data of another project went with a preview");
    cluster.close()
}
