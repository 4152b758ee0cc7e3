//! Formats volumes, backups and tasks as text and JSON.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_core::text;
use temps_wire::proto::{EnvironmentVolumes, Volume, VolumeBackup, VolumeTask};
use temps_wire::wording::volumes as wording;

use crate::json;
use crate::screen::{Table, escape};
use crate::timeline::{format_date, now_ms};

pub(super) fn subject(set: &EnvironmentVolumes) -> String {
    escape(&format!("{} ({})", set.project, set.environment))
}

pub(super) fn describe_backup(id: &str, taken_ms: u64, zone: &TimeZone) -> String {
    format!("backup {} ({}, {} old)", escape(id), format_date(taken_ms, zone), age(taken_ms))
}

fn age(time_ms: u64) -> String {
    let millis = now_ms().saturating_sub(time_ms);
    let unit = if millis < 60_000 { 1_000 } else { 60_000 };
    text::duration(millis / unit * unit)
}

pub(super) fn volumes_table(sets: &[EnvironmentVolumes]) -> String {
    if sets.iter().all(|set| set.volumes.is_empty()) {
        return "No volumes were found. An application gets them from [volumes] in its temps.toml."
            .to_owned();
    }
    let mut table =
        Table::new(["ID", "PROJECT", "ENVIRONMENT", "NAME", "NODE", "SIZE", "STATE", "LAST BACKUP"]);
    for (set, volume) in sets.iter().flat_map(|set| set.volumes.iter().map(move |volume| (set, volume))) {
        let last_backup = match set.backups.first() {
            _ if volume.replaced => "-".to_owned(),
            _ if set.database => "see `temps databases`".to_owned(),
            Some(backup) => format!("{} ago", age(backup.taken_ms)),
            None => "never".to_owned(),
        };
        table.add_row([
            format!("v{}", volume.id),
            set.project.clone(),
            if set.removed { format!("{} (removed)", set.environment) } else { set.environment.clone() },
            volume.name.clone(),
            volume.node.clone(),
            wording::size(volume),
            wording::state(volume),
            last_backup,
        ]);
    }
    table.render()
}

pub(super) fn describe_set(set: &EnvironmentVolumes, zone: &TimeZone) -> String {
    let mut sections = vec![volumes_table(std::slice::from_ref(set))];
    sections.extend(set.warnings.iter().map(|warning| format!("Warning: {}", escape(warning))));
    sections.push(match set.next_backup_ms {
        Some(time) => escape(&format!(
            "The next backup is at {}. The schedule is {} ({}).",
            format_date(time, zone),
            set.schedule,
            set.timezone
        )),
        None if set.database => {
            escape(&format!("For the backups, see `temps databases show {}`.", set.project))
        }
        None => "No backups are scheduled.".to_owned(),
    });
    if !set.backups.is_empty() {
        let mut table = Table::new(["BACKUP", "TAKEN", "SIZE", "PLACE"]);
        for backup in &set.backups {
            table.add_row([
                backup.id.clone(),
                format_date(backup.taken_ms, zone),
                text::bytes(backup.bytes),
                wording::place(backup),
            ]);
        }
        sections.push(table.render());
    }
    if !set.tasks.is_empty() {
        let mut table = Table::new(["TASK", "STARTED", "STATE", "DURATION", "DETAILS"]);
        for task in &set.tasks {
            let started = format_date(task.started_ms, zone);
            table.add_row([
                task.kind.clone(),
                started,
                task.state.clone(),
                wording::duration(task),
                wording::details(task),
            ]);
        }
        sections.push(table.render());
    }
    sections.join("\n\n")
}

pub(super) fn set_json(set: &EnvironmentVolumes) -> Value {
    let volume_json = |v: &Volume| json!({ "id": format!("v{}", v.id), "name": v.name, "node": v.node, "bytes": v.bytes, "state": v.state });
    let backup_json = |b: &VolumeBackup| json!({ "id": b.id, "taken_at": json::time(Some(b.taken_ms)), "bytes": b.bytes, "place": b.place, "available": b.available });
    json!({
        "project": set.project,
        "environment": set.environment,
        "removed": set.removed,
        "database": set.database,
        "node": json::text_or_null(&set.node),
        "volumes": set.volumes.iter().map(volume_json).collect::<Vec<_>>(),
        "schedule": json::text_or_null(&set.schedule),
        "timezone": json::text_or_null(&set.timezone),
        "next_backup_at": json::time(set.next_backup_ms),
        "backups": set.backups.iter().map(backup_json).collect::<Vec<_>>(),
        "tasks": set.tasks.iter().map(task_json).collect::<Vec<_>>(),
        "warnings": set.warnings,
    })
}

pub(super) fn task_json(task: &VolumeTask) -> Value {
    json!({
        "id": task.id,
        "kind": task.kind,
        "state": task.state,
        "detail": json::text_or_null(&task.detail),
        "requested_by": json::text_or_null(&task.requested_by),
        "started_at": json::time(Some(task.started_ms)),
        "ended_at": json::time(task.ended_ms),
        "node": json::text_or_null(&task.node),
        "backup": json::text_or_null(&task.backup),
        "backup_taken_at": json::time(task.backup_ms),
    })
}
