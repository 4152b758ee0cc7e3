//! Clients and clusters of different versions.

use std::path::Path;

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Context, Result};
use temps_tests::{check, check_eq, paths};

/// Each released client deploys to the current cluster.
#[test]
#[ignore = "needs released programs"]
fn released_clients_work_with_this_cluster() -> Result {
    with_cluster(Backend::Processes, |cluster| {
        for (index, binary) in paths::released_binaries()?.into_iter().enumerate() {
            deploys_and_reports(cluster, &Cli { binary, ..cluster.cli() }, &format!("v{index}"))?;
        }
        Ok(())
    })
}

/// The current client deploys to each released cluster. It refuses what the cluster would ignore.
#[test]
#[ignore = "needs released programs"]
fn client_works_with_released_clusters() -> Result {
    paths::released_binaries()?
        .iter()
        .try_for_each(|binary| old_cluster_works(Backend::Processes, binary).context(binary.display()))
}

fn old_cluster_works(backend: Backend, binary: &Path) -> Result {
    let version = paths::version_of(binary)?;
    let cluster = Cluster::start_with_binary(backend, binary)?;
    let cli = Cli { binary: paths::temps_binary()?, ..cluster.cli() };
    deploys_and_reports(&cluster, &cli, "v1")?;
    let app = cluster.write_app(&App::quick("v2")?.set("assets.keep", "30d")?)?;
    // Each command, the first version that needs no upgrade for it, and its exit codes before and from that
    // version. `doctor` exits with 9 if it finds a problem on this machine.
    for (args, since, old_code, new_codes) in [
        (&["whoami"][..], paths::version_of(&cli.binary)?, 0, &[0][..]),
        (&["doctor"], (0, 10), 1, &[0, 9]),
        (&["deploy", &app, "-y"], (0, 9), 6, &[0]),
        (&["start", "-p", "hello", "--empty-volumes"], (0, 10), 6, &[0]),
        (&["volumes", "list"], (0, 14), 6, &[0]),
        (&["databases", "list"], (0, 15), 6, &[0]),
    ] {
        let output = cli.run(args)?;
        let asks_for_upgrade =
            ["upgrade the nodes", "upgrade them first"].iter().any(|text| output.stderr.contains(text));
        if version < since {
            check!(output.code == old_code && asks_for_upgrade, "{args:?}: {output:#?}");
        } else {
            check!(new_codes.contains(&output.code) && !asks_for_upgrade, "{args:?}: {output:#?}");
        }
    }
    let token = cli.json(&["tokens", "create", "ci", "--role", "deployer", "--project", "hello"])?;
    let limited_cli = Cli { token: token["token"].as_str().unwrap_or_default().to_owned(), ..cli };
    let output = limited_cli.run(&["deploy", &app, "-y"])?;
    let has_warning = output.stderr.contains("is ignored by temps before 0.9");
    check_eq!((output.code, has_warning), (0, version < (0, 9)), "{output:#?}");
    cluster.close()
}

fn deploys_and_reports(cluster: &Cluster, cli: &Cli, version: &str) -> Result {
    cli.text(&["deploy", &cluster.write_app(&App::quick(version)?)?, "-y"])?;
    let edge = cluster.nodes[0].config.edge_addr;
    check_eq!(
        temps_tests::clients::http_client::get(edge, "hello.localhost", "/")?.version(),
        version,
        "the release"
    );
    for args in [&["status"][..], &["deployments", "list"], &["nodes", "list"], &["logs", "-p", "hello"]] {
        cli.text(args)?;
    }
    Ok(())
}
