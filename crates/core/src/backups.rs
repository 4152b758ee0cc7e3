//! When the cluster's backups are due, and what they give access to.

pub mod exposure;

use crate::model::{
    AuditOutcome, BackupContents, BackupDestination, BackupPlace, ClusterState, Database, Environment,
    Millis, VolumeBackup, VolumeSet,
};
use crate::{databases, text, version, volumes};

/// How long a change waits for others to share its backup.
const CHANGE_DELAY: Millis = 5 * 60_000;
/// The names of backups differ by the second.
const MIN_SPACING: Millis = 2_000;
/// This is longer than an attempt may take.
const OVERDUE_AFTER: Millis = 30 * 60_000;

#[must_use]
pub fn default_destination(state: &ClusterState) -> Option<&String> {
    state.backup_destinations.iter().find(|(_, destination)| destination.is_default).map(|(name, _)| name)
}

/// Returns what a backup of this state gives access to, unless the log format cannot record that.
#[must_use]
pub fn contents(state: &ClusterState) -> Option<BackupContents> {
    let key = state.recovery_key.as_ref().filter(|_| version::current(state) >= version::FORMAT_0_16)?;
    let databases = state.databases.values().filter_map(|d| Some((d.id, d.settings.destination.clone()?)));
    let volumes = state.volumes.values().filter_map(|set| Some((set.id, restore_source(state, set)?)));
    Some(BackupContents {
        index: state.index,
        recipient: key.recipient.clone(),
        databases: databases.collect(),
        volumes: volumes.collect(),
    })
}

/// Returns the destination in which a cluster that was restored from this state would look for the volumes.
fn restore_source(state: &ClusterState, set: &VolumeSet) -> Option<String> {
    let mut known = set.backups.iter().filter_map(|backup| match &backup.place {
        BackupPlace::Destination(name) if state.backup_destinations.contains_key(name) => Some(name.clone()),
        BackupPlace::Destination(_) | BackupPlace::Node(_) => None,
    });
    known.next().or_else(|| volumes::rules(state, set).to).filter(|_| is_application(state, set))
}

/// Whether a destination needs a backup: on its schedule, at once if it lacks a key or a place, and a few minutes after
/// any other change that someone has made.
#[must_use]
pub fn is_due(state: &ClusterState, destination: &BackupDestination, now: Millis, wall_now: Millis) -> bool {
    if destination.due_at <= now {
        return true;
    }
    let last = destination.last.as_ref().filter(|last| last.taken_at.abs_diff(wall_now) >= MIN_SPACING);
    let Some((last, needed)) = last.filter(|_| destination.failure.is_none()).zip(contents(state)) else {
        return false;
    };
    let Some(saved) = last.contents.as_deref() else { return true };
    let mut changes =
        state.audit.entries.range(|index| *index <= saved.index, |_| false).map(|(_, entry)| entry);
    let first_change = changes.find(|entry| entry.outcome == AuditOutcome::Done);
    *saved != BackupContents { index: saved.index, ..needed }
        || first_change.is_some_and(|entry| wall_now >= entry.wall_time.saturating_add(CHANGE_DELAY))
}

/// Returns the contents of a destination's last backup, if the current recovery key opens it.
fn saved_contents<'a>(state: &'a ClusterState, destination: &str) -> Option<&'a BackupContents> {
    let contents = state.backup_destinations.get(destination)?.last.as_ref()?.contents.as_deref()?;
    (contents.recipient == state.recovery_key.as_ref()?.recipient).then_some(contents)
}

/// Whether a database's destination and the recovery key are enough to read its backups.
pub(crate) fn opens_database(state: &ClusterState, database: &Database) -> bool {
    database.settings.destination.as_ref().is_some_and(|name| {
        saved_contents(state, name).is_some_and(|saved| saved.databases.get(&database.id) == Some(name))
    })
}

/// Whether a destination and the recovery key are enough to restore the volumes from there.
fn opens_volumes(state: &ClusterState, set: &VolumeSet, destination: &str) -> bool {
    let source = saved_contents(state, destination).and_then(|saved| saved.volumes.get(&set.id));
    source.is_some_and(|name| name == destination)
}

/// Whether a backup of volumes is at the location that a destination has now.
pub(crate) fn is_stored_in(state: &ClusterState, backup: &VolumeBackup, destination: &str) -> bool {
    matches!(&backup.place, BackupPlace::Destination(name) if name == destination)
        && state
            .backup_destinations
            .get(destination)
            .is_some_and(|d| d.located_at <= Some(backup.snapshot.taken_at))
}

/// Whether the volumes belong to neither a preview nor a managed database.
pub(crate) fn is_application(state: &ClusterState, set: &VolumeSet) -> bool {
    !set.preview && state.environments.contains_key(&set.id) && databases::owner(state, set.id).is_none()
}

/// Whether a database has data that is meant to last.
pub(crate) fn is_permanent(database: &Database) -> bool {
    !database.is_removed && database.serves_previews != Some(true)
}

/// Returns each destination's failing or overdue backup of the cluster, with advice.
pub fn cluster_problems(state: &ClusterState, now: Millis) -> impl Iterator<Item = (String, String)> {
    state.backup_destinations.iter().filter_map(move |(name, destination)| {
        let delay = now.saturating_sub(destination.due_at);
        let problem = match &destination.failure {
            Some(failure) => format!("fail: {}", failure.reason),
            None if delay >= OVERDUE_AFTER => {
                format!("are {} overdue", text::duration(delay / 60_000 * 60_000))
            }
            None => return None,
        };
        Some((
            format!("the cluster's backups to {name} {problem}"),
            format!("To try again: temps backups run {name}"),
        ))
    })
}

/// Returns the problem of an environment whose volumes' backups have failed more than once, with advice.
#[must_use]
pub fn volume_problem(state: &ClusterState, environment: &Environment) -> Option<(String, String)> {
    let set = state.volumes.get(&environment.id)?;
    let failures =
        set.backup_failures.as_ref().filter(|f| f.count > 1 && volumes::rules(state, set).enabled)?;
    let (project, name, reason) =
        (&set.project, &set.environment, failures.last.describe(&|id| state.node_name(id)));
    Some((
        format!("the backups of the volumes of {project} ({name}) fail: {reason}"),
        format!("For details: temps volumes show -p {project} -e {name}"),
    ))
}
