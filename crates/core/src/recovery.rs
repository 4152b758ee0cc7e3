//! Decides when a recovered cluster may start each application. See docs/design/recovery.md.

pub mod report;

use std::collections::BTreeSet;

use crate::command::TaskRequest;
use crate::databases::routing::linked;
use crate::databases::{self, DatabaseView};
use crate::model::{
    ClusterState, DeploymentId, Environment, EnvironmentId, FinishedTask, Phase, ProjectId, RecoveryStage,
    TaskKind, VolumeSet,
};
use crate::nodes::outage;
use crate::routing::links;

pub(crate) const ACTOR: &str = "recovery";
pub(crate) const RESTORE: TaskRequest = TaskRequest::Restore { backup: None, node: None };

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Need {
    Image,
    Volumes,
    Database(ProjectId),
    /// Another application that this one links to.
    Application(EnvironmentId),
}

#[must_use]
pub fn is_rehearsal(state: &ClusterState) -> bool {
    state.last_recovery.as_ref().is_some_and(|record| record.is_rehearsal)
}

pub(crate) fn check_may_back_up(state: &ClusterState) -> Result<(), String> {
    if is_rehearsal(state) {
        return Err("this cluster is the rehearsal of a recovery, so it only reads the backups of the real cluster; run the command there".to_owned());
    }
    Ok(())
}

/// Whether the recovery is keeping an environment stopped until its image, data and linked applications are
/// available.
#[must_use]
pub fn is_held(state: &ClusterState, id: EnvironmentId) -> bool {
    stage_of(state, id) == Some(RecoveryStage::Held)
}

/// Whether the recovery is keeping an environment stopped until its volumes, databases or linked applications
/// are back. A missing image alone does not count.
#[must_use]
pub fn awaits_data(state: &ClusterState, environment: &Environment) -> bool {
    is_held(state, environment.id) && unmet_needs(state, environment).iter().any(|need| *need != Need::Image)
}

/// Compares two cluster backups, and returns the name of a database whose backup repository changed between
/// them. Only the `later` backup refers to the repository with that database's newest data.
#[must_use]
pub fn database_with_newer_repository<'a>(
    earlier: &ClusterState,
    later: &'a ClusterState,
) -> Option<&'a str> {
    let newest_data =
        |view: DatabaseView<'_>| view.recovery_source().map(|found| (found.destination, found.id));
    let has_moved = |view: &DatabaseView<'_>| {
        let has_data = view.store.restorable_span().is_some()
            || view.unreplaced_repository().is_some()
            || view.store.previous_bucket().is_some();
        let old = earlier.databases.get(&view.database.id).map(|old| DatabaseView::new(earlier, old));
        has_data
            && newest_data(*view).is_some()
            && old.is_some_and(|old| newest_data(old) != newest_data(*view))
    };
    databases::all(later).find(has_moved).map(|view| view.database.name.as_str())
}

/// Returns why an environment cannot be deployed yet, if the recovery is still restoring one of its linked
/// databases.
pub(crate) fn deployment_obstacle(state: &ClusterState, environment: &Environment) -> Option<String> {
    let database = linked(state, environment).find(|database| database.primary().is_none());
    let name = &database.filter(|_| is_held(state, environment.id))?.name;
    Some(format!(
        "the recovery has not brought back the database {name} yet; see `temps backups`, and deploy when it has. To do without the database, run `temps start` first"
    ))
}

pub(crate) fn pending_migrations(state: &ClusterState) -> BTreeSet<DeploymentId> {
    let watched =
        state.active_deployments().filter(|d| d.phase == Phase::Watching && d.cancelled_by.is_none());
    watched.filter(|d| d.contracts_schema).map(|d| d.id).collect()
}

fn stage_of(state: &ClusterState, id: EnvironmentId) -> Option<RecoveryStage> {
    Some(state.last_recovery.as_ref()?.applications.get(&id)?.stage)
}

pub(crate) fn unmet_needs(state: &ClusterState, environment: &Environment) -> Vec<Need> {
    let Some(release) = state.release(environment.current) else { return vec![Need::Image] };
    let lacks_volumes = environment.volumes_lost.is_some() && !release.spec.volumes.is_empty();
    let databases = linked(state, environment).filter(|database| database.primary().is_none());
    // Do not wait for an application that links back to this one, because each would wait for the other. The
    // two start together.
    let applications =
        awaited_targets(state, environment).filter(|target| !leads_to(state, target, environment.id));
    ((!state.can_start(release.id)).then_some(Need::Image).into_iter())
        .chain(lacks_volumes.then_some(Need::Volumes))
        .chain(databases.map(|database| Need::Database(database.id)))
        .chain(applications.map(|target| Need::Application(target.id)))
        .collect()
}

/// Returns the applications that an environment links to, and that the recovery has not brought back yet.
fn awaited_targets<'a>(
    state: &'a ClusterState,
    environment: &'a Environment,
) -> impl Iterator<Item = &'a Environment> {
    let specs = state.release(environment.current).map(|release| &*release.spec).into_iter();
    let targets = specs.flat_map(move |spec| {
        spec.network.links.keys().filter_map(move |name| links::resolve(state, environment, spec, name).ok())
    });
    targets.map(|target| target.environment).filter(|target| match stage_of(state, target.id) {
        Some(RecoveryStage::Held) => true,
        Some(RecoveryStage::Starting) => !outage::is_serving(state, target),
        Some(RecoveryStage::Started | RecoveryStage::Stopped) | None => false,
    })
}

fn leads_to(state: &ClusterState, from: &Environment, to: EnvironmentId) -> bool {
    let mut reached = BTreeSet::from([from.id]);
    let mut pending = vec![from];
    while let Some(environment) = pending.pop().filter(|_| !reached.contains(&to)) {
        pending.extend(awaited_targets(state, environment).filter(|target| reached.insert(target.id)));
    }
    reached.contains(&to)
}

/// Returns the volume set's most recent finished restore, if that restore was requested after the recovery
/// began.
pub(crate) fn last_restore<'a>(state: &ClusterState, set: &'a VolumeSet) -> Option<&'a FinishedTask> {
    let first_index = state.last_recovery.as_ref()?.index;
    set.history.iter().find(|task| task.kind == TaskKind::Restore && task.id > first_index)
}
