//! Plans the copies, connection pools and backups of managed databases, one step at a time. A failover begins
//! when the planner ends the primary's session, which releases the leader lock.

mod pools;
mod switchover;

use super::Plan;
use crate::command::{Action, DatabaseStep};
use crate::databases::{self, DatabaseView};
use crate::model::{
    ClusterState, CopyId, CopyStatus, DatabasePart, DatabaseProblem, EnvironmentId, EnvironmentStatus,
    Millis, NodeStatus, OpenProblem,
};
use crate::volumes::is_evacuated;

/// After this time on a lost node, a copy is replaced if there is a spare node.
const LOST_TIMEOUT: Millis = 10 * 60_000;
/// A standby's report that it is stuck counts once both nodes and the primary have been stable for this long.
const STABLE_TIME: Millis = 5 * 60_000;
/// A missing volume may be on a disk that is not mounted yet. After this time, a new repository begins.
const MISSING_BACKUPS_TIMEOUT: Millis = 60 * 60_000;
/// A restart or a failover takes less than this, and causes no notification of a problem.
const REPORT_DELAY: Millis = 30_000;

pub(super) fn plan_databases(state: &ClusterState, now: Millis, plan: &mut Plan) {
    for removed in databases::removed::all(state) {
        let database = removed.database.id;
        if !removed.is_obsolete(state, now) {
            plan.schedule_wakeup(removed.expires_at);
        } else if databases::restore_from(state, database).is_none() {
            plan.actions.push(Action::Database { database, step: DatabaseStep::Forget });
        }
    }
    for view in databases::all(state) {
        let subject = || format!("the database {}", view.database.name);
        plan.add_part(subject, |plan| {
            let step = next_step(view, now);
            plan.actions.extend(step.map(|step| Action::Database { database: view.database.id, step }));
        });
        // Poll once a second. Status reports from database containers and expiring timeouts do not change the
        // state's revision, so they do not wake the planner.
        plan.schedule_wakeup(now.saturating_add(1_000));
    }
}

fn next_step(view: DatabaseView<'_>, now: Millis) -> Option<DatabaseStep> {
    if view.database.is_removed {
        let image = view.state.environments.get(&view.database.image);
        let has_begun = image.is_none_or(|e| matches!(e.status, EnvironmentStatus::Removing { .. }));
        if has_begun || !view.awaits_last_backup(now) {
            return (!has_begun).then_some(DatabaseStep::FinishRemoval);
        }
        // Saving the last writes may need a failover, or a restart of the backups for their new destination.
        let restart = || plan_backups(view, now).filter(|step| matches!(step, DatabaseStep::Run { .. }));
        return end_session(view).or_else(restart);
    }
    // A restore cannot begin before the backups of its removed source are served.
    let is_borrowing = view.database.borrowed_volumes().is_some() && view.database.copies.is_empty();
    if is_borrowing && view.report(DatabasePart::Backups).is_none() {
        return plan_backups(view, now);
    }
    end_session(view)
        .or_else(|| pools::plan(view))
        .or_else(|| view.can_advance_rotation().then_some(DatabaseStep::AdvanceRotation))
        .or_else(|| match view.database.switch {
            Some(switch) => switchover::advance(view, switch, now),
            // Do not change any copy while the Temps server on the primary's node is down. The primary then
            // receives no instructions, and would step down if a standby restarted.
            None if view.is_primary_unattended() => None,
            None => plan_copies(view, now).or_else(|| switchover::begin(view, now)),
        })
        .or_else(|| plan_backups(view, now))
        .or_else(|| update_problems(view, now))
}

fn run(part: DatabasePart) -> DatabaseStep {
    DatabaseStep::Run { part, node: None }
}

fn end_session(view: DatabaseView<'_>) -> Option<DatabaseStep> {
    view.database.copies.iter().filter(|(_, copy)| copy.session.is_some()).find_map(|(id, _)| {
        let is_dead = view.has_dead_session(*id);
        let has_lock = view.database.lock_holder == Some(*id);
        let must_end =
            if has_lock { is_dead && !view.works_unattended() || view.is_cut_off(*id) } else { is_dead };
        must_end.then_some(DatabaseStep::EndSession(*id))
    })
}

