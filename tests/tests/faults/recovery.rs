//! Disaster recovery after machines are permanently lost.

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::time::Duration;

use temps_tests::app::App;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::node::free_addresses;
use temps_tests::error::Result;
use temps_tests::load::{Load, RequestMix};
use temps_tests::{check, check_eq, wait};

/// Timeout for operations that normally take seconds, with slack for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(60);
/// A node lease that is short enough for tests, but more than twice as long as an election.
const LEASE: &str = "3s";
/// A variable value that appears nowhere else.
const SECRET: &str = "canary-7f3a-only-in-this-test";

fn file_contains(file: &Path, text: &str) -> Result<bool> {
    Ok(std::fs::read(file)?.windows(text.len()).any(|bytes| bytes == text.as_bytes()))
}

/// Restarts the old nodes and checks that they detect being superseded, reject writes and keep running.
fn check_superseded(cluster: &mut Cluster, old_nodes: &[usize]) -> Result {
    for node in old_nodes {
        cluster.nodes[*node].restart()?;
    }
    for node in old_nodes {
        let marker_file = cluster.nodes[*node].dir().join("superseded");
        wait::until("an old node to learn that it is superseded", TIMEOUT, || marker_file.exists())?;
    }
    let output =
        cluster.cli_at(old_nodes).with_env("TEMPS_PATIENCE", "2s").run(&["projects", "create", "late"])?;
    check!(output.code != 0, "the old cluster still accepts writes: {output:#?}");
    for node in old_nodes {
        check!(cluster.nodes[*node].is_up(), "an old server exited: {}", cluster.nodes[*node].log_tail(20));
    }
    Ok(())
}

