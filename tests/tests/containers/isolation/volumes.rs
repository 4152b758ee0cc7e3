//! Tests the isolation of volumes.

use std::collections::HashMap;
use std::fs;
use std::path::{Path, PathBuf};
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::{check, check_eq, paths, stateful, wait};

use super::{app, append_to_file, deploy_preview, deployer_cli, read_file};

const TIMEOUT: Duration = Duration::from_secs(30);

fn app_with_volume(project: &str, version: &str) -> Result<App> {
    app(project, version, "/data/lines")?.set("volumes.data", "/data")
}

/// Project `mall-db` in `production` and project `mall` in the preview `db-production` do not share a volume.
#[test]
#[ignore = "needs Docker"]
fn isolation_of_volumes_with_similar_names() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let pin_to_n1 = |app: App| app.set("placement.require.number", "1");
        cluster.deploy_ok(&pin_to_n1(app_with_volume("mall-db", "v1")?)?)?;
        append_to_file(cluster, "mall-db", "orders")?;
        let directory =
            cluster.write_app(&pin_to_n1(app_with_volume("mall", "v1")?)?.set("preview.public", true)?)?;
        deploy_preview(&deployer_cli(cluster, &["mall"])?, "mall", &directory, "db/production")?;
        check_eq!(read_file(cluster, "db-production-mall")?, "", "the preview's data");
        append_to_file(cluster, "db-production-mall", "forged")?;
        check_eq!(read_file(cluster, "mall-db")?, "orders", "the other project's data");
        Ok(())
    })
}

/// Removing a project reports the volume that remains and the node it is on. A new project with the same name
/// starts with an empty volume.
#[test]
#[ignore = "needs Docker"]
fn isolation_of_volumes_from_a_removed_project() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = app_with_volume("again", "v1")?.set("placement.require.number", "2")?;
        cluster.deploy_ok(&app)?;
        append_to_file(cluster, "again", "old data")?;
        let output = cluster.cli_at(&[0]).text(&["projects", "rm", "again", "-y"])?;
        let remaining_volume = cluster.engine(1)?.volumes()?.into_iter().find(|name| name.contains("-again"));
        let remaining_volume = remaining_volume.ok_or_else(|| TestError::new("the volume was deleted"))?;
        cluster.deploy_ok(&app)?;
        check_eq!(read_file(cluster, "again")?, "", "the new project's data");
        check!(output.contains(&format!("{remaining_volume} on n2")), "{output}");
        Ok(())
    })
}

/// Creates a volume with the name and labels that versions before 0.8 gave it.
fn create_legacy_volume(
    cluster: &Cluster,
    (project, environment): (&str, &str),
    extra_labels: &[(&str, &str)],
    lines: &str,
) -> Result<String> {
    let containers = cluster.containers_of("old-db")?;
    let cluster_id = containers
        .first()
        .ok_or_else(|| TestError::new("no container is running"))?
        .container
        .label("cluster");
    let name = format!("temps-{cluster_id}-{project}-{environment}-data");
    let labels = [("cluster", cluster_id), ("project", project), ("environment", environment)];
    let labels = labels
        .iter()
        .chain(extra_labels)
        .map(|(name, value)| (format!("dev.temps.{name}"), (*value).to_owned()));
    let directory = cluster.engine(0)?.create_volume(&name, labels.collect::<HashMap<_, _>>())?;
    fs::write(directory.join("lines"), lines)?;
    Ok(name)
}

/// Volumes stay isolated after an upgrade from each binary in `TEMPS_RELEASED`. So do volumes in the legacy
/// format that the test creates itself.
#[test]
#[ignore = "needs Docker"]
fn isolation_of_volumes_of_an_earlier_release() -> Result {
    paths::released_binaries()?.into_iter().map(Some).chain([None]).try_for_each(upgrade_from)
}

