//! Handlers that manage the destinations of scheduled backups and report their status.

use temps_bucket::Location;
use temps_core::apply::apply;
use temps_core::backups::{exposure, has_data, usage};
use temps_core::command::{BackupCommand, Command, Entry, Outcome};
use temps_core::model::{BackupDestination as StoredDestination, BackupTarget, ClusterState, DAY};
use temps_ledger::wall_clock;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, BackupPlaceChanged, Exposure, ListBackupPlacesRequest,
    ListBackupPlacesResponse, Loss, ProtectDataRequest, RemoveBackupPlaceRequest, RunBackupRequest,
    SavedBackup, SavedPackage,
};
use tonic::Status;

use super::attempt::{await_backup, await_images, follow_up, is_no_worse, test_access};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments::releasing;
use crate::limits;
use crate::refusal::rejection_status;
use crate::result::ApiResult;

pub(crate) async fn add(
    context: &ApiContext,
    caller: Caller,
    request: AddBackupPlaceRequest,
) -> ApiResult<BackupPlaceChanged> {
    let AddBackupPlaceRequest { name, to, .. } = &request;
    limits::check_text_length("the name", name)?;
    let state = context.read_fresh().await?;
    let stored = state.backup_destinations.get(name);
    if stored.is_none() && to.is_empty() {
        return Err(Status::not_found(format!(
            "there is no backup destination {name:?}; to add it, name its bucket or directory with --to"
        )));
    }
    let target = requested_target(&request, stored)?;
    let is_write_only = request.is_write_only.unwrap_or(stored.is_some_and(|stored| stored.is_write_only));
    let interval = match request.every_ms {
        0 => stored.map_or(DAY, |stored| stored.interval),
        given => given,
    };
    let change =
        BackupCommand::AddDestination { name: name.clone(), target: target.clone(), interval, is_write_only };
    check(&state, &caller, &change)?;
    if stored.is_some_and(|stored| !stored.target.has_same_location(&target)) {
        check_abandoning(&state, name, &request.accept)?;
    }
    let is_tested =
        stored.is_some_and(|stored| stored.target == target && (is_write_only || !stored.is_write_only));
    if !is_tested && let Err(reason) = test_access(&target, is_write_only, has_data(&state, name)).await {
        match stored {
            Some(stored) if is_no_worse(&target, stored).await => {}
            Some(_) => {
                return Err(Status::already_exists(format!(
                    "{name} keeps its current key and settings: {reason}"
                )));
            }
            None => return Err(Status::already_exists(format!("{name} was not added: {reason}"))),
        }
    }
    let mut reply = context.propose(&caller, Command::Backups(change)).await?;
    let no_change = matches!(reply.outcome, Outcome::NoChange(_));
    if no_change {
        reply = follow_up(context, &caller, "save", BackupCommand::SaveNow { name: name.clone() }).await?;
    }
    let result = await_backup(context, &caller, name, reply.index).await;
    let is_stored = context.ledger.state().backup_destinations.get(name).is_some_and(|d| d.target == target);
    match result {
        _ if !is_stored => Err(Status::already_exists(format!(
            "another request has changed or removed {name}; see `temps backups`"
        ))),
        Ok(_) => Ok(BackupPlaceChanged { no_change, is_saved: true }),
        Err(failure) => Err(Status::new(
            failure.code(),
            format!("{name} is stored with the given settings, but {}", failure.message()),
        )),
    }
}

/// Returns the location and the key that a destination has after the request.
pub(crate) fn requested_target(
    request: &AddBackupPlaceRequest,
    stored: Option<&StoredDestination>,
) -> ApiResult<BackupTarget> {
    let AddBackupPlaceRequest { to, endpoint, region, access_key, secret_key, .. } = request;
    let given = Location { to, endpoint, region, access_key, secret_key };
    let stored_to = stored.map(|stored| stored.target.to_string()).unwrap_or_default();
    let location = stored.map_or(given, |stored| given.or(&stored.target, &stored_to));
    location.parse().map_err(Status::invalid_argument)
}

/// Fails if the cluster would refuse `change`, so that nothing is tested or accepted in vain.
pub(crate) fn check(state: &ClusterState, caller: &Caller, change: &BackupCommand) -> ApiResult<()> {
    let entry = Entry {
        version: state.format().0,
        clock: state.clock,
        wall_time: wall_clock(),
        key: None,
        actor: caller.actor(),
        command: Command::Backups(change.clone()),
    };
    let reply = apply(&mut state.clone(), state.index + 1, &entry);
    reply.result().map(drop).map_err(|rejection| rejection_status(&rejection))
}

