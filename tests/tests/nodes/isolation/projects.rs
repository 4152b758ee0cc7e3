//! Isolation of project resources: domains, secrets and repositories.

use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::with_cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq};

use super::branches::connect_project;
use super::{app, scoped_repository, served_version};

/// The first claim of a path on another project's host requires the deployer role in both projects. The claim
/// does not extend to other paths.
#[test]
fn isolation_project_cannot_claim_foreign_domain() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.deploy_ok(&app("bank", "bank")?)?;
        let deploy = |cli: &Cli, version: &str, prefix: &str| {
            let app = app("guest", version)?.set("routes.domains", vec!["bank.localhost"])?;
            cli.run(&["deploy", "guest", &cluster.write_app(&app.set("routes.path_prefix", prefix)?)?, "-y"])
        };
        let (guest_deployer, shared_deployer) = (
            cluster.cli_with_role("deployer", &["guest"])?,
            cluster.cli_with_role("deployer", &["guest", "bank"])?,
        );
        for (cli, name, prefix, code) in [
            (&guest_deployer, "v1", "/login", 6),
            (&shared_deployer, "v2", "/shop", 0),
            (&guest_deployer, "v3", "/shop", 0),
            (&guest_deployer, "v4", "/login", 6),
        ] {
            let output = deploy(cli, name, prefix)?;
            check_eq!(output.code, code, "{name}: {output:#?}");
        }
        check_eq!(served_version(cluster, "bank", "/login")?, "bank", "/login");
        check_eq!(served_version(cluster, "bank", "/shop")?, "v3", "/shop");
        Ok(())
    })
}

#[test]
fn isolation_previews_cannot_read_retired_secret() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        cluster.set_secret("retire", "preview", "KEY", "CANARY-former")?;
        let repository = scoped_repository(cluster, "retire")?;
        repository.commit(&app("retire", "v1")?, "Begin")?;
        repository.git(&["push", "temps", "main:refs/heads/feature"])?;
        cluster.set_secret("retire", "preview", "KEY", "current")?;
        cluster.cli().text(&["secrets", "retire", "KEY", "-p", "retire", "-e", "preview"])?;
        let variables = cluster.cli().text(&["run", "-p", "retire", "-e", "feature", "--", "env"])?;
        check!(variables.contains("KEY=current") && !variables.contains("CANARY"), "{variables}");
        Ok(())
    })
}

/// Removing a project also removes its repository and that repository's notification channel. The command
/// lists the tokens that lose the project.
#[test]
#[ignore = "needs Gitea"]
fn isolation_removed_project_leaves_no_repository_or_channel() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        let (_gitea, _repository) = connect_project(cluster, "gone")?;
        let list_channels = || cluster.cli().text(&["notifications", "list"]);
        check!(list_channels()?.contains("repository of gone"), "{}", list_channels()?);
        cluster.cli().text(&["tokens", "create", "ci-of-gone", "--role", "deployer", "--project", "gone"])?;
        let stdout = cluster.cli().text(&["projects", "rm", "gone", "-y"])?;
        check!(!list_channels()?.contains("repository of gone"), "{}", list_channels()?);
        check!(stdout.contains("token ci-of-gone"), "{stdout}");
        Ok(())
    })
}
