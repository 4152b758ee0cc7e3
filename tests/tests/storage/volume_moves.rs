//! Volumes that leave their machine: by a drain, by a move, and by a restore.

use std::fs::{self, File};
use std::io::Write;
use std::os::unix::fs::{MetadataExt, chown};
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use temps_tests::clients::dashboard::{sign_in, url_at};
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{json_list, json_str};
use temps_tests::error::Result;
use temps_tests::stateful::{self, Data, PROJECT, TIMEOUT, run_task_ok, show};
use temps_tests::{check, check_eq, wait};

/// Backs up and drains under load, and returns the new volumes.
fn back_up_and_drain(cluster: &Cluster, upload_bytes: u64) -> Result<Data> {
    stateful::deploy(cluster, &[])?;
    let old = Data::current(cluster)?;
    old.add_uploads("first", upload_bytes)?;
    let checksums = old.checksums()?;
    let load = stateful::start_load(cluster);
    run_task_ok(cluster, &["backup"])?;
    let output = cluster.cli().run(&["nodes", "drain", &cluster.nodes[old.node].name, "--detach"])?;
    check!(output.code == 0 && output.stderr.contains("the application pauses for about"), "{output:#?}");
    wait::until("the drain", TIMEOUT, || {
        cluster
            .cli()
            .run(&["nodes", "drain", &cluster.nodes[old.node].name, "--timeout", "30s"])
            .is_ok_and(|o| o.code == 0)
    })?;
    let report = load.stop()?;
    check!(report.has_no_failures(), "{}", report.table());
    let new = Data::current(cluster)?;
    check!(new.node != old.node && new.checksums()? == checksums, "the uploads differ after the move");
    new.check_continues(&old)?;

    let volumes = show(cluster);
    for volume in json_list(&volumes, "volumes") {
        let output = cluster.cli().run(&["volumes", "rm", &json_str(volume, "id"), "-y"])?;
        check_eq!(output.code, if volume["state"] == "replaced" { 0 } else { 6 }, "{volume}: {output:#?}");
    }
    wait::until("the old volumes to be deleted", TIMEOUT, || !old.db.exists() && !old.uploads.exists())?;
    cluster.cli().text(&["nodes", "uncordon", &cluster.nodes[old.node].name])?;
    Ok(new)
}

#[test]
#[ignore = "needs Docker"]
fn volumes_survive_a_drain_and_the_loss_of_their_machine() -> Result {
    let mut cluster = stateful::start_cluster("5s")?;
    let data = back_up_and_drain(&cluster, 5_000_000)?;
    let (checksums, rows) = (data.checksums()?, data.row_count()?);
    run_task_ok(&cluster, &["backup"])?;
    cluster.nodes[data.node].destroy()?;
    wait::until("the loss to be noticed", TIMEOUT, || show(&cluster)["volumes"][0]["state"] == "lost")?;
    let summary = cluster.cli().text(&["volumes", "restore", "-p", PROJECT, "-y"])?;
    check!(summary.contains("s old)") || summary.contains("m old)"), "{summary}");
    let restored = Data::current(&cluster)?;
    restored.check_database(rows)?;
    check!(restored.checksums()? == checksums, "the restored uploads differ");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn volumes_of_500_mb_are_drained_without_a_failed_request() -> Result {
    let cluster = stateful::start_cluster("15s")?;
    back_up_and_drain(&cluster, 500_000_000)?;
    cluster.close()
}

/// As `rsync --times` does it. Neither restic nor the move may trust the file's size and time.
#[test]
#[ignore = "needs Docker"]
fn volumes_move_files_that_were_replaced_between_the_passes() -> Result {
    let cluster = stateful::start_cluster("15s")?;
    stateful::deploy(&cluster, &[])?;
    let old = Data::current(&cluster)?;
    let write = |content: &str| -> Result {
        let mut file = File::create(old.uploads.join("logo.png"))?;
        file.write_all(content.as_bytes())?;
        Ok(file.set_modified(SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000))?)
    };
    write("first")?;
    old.add_uploads("deleted", 1_000_000)?;
    old.add_uploads("thinned", 1_000_000)?;
    old.add_uploads("locked", 1_000_000)?;
    fs::create_dir_all(old.uploads.join("tree/branch"))?;
    fs::write(old.uploads.join("tree/branch/leaf"), "leaf")?;
    // Files that are younger are left to the second pass anyway.
    wait::sleep(Duration::from_secs(61))?;
    let target = (old.node + 1) % 3;
    let hold_file = stateful::hold_restic(&cluster, target, "restore")?;
    let id = stateful::start_task(&cluster, &["move", "--to", &cluster.nodes[target].name])?;
    stateful::await_held_restic(&cluster, target)?;
    write("other")?;
    fs::rename(old.uploads.join("tree"), old.uploads.join("renamed"))?;
    std::os::unix::fs::symlink("renamed", old.uploads.join("tree"))?;
    fs::remove_dir_all(old.uploads.join("deleted 0"))?;
    fs::remove_file(old.uploads.join("thinned 0/f\u{f6}to [3].jpg"))?;
    chown(old.uploads.join("locked 0"), Some(1234), None)?;
    fs::remove_file(hold_file)?;
    check_eq!(stateful::await_task(&cluster, id, TIMEOUT)?["state"], "succeeded", "the move");
    let new = Data::current(&cluster)?;
    check_eq!(new.checksums()?, old.checksums()?, "the uploads");
    check_eq!(fs::metadata(new.uploads.join("locked 0"))?.uid(), 1234, "the owner of a directory");
    cluster.close()
}

