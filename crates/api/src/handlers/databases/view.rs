//! Converts a database to its message.

use temps_core::databases::{DatabaseView, IN_CLUSTER};
use temps_core::model::{CopyId, CopyStatus, DatabasePart, Millis};
use temps_core::problems::{Owner, Problem};
use temps_wire::proto::{Database, DatabaseBackups, DatabaseCopy, DatabaseOptions};
use temps_wire::states::{CopyRole, DatabaseState};

use super::access;
use crate::auth::caller::Caller;

pub(super) fn to_proto(view: DatabaseView<'_>, caller: &Caller, now: Millis, all: &[Problem]) -> Database {
    let database = view.database;
    let own = all.iter().filter(|problem| problem.owner == Owner::Database(database.id));
    let (warnings, problems): (Vec<_>, Vec<_>) = own.partition(|problem| problem.is_warning());
    let settings = &view.database.settings;
    let (state, detail) = summarize(view, now);
    let origin = database.origin.as_ref().filter(|origin| caller.can_view(&origin.name));
    Database {
        name: database.name.clone(),
        state: state.into(),
        detail,
        engine: settings.engine.name().to_owned(),
        major_version: Some(settings.platform().major.into()),
        base_image: settings.platform().base_image(),
        cache: settings.is_cache,
        options: Some(DatabaseOptions {
            copies: u32::try_from(settings.copies).ok(),
            memory_bytes: Some(settings.memory),
            extensions: settings.extensions.iter().cloned().collect(),
            backups_to: settings.destination.clone().unwrap_or_else(|| IN_CLUSTER.to_owned()),
            keep_days: Some(settings.keep_days),
            settings: settings.parameters.clone(),
        }),
        copies: database.copies.keys().map(|id| copy_view(view, *id)).collect(),
        links: access::links(view, caller),
        rotation: access::describe_rotation(view, caller).unwrap_or_default(),
        bytes: database.last_primary.and_then(|id| view.report(DatabasePart::Copy(id))?.bytes),
        backups: (!settings.is_cache).then(|| backups_view(view)),
        problems: problems.into_iter().map(Problem::line).collect(),
        warnings: warnings.into_iter().map(Problem::line).collect(),
        needs_update: view.outdated_program().is_some(),
        supports_replace: view.supports_replace(),
        serves_production: view.serves_production(),
        switching: database.switch.is_some(),
        switch_failure: database.switch_failure().unwrap_or_default(),
        restored_from: origin.map(|origin| origin.name.clone()).unwrap_or_default(),
        restored_to_ms: origin.and_then(|origin| origin.target),
    }
}

fn summarize(view: DatabaseView<'_>, now: Millis) -> (DatabaseState, String) {
    let database = view.database;
    if database.is_removed {
        let detail = if view.awaits_last_backup(now) { "saving the last writes" } else { "" };
        return (DatabaseState::Removing, detail.to_owned());
    }
    if let Some(reason) = view.creation_failure() {
        return (DatabaseState::Failed, reason);
    }
    let activity = activity(view);
    let state = match database.last_primary {
        None if database.origin.is_some() => DatabaseState::Restoring,
        None => DatabaseState::Creating,
        Some(_) if database.switch.is_some() => DatabaseState::Changing,
        Some(_) if database.primary().is_none() => DatabaseState::Down,
        Some(_) if !view.problems(now).is_empty() => DatabaseState::Degraded,
        Some(_) if activity.is_some() => DatabaseState::Changing,
        Some(_) => DatabaseState::Ready,
    };
    (state, activity.unwrap_or_default())
}

