//! Finding out afterwards what has gone wrong.

use std::time::Duration;

use http::Method;
use temps_tests::app::App;
use temps_tests::clients::http_client::HttpClient;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::{Cluster, with_cluster};
use temps_tests::error::{Result, TestError};
use temps_tests::services::webhook::WebhookReceiver;
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(60);
const TRACEBACK: [&str; 3] =
    ["Traceback (most recent call last):", "File \"taxes.py\", line 7", "KeyError: 'country'"];

#[test]
#[ignore = "slow"]
fn two_commands_explain_a_broken_path_of_processes() -> Result {
    with_cluster(Backend::Processes, explain_a_broken_path)
}

#[test]
#[ignore = "needs Docker"]
fn two_commands_explain_a_broken_path_of_containers() -> Result {
    with_cluster(Backend::Docker, explain_a_broken_path)
}

/// A release fails 1 % of all requests. It is rolled back, far more lines follow than a runtime keeps, and every
/// server restarts.
fn explain_a_broken_path(cluster: &mut Cluster) -> Result {
    let receiver = WebhookReceiver::subscribe(cluster)?;
    cluster.deploy_ok(&App::named("shop", "v1")?)?;
    check_eq!(visit(cluster)?, None, "a failed request of the first release");
    let broken = cluster.deploy_ok(&App::named("shop", "v2")?.env("CHECKOUT_BUG", "3")?)?;
    let request_id = visit(cluster)?.ok_or_else(|| TestError::new("no request has failed"))?;
    receiver.await_notification("warning", "POST /checkout: ", TIMEOUT)?;
    let summary = cluster.cli().text(&["deployments", "show", &broken.number.to_string()])?;
    check!(summary.contains("failed, before 0 of 60"), "{summary}");

    for _ in 0..12 {
        client(cluster, 0)?.send(Method::POST, "/flood?mb=4", &[], "")?;
        // A search waits until the archive has every line.
        cluster.cli().text(&["logs", "-p", "shop", "--search", "no such line", "--since", "1s"])?;
    }
    cluster.cli().text(&["rollback", "-p", "shop", "-y"])?;
    for node in 0..cluster.nodes.len() {
        cluster.nodes[node].kill()?;
        cluster.heal()?;
    }

    let metrics = cluster.cli().text(&["metrics", "-p", "shop", "--since", "yesterday"])?;
    let (_, failed_paths) = metrics.split_once("MOST FAILED").unwrap_or_default();
    let first_row = Vec::from_iter(failed_paths.lines().nth(1).unwrap_or_default().split_whitespace());
    let release = format!("r{}", broken.release);
    check_eq!(first_row, ["POST", "/checkout", &release, "12", "60"], "{metrics}");
    check!(
        metrics
            .contains("temps logs -p shop -e production --level error --search 'POST /checkout ' --since 20"),
        "{metrics}"
    );
    let search = |text: &str| {
        cluster.cli().text(&[
            "logs",
            "-p",
            "shop",
            "--level",
            "error",
            "--search",
            text,
            "--since",
            "yesterday",
        ])
    };
    let log = search("POST /checkout ")?;
    for text in TRACEBACK.into_iter().chain(["ERROR POST /checkout 500", &format!("release={release}")]) {
        check_eq!(log.matches(text).count(), 12, "lines with {text:?} in {log}");
    }
    check!(!log.contains("country=") && !log.contains("temps:"), "{log}");
    let log = search(&request_id)?;
    check!(log.matches("request_id=").count() == 1 && log.contains(TRACEBACK[2]), "{log}");

    cluster.nodes[2].kill()?;
    let log = cluster.cli_at(&[0]).text(&["logs", "-p", "shop", "--search", "no such line"])?;
    check!(log.contains(&format!("cannot read the logs on node {}", cluster.nodes[2].name)), "{log}");
    cluster.heal()
}

fn client(cluster: &Cluster, node: usize) -> Result<HttpClient> {
    HttpClient::connect(cluster.nodes[node].config.edge_addr, "shop.localhost")
}

/// Sends 1,200 requests, of which 60 are checkouts from five countries. Returns the ID of the last that has failed.
fn visit(cluster: &Cluster) -> Result<Option<String>> {
    let mut failed_id = None;
    for node in 0..3 {
        let mut client = client(cluster, node)?;
        for round in 0..20 {
            let response = client.send(Method::POST, &format!("/checkout?country={}", round % 5), &[], "")?;
            if response.status != 200 {
                failed_id = Some(response.header("x-request-id").to_owned());
            }
            (0..19).try_for_each(|_| client.get("/").map(drop))?;
        }
    }
    Ok(failed_id)
}

#[test]
#[ignore = "needs Docker"]
fn instance_near_its_memory_limit_is_a_warning_until_it_has_more() -> Result {
    with_cluster(Backend::Docker, |cluster| {
        let receiver = WebhookReceiver::subscribe(cluster)?;
        let app = App::named("hungry", "v1")?.set("processes.web.instances", 1)?.env("HOLD_MB", "182")?;
        cluster.deploy_ok(&app.clone().set("processes.web.memory", "200M")?)?;
        let has_warning = || {
            cluster.cli().run(&["status", "--json"]).map(|status| status.stdout.contains("near_memory_limit"))
        };
        wait::until("the warning", TIMEOUT, || has_warning().is_ok_and(|has| has))?;
        receiver.await_notification("warning", "memory", 3 * TIMEOUT)?;
        cluster.deploy_ok(&app.set("processes.web.memory", "400M")?)?;
        check!(!has_warning()?, "the warning has outlived its instance");
        Ok(())
    })
}
