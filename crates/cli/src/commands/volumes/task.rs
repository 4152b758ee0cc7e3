//! Follows a backup, restore or move until it ends.

use std::time::Duration;

use serde_json::json;
use temps_wire::proto::{EnvironmentVolumes, VolumeTask};
use temps_wire::states::{TaskState, TaskType};
use temps_wire::wording::volumes as wording;

use super::{Console, fetch, fetch_target, view};
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::Target;
use crate::watch::wait_for_interrupt;

pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(250);

/// Returns an application's volumes. If a scheduled backup is running, waits for it to finish first.
pub(super) async fn fetch_when_idle(
    console: &mut Console,
    target: &Target,
) -> Result<EnvironmentVolumes, Failure> {
    let set = fetch_target(console, target).await?;
    let backup = wording::running_task(&set)
        .filter(|task| task.kind() == Some(TaskType::Backup) && task.requested_by.is_empty());
    let Some(backup) = backup else { return Ok(set) };
    console.screen.note("Waiting for an automatic backup to finish.");
    await_end(console, &set, backup.id).await?;
    fetch_target(console, target).await
}

pub(super) async fn follow(
    console: &mut Console,
    set: &EnvironmentVolumes,
    id: u64,
    detach: bool,
) -> Result<Code, Failure> {
    let flags = escape(&format!("-p {} -e {}", set.project, set.environment));
    let hint = format!("The work continues. Follow it with  temps volumes show {flags}");
    if detach {
        let value = json!({ "project": set.project, "environment": set.environment, "task": { "id": id } });
        return console.print_result(&value, &hint);
    }
    let task = tokio::select! {
        () = wait_for_interrupt() => None,
        task = await_end(console, set, id) => Some(task?),
    };
    let Some(task) = task else {
        console.screen.note(&hint);
        return Ok(Code::Interrupted);
    };
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "project": set.project, "environment": set.environment, "task": view::task_json(&task) }))?;
    }
    let subject = view::subject(set);
    let node = escape(&task.node);
    let duration = wording::duration(&task);
    let backup =
        view::describe_backup(&task.backup, task.backup_ms.unwrap_or_default(), &console.screen.options.zone);
    let summary = match (task.state(), task.kind()) {
        (Some(TaskState::Succeeded), Some(TaskType::Backup)) => {
            format!("Saved backup {} of {subject} and read it back, in {duration}.", escape(&task.backup))
        }
        (Some(TaskState::Succeeded), Some(TaskType::Restore)) => {
            format!("Restored {backup} of {subject} on {node}, in {duration}.")
        }
        (Some(TaskState::Succeeded), Some(TaskType::Adoption)) => {
            format!("Adopted the data for {subject} on {node}, in {duration}.")
        }
        (Some(TaskState::Succeeded), _) => format!("Moved {subject} to {node}, in {duration}."),
        (Some(TaskState::Cancelled), _) => {
            return Err(Failure::new(Code::Conflict, format!("the {} was cancelled", escape(&task.kind))));
        }
        _ => return Err(Failure::other(escape(&format!("the {} failed: {}", task.kind, task.detail)))),
    };
    if !console.screen.is_json() {
        console.screen.print(&summary)?;
        if task.kind() != Some(TaskType::Backup) {
            console.screen.note(&format!(
                "Old volumes are kept until you delete them, and `temps volumes adopt` brings one back. See  temps volumes list {flags}"
            ));
        }
    }
    Ok(Code::Success)
}

async fn await_end(console: &mut Console, set: &EnvironmentVolumes, id: u64) -> Result<VolumeTask, Failure> {
    let client = console.client()?;
    let mut printed_detail = String::new();
    loop {
        let sets = fetch(&client, &set.project, &set.environment).await?.environments;
        let mut tasks = sets.iter().flat_map(|set| &set.tasks);
        match tasks.clone().find(|task| task.id == id) {
            Some(task) if task.ended_ms.is_some() => return Ok(task.clone()),
            Some(task) if task.detail != printed_detail => {
                console.screen.note(&escape(&task.detail));
                printed_detail.clone_from(&task.detail);
            }
            None if sets.is_empty() || tasks.any(|task| task.id > id) => {
                return Err(Failure::other("the cluster no longer has a record of this task"));
            }
            // A node without a quorum may be behind.
            Some(_) | None => {}
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
