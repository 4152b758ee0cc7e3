//! Handlers that manage the destinations of scheduled backups and report their status.

use std::time::Duration;

use bytes::Bytes;
use temps_bucket::{ErrorKind, Location, ObjectStore, backup_names};
use temps_core::backups::exposure;
use temps_core::command::{BackupCommand, Command};
use temps_core::model::{BackupDestination as StoredDestination, BackupTarget};
use temps_core::recovery;
use temps_ledger::wall_clock;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, BackupPlaceChanged, Exposure, ListBackupPlacesRequest,
    ListBackupPlacesResponse, Loss, ProtectDataRequest, RemoveBackupPlaceRequest, RunBackupRequest,
    SavedBackup, SavedPackage,
};
use tokio::time::timeout;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// Timeout for each request that tests an access key, so that an unreachable bucket does not block the change
/// of a backup destination.
const KEY_TEST_TIMEOUT: Duration = Duration::from_secs(5);

pub(crate) async fn add(
    context: &ApiContext,
    caller: Caller,
    request: AddBackupPlaceRequest,
) -> ApiResult<BackupPlaceChanged> {
    limits::check_text_length("the name", &request.name)?;
    let AddBackupPlaceRequest { to, endpoint, region, access_key, secret_key, .. } = &request;
    let target = Location { to, endpoint, region, access_key, secret_key }
        .parse()
        .map_err(Status::invalid_argument)?;
    let AddBackupPlaceRequest { name, every_ms: interval, is_write_only, .. } = request;
    check_replacement(context, &name, &target).await?;
    propose_change(context, &caller, BackupCommand::AddDestination { name, target, interval, is_write_only })
        .await
}

/// Fails if `target` would replace the working settings of the backup destination `name` with settings for
/// which the bucket refuses uploads. An inconclusive test is not a failure, because the bucket may not exist
/// or be reachable yet.
async fn check_replacement(context: &ApiContext, name: &str, target: &BackupTarget) -> ApiResult<()> {
    let state = context.read_fresh().await?;
    let Some(current) = state.backup_destinations.get(name) else { return Ok(()) };
    // Skip the test upload during a recovery rehearsal, which must never write to the real cluster's bucket.
    if current.target == *target || recovery::is_rehearsal(&state) {
        return Ok(());
    }
    let Some(Err(refusal)) = test_upload(target).await else { return Ok(()) };
    // Allow the replacement if the current settings fail too, for example because the bucket is full. Test
    // them again, because the recorded failure may have been temporary.
    if current.failure.is_some() && matches!(test_upload(&current.target).await, Some(Err(_))) {
        return Ok(());
    }
    Err(Status::already_exists(format!(
        "{target} refuses the new key ({refusal}), so {name} keeps its current key and settings; check the access key, \
         the secret key, the region and the key's permission to write, and allow a new key a minute to become valid"
    )))
}

/// Tests `target` by uploading a small file, because a write-only key permits no other request. Returns `Ok`
/// if the bucket accepts the upload, `Err` if it refuses, and `None` if the test is inconclusive.
async fn test_upload(target: &BackupTarget) -> Option<Result<(), String>> {
    if matches!(target, BackupTarget::Directory { .. }) {
        return None;
    }
    // Use the same prefix as backups, so that the bucket's lifecycle rule removes the file if the access key
    // lacks permission to delete it.
    let file = format!("{}key-test-{}", backup_names::PREFIX, wall_clock());
    let store = ObjectStore::new(target.clone());
    match timeout(KEY_TEST_TIMEOUT, store.put(&file, Bytes::from_static(b"temps"))).await.ok()? {
        Ok(()) => {
            let _ = timeout(KEY_TEST_TIMEOUT, store.delete(&file)).await;
            Some(Ok(()))
        }
        Err(error) => {
            let may_work_later = matches!(error.kind, ErrorKind::Unavailable | ErrorKind::NoBucket);
            (error.status.is_some() && !may_work_later).then_some(Err(error.reason))
        }
    }
}

pub(crate) async fn remove(
    context: &ApiContext,
    caller: Caller,
    request: RemoveBackupPlaceRequest,
) -> ApiResult<BackupPlaceChanged> {
    limits::check_text_length("the name", &request.name)?;
    propose_change(context, &caller, BackupCommand::RemoveDestination { name: request.name }).await
}

pub(crate) async fn run(
    context: &ApiContext,
    caller: Caller,
    request: RunBackupRequest,
) -> ApiResult<BackupPlaceChanged> {
    limits::check_text_length("the name", &request.name)?;
    propose_change(context, &caller, BackupCommand::SaveNow { name: request.name }).await
}

pub(crate) async fn protect(
    context: &ApiContext,
    caller: Caller,
    request: ProtectDataRequest,
) -> ApiResult<BackupPlaceChanged> {
    limits::check_text_length("the name", &request.name)?;
    propose_change(context, &caller, BackupCommand::Protect { name: request.name }).await
}

async fn propose_change(
    context: &ApiContext,
    caller: &Caller,
    command: BackupCommand,
) -> ApiResult<BackupPlaceChanged> {
    let no_change = context.propose_change(caller, Command::Backups(command)).await?;
    Ok(BackupPlaceChanged { no_change })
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
        advice: exposure.advice.unwrap_or_default(),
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