fn check_abandoning(state: &ClusterState, name: &str, accepted: &[String]) -> ApiResult<()> {
    releasing::refusal(usage::harm_of_abandoning(state, name, accepted).as_slice()).map_or(Ok(()), Err)
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveBackupPlaceRequest,
) -> ApiResult<BackupPlaceChanged> {
    let RemoveBackupPlaceRequest { name, accept } = request;
    limits::check_text_length("the name", &name)?;
    let state = context.read_fresh().await?;
    let removal = BackupCommand::RemoveDestination { name: name.clone() };
    // A repeated request finds no destination, and gets the first one's result from the log.
    if state.backup_destinations.contains_key(&name) {
        check(&state, &caller, &removal)?;
        check_abandoning(&state, &name, &accept)?;
    }
    let no_change = context.propose_change(&caller, Command::Backups(removal)).await?;
    Ok(BackupPlaceChanged { no_change, is_saved: false })
}

pub(crate) async fn run(
    context: &ApiContext,
    caller: Caller,
    request: RunBackupRequest,
) -> ApiResult<BackupPlaceChanged> {
    let name = request.name;
    limits::check_text_length("the name", &name)?;
    let save = Command::Backups(BackupCommand::SaveNow { name: name.clone() });
    let index = context.propose(&caller, save).await?.index;
    await_backup(context, &caller, &name, index).await?;
    await_images(context, &name, index).await?;
    Ok(BackupPlaceChanged { no_change: false, is_saved: true })
}

pub(crate) async fn protect(
    context: &ApiContext,
    caller: Caller,
    request: ProtectDataRequest,
) -> ApiResult<BackupPlaceChanged> {
    limits::check_text_length("the name", &request.name)?;
    let command = Command::Backups(BackupCommand::Protect { name: request.name });
    Ok(BackupPlaceChanged { no_change: context.propose_change(&caller, command).await?, is_saved: false })
}

pub(crate) async fn list(
    context: &ApiContext,
    _: Caller,
    _: ListBackupPlacesRequest,
) -> ApiResult<ListBackupPlacesResponse> {
    let state = context.read_best_effort().await.state;
    let destinations =
        state.backup_destinations.iter().map(|(name, destination)| destination_view(name, destination));
    let exposures = exposure::all(&state).into_iter().map(|exposure| Exposure {
        kind: exposure.kind.as_str().to_owned(),
        subject: exposure.subject,
        one_machine: Some(loss_view(exposure.one_machine)),
        all_machines: Some(loss_view(exposure.all_machines)),
        advice: exposure.advice.map(|advice| advice.text).unwrap_or_default(),
    });
    let recovery = super::recovery::report(&state, context.ledger.now());
    Ok(ListBackupPlacesResponse { places: destinations.collect(), exposures: exposures.collect(), recovery })
}

pub(in crate::handlers) fn loss_view(loss: exposure::Loss) -> Loss {
    let (extent, age_ms) = match loss {
        exposure::Loss::Nothing => ("nothing", None),
        exposure::Loss::Last(millis) => ("recent", Some(millis)),
        exposure::Loss::Since(at) => ("recent", Some(wall_clock().saturating_sub(at))),
        exposure::Loss::Everything => ("everything", None),
    };
    Loss { extent: extent.to_owned(), age_ms }
}

fn destination_view(name: &str, destination: &StoredDestination) -> BackupPlace {
    let endpoint = match &destination.target {
        BackupTarget::Directory { .. } => String::new(),
        BackupTarget::Bucket { endpoint, .. } => endpoint.clone(),
    };
    let failure = destination.failure.as_ref().or(destination.images.failure.as_ref());
    let package = destination.images.package.clone();
    BackupPlace {
        package_failure: package.clone().and_then(Result::err).unwrap_or_default(),
        package: package
            .and_then(Result::ok)
            .map(|package| SavedPackage { version: package.version, architecture: package.architecture }),
        name: name.to_owned(),
        to: destination.target.to_string(),
        endpoint,
        every_ms: destination.interval,
        by: destination.created_by.clone(),
        last: destination.last.as_ref().map(|backup| SavedBackup {
            file: backup.file.clone(),
            bytes: backup.bytes,
            taken_ms: backup.taken_at,
        }),
        failure: failure.map(|failure| failure.reason.clone()).unwrap_or_default(),
        is_default: destination.is_default,
        is_write_only: destination.is_write_only,
        is_unreadable: destination.is_unreadable(),
        failing_since_ms: failure.map(|failure| failure.since).unwrap_or_default(),
    }
}
