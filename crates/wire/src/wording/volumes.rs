//! Volumes and their tasks.

use temps_core::text;

use crate::proto::{EnvironmentVolumes, KeptVolume, PendingKeyPlace, Volume, VolumeBackup, VolumeTask};
use crate::states::{TaskState, TaskType, VolumeState};

/// What an application loses by a restore of its volumes. The sentence has no full stop.
pub const RESTORE_LOSS: &str = "It loses what was written since, which stays in the replaced volumes";

/// Identifies a volume, such as `v3 (data of shop (production) on n1)`.
#[must_use]
pub fn describe(set: &EnvironmentVolumes, Volume { id, name, node, .. }: &Volume) -> String {
    format!("v{id} ({name} of {} ({}) on {node})", set.project, set.environment)
}

/// Identifies the data of a removed container, as [`describe`] identifies a volume.
#[must_use]
pub fn describe_kept(KeptVolume { id, path, project, environment, node, .. }: &KeptVolume) -> String {
    format!("v{id} ({path} of {project} ({environment}) on {node})")
}

/// Says what the application with the volumes `target` loses if it adopts other data.
#[must_use]
pub fn adoption_loss(target: Option<&EnvironmentVolumes>) -> &'static str {
    let volumes = target.into_iter().flat_map(|set| &set.volumes);
    match volumes.filter(|volume| volume.state() == Some(VolumeState::Lost)).count() {
        0 => "What it has written to that volume so far stays only in the replaced volume.",
        1 => "What it has written since stays only on its lost node.",
        _ => "Its node is lost, so it starts only when you have adopted data for its other volumes too.",
    }
}

#[must_use]
pub fn size(volume: &Volume) -> String {
    volume.bytes.map_or_else(|| "-".to_owned(), text::bytes)
}

#[must_use]
pub fn kept_size(kept: &KeptVolume) -> String {
    kept.bytes.map_or_else(|| "-".to_owned(), text::bytes)
}

/// Describes the container that wrote the data, such as `web of r3, ran 5h`.
#[must_use]
pub fn origin(kept: &KeptVolume) -> String {
    let process = if kept.process.is_empty() { "a job or command" } else { &kept.process };
    format!("{process} of r{}, ran {}", kept.release, text::duration(kept.run_time_ms))
}

#[must_use]
pub fn state(volume: &Volume) -> String {
    volume.state.replace('_', " ")
}

#[must_use]
pub fn duration(task: &VolumeTask) -> String {
    let millis = task.ended_ms.map(|ended| ended.saturating_sub(task.started_ms));
    millis.map_or_else(|| "-".to_owned(), |millis| text::duration(millis.div_ceil(1_000) * 1_000))
}

#[must_use]
pub fn details(task: &VolumeTask) -> String {
    match (task.state(), task.kind()) {
        (Some(TaskState::Succeeded), Some(TaskType::Backup)) => format!("backup {}", task.backup),
        (Some(TaskState::Succeeded), Some(TaskType::Restore)) => {
            format!("backup {} on {}", task.backup, task.node)
        }
        (Some(TaskState::Succeeded), Some(TaskType::Adoption)) => format!("on {}", task.node),
        (Some(TaskState::Succeeded), _) => format!("to {}", task.node),
        _ => task.detail.clone(),
    }
}

#[must_use]
pub fn place(backup: &VolumeBackup) -> String {
    if backup.available { backup.place.clone() } else { format!("{} (not available)", backup.place) }
}

#[must_use]
pub fn running_task(set: &EnvironmentVolumes) -> Option<&VolumeTask> {
    set.tasks.first().filter(|task| task.ended_ms.is_none())
}

#[must_use]
pub fn pending_key(PendingKeyPlace { place, problem }: &PendingKeyPlace) -> String {
    let reason = if problem.is_empty() { "the change is in progress" } else { problem };
    format!("The backups in {place} may still have an earlier password: {reason}")
}