fn upgrade_from(old_binary: Option<PathBuf>) -> Result {
    let new_binary = paths::temps_binary()?;
    let mut cluster =
        Cluster::start_n_with_binary(Backend::Docker, 1, old_binary.as_ref().unwrap_or(&new_binary))?;
    let deploy = |cluster: &Cluster, cli: &Cli, app: App, environment: &str| {
        cli.text(&["deploy", "-p", app.project(), "-e", environment, &cluster.write_app(&app)?, "-y"])
    };
    if old_binary.is_some() {
        deploy(&cluster, &cluster.cli(), app_with_volume("old-db", "v1")?, "production")?;
        append_to_file(&cluster, "old-db", "orders")?;
        deploy(&cluster, &cluster.cli(), app_with_volume("old", "v1")?, "db-production")?;
    } else {
        cluster.deploy_ok(&app("old-db", "v1", "/build")?)?;
        create_legacy_volume(&cluster, ("old-db", "production"), &[], "orders")?;
    }
    let cli = Cli { binary: new_binary.clone(), ..cluster.cli() };

    // Simulate volumes left by a removed project and by a removed preview.
    cluster.nodes[0].kill()?;
    create_legacy_volume(&cluster, ("gone-x", "production"), &[], "old data")?;
    let stale_volume = create_legacy_volume(&cluster, ("old", "branch"), &[("preview", "1")], "")?;
    cluster.nodes[0].use_binary(&new_binary);
    cluster.heal()?;
    let has_volume =
        |cluster: &Cluster, name: &String| cluster.engine(0)?.volumes().map(|volumes| volumes.contains(name));
    wait::until("the volume of a removed preview to be deleted", TIMEOUT, || {
        has_volume(&cluster, &stale_volume).is_ok_and(|exists| !exists)
    })?;

    deploy(&cluster, &cli, app_with_volume("old", "v2")?, "db-production")?;
    check_eq!(read_file(&cluster, "old-db-production")?, "", "data of the similarly named environment");
    deploy(&cluster, &cli, app_with_volume("old-db", "v2")?, "production")?;
    check_eq!(read_file(&cluster, "old-db")?, "orders", "the owner's data");
    deploy(&cluster, &cli, app_with_volume("gone-x", "v1")?, "production")?;
    check_eq!(
        read_file(&cluster, "gone-x")?,
        "",
        "data of a new project that reuses a removed project's name"
    );

    // Simulate a volume that belongs to a removed preview of project `new`, but holds the data of project
    // `new-db`.
    deploy(&cluster, &cli, app_with_volume("new-db", "v1")?, "production")?;
    cluster.nodes[0].kill()?;
    let shared_volume =
        create_legacy_volume(&cluster, ("new", "db-production"), &[("preview", "1")], "orders")?;
    let stale_volume = create_legacy_volume(&cluster, ("old", "other"), &[("preview", "1")], "")?;
    cluster.heal()?;
    wait::until("the volume of a removed preview to be deleted", TIMEOUT, || {
        has_volume(&cluster, &stale_volume).is_ok_and(|exists| !exists)
    })?;

    let output = cli.text(&["projects", "rm", "old-db", "-y"])?;
    let name_end = match &old_binary {
        Some(binary) if paths::version_of(binary)? >= (0, 8) => ".e1",
        _ => "-old-db-production-data",
    };
    check!(output.contains(&format!("{name_end} on n1")), "{output}");
    deploy(&cluster, &cli, app_with_volume("old-db", "v3")?, "production")?;
    check_eq!(read_file(&cluster, "old-db")?, "", "data of the recreated project");
    check!(has_volume(&cluster, &shared_volume)?, "another project's data was deleted with a preview");
    cluster.close()
}

/// A volume of each binary in `TEMPS_RELEASED` gets a record, a backup and a restore.
#[test]
#[ignore = "needs Docker"]
fn volumes_of_released_versions_are_adopted() -> Result {
    paths::released_binaries()?.iter().try_for_each(|binary| adopt_from(binary))
}

fn adopt_from(old_binary: &Path) -> Result {
    let mut cluster = Cluster::start_n_with_binary(Backend::Docker, 1, old_binary)?;
    let deploy = |cluster: &Cluster, cli: &Cli, version: &str| {
        cli.text(&["deploy", "-p", "old-db", &cluster.write_app(&app_with_volume("old-db", version)?)?, "-y"])
    };
    deploy(&cluster, &cluster.cli(), "v1")?;
    append_to_file(&cluster, "old-db", "orders")?;
    cluster.use_binary(&paths::temps_binary()?);
    let cli = cluster.cli();
    cluster.nodes[0].kill()?;
    cluster.nodes[0].use_binary(&cli.binary);
    cluster.heal()?;

    cluster.raise_log_format()?;
    wait::until("the volume to be adopted", TIMEOUT, || {
        cli.json(&["volumes", "show", "-p", "old-db"]).is_ok_and(|set| set["volumes"][0]["state"] == "in_use")
    })?;
    let set = cli.json(&["volumes", "show", "-p", "old-db"])?;
    check!(set["schedule"].is_string(), "the volume has no scheduled backups: {set}");
    stateful::install_restic(&cluster, 0)?;
    cli.text(&["volumes", "backup", "-p", "old-db"])?;

    deploy(&cluster, &cli, "v2")?;
    check_eq!(read_file(&cluster, "old-db")?, "orders", "the owner's data");
    append_to_file(&cluster, "old-db", "a mistake")?;
    cli.text(&["volumes", "restore", "-p", "old-db", "-y"])?;
    check_eq!(read_file(&cluster, "old-db")?, "orders", "the restored data");
    cluster.close()
}
