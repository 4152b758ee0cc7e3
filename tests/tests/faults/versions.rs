//! Clients and clusters of different versions.

use temps_tests::app::App;
use temps_tests::clients::cli::Cli;
use temps_tests::cluster::Cluster;
use temps_tests::error::Result;
use temps_tests::{check, check_eq, paths};

/// Each released client deploys to the current cluster.
pub(crate) fn old_clients_work(cluster: &mut Cluster) -> Result {
    for (index, binary) in paths::released_binaries()?.into_iter().enumerate() {
        deploys_and_reports(cluster, &Cli { binary, ..cluster.cli() }, &format!("v{index}"))?;
    }
    Ok(())
}

/// The current client deploys to each released cluster. It refuses what the cluster would ignore.
pub(crate) fn old_clusters_work(shared_cluster: &mut Cluster) -> Result {
    for binary in paths::released_binaries()? {
        let cluster = Cluster::start_with_binary(shared_cluster.backend(), &binary)?;
        let cli = Cli { binary: paths::temps_binary()?, ..cluster.cli() };
        deploys_and_reports(&cluster, &cli, "v1")?;
        let app = cluster.write_app(&App::quick("v2")?.set("assets.keep", "30d")?)?;
        for (args, code) in [
            (&["whoami"][..], 0),
            (&["doctor"], 1),
            (&["deploy", &app, "-y"], 6),
            (&["start", "-p", "hello", "--empty-volumes"], 6),
        ] {
            let output = cli.run(args)?;
            let names_side =
                ["upgrade the nodes", "upgrade them first"].iter().any(|text| output.stderr.contains(text));
            check!(output.code == code && names_side, "{args:?}: {output:#?}");
        }
        let token = cli.json(&["tokens", "create", "ci", "--role", "deployer", "--project", "hello"])?;
        let limited_cli = Cli { token: token["token"].as_str().unwrap_or_default().to_owned(), ..cli };
        let output = limited_cli.run(&["deploy", &app, "-y"])?;
        check!(output.code == 0 && output.stderr.contains("is ignored by temps before 0.9"), "{output:#?}");
        cluster.close()?;
    }
    Ok(())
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
