//! Decides when backups of the cluster are due, and which data can be restored from them.

pub mod exposure;
pub mod images;
pub mod status;
pub mod usage;

use std::cell::LazyCell;

use crate::model::{
    AuditOutcome, BackupContents, BackupDestination, BackupPlace, ClusterState, Database, Millis,
    VolumeBackup, VolumeSet,
};
use crate::workload::Workload;
use crate::{databases, recovery, volumes};

/// Delay between a user's change and the cluster backup that it triggers, so that further changes can share
/// that backup.
const CHANGE_DELAY: Millis = 5 * 60_000;
/// Minimum time between backups that are triggered by new releases, so that several deployments in quick
/// succession need only one backup.
const RELEASE_SPACING: Millis = 20_000;
/// Minimum time between any two cluster backups. It keeps their names unique, because a name contains the
/// time in whole seconds.
const MIN_SPACING: Millis = 2_000;

#[must_use]
pub fn default_destination(state: &ClusterState) -> Option<&String> {
    state.backup_destinations.iter().find(|(_, destination)| destination.is_default).map(|(name, _)| name)
}

/// Returns the working destination that was added first, among those that `is_suitable` accepts.
pub(crate) fn first_working(
    state: &ClusterState,
    is_suitable: impl Fn(&BackupDestination) -> bool,
) -> Option<&String> {
    let working = state.backup_destinations.iter().filter(|(_, d)| d.is_working() && is_suitable(d));
    working.min_by_key(|(_, destination)| destination.located_at).map(|(name, _)| name)
}

/// Returns the destination for databases that name none: the default, or the first bucket if the default
/// cannot hold databases. Returns `None` while that destination does not work.
pub(crate) fn destination_for_databases(state: &ClusterState) -> Option<&String> {
    if recovery::is_rehearsal(state) {
        return None;
    }
    let holds_databases = |destination: &BackupDestination| destination.target.holds_databases();
    let default = state.backup_destinations.iter().find(|(_, d)| d.is_default && holds_databases(d));
    match default {
        _ if !state.format().protects_by_default() => default.map(|(name, _)| name),
        Some((name, destination)) => destination.is_working().then_some(name),
        None => first_working(state, holds_databases),
    }
}

/// Lists the databases, volumes and releases that can be restored through a backup of this state. Returns
/// `None` if there is no recovery key, or if the log format cannot record the list.
#[must_use]
pub fn contents(state: &ClusterState) -> Option<BackupContents> {
    let key = state.recovery_key.as_ref().filter(|_| state.format().records_backup_contents())?;
    let databases = state.databases.values().filter_map(|d| Some((d.id, d.settings.destination.clone()?)));
    let volumes = state.volumes.values().filter_map(|set| Some((set.id, restore_source(state, set)?)));
    let restorable = databases::all(state).filter(|view| {
        view.database.settings.destination.is_some() && view.store.restorable_span().is_some()
    });
    let environments = state.environments.values().filter(|e| !images::destinations_of(state, e).is_empty());
    Some(BackupContents {
        index: state.index,
        recipient: key.recipient.clone(),
        databases: databases.collect(),
        volumes: volumes.collect(),
        repositories: restorable.map(|view| (view.database.id, view.database.repository)).collect(),
        pending_migrations: recovery::pending_migrations(state),
        releases: environments.filter_map(|e| Some((e.id, state.live_release(e)?.id))).collect(),
    })
}

/// Returns the backup destination that the volumes would be restored from, if the cluster were recovered from
/// this state.
fn restore_source(state: &ClusterState, set: &VolumeSet) -> Option<String> {
    let mut known = set.backups.iter().filter_map(|backup| match &backup.place {
        BackupPlace::Destination(name) if state.backup_destinations.contains_key(name) => Some(name.clone()),
        BackupPlace::Destination(_) | BackupPlace::Node(_) => None,
    });
    known.next().or_else(|| volumes::rules(state, set).to).filter(|_| is_application(state, set))
}

/// Whether a destination holds more than backups of the cluster's state: images, databases or volumes.
#[must_use]
pub fn has_data(state: &ClusterState, destination: &str) -> bool {
    state.backup_destinations.get(destination).is_some_and(|d| d.is_default || !d.images.saved.is_empty())
        || state.databases.values().any(|d| d.settings.destination.as_deref() == Some(destination))
        || databases::all(state)
            .filter_map(|view| view.recovery_source())
            .any(|r| r.destination == destination)
        || state.volumes.values().any(|set| restore_source(state, set).as_deref() == Some(destination))
}

