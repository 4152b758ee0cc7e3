//! What belongs to a project.

use temps_tests::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::trouble::Result;
use temps_tests::{check, check_eq};

use super::branches::connected;
use super::{app, repository, version};

/// A path of another project's host needs a deployer of both once, and no other path comes with it.
pub(crate) fn domain(cluster: &mut Cluster) -> Result {
    cluster.deploy_well(&app("bank", "bank")?)?;
    let deploy = |cli: &Cli, version: &str, prefix: &str| {
        let app = app("guest", version)?.set("routes.domains", vec!["bank.localhost"])?;
        cli.run(&["deploy", "guest", &cluster.write(&app.set("routes.path_prefix", prefix)?)?, "-y"])
    };
    let (guest, both) =
        (cluster.cli_of("deployer", &["guest"])?, cluster.cli_of("deployer", &["guest", "bank"])?);
    for (cli, name, prefix, code) in [
        (&guest, "v1", "/login", 6),
        (&both, "v2", "/shop", 0),
        (&guest, "v3", "/shop", 0),
        (&guest, "v4", "/login", 6),
    ] {
        let ran = deploy(cli, name, prefix)?;
        check_eq!(ran.code, code, "{name}: {ran:#?}");
    }
    check_eq!(version(cluster, "bank", "/login")?, "bank", "/login");
    check_eq!(version(cluster, "bank", "/shop")?, "v3", "/shop");
    Ok(())
}

pub(crate) fn retired(cluster: &mut Cluster) -> Result {
    cluster.set_secret("retire", "preview", "KEY", "CANARY-former")?;
    let repository = repository(cluster, "retire")?;
    repository.commit(&app("retire", "v1")?, "Begin")?;
    repository.git(&["push", "temps", "main:refs/heads/feature"])?;
    cluster.set_secret("retire", "preview", "KEY", "current")?;
    cluster.cli().text(&["secrets", "retire", "KEY", "-p", "retire", "-e", "preview"])?;
    let variables = cluster.cli().text(&["run", "-p", "retire", "-e", "feature", "--", "env"])?;
    check!(variables.contains("KEY=current") && !variables.contains("CANARY"), "{variables}");
    Ok(())
}

/// The repository and its channel go with their project. What only refers to its name stays, and is listed.
pub(crate) fn removed(cluster: &mut Cluster) -> Result {
    let (_forge, _repository) = connected(cluster, "gone")?;
    let channels = || cluster.cli().text(&["notifications", "list"]);
    check!(channels()?.contains("repository of gone"), "{}", channels()?);
    cluster.cli().text(&["tokens", "create", "ci-of-gone", "--role", "deployer", "--project", "gone"])?;
    let said = cluster.cli().text(&["projects", "rm", "gone", "-y"])?;
    check!(!channels()?.contains("repository of gone"), "{}", channels()?);
    check!(said.contains("token ci-of-gone"), "{said}");
    Ok(())
}