/// Two of three machines are permanently lost. The third recovers the cluster, then serves and deploys on its
/// own.
#[test]
#[ignore = "slow"]
fn recovers_cluster_from_single_surviving_node() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let bundle = cluster.write_app(&App::quick("v2")?)?;

    // Recovery is refused while one of the listed nodes still responds.
    cluster.nodes[0].kill()?;
    cluster.nodes[0].launch(&["--without", "n2,n3"])?;
    wait::until("the server to refuse the recovery", TIMEOUT, || cluster.nodes[0].exit_code() == Some(1))?;
    check!(cluster.nodes[0].log_tail(20).contains("so it is not lost"), "{}", cluster.nodes[0].log_tail(20));

    for node in &mut cluster.nodes[1..] {
        node.destroy()?;
    }
    cluster.nodes[0].launch(&["--without", "n2,n3"])?;
    let cli = cluster.cli_at(&[0]);
    let has_quorum = || cli.json(&["cluster", "status"]).is_ok_and(|status| status["quorum"] == true);
    wait::until("the last machine to become leader", TIMEOUT, has_quorum)?;
    let load = Load::start(cluster.edges_of(&[0]), RequestMix::all_kinds("hello.localhost"));
    let output = cli.run(&["deploy", "-p", "hello", &bundle, "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());

    check_superseded(&mut cluster, &[1, 2])?;
    // Repeating `--without` changes nothing.
    cluster.nodes[0].kill()?;
    cluster.nodes[0].launch(&["--without", "n2,n3"])?;
    wait::until("the last machine to become leader again", TIMEOUT, has_quorum)?;
    let status = cli.json(&["cluster", "status"])?;
    check_eq!(status["nodes"].as_array().map(Vec::len), Some(1), "{status}");
    cluster.close()
}

/// All machines are lost, and the cluster is restored from a backup.
#[test]
#[ignore = "slow"]
fn a_cluster_is_restored_from_a_backup() -> Result {
    let mut cluster = Cluster::start_with(Backend::Processes, 3, LEASE)?;
    cluster.deploy_ok(&App::quick("v1")?)?;
    let [key_file, backup_file] = ["recovery.key", "cluster.age"].map(|name| cluster.root().join(name));
    let (key_path, backup_path) =
        (key_file.to_string_lossy().into_owned(), backup_file.to_string_lossy().into_owned());
    let variable = format!("DB_PASSWORD={SECRET}");
    let load = Load::start(cluster.edges(), RequestMix::all_kinds("hello.localhost"));
    for args in [
        &["env", "set", "-p", "hello", &variable][..],
        &["cluster", "recovery-key", "--file", &key_path],
        &["backups", "save", &backup_path],
        &["backups", "check", &backup_path, "--key-file", &key_path],
        &["projects", "create", "later"],
    ] {
        let output = cluster.cli().run(args)?;
        check_eq!(output.code, 0, "{args:?}: {output:#?}");
    }
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    check!(
        !file_contains(&backup_file, SECRET)? && !file_contains(&backup_file, "hello")?,
        "the backup contains plaintext"
    );
    let mut damaged_bytes = std::fs::read(&backup_file)?;
    let middle = damaged_bytes.len() / 2;
    damaged_bytes[middle] ^= 1;
    let damaged_path = cluster.root().join("damaged.age").to_string_lossy().into_owned();
    std::fs::write(&damaged_path, damaged_bytes)?;
    check_trial_restore(&cluster, &backup_path, &key_path)?;
    for node in &mut cluster.nodes {
        node.destroy()?;
    }

    let mut node = cluster.new_node("n4", LEASE)?;
    node.launch(&["--restore", &damaged_path, "--key-file", &key_path])?;
    wait::until("the damaged backup to be refused", TIMEOUT, || node.exit_code() == Some(1))?;
    check!(node.log_tail(5).contains("damaged"), "{}", node.log_tail(5));
    node.launch(&["--restore", &backup_path, "--key-file", &key_path])?;
    cluster.nodes.push(node);
    let cli = cluster.cli_at(&[3]);
    let has_quorum = || cli.json(&["cluster", "status"]).is_ok_and(|status| status["quorum"] == true);
    wait::until("the new machine to become leader", TIMEOUT, has_quorum)?;
    // The token and variables from before the backup are restored; later changes are not.
    let projects = cli.text(&["projects", "list"])?;
    check!(projects.contains("hello") && !projects.contains("later"), "{projects}");
    let mut new_admin = cluster.cli_at(&[3]);
    new_admin.token = std::fs::read_to_string(cluster.nodes[3].dir().join("admin-token"))?;
    check!(new_admin.text(&["tokens", "list"])?.contains("recovery-"), "no new admin token");
    let variables = cli.text(&["env", "list", "-p", "hello", "--show"])?;
    check!(variables.contains(SECRET), "{variables}");
    let bundle = cluster.write_app(&App::quick("v2")?)?;
    let output = cli.run(&["deploy", "-p", "hello", &bundle, "-y"])?;
    check_eq!(output.code, 0, "{output:#?}");

    check_superseded(&mut cluster, &[0, 1, 2])?;
    cluster.close()
}

/// Inspects the backup with `temps dev --restore` on the same machine. The live cluster must be unaffected,
/// and no files may be left behind.
fn check_trial_restore(cluster: &Cluster, backup: &str, key: &str) -> Result {
    let port = free_addresses::<1>()?[0].port().to_string();
    let temp_dir = cluster.root().join("trial");
    std::fs::create_dir(&temp_dir)?;
    let args = ["dev", "--restore", backup, "--key-file", key, "--port", &port];
    let mut dev_server = cluster.cli().command(&args).env("TMPDIR", &temp_dir).spawn()?;
    // Keep stdout open, as a terminal would.
    let mut lines = dev_server.stdout.take().map(|out| BufReader::new(out).lines()).into_iter().flatten();
    let mut exports = std::collections::BTreeMap::new();
    for line in lines.by_ref() {
        let line = line?;
        if let Some((name, value)) =
            line.trim().strip_prefix("export ").and_then(|assignment| assignment.split_once('='))
        {
            exports.insert(name.to_owned(), value.to_owned());
        }
        if exports.len() == 2 {
            break;
        }
    }
    let exported_value = |name: &str| exports.get(name).cloned().unwrap_or_default();
    let trial_cli = cluster
        .cli()
        .with_env("TEMPS_ENDPOINTS", &exported_value("TEMPS_ENDPOINTS"))
        .with_env("TEMPS_TOKEN", &exported_value("TEMPS_TOKEN"));
    let check_result = (|| {
        let variables = trial_cli.text(&["env", "list", "-p", "hello", "--show"])?;
        check!(variables.contains(SECRET), "{variables}");
        let status = trial_cli.json(&["status", "-p", "hello"])?;
        check!(!status.to_string().contains("\"ready\""), "the trial restore started an instance: {status}");
        Ok(())
    })();
    nix::sys::signal::kill(
        nix::unistd::Pid::from_raw(i32::try_from(dev_server.id()).unwrap_or(i32::MAX)),
        nix::sys::signal::Signal::SIGINT,
    )?;
    let exit_status = dev_server.wait()?;
    drop(lines);
    check_result?;
    check_eq!(exit_status.code(), Some(0), "exit code of the trial restore");
    check_eq!(std::fs::read_dir(&temp_dir)?.count(), 0, "leftover temporary files");
    for node in &cluster.nodes {
        check!(!node.dir().join("superseded").exists(), "{} was marked as superseded", node.name);
    }
    Ok(())
}