fn plan_copies(view: DatabaseView<'_>, now: Millis) -> Option<DatabaseStep> {
    let database = view.database;
    let desired = view.database.settings.copies;
    let kept: Vec<_> = view.copy_ids().filter(|id| !needs_replacement(view, *id, now)).collect();
    let is_surplus = |id: CopyId| {
        kept.iter()
            .filter(|other| **other != id && database.is_healthy(**other) && !view.is_leaving(**other))
            .count()
            >= desired
            && view.is_dispensable(id)
    };
    if let Some(id) =
        view.copy_ids().find(|id| view.node(*id).is_none() || is_unusable(view, *id, now) || is_surplus(*id))
    {
        return Some(DatabaseStep::Remove(DatabasePart::Copy(id)));
    }
    let has_source =
        database.primary().is_some() || database.last_primary.is_none() && database.copies.len() < desired;
    if kept.len() < desired
        && has_source
        && let Some(node) = view.spare_node()
    {
        return Some(DatabaseStep::AddCopy(node));
    }
    view.image()?;
    view.copy_ids().find_map(|id| plan_copy(view, id))
}

/// Whether a copy should be replaced by one on another node.
fn needs_replacement(view: DatabaseView<'_>, id: CopyId, now: Millis) -> bool {
    let is_overdue =
        view.database.copies.get(&id).is_some_and(|copy| now >= copy.since.saturating_add(LOST_TIMEOUT));
    view.node(id).is_none_or(|node| is_evacuated(node) || node.status == NodeStatus::Lost && is_overdue)
}

/// Whether a standby can never catch up. Its files are given up only while the primary works.
fn is_unusable(view: DatabaseView<'_>, id: CopyId, now: Millis) -> bool {
    let database = view.database;
    let Some(primary) = database.primary().filter(|primary| *primary != id) else { return false };
    let Some((copy, source)) = database.copies.get(&id).zip(database.copies.get(&primary)) else {
        return false;
    };
    let stable_at =
        [id, primary].into_iter().filter_map(|id| view.node(id)).map(|node| node.stability.stable_at);
    let stable_at = stable_at.fold(source.since, Millis::max);
    // Replace a stalled standby only after users have been notified of the problem. Silent replacements would
    // hide that each new standby fails too.
    let is_stuck =
        view.stall(id).is_some() && view.is_reported_lost(id) && now >= stable_at.saturating_add(STABLE_TIME);
    // A stuck standby may be replaced by a new clone even if commits must then wait for that clone. Allow
    // only one such clone at a time, so that the data of another stale standby is kept meanwhile.
    let is_only_clone = database.copies.len() >= database.settings.copies
        && database.copies.iter().all(|(other, copy)| *other == id || copy.was_healthy);
    let is_expendable = view.is_dispensable(id) || is_only_clone || !copy.was_healthy;
    // Never remove a standby that may still be promoted. Wait until the primary releases it as a synchronous
    // standby, which proves that the primary is alive.
    !database.promotable.contains(&id)
        && (view.has_lost_volume(DatabasePart::Copy(id)) || is_stuck && is_expendable)
}

/// Stops, starts or updates one copy.
fn plan_copy(view: DatabaseView<'_>, id: CopyId) -> Option<DatabaseStep> {
    let database = view.database;
    let part = DatabasePart::Copy(id);
    let node = view.node(id)?;
    if !view.environment(part)?.status.is_active() {
        // Commits need two copies, even if one of them is on a drained node.
        let is_needed = node.rebooting.is_none()
            && view.copy_ids().filter(|id| database.status_of(*id) != CopyStatus::Down).count() < 2;
        return (!node.draining || is_needed && database.is_strict).then(|| run(part));
    }
    if node.draining && database.lock_holder != Some(id) {
        let awaits_replacement = is_evacuated(node) && database.copies.len() > database.settings.copies;
        return (view.is_dispensable(id) && !awaits_replacement).then_some(DatabaseStep::Stop(id));
    }
    let is_idle = database.lock_holder != Some(id)
        && matches!(database.status_of(id), CopyStatus::Down | CopyStatus::Starting);
    // Allow a restart after a failed restore of Valkey, because the restore may succeed with a higher memory
    // limit.
    let may_need_memory =
        !database.is_postgres() && view.report(part).is_some_and(|report| report.failure.is_some());
    let may_restart = database.copies.len() == 1 && database.settings.copies == 1
        || view.is_dispensable(id)
        || is_idle && database.last_primary.is_some()
        || is_idle && may_need_memory
        || database.status_of(id) == CopyStatus::Disconnected && view.is_reported_lost(id);
    (may_restart && view.is_outdated(part)).then(|| run(part))
}

