//! `temps recover` from a directory. The suite `storage` has databases, volumes and a bucket.

use std::fs;
use std::net::TcpListener;
use std::path::Path;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::clients::cli::{Cli, CliOutput};
use temps_tests::clients::{dashboard, http_client};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::deployment::json_list;
use temps_tests::error::Result;
use temps_tests::{check, check_eq, wait};

const TIMEOUT: Duration = Duration::from_secs(120);

fn check_output(output: &CliOutput, code: i32, text: &str) -> Result {
    check!(
        output.code == code && (output.stdout.contains(text) || output.stderr.contains(text)),
        "{output:#?}"
    );
    Ok(())
}

fn check_version(cluster: &Cluster, node: usize, version: &str) -> Result {
    let page = http_client::get(cluster.nodes[node].config.edge_addr, "hello.localhost", "/")?;
    check!(page.status == 200 && page.text().contains(version), "expected {version}: {}", page.text());
    Ok(())
}

/// Backs the cluster up to a directory, with what its releases run. Returns that directory and the recovery key's file.
fn back_up(cluster: &Cluster) -> Result<[String; 2]> {
    let [share, key] = ["nas", "recovery.key"].map(|name| cluster.root().join(name).display().to_string());
    fs::create_dir(&share)?;
    cluster.cli().text(&["cluster", "recovery-key", "--file", &key])?;
    cluster.cli().text(&["backups", "add", "nas", "--to", &share])?;
    cluster.cli().text(&["backups", "protect", "nas"])?;
    wait::until("the releases to be off-site", TIMEOUT, || {
        let view = cluster.cli().json(&["backups"]).unwrap_or_default();
        json_list(&view, "exposures")
            .iter()
            .any(|e| e["kind"] == "images" && e["all_machines"]["extent"] == "nothing")
    })?;
    Ok([share, key])
}

#[test]
#[ignore = "needs Docker"]
fn containers_of_a_drill_serve_but_reach_no_other_machine() -> Result {
    let mut cluster = Cluster::start_with(Backend::Docker, 1, "15s")?;
    let app = App::quick("v1")?.set("processes.web.instances", 1)?.with_build_step("COPY busybox /busybox");
    fs::copy("/bin/busybox", Path::new(&cluster.write_app(&app)?).join("busybox"))?;
    cluster.deploy_ok(&app)?;
    let mail_service = TcpListener::bind((cluster.host_ip(), 0))?;
    let address = mail_service.local_addr()?;
    let (ip, port) = (address.ip(), address.port());
    let probe =
        format!("/busybox nc -w 5 {ip} {port} -e /busybox true 2>/dev/null && echo reached || echo confined");
    let check_probes = |cluster: &Cluster, expected: &str| -> Result {
        for command in ["exec", "run"] {
            let output =
                cluster.cli().text(&[command, "-p", "hello", "--", "/busybox", "sh", "-c", &probe])?;
            check_eq!(output.trim(), expected, "a connection from `temps {command}`");
        }
        Ok(())
    };
    check_probes(&cluster, "reached")?;
    let [share, key] = back_up(&cluster)?;

    cluster.nodes[0].destroy()?;
    cluster.nodes[0] = cluster.new_node("n2", "15s")?;
    let output = cluster.nodes[0].recover(&["--from", &share, "--key-file", &key, "--rehearse"])?;
    check_output(&output, 0, "The rehearsal succeeded")?;
    cluster.use_recovered_token(0)?;
    check_version(&cluster, 0, "v1")?;
    check_probes(&cluster, "confined")?;
    cluster.close()
}

#[test]
#[ignore = "needs Chromium"]
fn one_command_recovers_a_cluster_but_never_a_living_one() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    for version in ["v1", "v2"] {
        cluster.deploy_ok(&App::quick(version)?)?;
    }
    let [share, key] = back_up(&cluster)?;
    for name in ["n2", "n3"] {
        cluster.nodes.push(cluster.new_node(name, "15s")?);
    }
    let (real, rehearsal) =
        (["--from", &share, "--key-file", &key], ["--from", &share, "--key-file", &key, "--rehearse"]);

    check_output(&cluster.nodes[0].recover(&real)?, 1, "already belongs to a cluster")?;
    check_output(&cluster.nodes[1].recover(&real)?, 1, "the cluster is not lost: n1 responds")?;
    // A local process could reach everything with its real secrets, so the drill starts it only on request.
    check_output(&cluster.nodes[1].recover(&rehearsal)?, 0, "left stopped")?;
    check!(check_version(&cluster, 1, "v2").is_err(), "the drill has started a local process");
    let drill = Cli { token: cluster.nodes[1].admin_token()?, ..cluster.cli_at(&[1]) };
    drill.text(&["start", "-p", "hello"])?;
    wait::until("the application to start", TIMEOUT, || check_version(&cluster, 1, "v2").is_ok())?;
    check_output(&cluster.nodes[1].recover(&real)?, 1, "already has a rehearsal")?;
    cluster.cli_at(&[0]).text(&["projects", "create", "still-in-charge"])?;
    check!(
        !cluster.nodes[0].dir().join("superseded").exists(),
        "the rehearsal has replaced the real cluster"
    );

    cluster.nodes.drain(..2).try_for_each(|mut node| node.destroy())?;
    let damaged = "temps-2999-01-01T000000Z-recovery1.age";
    fs::write(format!("{share}/{damaged}"), "cut off")?;
    check_output(
        &cluster.nodes[0].recover(&[&real[..], &["--backup", damaged]].concat())?,
        1,
        "--backup temps-20",
    )?;
    let output = cluster.nodes[0].recover(&real)?;
    check_output(&output, 0, &format!("Skipped {damaged}"))?;
    check_output(&output, 0, "changes after 20")?;
    check_version(&cluster, 0, "v2")?;
    cluster.use_recovered_token(0)?;
    cluster.cli().text(&["deployments", "rollback", "-p", "hello", "-y"])?;
    check_version(&cluster, 0, "v1")?;
    cluster.cli().text(&["status", "--check"])?;

    let chrome = dashboard::sign_in(&cluster, "ada", 0)?;
    chrome.open(&dashboard::url_at(&cluster, 0, "/cluster"))?;
    chrome.await_text("main", "Recovery from temps-20")?;
    drop(chrome);
    cluster.close()
}

/// Uses rehearsals, because the recorded clusters have external notification channels and destinations.
#[test]
#[ignore = "slow"]
fn one_command_recovers_the_backups_of_released_versions() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 1, "15s")?;
    for (version, name) in [("0.7.0", "n4"), ("0.15.0", "n5"), ("0.16.0", "n6"), ("0.17.0", "n7")] {
        cluster.nodes[0].destroy()?;
        cluster.nodes[0] = cluster.new_node(name, "15s")?;
        let dir = format!("{}/released/{version}", env!("CARGO_MANIFEST_DIR"));
        let key = format!("{dir}/recovery.key");
        let output = cluster.nodes[0].recover(&[
            "--from",
            &dir,
            "--backup",
            "backup.age",
            "--key-file",
            &key,
            "--rehearse",
        ])?;
        check_output(&output, 1, "shop (production): its image is not in the backups")?;
        cluster.use_recovered_token(0)?;
        let recorded: serde_json::Value =
            serde_json::from_slice(&fs::read(format!("{dir}/answers/variables.json"))?)?;
        let variables = cluster.cli().json(&["env", "list", "-p", "shop", "--show"])?;
        check_eq!(variables["variables"], recorded["variables"], "the variables of {version}");
    }
    cluster.close()
}
