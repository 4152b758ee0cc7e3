//! Tests for the volumes tab.

use temps_core::command::{Command, VolumeCommand};
use temps_core::model::Snapshot;
use temps_core::problems::ProblemKind;
use temps_ledger::Ledger;

use super::super::cluster::Cluster;
use super::super::problems::cluster_with;
use super::Browser;

const PAGE: &str = "/projects/shop/staging/volumes";

async fn finish_backup(cluster: &Cluster, id: &str, taken_at: u64) {
    let state = cluster.log.state();
    let set = state.volumes.values().next().unwrap();
    let task = set.task.as_ref().unwrap();
    let snapshot = Snapshot { id: id.to_owned(), taken_at, bytes: 1, volumes: ["data".to_owned()].into() };
    let earlier = set.backups.iter().map(|backup| backup.snapshot.clone());
    let (environment, result) = (set.id, Ok([snapshot].into_iter().chain(earlier).collect()));
    cluster
        .write(Command::Volumes(VolumeCommand::Finished {
            environment,
            task: task.id,
            stage: task.stage,
            result,
        }))
        .await;
}

#[tokio::test]
async fn buttons_act_only_on_the_backup_and_the_task_that_were_shown() {
    let cluster = cluster_with(ProblemKind::VolumeBackupFailing).await;
    let browser = Browser::sign_in(&cluster).await;
    browser
        .submit(PAGE, "BackUpVolumes", &[])
        .await
        .done("A backup of the volumes of shop / staging has begun.");
    let cancel_backup = browser.fill(PAGE, "CancelVolumeTask", &[]).await;
    finish_backup(&cluster, "aaaaaaaa", 1_797_512_700_000).await;
    let restore_newest = browser.fill(PAGE, "RestoreVolumes", &[("backup", "")]).await;
    browser.submit(PAGE, "BackUpVolumes", &[]).await.done("has begun");
    finish_backup(&cluster, "bbbbbbbb", 1_797_512_800_000).await;
    browser.send(&restore_newest).await.refused("", "another backup is now the newest");

    let outcome = browser.submit(PAGE, "RestoreVolumes", &[("backup", "aaaaaaaa")]).await;
    let outcome = outcome.asked("Restart shop / staging with backup aaaaaaaa (2026-12-17 13:05:00 UTC)?");
    outcome.asked("It loses what was written since").done("The restore of backup aaaaaaaa");
    browser.send(&cancel_backup).await.refused("", "that backup has ended");
    browser.submit(PAGE, "CancelVolumeTask", &[]).await.asked("Cancel the restore").done("was cancelled");

    let outcome = browser.submit(PAGE, "MoveVolumes", &[]).await;
    outcome.asked("the application pauses for about").done("to another node has begun");
}
