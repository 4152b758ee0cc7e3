//! The status of every kind of backup, and the one rule that decides when a backup is overdue.

use crate::databases::{self, DatabaseView};
use crate::model::{
    BackupDestination, ClusterState, DAY, DatabaseEngine, DatabasePart, EnvironmentId, HOUR, MINUTE, Millis,
    ProjectId, VolumeSet,
};
use crate::problems::Clocks;
use crate::{recovery, text, volumes};

/// The data that a backup covers. The cluster's state and its images are tracked separately for each
/// destination.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum BackupSubject {
    Cluster(String),
    Images(String),
    Volumes(EnvironmentId),
    Postgres(ProjectId),
    Valkey(ProjectId),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BackupStatus {
    pub subject: BackupSubject,
    /// Wall-clock time.
    pub last_success: Option<Millis>,
    failure: Option<BackupFault>,
    /// How long a backup has been due, or 0 if none is.
    delay: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BackupFault {
    Failing(String),
    UnreadableSchedule(String),
    /// A backup has been due for this long, and has neither succeeded nor failed.
    Overdue(Millis),
}

/// Lists everything that is backed up automatically.
#[must_use]
pub fn all(state: &ClusterState, clocks: &Clocks) -> Vec<BackupStatus> {
    let mut statuses = Vec::new();
    for (name, destination) in state.backup_destinations.iter().filter(|_| !recovery::is_rehearsal(state)) {
        statuses.push(of_cluster(name, destination, clocks));
        statuses.extend(of_images(name, destination, clocks));
    }
    statuses.extend(state.volumes.values().filter_map(|set| of_volumes(state, set, clocks)));
    statuses.extend(databases::all(state).filter_map(|view| of_database(view, clocks)));
    statuses
}

impl BackupSubject {
    #[must_use]
    pub fn kind(&self) -> &'static str {
        match self {
            Self::Cluster(_) => "cluster",
            Self::Images(_) => "images",
            Self::Volumes(_) => "volumes",
            Self::Postgres(_) => "postgres",
            Self::Valkey(_) => "valkey",
        }
    }

    /// Returns how long a backup may take once it is due, including the time spent in the queue.
    fn allowed_time(&self) -> Millis {
        match self {
            Self::Cluster(_) => 30 * MINUTE,
            Self::Images(_) | Self::Volumes(_) | Self::Valkey(_) => 3 * HOUR,
            Self::Postgres(_) => DAY,
        }
    }
}

impl BackupStatus {
    #[must_use]
    pub fn fault(&self) -> Option<BackupFault> {
        let is_overdue = self.delay >= self.subject.allowed_time();
        self.failure.clone().or(is_overdue.then_some(BackupFault::Overdue(self.delay)))
    }

    #[must_use]
    pub fn describe(&self, state: &ClusterState, fault: &BackupFault) -> String {
        let backups = match &self.subject {
            // Mention images only if their backup is overdue. If it has failed, the error text already says
            // that it is about images.
            BackupSubject::Images(name) if matches!(fault, BackupFault::Overdue(_)) => {
                format!("the backups of images to {name}")
            }
            BackupSubject::Cluster(name) | BackupSubject::Images(name) => {
                format!("the cluster's backups to {name}")
            }
            BackupSubject::Volumes(id) => {
                let (project, environment) = volume_owner(state, *id);
                format!("the backups of the volumes of {project} ({environment})")
            }
            BackupSubject::Postgres(id) | BackupSubject::Valkey(id) => {
                format!("the backups of the database {}", database_name(state, *id))
            }
        };
        match fault {
            BackupFault::Failing(reason) => format!("{backups} fail: {reason}"),
            BackupFault::UnreadableSchedule(error) => {
                format!("{backups} fail: their schedule cannot be read: {error}")
            }
            BackupFault::Overdue(delay) => {
                format!("{backups} are {} overdue", text::duration(delay / MINUTE * MINUTE))
            }
        }
    }

    /// Returns the command that retries the backup or shows its details.
    #[must_use]
    pub fn command(&self, state: &ClusterState) -> String {
        match &self.subject {
            BackupSubject::Cluster(name) | BackupSubject::Images(name) => format!("temps backups run {name}"),
            BackupSubject::Volumes(id) => {
                let (project, environment) = volume_owner(state, *id);
                format!("temps volumes show {}", text::flags(project, environment))
            }
            BackupSubject::Postgres(id) | BackupSubject::Valkey(id) => {
                format!("temps logs -p {} -e backups", database_name(state, *id))
            }
        }
    }
}

