//! Reports which volumes this node has and their sizes, and deletes what the cluster state lists.

use std::collections::BTreeMap;
use std::error::Error;
use std::io;
use std::path::Path;
use std::time::{Duration, Instant};

use temps_core::command::{DataReport, VolumeCommand};
use temps_core::model::{ClusterState, Deletion, Millis, Volume, VolumeSet};
use temps_core::volumes;
use tokio::fs;
use tokio::sync::watch;
use tokio::time::sleep;
use tracing::debug;

use crate::{VolumeEngine, VolumeNode, kept, location, scans};

const INTERVAL: Duration = Duration::from_secs(2);
const MIN_MEASURE_INTERVAL: Duration = Duration::from_secs(15);
const MAX_MEASURE_INTERVAL: Duration = Duration::from_secs(6 * 3_600);
/// The pause between volume measurements, as a multiple of how long the last one took. With 200, measuring
/// takes about 0.5 % of the time.
const MEASURE_TIME_RATIO: u32 = 200;

/// The size of each volume in bytes, keyed by its name in the container engine.
pub(crate) type Sizes = BTreeMap<String, u64>;
pub(crate) type Result = std::result::Result<(), Box<dyn Error + Send + Sync>>;

/// Never returns.
pub(crate) async fn run(node: &VolumeNode) {
    let (size_sender, sizes) = watch::channel((0, Sizes::new()));
    let tidy = async {
        let mut kept_volumes = kept::KeptVolumes::default();
        let tasks = node.ledger.tasks();
        loop {
            sleep(INTERVAL).await;
            let state = node.ledger.state();
            let (measured_at, sizes) = sizes.borrow().clone();
            tasks.record("the listing of volumes", report_volumes(node, &state, &sizes).await);
            tasks.record("the listing of old volumes", report_old_volumes(node, &state).await);
            if let Some(engine) = &node.engine {
                let result = kept_volumes.update_if_due(node, engine, (measured_at, &sizes)).await;
                tasks.record("the listing of kept volumes", result);
            }
            let mut result = Ok(());
            for set in state.volumes.values() {
                result = result.and(delete_listed(node, set).await);
            }
            tasks.record("the deletion of volumes", result);
            tasks.record("the cleanup after volume moves", delete_finished_moves(node).await);
        }
    };
    match &node.engine {
        Some(engine) => {
            _ = tokio::join!(
                tidy,
                measure(node, engine, size_sender),
                resume_leftovers(node, engine),
                engine.images.maintain(),
                scans::report_image_volumes(node, engine),
                scans::report_layers(node, engine)
            )
        }
        None => tidy.await,
    }
}

async fn resume_leftovers(node: &VolumeNode, engine: &VolumeEngine) {
    loop {
        let result = engine.runtime.resume_all_containers().await;
        node.ledger.tasks().record("the resuming of containers after a backup", result);
        sleep(INTERVAL).await;
    }
}

/// Measures this node's volumes periodically. Sends each result to `sizes`, with the wall-clock time at which
/// the measurement began.
async fn measure(node: &VolumeNode, engine: &VolumeEngine, sizes: watch::Sender<(Millis, Sizes)>) {
    engine.images.wait_until_repaired().await;
    // Avoid reading the records of the kept volumes from disk at every poll. Once each kept volume has a size,
    // remember the revision of the records, and skip the check until the revision changes.
    let records = engine.runtime.kept_records();
    let mut measured_revision = None;
    let mut has_volumes = |state: &ClusterState| {
        let revision = Some(records.revision());
        if measured_revision != revision && records.list().is_ok_and(|all| !all.iter().any(kept::lacks_size))
        {
            measured_revision = revision;
        }
        measured_revision != revision
            || state.volumes.values().any(|set| set.current().any(|volume| volume.node == node.ledger.node()))
    };
    loop {
        let started_at = Instant::now();
        let has_volumes = has_volumes(&node.ledger.state());
        if !has_volumes {
            sleep(INTERVAL).await;
            continue;
        }
        let measured_at = temps_ledger::wall_clock();
        match engine.runtime.measure_volumes().await {
            Ok(measured) => _ = sizes.send_replace((measured_at, measured)),
            Err(error) => debug!(%error, "failed to measure the volumes"),
        }
        sleep((started_at.elapsed() * MEASURE_TIME_RATIO).clamp(MIN_MEASURE_INTERVAL, MAX_MEASURE_INTERVAL))
            .await;
    }
}

