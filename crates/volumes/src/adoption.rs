//! Adopts a volume that is not in use. An adoption moves the environment's volumes to the node that has that
//! volume, and fills one of them with the adopted data instead of its previous content.

use temps_core::model::{Adoption, Deletion, Snapshot};
use temps_core::volumes::adoptable::Adoptable;

use crate::restic::{Access, Restic};
use crate::stages::Stage;
use crate::{Result, engine_error, passes};

pub(crate) async fn run_stage(
    stage: Stage<'_>,
    adoption: &Adoption,
    session: &mut Option<Restic>,
) -> Result<Vec<Snapshot>> {
    // In a local copy of the volume set, mark the volume that receives the data as removed. The move then
    // copies only the other volumes that exist.
    let mut set = stage.set.clone();
    set.volumes.retain(|volume| volume.name != adoption.name && !volume.is_missing);
    set.deletions.insert((
        stage.task.target,
        Deletion::Volume { name: adoption.name.clone(), generation: set.generation },
    ));
    Stage { set: &set, ..stage }.run(session).await
}

/// Copies the adopted data into its new volume. It passes through the task's repository, so that it keeps
/// everything that a move keeps, such as holes, hard links and extended attributes.
pub(crate) async fn fill_volume(
    stage: &Stage<'_>,
    Adoption { kept: id, name }: &Adoption,
    session: &mut Option<Restic>,
) -> Result<Snapshot> {
    let runtime = &stage.engine.runtime;
    // Check that the volume exists, because the engine would silently create an empty one.
    let engine_name = match Adoptable::find(stage.state, *id) {
        Some(Adoptable::ContainerData(kept)) => {
            let existing_names = runtime.volume_names().await.map_err(engine_error)?;
            Some(kept.data.engine_name.clone()).filter(|name| existing_names.contains(name))
        }
        Some(Adoptable::Volume(set, volume)) => {
            let list = runtime.list_volumes().await.map_err(engine_error)?;
            list.generation(set, volume.generation).remove(&volume.name)
        }
        None => None,
    };
    let engine_name = engine_name
        .ok_or_else(|| format!("{id} is missing on {}", stage.state.node_name(stage.task.target)))?;
    let restic = stage.restic(session, [(name.clone(), engine_name)].into(), Access::Read).await?;
    restic.open_for_writing().await?;
    let snapshot = passes::only(restic).await?;
    stage.load(session, snapshot).await
}
