//! Makes a backup, reads it back, and deletes old ones.

use std::time::Duration;

use temps_core::model::{BackupRules, Snapshot};
use temps_core::{text, volumes};
use tokio::time::timeout;
use tracing::warn;

use crate::keys::StoredKeys;
use crate::relay::Mode;
use crate::restic::{Listed, Restic, VERIFIED_TAG};
use crate::stages::Stage;
use crate::{Result, engine_error, image, location, passes, retention, verification};

/// How long the pause waits for a deployment to finish.
const MAX_DEPLOYMENT_WAIT: Duration = Duration::from_secs(15 * 60);
/// The pause is repeated if a container started or stopped during it.
const PAUSE_ATTEMPTS: usize = 3;
const CLEANUP_TIMEOUT: Duration = Duration::from_secs(120);

/// Returns the backups in the repository, beginning with the new one.
pub(crate) async fn run(stage: &Stage<'_>) -> Result<Vec<Snapshot>> {
    let log_error = |result: Result| {
        if let Err(error) = result {
            warn!(
                project = stage.set.project,
                environment = stage.set.environment,
                error,
                "failed to free space for backups"
            );
        }
    };
    // If the previous backup failed, free space first. There may be more to delete now, because the user has
    // shortened the retention or the cleanup after that failure did not finish.
    if stage.set.backup_failures.is_some() {
        let restic = retention::open(stage, Default::default()).await?;
        log_error(Box::pin(retention::free_space(stage, restic)).await.map(drop));
    }
    let restic = retention::open(stage, stage.current_volumes().await?).await?;
    let result = Box::pin(back_up(stage, &restic)).await;
    if result.is_err() {
        let cleanup = timeout(CLEANUP_TIMEOUT, Box::pin(retention::after_failure(stage))).await;
        log_error(cleanup.unwrap_or_else(|elapsed| Err(elapsed.to_string())));
    }
    result
}

async fn back_up(stage: &Stage<'_>, restic: &Restic) -> Result<Vec<Snapshot>> {
    let old_packs = verification::list_packs(restic).await?;
    restic.relay().set_mode(Mode::ReadBack);
    let snapshot = save(stage, restic, &volumes::rules(stage.state, stage.set)).await?;
    verification::verify(restic, &snapshot, &old_packs).await?;
    restic.run("cannot mark the backup as verified", &["tag", "--add", VERIFIED_TAG, &snapshot.id]).await?;
    retention::after_success(stage, restic).await?;
    let mut backups: Vec<_> = restic.snapshots().await?.into_iter().filter(Listed::is_backup).collect();
    backups.sort_by_key(|listed| listed.original != snapshot.id);
    if backups.first().is_none_or(|listed| listed.original != snapshot.id) {
        return Err("the new backup was not kept: the repository has backups from the future; check the nodes' clocks".to_owned());
    }
    // Also apply the current password to the repository after each backup, in case a password rotation missed
    // it. A rotation misses repositories that are created while it runs, and those in a temporarily removed
    // destination.
    let key_update = async { StoredKeys::new(stage.node, location::locate(stage).await?).update().await };
    if let Err(error) = key_update.await {
        warn!(
            project = stage.set.project,
            environment = stage.set.environment,
            error,
            "failed to update the password of a repository"
        );
    }
    image::save(stage).await;
    Ok(backups.into_iter().map(|listed| listed.snapshot).collect())
}

async fn save(stage: &Stage<'_>, restic: &Restic, rules: &BackupRules) -> Result<Snapshot> {
    let first = passes::first(restic).await?;
    if !rules.pause {
        return passes::second(restic, &first).await;
    }
    let id = stage.set.id;
    let runtime = &stage.engine.runtime;
    let _ =
        timeout(MAX_DEPLOYMENT_WAIT, stage.node.wait_until(|state| !volumes::is_release_analyzed(state, id)))
            .await;
    let names: Vec<_> = restic.volumes().values().cloned().collect();
    for _ in 0..PAUSE_ATTEMPTS {
        let paused_pass = async {
            let pause = runtime.pause_containers(id, &names).await.map_err(engine_error)?;
            let snapshot =
                timeout(Duration::from_millis(rules.max_pause), passes::second(restic, &first)).await;
            let snapshot = snapshot.map_err(|_| {
                format!(
                    "the changes could not be saved within {}: raise `max_pause` under [backup], or set `pause = false` if the volumes hold no database",
                    text::duration(rules.max_pause)
                )
            })??;
            Ok(runtime.is_intact(&pause, id, &names).await.map_err(engine_error)?.then_some(snapshot))
        };
        restic.relay().set_mode(Mode::ReadLater);
        let result: Result<_> = paused_pass.await;
        restic.relay().set_mode(Mode::ReadBack);
        runtime.resume_containers(id).await.map_err(engine_error)?;
        if let Some(snapshot) = result? {
            return Ok(snapshot);
        }
    }
    Err("the application could not be kept paused: its containers kept starting or stopping".to_owned())
}
