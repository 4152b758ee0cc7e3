//! The problems of stored data: recoveries, backups, volumes and databases.

use std::collections::BTreeSet;

use super::{List, Owner, ProblemKind as Kind, applications};
use crate::backups::exposure::{self, Loss};
use crate::backups::status::{self, BackupFault, BackupSubject};
use crate::databases::{self, DatabaseView};
use crate::model::{DatabasePart, DatabaseProblem, EnvironmentId};
use crate::nodes::drain::display_name;
use crate::recovery::{self, report};
use crate::volumes;

pub(super) fn add(list: &mut List<'_>) {
    let (state, is_selected) = (list.state, list.is_selected);
    for item in report::items(state, list.clocks.now) {
        if let Some(pending) = item.progress.pending_text() {
            let text = format!("the recovery of {} is not finished: {pending}", item.subject);
            let subject = (Owner::Environment(item.environment), item.subject.as_str());
            list.add(Kind::RecoveryUnfinished, subject, text, "temps backups list");
        }
    }
    let failing_volumes = add_backups(list);
    let with_volumes = state.volumes.values().filter_map(|set| state.environments.get(&set.id));
    for environment in with_volumes.filter(|e| is_selected(Owner::Environment(e.id))) {
        let notes = match failing_volumes.contains(&environment.id) {
            true => volumes::risks(state, environment),
            false => volumes::warnings(state, environment),
        };
        for note in notes {
            applications::add_note(list, Kind::DataAtRisk, environment, note, "temps volumes show");
        }
    }
    for view in databases::all(state).filter(|view| is_selected(Owner::Database(view.database.id))) {
        add_database(list, view);
    }
    if recovery::is_rehearsal(state) {
        let text =
            "this cluster is the rehearsal of a recovery, and makes no backups; discard it when you are done";
        list.add(Kind::RecoveryRehearsal, (Owner::Everyone, "the cluster"), text, "temps backups list");
    } else if is_selected(Owner::Cluster) {
        add_exposures(list);
    }
}

/// Adds the problems of backups. Returns the environments whose volumes have failing backups.
fn add_backups(list: &mut List<'_>) -> BTreeSet<EnvironmentId> {
    let (state, clocks) = (list.state, list.clocks);
    let mut failing_volumes = BTreeSet::new();
    for backup in status::all(state, &clocks) {
        let Some(fault) = backup.fault() else { continue };
        let kind = match (&fault, &backup.subject) {
            (BackupFault::Overdue(_), _) => Kind::BackupOverdue,
            (BackupFault::UnreadableSchedule(_), _) => Kind::ScheduleStopped,
            (BackupFault::Failing(_), BackupSubject::Cluster(_) | BackupSubject::Images(_)) => {
                Kind::BackupFailing
            }
            (BackupFault::Failing(_), BackupSubject::Volumes(id)) => {
                failing_volumes.insert(*id);
                Kind::VolumeBackupFailing
            }
            // Skip failing database backups, because they are reported among the database's own problems.
            (BackupFault::Failing(_), BackupSubject::Postgres(_) | BackupSubject::Valkey(_)) => continue,
        };
        let (owner, label) = match &backup.subject {
            BackupSubject::Cluster(name) => (Owner::Cluster, format!("the cluster's backups to {name}")),
            BackupSubject::Images(name) => (Owner::Cluster, format!("the images in {name}")),
            BackupSubject::Volumes(id) => (
                Owner::Environment(*id),
                format!("the volumes of {}", display_name(state, state.environments.get(id))),
            ),
            BackupSubject::Postgres(id) | BackupSubject::Valkey(id) => {
                (Owner::Database(*id), format!("the database {}", Owner::Database(*id).names(state).0))
            }
        };
        let purpose = if owner == Owner::Cluster { "To try again" } else { "For details" };
        list.add(kind, (owner, &label), backup.describe(state, &fault), backup.command(state)).step(purpose);
    }
    failing_volumes
}

fn add_exposures(list: &mut List<'_>) {
    let state = list.state;
    for pending in volumes::key::pending(state) {
        let label = format!("the backups of volumes on {}", volumes::place_name(state, &pending.place));
        let text = format!("{label} may still have an old password");
        list.add(
            Kind::OldBackupPassword,
            (Owner::Cluster, &label),
            text,
            "temps volumes rotate-key --status",
        )
        .step("For details");
    }
    for (name, _) in state.backup_destinations.iter().filter(|(_, destination)| destination.is_unreadable()) {
        let label = format!("the cluster's backups to {name}");
        let text = format!("a recovery could not read {label} with that destination's key");
        list.add(Kind::Unprotected, (Owner::Cluster, &label), text, "temps backups list").explain(format!(
            "Allow the key to list and read, and run `temps backups run {name}`. If you keep another key for a recovery, run `temps backups add {name} --write-only`"
        ));
    }
    for exposure in exposure::all(state) {
        let Some(advice) = exposure.advice else { continue };
        let machines = if exposure.one_machine == Loss::Everything { "one machine" } else { "all machines" };
        let text = format!("{} would be lost with {machines}", exposure.subject);
        let kind = match advice.is_needed {
            _ if state.backup_destinations.is_empty() => Kind::NotBackedUp,
            // During an upgrade, the data waits for the new log format, which protects it.
            true if state.format().protects_by_default() => Kind::Unprotected,
            true | false => Kind::NotInDestination,
        };
        list.add(kind, (Owner::Cluster, &exposure.subject), text, "temps backups list").explain(advice.text);
    }
}

fn add_database(list: &mut List<'_>, view: DatabaseView<'_>) {
    let (state, database) = (list.state, view.database);
    let label = format!("the database {}", database.name);
    let subject = (Owner::Database(database.id), label.as_str());
    let [show, update] = ["show", "update"].map(|verb| format!("temps databases {verb} {}", database.name));
    for problem in view.problems(list.clocks.now) {
        if database.switch.is_none() || problem != DatabaseProblem::NoPrimary {
            let open = database.problems.iter().find(|open| open.problem == problem);
            let since = open.map(|open| list.wall_time(open.since));
            list.add(Kind::DatabaseDegraded, subject, format!("{label} {}", view.explain(problem)), &show)
                .since = since;
        }
    }
    if let Some(reason) = view.creation_failure() {
        list.add(Kind::DatabaseNotCreated, subject, format!("{label} could not be created: {reason}"), &show);
    }
    let report = database.last_primary.and_then(|id| view.report(DatabasePart::Copy(id)));
    if let Some(indexes) = report.and_then(|report| report.invalid_indexes.as_ref()) {
        let connect = format!("temps databases connect {}", database.name);
        list.add(Kind::InvalidIndex, subject, format!("{label} {indexes}"), connect).step("To connect");
    }
    let role = view.missing_role().map(|role| {
        format!(
            "has a link for the role {role}, which does not work until the application runs `CREATE ROLE`"
        )
    });
    for risk in view.risks().into_iter().chain(role) {
        list.add(Kind::DatabaseAtRisk, subject, format!("{label} {risk}"), &show);
    }
    let image = state.environments.get(&database.image);
    if let Some(phrase) = view.outdated_program() {
        list.add(Kind::OldDatabaseProgram, subject, format!("{label} {phrase}. Run `{update}`"), &update);
    } else if let Some(phrase) = image.and_then(|image| applications::describe_old_image(list, image)) {
        list.add(Kind::OldImage, subject, format!("{label} {phrase}"), update).step("To get them");
    }
}
