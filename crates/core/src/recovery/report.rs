//! Reports the progress of a recovery, and what was lost.

use std::collections::BTreeMap;

use super::{Need, RESTORE, last_restore, unmet_needs};
use crate::databases::DatabaseView;
use crate::model::{
    ClusterState, CopyId, DatabasePart, Environment, EnvironmentId, Millis, RecoveredVolumes, RecoveryRecord,
    RecoveryStage,
};
use crate::nodes::drain::display_name;
use crate::volumes::{self, prepare};
use crate::waits;

crate::named_enum! {
    /// The kind of thing that a recovery item restores.
    pub enum ItemKind {
        Database = "database",
        Volumes = "volumes",
        Application = "application",
    }
}

/// The progress of one recovery item. The string in a variant tells the operator what is happening, or what
/// to do.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    Working(String),
    /// The item needs an operator's action or another machine.
    Blocked(String),
    /// The item is blocked, but the operator can retry it. This applies to a volume restore, and to the build
    /// of a database's image.
    Retriable(String),
    /// The data is restored up to this wall-clock time. `None` if the time is not known yet.
    Restored(Option<Millis>),
    Done(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Item {
    pub kind: ItemKind,
    /// The item's environment. For a database, this is the environment that builds the database's image.
    pub environment: EnvironmentId,
    pub subject: String,
    pub progress: Progress,
}

impl Progress {
    fn is_blocked(&self) -> bool {
        matches!(self, Self::Blocked(_) | Self::Retriable(_))
    }

    /// Returns the status text of an unfinished item, or `None` if the item is finished.
    #[must_use]
    pub fn pending_text(&self) -> Option<&str> {
        match self {
            Self::Working(text) | Self::Blocked(text) | Self::Retriable(text) => Some(text),
            Self::Restored(_) | Self::Done(_) => None,
        }
    }
}

/// Lists the databases, the volumes and the applications of the last recovery, unless they were removed since.
#[must_use]
pub fn items(state: &ClusterState, now: Millis) -> Vec<Item> {
    let Some(record) = &state.last_recovery else { return Vec::new() };
    let mut items = Vec::new();
    for database in record.databases.iter().filter_map(|id| state.databases.get(id)).filter(|d| !d.is_removed)
    {
        let subject = format!("the database {}", database.name);
        let progress = of_database(DatabaseView::new(state, database), now);
        items.push(Item { kind: ItemKind::Database, environment: database.image, subject, progress });
    }
    let applications =
        record.applications.iter().filter_map(|(id, a)| Some((state.environments.get(id)?, a)));
    for (environment, volumes) in applications.clone().filter_map(|(e, a)| Some((e, a.volumes?))) {
        let subject = format!("the volumes of {}", display_name(state, Some(environment)));
        let progress = of_volumes(state, environment, volumes);
        items.push(Item { kind: ItemKind::Volumes, environment: environment.id, subject, progress });
    }
    let mut known = BTreeMap::new();
    for (environment, _) in applications {
        let subject = display_name(state, Some(environment));
        let progress = of_application(state, environment, now, &mut known);
        items.push(Item { kind: ItemKind::Application, environment: environment.id, subject, progress });
    }
    items
}

/// Returns sentences about what the recovery does not bring back.
#[must_use]
pub fn other_losses(state: &ClusterState, record: &RecoveryRecord) -> Vec<String> {
    let mut losses = vec!["Logs, metrics and the images of older releases are in no backup.".to_owned()];
    if record.has_lost_previews {
        losses.push("Previews and their data are in no backup; create them again.".to_owned());
    }
    losses.extend(
        record
            .lost_container_data
            .iter()
            .map(|place| format!("The data at {place} was in no volume, and is lost.")),
    );
    let unmounted = record.applications.iter().filter(|(id, application)| {
        application.volumes.is_none()
            && state.volumes.get(id).is_some_and(|set| set.current().next().is_some())
    });
    let unrestored =
        unmounted.filter_map(|(id, _)| state.environments.get(id)).filter(|e| e.volumes_lost.is_some());
    losses.extend(unrestored.map(|environment| {
        let (name, flags) = (display_name(state, Some(environment)), flags(state, environment));
        format!("The volumes of {name} were not restored, because its release mounts none. If you need them, run `temps volumes restore {flags}`.")
    }));
    let cancelled = record.cancelled_deployments.iter();
    losses.extend(
        cancelled.map(|id| format!("Deployment {id} was not live yet in the backup, and was cancelled.")),
    );
    losses.extend(record.pending_migrations.iter().map(|id| {
        format!("The release command of deployment {id} may not have run; check that, and repeat it with `temps run`.")
    }));
    losses.extend(record.lost_rollbacks.iter().map(|id| {
        let name = display_name(state, state.environments.get(id));
        format!("The image of the previous release of {name} is not in the backups, so a rollback cannot return to it.")
    }));
    losses
}

fn of_database(view: DatabaseView<'_>, now: Millis) -> Progress {
    let state = view.state;
    let database = view.database;
    let name = &view.database.name;
    if database.last_primary.is_some() {
        if database.copies.keys().all(|copy| view.node(*copy).is_none())
            && database.settings.destination.is_none()
        {
            return Progress::Blocked(format!(
                "its backups were lost with the machines. To give it up, run `temps databases unlink` and `temps databases rm {name}`"
            ));
        }
        let mut applications = state.last_recovery.iter().flat_map(|record| record.applications.values());
        if database.primary().is_none() && applications.any(|application| !application.is_finished()) {
            return Progress::Blocked(format!("it has no primary; see `temps databases show {name}`"));
        }
        if database.settings.is_cache {
            return Progress::Done("started empty");
        }
        return Progress::Restored(database.origin.as_ref().and_then(|origin| origin.target));
    }
    if view.image().is_none() {
        if state.open_deployments_of(database.image).next().is_some() {
            return Progress::Working("building its image, which is not in the backups".to_owned());
        }
        let advice =
            || format!("its image is not in the backups; build it with `temps databases update {name}`");
        return Progress::Retriable(view.creation_failure().unwrap_or_else(advice));
    }
    let first_copy = DatabasePart::Copy(CopyId::FIRST);
    let problem = match view.environment(first_copy) {
        Some(environment) => {
            let failure = view.report(first_copy).and_then(|report| report.failure.as_ref());
            let failure =
                failure.map(|reason| format!("{reason}. The restore is tried again on the same machine, at least every 16 minutes. To give the database up, run `temps databases unlink` and `temps databases rm {name}`"));
            failure.or_else(|| start_problem(state, environment, now))
        }
        None => view.spare_node().is_none().then(|| "no node can run it; see `temps nodes list`".to_owned()),
    };
    problem.map_or_else(|| Progress::Working("restoring its data".to_owned()), Progress::Blocked)
}

fn of_volumes(state: &ClusterState, environment: &Environment, recorded: RecoveredVolumes) -> Progress {
    let set = match (recorded, state.volumes.get(&environment.id)) {
        (RecoveredVolumes::Restored(taken_at), _) => return Progress::Restored(Some(taken_at)),
        (RecoveredVolumes::GivenUp, _) | (RecoveredVolumes::Pending, None) => {
            return Progress::Done("given up");
        }
        (RecoveredVolumes::Pending, Some(set)) => set,
    };
    if let Some(task) = &set.task {
        return Progress::Working(volumes::describe_stage(state, set, task));
    }
    let flags = flags(state, environment);
    let give_up = format!("`temps start --empty-volumes {flags}`");
    if prepare::find_backup(state, set, None).is_err() {
        return Progress::Blocked(format!(
            "they have no backup outside the lost machines. To give them up, run {give_up}"
        ));
    }
    if let Some(failure) = last_restore(state, set).and_then(|task| task.failure.as_ref()) {
        let reason = failure.describe(&|id| state.node_name(id));
        return Progress::Retriable(format!(
            "{reason}. Try again with `temps volumes restore {flags}`, or give them up with {give_up}"
        ));
    }
    match prepare::prepare(state, set, &RESTORE) {
        Ok(_) => Progress::Working("waiting for other volumes".to_owned()),
        Err(reason) => {
            Progress::Blocked(format!("{reason}. The restore begins when a suitable node has joined"))
        }
    }
}

/// Returns an application's recovery progress. `known` caches the results, because many applications may wait
/// for the same linked application.
fn of_application(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
    known: &mut BTreeMap<EnvironmentId, Progress>,
) -> Progress {
    if let Some(progress) = known.get(&environment.id) {
        return progress.clone();
    }
    let progress = match super::stage_of(state, environment.id) {
        Some(RecoveryStage::Started) => Progress::Done("running"),
        Some(RecoveryStage::Stopped) | None => Progress::Done("left stopped"),
        Some(RecoveryStage::Starting) => start_problem(state, environment, now)
            .map_or_else(|| Progress::Working("starting".to_owned()), Progress::Blocked),
        Some(RecoveryStage::Held) => {
            let needs = unmet_needs(state, environment).into_iter();
            let waits = needs.map(|need| of_need(state, environment, need, now, known));
            waits
                .min_by_key(|wait| !wait.is_blocked())
                .unwrap_or_else(|| Progress::Working("starting".to_owned()))
        }
    };
    known.insert(environment.id, progress.clone());
    progress
}

fn of_need(
    state: &ClusterState,
    environment: &Environment,
    need: Need,
    now: Millis,
    known: &mut BTreeMap<EnvironmentId, Progress>,
) -> Progress {
    let flags = flags(state, environment);
    let removed = || Progress::Working("waiting for something that was just removed".to_owned());
    let (awaited, progress) = match need {
        Need::Image => {
            let rollback = state
                .rollback_targets(environment)
                .next()
                .map(|id| format!(", or run an earlier release with `temps rollback {flags} --to {}`", id.0));
            return Progress::Blocked(format!(
                "its image is not in the backups; deploy it from its source with `temps deploy {flags}`{}",
                rollback.unwrap_or_default()
            ));
        }
        Need::Volumes => {
            ("its volumes".to_owned(), of_volumes(state, environment, RecoveredVolumes::Pending))
        }
        Need::Database(id) => {
            let Some(database) = state.databases.get(&id) else { return removed() };
            (format!("the database {}", database.name), of_database(DatabaseView::new(state, database), now))
        }
        Need::Application(id) => {
            let Some(target) = state.environments.get(&id) else { return removed() };
            (display_name(state, Some(target)), of_application(state, target, now, known))
        }
    };
    match (progress.is_blocked(), need) {
        (false, _) => Progress::Working(format!("waiting for {awaited}")),
        (true, Need::Image | Need::Volumes) => Progress::Blocked(format!("waiting for {awaited}")),
        (true, Need::Database(_) | Need::Application(_)) => {
            Progress::Blocked(format!("waiting for {awaited}. To start it anyway, run `temps start {flags}`"))
        }
    }
}

fn start_problem(state: &ClusterState, environment: &Environment, now: Millis) -> Option<String> {
    let wait = waits::of_environment(state, environment, now).into_iter().find(|wait| wait.is_problem)?;
    Some(format!("waiting for {}. See `temps status {}`", wait.blocker, flags(state, environment)))
}

fn flags(state: &ClusterState, environment: &Environment) -> String {
    crate::text::flags(state.project_of_environment(environment.id).unwrap_or_default(), &environment.name)
}