fn of_cluster(name: &str, destination: &BackupDestination, clocks: &Clocks) -> BackupStatus {
    BackupStatus {
        subject: BackupSubject::Cluster(name.to_owned()),
        last_success: destination.last.as_ref().map(|backup| backup.taken_at),
        failure: destination.failure.as_ref().map(|failure| BackupFault::Failing(failure.reason.clone())),
        delay: clocks.now.saturating_sub(destination.due_at),
    }
}

fn of_images(name: &str, destination: &BackupDestination, clocks: &Clocks) -> Option<BackupStatus> {
    let images = &destination.images;
    let is_used = !images.saved.is_empty() || images.failure.is_some() || images.missing_since.is_some();
    is_used.then(|| BackupStatus {
        subject: BackupSubject::Images(name.to_owned()),
        last_success: images.completed_at,
        failure: images.failure.as_ref().map(|failure| BackupFault::Failing(failure.reason.clone())),
        delay: images.missing_since.map_or(0, |since| clocks.now.saturating_sub(since)),
    })
}

fn of_volumes(state: &ClusterState, set: &VolumeSet, clocks: &Clocks) -> Option<BackupStatus> {
    let schedule = volumes::schedule(state, set)?;
    let last_success = set.backups.first().map(|backup| backup.snapshot.taken_at);
    let next_time = clocks.next_due(&schedule, last_success.unwrap_or(set.handled_until));
    // A single failure is ignored, because the restart of a node is enough to cause one.
    let failures = set.backup_failures.as_ref().filter(|failures| failures.count > 1);
    let failure = match &next_time {
        Ok(_) => {
            failures.map(|failures| BackupFault::Failing(failures.last.describe(&|id| state.node_name(id))))
        }
        Err(error) => Some(BackupFault::UnreadableSchedule(error.clone())),
    };
    let first_due_at = if last_success.is_none() { volumes::first_backup_at(state, set) } else { None };
    let delay = match first_due_at {
        Some(due_at) => {
            clocks.now.saturating_sub(due_at).min(clocks.wall_now.saturating_sub(set.handled_until))
        }
        None => next_time.ok().flatten().map_or(0, |due_at| clocks.wall_now.saturating_sub(due_at)),
    };
    // The backup is not overdue while a volume task is running, because the task has its own timeout.
    let is_expected = set.task.is_none() && set.current().next().is_some();
    let delay = if is_expected { delay } else { 0 };
    Some(BackupStatus { subject: BackupSubject::Volumes(set.id), last_success, failure, delay })
}

fn of_database(view: DatabaseView<'_>, clocks: &Clocks) -> Option<BackupStatus> {
    let database = view.database;
    if database.is_removed || database.settings.is_cache {
        return None;
    }
    // These intervals must match the backup schedule of `temps-database`, the program in the database's
    // image.
    let (subject, interval) = match database.settings.engine {
        DatabaseEngine::Postgres => (BackupSubject::Postgres(database.id), DAY),
        DatabaseEngine::Valkey => (BackupSubject::Valkey(database.id), HOUR),
    };
    let last_success = view.store.backups.newest;
    let delay = match last_success {
        // Do not report an overdue backup while no primary is archiving, because that is already reported as
        // a problem of the database.
        _ if !view.is_archiving() => 0,
        Some(saved_at) => clocks.wall_now.saturating_sub(saved_at.saturating_add(interval)),
        None => first_due_at(view).map_or(0, |due_at| clocks.now.saturating_sub(due_at)),
    };
    Some(BackupStatus {
        subject,
        last_success,
        failure: view.backup_failure().map(BackupFault::Failing),
        delay,
    })
}

/// Returns when a database's first backup became due, on the cluster clock. That is the time from which the
/// database has had both its current primary and its current backup repository.
fn first_due_at(view: DatabaseView<'_>) -> Option<Millis> {
    let primary = view.database.copies.get(&view.database.primary()?)?;
    let release = view.environment(DatabasePart::Backups).and_then(|e| view.state.release(e.current));
    Some(primary.since).max(release.map(|release| release.created_at)).max(view.store.backups_moved_at)
}

fn volume_owner(state: &ClusterState, id: EnvironmentId) -> (&str, &str) {
    state.volumes.get(&id).map(|set| (set.project.as_str(), set.environment.as_str())).unwrap_or_default()
}

fn database_name(state: &ClusterState, id: ProjectId) -> &str {
    state.databases.get(&id).map(|database| database.name.as_str()).unwrap_or_default()
}