/// Renaming a directory changes nothing about the other name of a file in it.
#[test]
#[ignore = "needs Docker"]
fn volumes_move_a_hard_link_that_was_renamed_between_the_passes() -> Result {
    let cluster = stateful::start_cluster("15s")?;
    stateful::deploy(&cluster, &[])?;
    let old = Data::current(&cluster)?;
    fs::create_dir(old.uploads.join("album"))?;
    fs::write(old.uploads.join("photo"), "photo")?;
    fs::hard_link(old.uploads.join("photo"), old.uploads.join("album/photo"))?;
    // Files that are younger are left to the second pass anyway.
    wait::sleep(Duration::from_secs(61))?;
    let target = (old.node + 1) % 3;
    let hold_file = stateful::hold_restic(&cluster, target, "restore")?;
    let id = stateful::start_task(&cluster, &["move", "--to", &cluster.nodes[target].name])?;
    stateful::await_held_restic(&cluster, target)?;
    fs::rename(old.uploads.join("album"), old.uploads.join("holidays"))?;
    fs::remove_file(hold_file)?;
    check_eq!(stateful::await_task(&cluster, id, TIMEOUT)?["state"], "succeeded", "the move");
    let new = Data::current(&cluster)?;
    let inode = |path: &str| fs::metadata(new.uploads.join(path)).map(|metadata| metadata.ino());
    check_eq!(inode("holidays/photo")?, inode("photo")?, "the inode");
    cluster.close()
}

#[test]
#[ignore = "needs Docker"]
fn volumes_refuse_unsafe_tasks_and_keep_owners_and_holes() -> Result {
    let mut cluster = stateful::start_cluster("15s")?;
    stateful::deploy(&cluster, &[])?;
    let old = Data::current(&cluster)?;
    let chrome = sign_in(&cluster, "vera", 0)?;
    chrome.open(&url_at(&cluster, 0, &format!("/projects/{PROJECT}/production/volumes")))?;
    chrome.click("form[data-form=BackUpVolumes] button")?;
    wait::until("the backup", TIMEOUT, || !json_list(&show(&cluster), "backups").is_empty())?;
    chrome.await_text("main", &json_str(&show(&cluster)["backups"][0], "id"))?;
    chrome.check_tables_fit()?;

    // A server that dies during the pause resumes the application when it starts again.
    cluster.nodes[old.node].kill()?;
    let engine = cluster.engine(old.node)?;
    let web =
        engine.containers_of(PROJECT)?.into_iter().find(|c| c.label("process") == "web").map(|c| c.name);
    let web = web.unwrap_or_default();
    engine.pause_container(&web)?;
    cluster.heal()?;
    wait::until("the application to resume", TIMEOUT, || {
        cluster
            .engine(old.node)
            .and_then(|engine| engine.inspect(&web))
            .is_ok_and(|c| c["State"]["Status"] == "running")
    })?;

    let expect_failure = |cluster: &Cluster, task: &str, text: &str| -> Result {
        let task = stateful::run_task(cluster, &[task])?;
        check!(task["state"] == "failed" && json_str(&task, "detail").contains(text), "{task}");
        Ok(())
    };
    stateful::deploy_app(&cluster, &stateful::app()?.set("volumes.empty", "/empty")?, &["--detach"])?;
    expect_failure(&cluster, "restore", "older than the volume empty")?;

    let has_command = || {
        let containers = cluster.engine(old.node).and_then(|engine| engine.containers_of(PROJECT));
        containers.is_ok_and(|list| list.iter().any(|c| c.is_running() && !c.label("command").is_empty()))
    };
    let mut command = cluster.cli().start(&["run", "-p", PROJECT, "--", "/busybox", "sleep", "600"])?;
    let result = wait::until("the command", TIMEOUT, has_command)
        .and_then(|()| expect_failure(&cluster, "move", "`temps run`"));
    command.kill().and_then(|()| command.wait())?;
    result.and_then(|()| wait::until("the command to end", TIMEOUT, || !has_command()))?;

    let empty_dir = |data: &Data| PathBuf::from(data.db.to_string_lossy().replace(".db.", ".empty."));
    chown(empty_dir(&old), Some(1_234), Some(1_234))?;
    File::create(old.uploads.join("sparse"))?.set_len(200_000_000)?;
    // The dashboard asks again if the size, and with it the expected pause, changes before the answer.
    wait::until("the size to be measured", TIMEOUT, || {
        json_list(&show(&cluster), "volumes")
            .iter()
            .any(|volume| volume["bytes"].as_u64() >= Some(200_000_000))
    })?;
    chrome.open(&url_at(&cluster, 0, &format!("/projects/{PROJECT}/production/volumes")))?;
    chrome.click("details[id^=MoveVolumes] summary")?;
    chrome.click_and_confirm("form[data-form=MoveVolumes] button")?;
    wait::until("the move", TIMEOUT, || {
        json_list(&show(&cluster), "tasks")
            .iter()
            .any(|task| task["kind"] == "move" && task["state"] == "succeeded")
    })?;
    chrome.await_text("main", "replaced")?;
    let new = Data::current(&cluster)?;
    let sparse = fs::metadata(new.uploads.join("sparse"))?;
    check!(new.node != old.node && sparse.len() == 200_000_000 && sparse.blocks() < 10_000, "{sparse:?}");
    check_eq!(fs::metadata(empty_dir(&new))?.uid(), 1_234, "the owner of the empty volume");
    drop(chrome);
    cluster.close()
}
