//! Deletes old backups and the data of failed attempts, even from storage that accepts no more writes.

use std::collections::BTreeMap;

use temps_core::command::VolumeCommand;
use temps_core::model::Retention;
use temps_core::volumes;

use crate::Result;
use crate::relay::Mode;
use crate::restic::{Access, Listed, REPAIRED_TAG, Restic, VERIFIED_TAG};
use crate::stages::Stage;

/// The minimum retention: one backup for each day of the last week. It applies regardless of `[backup]`, so
/// that a configuration change cannot delete the recent backups.
const MIN_RETENTION: &str = "--keep-within-daily=7d";
const PROBLEM: &str = "cannot delete old backups";
const DELETE_UNUSED_PACKS: [&str; 2] = ["prune", "--max-repack-size=0"];
/// The prune command used after a failed backup. It rewrites at most 256 MiB of partly used packs, because
/// rewriting temporarily needs extra space.
const REWRITE_SOME_PACKS: [&str; 2] = ["prune", "--max-repack-size=256M"];

pub(crate) async fn after_success(stage: &Stage<'_>, restic: &Restic) -> Result {
    forget_unverified(stage, restic).await?;
    forget_expired(stage, restic).await?;
    if restic.run(PROBLEM, &["prune"]).await.is_ok() {
        return Ok(());
    }
    // Repair the index before the snapshots. Otherwise restic would drop intact data from the snapshots just
    // because the index does not list it.
    confirm_task(stage).await?;
    restic.run(PROBLEM, &["repair", "index"]).await?;
    // Repair the snapshots, because restic refuses to prune while one refers to missing data. A damaged
    // snapshot is replaced by a copy of its intact files, which no longer counts as a backup.
    restic.run(PROBLEM, &["repair", "snapshots"]).await?;
    let snapshots = restic.snapshots().await?;
    let has_copy = |listed: &&Listed| {
        snapshots.iter().any(|copy| copy.has_tag(REPAIRED_TAG) && copy.original == listed.snapshot.id)
    };
    forget(restic, snapshots.iter().filter(has_copy)).await?;
    restic.run(PROBLEM, &["prune"]).await?;
    // Fail the backup task to report the damage. If this backup is the retry of a failed one, let it succeed
    // instead.
    if stage.set.backup_failures.is_none() && snapshots.iter().any(|listed| has_copy(&listed)) {
        return Err("the backups are damaged: older backups lacked data, and are no longer listed. Check the disk that holds the backups".to_owned());
    }
    Ok(())
}

pub(crate) async fn after_failure(stage: &Stage<'_>) -> Result {
    let restic = free_space(stage, open(stage, BTreeMap::new()).await?).await?;
    if restic.run(PROBLEM, &REWRITE_SOME_PACKS).await.is_err() {
        // Free space again, because the failed prune may have filled the storage with rewritten pack files.
        free_space(stage, open(stage, BTreeMap::new()).await?).await?;
    }
    Ok(())
}

/// Applies the retention policy without taking a new backup. Deletes before it writes anything, so it works
/// on full storage.
///
/// Takes `restic` by value, so that an error closes its relay and the caller cannot reuse it. Reuse could
/// destroy the index. After an error, a restic command may still be running, and the relay has discarded the
/// new index that it wrote. Once the relay left `DeleteOnly` mode, the command would delete the old index,
/// which is the only one stored.
pub(crate) async fn free_space(stage: &Stage<'_>, restic: Restic) -> Result<Restic> {
    restic.relay().set_mode(Mode::DeleteOnly);
    delete_unneeded(stage, &restic).await?;
    confirm_task(stage).await?;
    restic.relay().set_mode(Mode::ReadBack);
    // Prune again to remove the deleted packs from the index. If the storage is still full, this fails, and
    // the next attempt repeats it.
    restic.run(PROBLEM, &DELETE_UNUSED_PACKS).await?;
    Ok(restic)
}

async fn delete_unneeded(stage: &Stage<'_>, restic: &Restic) -> Result {
    forget_unverified(stage, restic).await?;
    // Prune before expiring backups, as a check for damage. Pruning fails if any backup lacks data, which
    // prevents deleting an older intact backup while keeping a newer damaged one.
    restic.run(PROBLEM, &DELETE_UNUSED_PACKS).await?;
    forget_expired(stage, restic).await?;
    let backups = restic.snapshots().await?.into_iter().filter(Listed::is_backup);
    let kept = backups.map(|listed| listed.snapshot).collect();
    let report = VolumeCommand::Pruned { environment: stage.set.id, task: stage.task.id, kept };
    stage.node.propose(report).await.map_err(|error| format!("{PROBLEM}: {error}"))?;
    restic.run(PROBLEM, &DELETE_UNUSED_PACKS).await
}

/// Opens the repository in a new container, which kills any command that is still running in the old one.
pub(crate) async fn open(stage: &Stage<'_>, volumes: BTreeMap<String, String>) -> Result<Restic> {
    let restic = Restic::start(stage, volumes, Access::Read).await?;
    confirm_task(stage).await?;
    restic.open_for_writing().await?;
    Ok(restic)
}

/// Fails unless this node can reach a quorum and the stage's volume task is still the environment's current
/// one. Without this check, a node could delete the locks or data of a newer task.
async fn confirm_task(stage: &Stage<'_>) -> Result {
    let ledger = &stage.node.ledger;
    ledger.barrier().await.map_err(|error| format!("the cluster is not available: {error}"))?;
    let is_current =
        volumes::task(&ledger.state(), stage.set.id).is_some_and(|task| task.id == stage.task.id);
    if is_current { Ok(()) } else { Err("the task has ended".to_owned()) }
}

async fn forget_unverified(stage: &Stage<'_>, restic: &Restic) -> Result {
    confirm_task(stage).await?;
    let snapshots = restic.snapshots().await?;
    forget(restic, snapshots.iter().filter(|listed| !listed.has_tag(VERIFIED_TAG))).await
}

/// Runs `restic forget` on the backups that the retention policy no longer covers. restic measures age from
/// the newest backup rather than from today, so nothing expires merely because new backups are failing.
async fn forget_expired(stage: &Stage<'_>, restic: &Restic) -> Result {
    let Retention { last, daily, weekly, monthly } = volumes::rules(stage.state, stage.set).keep;
    let policy = [("last", last), ("daily", daily), ("weekly", weekly), ("monthly", monthly)];
    let policy = policy.map(|(period, count)| format!("--keep-{period}={count}"));
    let arguments: Vec<_> = ["forget", "--group-by=", MIN_RETENTION]
        .into_iter()
        .chain(policy.iter().map(String::as_str))
        .collect();
    restic.run(PROBLEM, &arguments).await
}

async fn forget(restic: &Restic, snapshots: impl Iterator<Item = &Listed>) -> Result {
    let arguments: Vec<_> =
        ["forget"].into_iter().chain(snapshots.map(|listed| listed.snapshot.id.as_str())).collect();
    if arguments.len() == 1 { Ok(()) } else { restic.run(PROBLEM, &arguments).await }
}
