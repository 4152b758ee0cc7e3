//! Provides restic's image, and keeps a copy of it beside the backups in a destination.

use std::time::Duration;

use temps_core::model::{BackupPlace, BackupTarget, TaskKind};
use temps_offsite::tool_image;
use tracing::warn;

use crate::Result;
use crate::stages::Stage;

const SAVE_TIMEOUT: Duration = Duration::from_secs(10 * 60);

/// Ensures that the container engine has restic's image, and returns its ID. A restore task tries to load a
/// missing image from the backup destination before it pulls from a registry.
pub(crate) async fn ensure(stage: &Stage<'_>) -> Result<String> {
    let images = &stage.engine.images;
    let reference = &stage.engine.restic_image;
    if let Some(target) = destination(stage).filter(|_| stage.task.kind == TaskKind::Restore)
        && images.find(reference, false).await.is_err()
    {
        match tool_image::load(images, target, &stage.node.seal).await {
            Ok(id) => return Ok(id),
            Err(error) => warn!(%error, "failed to load restic's image from the destination"),
        }
    }
    images.ensure_tool_image(reference).await.map_err(|error| {
        let name = stage.state.node_name(stage.node.ledger.node());
        format!("{name} lacks restic's image: {error}. Load it there, or set `restic_image` under [docker] in server.toml")
    })
}

/// Saves restic's image to the destination. A failure is only logged, because any installation of restic can
/// restore the backup.
pub(crate) async fn save(stage: &Stage<'_>) {
    let Some(target) = destination(stage) else { return };
    let upload = tool_image::save(&stage.engine.images, &stage.engine.restic_image, target, &stage.node.seal);
    if let Err(error) =
        tokio::time::timeout(SAVE_TIMEOUT, upload).await.unwrap_or_else(|elapsed| Err(elapsed.into()))
    {
        warn!(%error, "failed to save restic's image, so a recovery would have to pull it");
    }
}

fn destination<'a>(stage: &Stage<'a>) -> Option<&'a BackupTarget> {
    let BackupPlace::Destination(name) = &stage.task.place else { return None };
    Some(&stage.state.backup_destinations.get(name)?.target)
}