async fn report_volumes(node: &VolumeNode, state: &ClusterState, sizes: &Sizes) -> Result {
    let own_node = node.ledger.node();
    let sets: Vec<_> =
        state.volumes.values().filter(|set| volumes::node_of(state, set) == Some(own_node)).collect();
    let Some(engine) = node.engine.as_ref().filter(|_| !sets.is_empty()) else { return Ok(()) };
    let list = engine.runtime.list_volumes().await?;
    for set in sets {
        let volumes = list
            .current(set)
            .into_iter()
            .map(|(name, engine_name)| (name, sizes.get(&engine_name).copied()))
            .collect();
        if !is_recorded(set, &volumes) {
            node.propose(VolumeCommand::Found {
                environment: set.id,
                node: own_node,
                generation: set.generation,
                volumes,
            })
            .await?;
        }
    }
    Ok(())
}

/// Reports whether this node's old volumes are missing. A volume is old if it was replaced, or if its
/// environment was removed. [`report_volumes`] covers the other volumes.
async fn report_old_volumes(node: &VolumeNode, state: &ClusterState) -> Result {
    let is_old = |(set, volume): &(&VolumeSet, &Volume)| {
        volume.node == node.ledger.node()
            && (volume.generation != set.generation || !state.environments.contains_key(&set.id))
    };
    let old_volumes: Vec<_> = state
        .volumes
        .values()
        .flat_map(|set| set.volumes.iter().map(move |volume| (set, volume)))
        .filter(is_old)
        .collect();
    let Some(engine) = node.engine.as_ref().filter(|_| !old_volumes.is_empty()) else { return Ok(()) };
    let list = engine.runtime.list_volumes().await?;
    for (set, volume) in old_volumes {
        let is_missing = !list.generation(set, volume.generation).contains_key(&volume.name);
        if is_missing != volume.is_missing {
            node.report(DataReport::Presence { environment: set.id, volume: volume.id, is_missing }).await?;
        }
    }
    Ok(())
}

fn is_recorded(set: &VolumeSet, found: &BTreeMap<String, Option<u64>>) -> bool {
    // Ignore size changes of up to 5 %, so that a growing volume does not fill the Raft log with reports.
    let is_similar = |old: Option<u64>, new: u64| old.is_some_and(|old| old.abs_diff(new) <= old / 20);
    let has_record = |(name, bytes): (&String, &Option<u64>)| {
        set.current()
            .any(|v| v.name == *name && !v.is_missing && bytes.is_none_or(|bytes| is_similar(v.bytes, bytes)))
    };
    found.iter().all(has_record) && set.current().all(|v| v.is_missing || found.contains_key(&v.name))
}

async fn delete_listed(node: &VolumeNode, set: &VolumeSet) -> Result {
    for entry @ (own_node, deletion) in set.deletions.iter().filter(|(id, _)| *id == node.ledger.node()) {
        // A server that has just started may be behind the log, and the name may belong to a new volume by now.
        node.ledger.barrier().await?;
        if !node.ledger.state().volumes.get(&set.id).is_some_and(|set| set.deletions.contains(entry)) {
            continue;
        }
        match (deletion, &node.engine) {
            (Deletion::Backups, _) => remove_dir(&location::backups_dir(&node.data_dir, set)).await?,
            (_, None) => continue,
            (Deletion::Volume { name, generation }, Some(engine)) => {
                if let Some(engine_name) =
                    engine.runtime.list_volumes().await?.generation(set, *generation).get(name)
                {
                    engine.runtime.delete_volume(engine_name).await?;
                }
            }
            (Deletion::Generation(generation), Some(engine)) => {
                for engine_name in engine.runtime.list_volumes().await?.generation(set, *generation).values()
                {
                    engine.runtime.delete_volume(engine_name).await?;
                }
            }
        }
        node.propose(VolumeCommand::Deleted {
            environment: set.id,
            node: *own_node,
            deletion: deletion.clone(),
        })
        .await?;
    }
    Ok(())
}

async fn delete_finished_moves(node: &VolumeNode) -> Result {
    let Ok(mut entries) = fs::read_dir(location::moves_dir(&node.data_dir)).await else { return Ok(()) };
    while let Some(entry) = entries.next_entry().await? {
        let is_used = || {
            volumes::tasks(&node.ledger.state())
                .any(|(set, task)| entry.file_name() == *location::move_name(set.id, task.id))
        };
        if !is_used() && node.ledger.barrier().await.is_ok() && !is_used() {
            remove_dir(&entry.path()).await?;
        }
    }
    Ok(())
}

async fn remove_dir(dir: &Path) -> io::Result<()> {
    match fs::remove_dir_all(dir).await {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        result => result,
    }
}
