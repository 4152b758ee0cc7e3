//! Adopts a kept volume, which holds the data of a removed container. An adoption moves the environment's
//! volumes to the node that has the kept volume. One of the volumes is filled with the kept data instead of
//! its previous content.

use temps_agent::runtime::docker::{ToolOptions, ToolOutput};
use temps_core::model::{Adoption, Deletion, Snapshot, TaskStage};

use crate::restic::{Restic, VOLUMES_DIR};
use crate::stages::Stage;
use crate::{Result, engine_error};

pub(crate) async fn run_stage(
    stage: Stage<'_>,
    adoption: &Adoption,
    session: &mut Option<Restic>,
) -> Result<Vec<Snapshot>> {
    if stage.task.stage == TaskStage::Loading {
        // Close the restic session first, because `fill_volume` starts its own helper container, and an
        // environment can have only one at a time.
        *session = None;
        fill_volume(stage, adoption).await?;
    }
    // In a local copy of the volume set, mark the volume that receives the kept data as removed. The move
    // then copies only the other volumes.
    let mut set = stage.set.clone();
    set.volumes.retain(|volume| volume.name != adoption.name);
    set.deletions.insert((
        stage.task.target,
        Deletion::Volume { name: adoption.name.clone(), generation: set.generation },
    ));
    Stage { set: &set, ..stage }.run(session).await
}

async fn fill_volume(stage: Stage<'_>, Adoption { kept: id, name }: &Adoption) -> Result {
    let Stage { node, engine, state, set, task } = stage;
    let node_name = state.node_name(task.target);
    let image = engine.images.ensure_tool_image(&engine.restic_image).await.map_err(|error| {
        format!("{node_name} lacks restic's image: {error}. Load it there, or set `restic_image` under [docker] in server.toml")
    })?;
    // Check that the kept volume exists, because the engine would silently create an empty one.
    let existing_names = engine.runtime.volume_names().await.map_err(engine_error)?;
    let kept = state.kept_volumes.get(id).filter(|kept| existing_names.contains(&kept.data.engine_name));
    let kept = kept.ok_or_else(|| format!("{id} is missing on {node_name}"))?;
    let new_volume = engine.runtime.create_volume(set, task.id, name).await.map_err(engine_error)?;
    let target = format!("{VOLUMES_DIR}/{name}");
    let copy_error = |error: std::io::Error| format!("cannot copy {id}: {error}");
    let empty_dir = tempfile::tempdir_in(&node.data_dir).map_err(copy_error)?;
    let options = ToolOptions {
        environment: set.id,
        image: &image,
        volumes: [(target.clone(), new_volume)].into(),
        may_write: true,
        shared_dir: (empty_dir.path(), "/run/temps"),
    };
    let tool = engine.runtime.start_tool(options.clone()).await.map_err(engine_error)?;
    engine.runtime.copy_to_tool(&options, &kept.data.engine_name, &target).await.map_err(copy_error)?;
    let sync = vec!["sync".to_owned(), "-f".to_owned(), target];
    let mut output = ToolOutput::default();
    tool.run((sync, Vec::new()), &mut output, |_| ()).await.map_err(engine_error)?;
    match output.code {
        Some(0) => Ok(()),
        _ => Err(format!(
            "cannot write the volume to the disk: {}",
            String::from_utf8_lossy(&output.errors).trim()
        )),
    }
}
