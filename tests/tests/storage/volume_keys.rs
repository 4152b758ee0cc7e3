//! The password of the volumes' backups: who gets it, and how it is changed. With real restic and Garage.

use std::fs;
use std::path::Path;
use std::process::Command;

use nix::sys::signal::Signal;
use serde_json::Value;
use temps_tests::clients::dashboard;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::backend::Backend;
use temps_tests::cluster::bucket::add_bucket;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::databases::docker;
use temps_tests::error::Result;
use temps_tests::machine::capture_stdout;
use temps_tests::services::garage::{BUCKET, READ_WRITE_KEY, SECRET_KEY};
use temps_tests::stateful::{self, Data, PROJECT, TIMEOUT, run_task_ok};
use temps_tests::{check, check_eq, faults, parallel, paths, wait};

use crate::volume_backups::{create_recovery_key, repository_path, restore_by_hand, restore_cluster};

#[test]
#[ignore = "needs Docker"]
fn volume_keys_stay_out_of_restics_container() -> Result {
    let cluster = start_cluster(1, &paths::temps_binary()?)?;
    create_recovery_key(&cluster)?;
    let garage = add_bucket(&cluster)?;
    stateful::deploy(&cluster, &[("to", "offsite")])?;
    let (data, password) = (Data::current(&cluster)?, read_password(&cluster)?);
    data.add_uploads("first", 1_000_000)?;

    // Freeze the bucket, so that restic keeps running while the test inspects it.
    faults::signal(garage.pid(), Signal::SIGSTOP)?;
    let task = stateful::start_task(&cluster, &["backup"])?;
    let (container, variables) = wait::find("restic to run", TIMEOUT, || {
        let container = docker(&cluster, 0, &["ps", "-q", "--filter", "name=.tool"]).ok()?.trim().to_owned();
        let variables =
            docker(&cluster, 0, &["exec", &container, "sh", "-c", "busybox cat /proc/[0-9]*/environ"])
                .ok()?;
        variables.contains("RESTIC_PASSWORD=").then_some((container, variables))
    })?;
    let details = cluster.engine(0)?.inspect(&container)?;
    faults::signal(garage.pid(), Signal::SIGCONT)?;
    check_eq!(details["HostConfig"]["NetworkMode"], "none", "the container's network");
    for secret in [&password, SECRET_KEY, READ_WRITE_KEY] {
        check!(!format!("{variables}{details}").contains(secret), "the container has {secret}");
    }
    let task = stateful::await_task(&cluster, task, TIMEOUT)?;
    check_eq!(task["state"], "succeeded", "{task}");

    let repository = format!("s3:{}/{BUCKET}/temps/{}", garage.endpoint, repository_path(&data));
    check_opens(&repository, &password, &data)?;
    let own_password = variables.split('\0').find_map(|variable| variable.strip_prefix("RESTIC_PASSWORD="));
    check_refuses(&repository, own_password.unwrap_or_default())?;
    drop(garage);
    cluster.close()
}

/// Version 0.15 creates a repository in each kind of place. The cluster's only backup is from before the rotation.
#[test]
#[ignore = "needs Docker"]
fn volume_keys_of_0_15_are_rotated_and_recovered() -> Result {
    let mut cluster = start_cluster(1, &paths::released_binary((0, 15))?)?;
    let (recovery_key, share) = (create_recovery_key(&cluster)?, cluster.root().join("nas"));
    let garage = add_bucket(&cluster)?;
    fs::create_dir(&share)?;
    cluster.cli().text(&["backups", "add", "nas", "--to", &share.to_string_lossy()])?;
    stateful::deploy(&cluster, &[])?;
    let data = Data::current(&cluster)?;
    data.add_uploads("first", 1_000_000)?;
    run_task_ok(&cluster, &["backup"])?;
    for destination in ["nas", "offsite"] {
        stateful::deploy(&cluster, &[("to", destination)])?;
        run_task_ok(&cluster, &["backup"])?;
    }
    let (first_password, cluster_backup) =
        (read_password(&cluster)?, format!("{}/old.age", cluster.root().display()));
    cluster.cli().text(&["backups", "save", &cluster_backup])?;
    let on_node = repository_on(&cluster, 0);
    let on_share = format!("{}/{}", share.display(), repository_path(&data));
    let in_bucket = format!("s3:{}/{BUCKET}/temps/{}", garage.endpoint, repository_path(&data));
    // Simulate the repository of an environment that the cluster has forgotten.
    let forgotten = on_share.replace(".e1", ".e99");
    copy(&on_node, &forgotten)?;

    upgrade(&mut cluster, 0)?;
    cluster.raise_log_format()?;
    check_eq!(read_password(&cluster)?, first_password, "the password after the upgrade");
    let unmounted = cluster.root().join("unmounted");
    fs::rename(share.join("volumes"), &unmounted)?;
    let output = cluster.cli().run(&["volumes", "rotate-key", "-y"])?;
    check!(output.code == 1 && output.stdout.starts_with("The backups in nas may still"), "{output:?}");
    let second_password = read_password(&cluster)?;
    check_opens(&in_bucket, &second_password, &data)?;

    // The server dies during the next rotation, in which one repository has both an old and a newer key.
    fs::rename(&unmounted, share.join("volumes"))?;
    copy(&format!("{on_node}/keys"), &forgotten)?;
    faults::signal(garage.pid(), Signal::SIGSTOP)?;
    let mut rotation = cluster.cli().start(&["volumes", "rotate-key", "-y"])?;
    let password = wait::find("the next password", TIMEOUT, || {
        read_password(&cluster).ok().filter(|p| *p != second_password)
    })?;
    cluster.nodes[0].kill()?;
    rotation.kill().and_then(|()| rotation.wait())?;
    faults::signal(garage.pid(), Signal::SIGCONT)?;
    cluster.heal()?;
    let status = await_rotation(&cluster)?;
    check!(json_list(&status, "pending").is_empty(), "{status}");
    for repository in [&on_node, &on_share, &forgotten, &in_bucket] {
        check_opens(repository, &password, &data)?;
        check_refuses(repository, &first_password)?;
        check_refuses(repository, &second_password)?;
    }
    data.add_uploads("second", 500_000)?;
    run_task_ok(&cluster, &["backup"])?;
    let checksums = data.checksums()?;

    cluster.nodes[0].destroy()?;
    restore_cluster(&mut cluster, &cluster_backup, &recovery_key)?;
    let by_id = cluster.cli().json(&["volumes", "key", "--id", &status["id"].to_string()])?;
    check_eq!(json_str(&by_id, "password"), password, "the password of a later rotation");
    run_task_ok(&cluster, &["restore"])?;
    check_eq!(read_password(&cluster)?, password, "the password after the first restore");
    stateful::deploy(&cluster, &[("to", "offsite")])?;
    check_eq!(Data::current(&cluster)?.checksums()?, checksums, "the restored uploads");
    drop(garage);
    cluster.close()
}