fn plan_backups(view: DatabaseView<'_>, now: Millis) -> Option<DatabaseStep> {
    let database = view.database;
    let part = DatabasePart::Backups;
    if database.settings.is_cache {
        return None;
    }
    if let Some(volumes) = database.borrowed_volumes() {
        return plan_borrowed_backups(view, volumes);
    }
    if view.due_destination().is_some() {
        return Some(DatabaseStep::MoveBackups);
    }
    if view.must_return_backups(now) {
        return Some(DatabaseStep::ReturnBackups);
    }
    let has_volume = database.settings.destination.is_none();
    let Some(environment) = view.environment(part) else {
        let primary_node = view.node(database.last_primary.unwrap_or(CopyId::FIRST))?.id;
        let node = view.pick_node(|node| node == primary_node).or_else(|| view.pick_node(|_| false))?;
        return Some(DatabaseStep::Run { part, node: has_volume.then_some(node) });
    };
    if matches!(environment.status, EnvironmentStatus::Removing { .. }) {
        return None;
    }
    // Without copies, nothing writes to the bucket, and a restore reads it directly.
    let is_useless = if has_volume {
        let outage = database.problems.iter().find(|open| open.problem == DatabaseProblem::RepositoryDown);
        let is_overdue = outage.is_some_and(|open| now >= open.since.saturating_add(MISSING_BACKUPS_TIMEOUT));
        environment.volumes_lost.is_some() || is_overdue && view.has_lost_volume(part)
    } else {
        database.copies.is_empty() && environment.volume_node.is_none()
    };
    if is_useless {
        return Some(DatabaseStep::Remove(part));
    }
    view.is_outdated(part).then(|| run(part))
}

/// Runs the part `backups` on the node that has the backups of a removed source, until they are restored.
fn plan_borrowed_backups(view: DatabaseView<'_>, volumes: EnvironmentId) -> Option<DatabaseStep> {
    let part = DatabasePart::Backups;
    let Some(environment) = view.environment(part) else {
        view.image()?;
        let node = view.state.volumes.get(&volumes)?.current().next()?.node;
        return view.state.nodes.contains_key(&node).then_some(DatabaseStep::Run { part, node: Some(node) });
    };
    let is_removing = matches!(environment.status, EnvironmentStatus::Removing { .. });
    (view.database.pending_origin().is_none() && !is_removing).then_some(DatabaseStep::Remove(part))
}

fn update_problems(view: DatabaseView<'_>, now: Millis) -> Option<DatabaseStep> {
    let open = &view.database.problems;
    let track = |problem: DatabaseProblem| {
        let since = open.iter().find(|known| known.problem == problem).map_or(now, |known| known.since);
        let delay = match problem {
            DatabaseProblem::TestFailed
            | DatabaseProblem::DiskFilling(_)
            | DatabaseProblem::ArchiveFailing
            | DatabaseProblem::ArchiveBehind
            | DatabaseProblem::ImportStalled
            | DatabaseProblem::OutOfMemory(_) => 0,
            DatabaseProblem::NoPrimary
            | DatabaseProblem::StandbyLost(_)
            | DatabaseProblem::MissingCopies
            | DatabaseProblem::LowMemory
            | DatabaseProblem::FewConnections => REPORT_DELAY,
            // A switchover interrupts a backup, which is then repeated, and a drain moves the repository.
            DatabaseProblem::BackupFailed | DatabaseProblem::RepositoryDown => 4 * REPORT_DELAY,
        };
        OpenProblem { problem, since, is_reported: now >= since.saturating_add(delay) }
    };
    let problems: Vec<_> = view.problems(now).into_iter().map(track).collect();
    (problems != *open).then_some(DatabaseStep::SetProblems(problems))
}