/// Says what remains to be done until the database matches its settings.
fn activity(view: DatabaseView<'_>) -> Option<String> {
    let database = view.database;
    if view.state.open_deployments_of(database.image).next().is_some() {
        return Some("building the image".to_owned());
    }
    if let Some(switch) = database.switch {
        return Some(format!("switching over to {}", switch.to));
    }
    if database.primary().is_none() {
        return Some(
            if database.pending_origin().is_some() { "restoring the data" } else { "waiting for a primary" }
                .to_owned(),
        );
    }
    let mut running = database.copies.keys().copied().filter(|id| !view.is_stopped(*id));
    if let Some(id) =
        running.clone().find(|id| database.primary() != Some(*id) && !view.is_steady_standby(*id))
    {
        return Some(format!("waiting for {id} to stream from the primary"));
    }
    let is_outdated = |id: CopyId| {
        let part = DatabasePart::Copy(id);
        view.is_outdated(part)
            || view.instance(part).map(|i| i.release) != view.environment(part).and_then(|e| e.current)
    };
    let text = if running.any(is_outdated) {
        "restarting the copies one at a time"
    } else if database.copies.len() != database.settings.copies {
        "changing the number of copies"
    } else if database.settings.copies > 1 && database.synchronous_standby().is_none() {
        if database.is_postgres() {
            "waiting for a synchronous standby"
        } else {
            "waiting for a standby that can take over"
        }
    } else if view.pool_replacements().next().is_some() {
        "replacing the pools"
    } else if view.store.restorable_span().is_none() && !database.settings.is_cache {
        "making the first backup"
    } else {
        let destination = temps_core::backups::pending_destination(view.state, database)?;
        return Some(format!("saving its key and its image in {destination}"));
    };
    Some(text.to_owned())
}

fn copy_view(view: DatabaseView<'_>, id: CopyId) -> DatabaseCopy {
    let database = view.database;
    let report = view.report(DatabasePart::Copy(id));
    let role = match database.status_of(id) {
        CopyStatus::Primary if database.primary() == Some(id) => CopyRole::Primary,
        CopyStatus::Streaming if database.is_postgres() && database.promotable.contains(&id) => {
            CopyRole::Synchronous
        }
        CopyStatus::Streaming => CopyRole::Standby,
        CopyStatus::Disconnected | CopyStatus::Primary => CopyRole::Disconnected,
        CopyStatus::Cloning => CopyRole::Cloning,
        CopyStatus::Starting => CopyRole::Starting,
        CopyStatus::Down if view.is_stopped(id) => CopyRole::Stopped,
        CopyStatus::Down => CopyRole::Down,
    };
    let position = view.position(id).map(|(timeline, offset)| match database.is_postgres() {
        true => format!("{timeline}:{:X}/{:X}", offset >> 32, offset & 0xffff_ffff),
        false => format!("{timeline}:{offset}"),
    });
    DatabaseCopy {
        name: id.to_string(),
        node: view.state.node_name(database.copies[&id].node),
        role: role.into(),
        lag_bytes: view.lag(id),
        version: report.map(|report| report.version.clone()).unwrap_or_default(),
        free_bytes: report.and_then(|report| report.disk).map(|disk| disk.free),
        position: position.unwrap_or_default(),
    }
}

fn backups_view(view: DatabaseView<'_>) -> DatabaseBackups {
    let status = &view.store.backups;
    let node = || {
        Some(format!("node {}", view.state.node_name(view.environment(DatabasePart::Backups)?.volume_node?)))
    };
    let (restorable_from_ms, restorable_until_ms) = view.store.restorable_span().unzip();
    DatabaseBackups {
        place: view
            .database
            .settings
            .destination
            .clone()
            .or_else(node)
            .unwrap_or_else(|| IN_CLUSTER.to_owned()),
        restorable_from_ms,
        restorable_until_ms,
        newest_ms: status.newest,
        bytes: status.bytes,
        failure: view.backup_failure().unwrap_or_default(),
        tested_ms: status.tested_at,
        test_failure: status.test_failure.clone().unwrap_or_default(),
        outlive_removal: view.outlives_removal(),
        requested: status.handled_request < view.database.backup_request,
    }
}