/// Each version reads and stores repositories that the other has created.
#[test]
#[ignore = "needs Docker"]
fn volume_keys_work_between_mixed_versions() -> Result {
    let mut cluster = start_cluster(2, &paths::released_binary((0, 17))?)?;
    stateful::deploy(&cluster, &[])?;
    let data = Data::current(&cluster)?;
    data.add_uploads("first", 1_000_000)?;
    upgrade(&mut cluster, data.node)?;
    let [new_node, old_node] = [data.node, 1 - data.node].map(|node| cluster.nodes[node].name.as_str());
    for task in [
        &["backup"][..],
        &["restore", "--to", old_node],
        &["move", "--to", new_node],
        &["move", "--to", old_node],
    ] {
        run_task_ok(&cluster, task)?;
        check_eq!(Data::current(&cluster)?.checksums()?, data.checksums()?, "the uploads after {task:?}");
    }

    let (holder, first_password) = (1 - data.node, read_password(&cluster)?);
    upgrade(&mut cluster, holder)?;
    cluster.raise_log_format()?;
    rotate_in_dashboard(&cluster)?;
    await_rotation(&cluster)?;
    check_opens(&repository_on(&cluster, holder), &read_password(&cluster)?, &data)?;
    check_refuses(&repository_on(&cluster, holder), &first_password)?;
    cluster.close()
}

fn rotate_in_dashboard(cluster: &Cluster) -> Result {
    let chrome = dashboard::sign_in(cluster, "ada", 0)?;
    chrome.open(&dashboard::url_at(cluster, 0, "/cluster"))?;
    chrome.click_and_confirm("form[data-form=RotateVolumeKey] button")?;
    chrome.await_text("main", "It was changed at")
}

fn await_rotation(cluster: &Cluster) -> Result<Value> {
    wait::find("the rotation to end", TIMEOUT, || {
        cluster.cli().json(&["volumes", "rotate-key", "--status"]).ok()
    })
}

fn repository_on(cluster: &Cluster, node: usize) -> String {
    format!("{}/volume-backups/{PROJECT}.production.e1", cluster.nodes[node].dir().display())
}

fn start_cluster(nodes: usize, binary: &Path) -> Result<Cluster> {
    let cluster = Cluster::start_n_with_binary(Backend::Docker, nodes, binary)?;
    parallel::all(nodes, |node| stateful::install_restic(&cluster, node))?;
    Ok(cluster)
}

/// Upgrades one node and the client.
fn upgrade(cluster: &mut Cluster, node: usize) -> Result {
    let binary = paths::temps_binary()?;
    cluster.restart_with_binary(node, &binary, Signal::SIGTERM)?;
    cluster.use_binary(&binary);
    Ok(())
}

fn read_password(cluster: &Cluster) -> Result<String> {
    Ok(cluster.cli().text(&["volumes", "key"])?.trim().to_owned())
}

fn copy(source: &str, target: &str) -> Result {
    let mut command = Command::new("cp");
    command.args(["-r", source, target]);
    capture_stdout(command, "cp").map(drop)
}

fn check_opens(repository: &str, password: &str, original: &Data) -> Result {
    let dir = tempfile::tempdir()?;
    let restored = restore_by_hand(repository, password, dir.path())?;
    check_eq!(restored.checksums()?, original.checksums()?, "the uploads in {repository}");
    restored.check_database(1)
}

fn check_refuses(repository: &str, password: &str) -> Result {
    let result = restore_by_hand(repository, password, tempfile::tempdir()?.path());
    check!(
        result.as_ref().is_err_and(|error| error.to_string().contains("wrong password")),
        "{repository}: {result:?}"
    );
    Ok(())
}
