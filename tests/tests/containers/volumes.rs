//! Tests volumes and instance placement.

use std::time::Duration;

use http::Method;
use temps_tests::app::App;
use temps_tests::clients::http_client::{self, HttpClient};
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::Result;
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, wait};

/// Data in a volume survives a new release and a rollback.
#[test]
#[ignore = "needs Docker"]
fn volume_stays_on_its_node() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = |version: &str| {
            App::named("stored", version)?
                .set("processes.web.instances", 2)?
                .set("volumes.data", "/data")?
                .env("FILE", "/data/lines")
        };
        let edge = cluster.nodes[0].config.edge_addr;
        let mut expected_content = String::new();
        let mut append_and_verify = |line: &str| -> Result {
            let page =
                HttpClient::connect(edge, "stored.localhost")?.send(Method::POST, "/file", &[], line)?;
            check_eq!(page.status, 200, "{}", page.text());
            expected_content.push_str(line);
            let page = HttpClient::connect(edge, "stored.localhost")?.get("/file")?;
            check_eq!(page.text(), expected_content.clone(), "the volume's content");
            Ok(())
        };
        cluster.deploy_ok(&app("v1")?)?;
        append_and_verify("one\n")?;
        cluster.deploy_ok(&app("v2")?)?;
        append_and_verify("two\n")?;
        cluster.cli().text(&["deployments", "rollback", "-p", "stored", "-y"])?;
        append_and_verify("three\n")?;
        let containers = cluster.containers_of("stored")?;
        let mut nodes: Vec<usize> = containers.iter().map(|entry| entry.node).collect();
        nodes.dedup();
        check_eq!(nodes.len(), 1, "instances that share a volume must run on one node");
        let volumes = cluster.engine(nodes[0])?.volumes()?;
        let matching_volumes = volumes
            .iter()
            .filter(|name| name.starts_with("temps-") && name.contains("-stored.production.data."));
        check_eq!(matching_volumes.count(), 1, "{volumes:?}");
        Ok(())
    })
}

/// Instances run only on nodes with the required labels. If no node has them, the deployment fails
/// immediately.
#[test]
#[ignore = "needs Docker"]
fn instances_run_only_on_nodes_with_required_labels() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let app = |version: &str, disk: &str| {
            App::named("placed", version)?
                .set("placement.require.disk", disk)?
                .set("processes.web.instances", 4)
        };
        cluster.deploy_ok(&app("v1", "ssd")?)?;
        let containers = cluster.containers_of("placed")?;
        check_eq!(containers.len(), 4, "number of containers");
        for entry in &containers {
            let name = &cluster.nodes[entry.node].name;
            check!(matches!(name.as_str(), "n1" | "n2"), "{} runs on {name}", entry.container.name);
        }
        let dir = cluster.write_app(&app("v2", "tape")?)?;
        let output = cluster.cli().run(&["deploy", "-p", "placed", &dir, "-y"])?;
        check!(output.code != 0, "{output:#?}");
        check!(
            output.stderr.contains("disk=tape") && output.stderr.contains("n3"),
            "unexpected error: {}",
            output.stderr
        );
        cluster.await_settled("placed", 4, "v1")
    })
}

/// An exclusive process with a volume keeps running while the other machines are off, and stays stopped once
/// its own machine is removed.
#[test]
#[ignore = "needs Docker"]
fn database_survives_quorum_loss_and_never_starts_on_empty_volumes() -> Result {
    const TIMEOUT: Duration = Duration::from_secs(90);
    let mut cluster = Cluster::start_with(Backend::Docker, 3, "3s")?;
    let webhook = WebhookReceiver::subscribe(&cluster)?;
    let await_notification = |topic: &str| webhook.await_notification(topic, "", TIMEOUT);
    let app =
        App::named("db", "v1")?.set("processes.web.instances", 1)?.set("processes.web.exclusive", true)?;
    cluster.deploy_ok(&app.set("volumes.data", "/data")?.env("FILE", "/data/rows")?)?;
    let db_node = cluster.node_index(&cluster.instances("db")?[0].node)?;
    let (edge, other_nodes) =
        (cluster.nodes[db_node].config.edge_addr, [(db_node + 1) % 3, (db_node + 2) % 3]);
    HttpClient::connect(edge, "db.localhost")?.send(Method::POST, "/file", &[], "row")?;
    let pids = cluster.app_pids("db");

    other_nodes.iter().try_for_each(|node| cluster.nodes[*node].power_off())?;
    await_notification("quorum_lost")?;
    let output = cluster.cli_at(&[db_node]).run(&["status", "--check"])?;
    check!(output.code == 9 && output.stdout.contains("no quorum"), "{output:#?}");
    check_eq!(http_client::get(edge, "db.localhost", "/file")?.text(), "row", "the data without a quorum");
    other_nodes.iter().try_for_each(|node| cluster.nodes[*node].power_on())?;
    await_notification("quorum_restored")?;
    check_eq!(cluster.app_pids("db"), pids, "the database process");

    cluster.nodes[db_node].power_off()?;
    await_notification("app_down")?;
    let (cli, name) = (cluster.cli_at(&other_nodes), cluster.nodes[db_node].name.clone());
    wait::until("the node to be removed", TIMEOUT, || {
        cli.text(&["nodes", "rm", &name, "--force", "-y"]).is_ok()
    })?;
    let start_output = cli.run(&["start", "-p", "db"])?;
    check!(start_output.code == 6 && start_output.stderr.contains("--empty-volumes"), "{start_output:#?}");
    check!(cluster.app_pids("db").is_empty(), "the database runs on an empty volume");
    cli.text(&["start", "-p", "db", "--empty-volumes"])?;
    let edge = cluster.nodes[other_nodes[0]].config.edge_addr;
    wait::until("the database to serve", TIMEOUT, || {
        http_client::get(edge, "db.localhost", "/").is_ok_and(|page| page.status == 200)
    })?;
    cluster.close()
}