/// Returns the destinations that need a backup of the cluster. A backup is due on schedule, and a few minutes
/// after a user's change. It is also due as soon as the recovery key, a backup location or a live release has
/// changed. After a failed attempt, only the destination's `due_at` counts.
#[must_use]
pub fn due(state: &ClusterState, now: Millis, wall_now: Millis) -> Vec<(&String, &BackupDestination)> {
    let needed = LazyCell::new(|| contents(state));
    let is_due = |(_, destination): &(&String, &BackupDestination)| {
        destination.due_at <= now
            || destination.failure.is_none()
                && needed.as_ref().is_some_and(|needed| is_outdated(state, destination, needed, wall_now))
    };
    state.backup_destinations.iter().filter(|_| !recovery::is_rehearsal(state)).filter(is_due).collect()
}

fn is_outdated(
    state: &ClusterState,
    destination: &BackupDestination,
    needed: &BackupContents,
    wall_now: Millis,
) -> bool {
    let Some(last) = &destination.last else { return false };
    let age = last.taken_at.abs_diff(wall_now);
    let Some(saved) = last.contents.as_deref() else { return age >= MIN_SPACING };
    let BackupContents { index, recipient, databases, volumes, repositories, releases, pending_migrations } =
        saved;
    let lacks_access = (recipient, databases, volumes, repositories)
        != (&needed.recipient, &needed.databases, &needed.volumes, &needed.repositories);
    let lacks_release = (releases, pending_migrations) != (&needed.releases, &needed.pending_migrations)
        && !destination.images.saved.is_empty();
    let mut changes = state.audit.entries.range(|other| other <= index, |_| false).map(|(_, entry)| entry);
    let first_change = changes.find(|entry| entry.outcome == AuditOutcome::Done);
    let lacks_change =
        first_change.is_some_and(|entry| wall_now >= entry.wall_time.saturating_add(CHANGE_DELAY));
    (lacks_access || lacks_change) && age >= MIN_SPACING || lacks_release && age >= RELEASE_SPACING
}

/// Returns the contents of the last cluster backup in a destination, if the current recovery key can decrypt
/// that backup.
fn saved_contents<'a>(state: &'a ClusterState, destination: &str) -> Option<&'a BackupContents> {
    let contents = state.backup_destinations.get(destination)?.last.as_ref()?.contents.as_deref()?;
    (contents.recipient == state.recovery_key.as_ref()?.recipient).then_some(contents)
}

/// Whether a database's backups can be read with only the recovery key and access to their destination. This
/// requires a cluster backup in that destination that lists the database's current repository.
pub(crate) fn opens_database(state: &ClusterState, database: &Database) -> bool {
    database.settings.destination.as_ref().is_some_and(|name| {
        saved_contents(state, name).is_some_and(|saved| {
            saved.databases.get(&database.id) == Some(name)
                && saved.repositories.get(&database.id) == Some(&database.repository)
        })
    })
}

/// Returns a database's backup destination if the leader is still uploading the database's key or image to
/// it. Returns `None` if both are saved, or if the upload cannot proceed.
#[must_use]
pub fn pending_destination<'a>(state: &ClusterState, database: &'a Database) -> Option<&'a String> {
    let (name, image) = (database.settings.destination.as_ref()?, state.environments.get(&database.image)?);
    let destination = state.backup_destinations.get(name)?;
    let is_working = destination.failure.is_none()
        && destination.images.failure.is_none()
        && image.current.is_some_and(|release| state.can_start(release));
    (is_working && !(opens_database(state, database) && images::are_saved_in(state, image, name)))
        .then_some(name)
}

/// Whether the volumes can be restored with only the recovery key and access to `destination`.
fn opens_volumes(state: &ClusterState, set: &VolumeSet, destination: &str) -> bool {
    let source = saved_contents(state, destination).and_then(|saved| saved.volumes.get(&set.id));
    source.is_some_and(|name| name == destination)
}

/// Whether a volume backup is stored in `destination`, and was taken after the destination last moved to
/// another location.
pub(crate) fn is_stored_in(state: &ClusterState, backup: &VolumeBackup, destination: &str) -> bool {
    matches!(&backup.place, BackupPlace::Destination(name) if name == destination)
        && state
            .backup_destinations
            .get(destination)
            .is_some_and(|d| d.located_at <= Some(backup.snapshot.taken_at))
}

/// Whether the volumes belong to a permanent environment of an application, not to a preview or a managed
/// database.
pub(crate) fn is_application(state: &ClusterState, set: &VolumeSet) -> bool {
    !set.preview && Workload::find(state, set.id).is_some_and(|workload| !workload.is_database())
}

/// Whether a database holds permanent data: it is not removed, not a cache, and not for previews.
pub(crate) fn is_permanent(database: &Database) -> bool {
    !database.is_removed && !database.settings.is_cache && database.serves_previews != Some(true)
}
