//! Handlers that manage the destinations of scheduled backups and report their status.

use temps_core::backups::exposure;
use temps_core::command::{BackupCommand, Command};
use temps_core::model::{BackupDestination as StoredDestination, BackupTarget, Redacted};
use temps_ledger::wall_clock;
use temps_wire::proto::{
    AddBackupPlaceRequest, BackupPlace, BackupPlaceChanged, Exposure, ListBackupPlacesRequest,
    ListBackupPlacesResponse, Loss, ProtectDataRequest, RemoveBackupPlaceRequest, RunBackupRequest,
    SavedBackup,
};
use tonic::Status;
use url::Url;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// URL prefix that marks a destination as an S3 bucket.
const S3_SCHEME: &str = "s3://";
const DEFAULT_REGION: &str = "us-east-1";

pub(crate) async fn add(
    context: &ApiContext,
    caller: Caller,
    request: AddBackupPlaceRequest,
) -> ApiResult<BackupPlaceChanged> {
    limits::check_text_length("the name", &request.name)?;
    let target = parse_backup_target(&request)?;
    let name = request.name;
    let interval = request.every_ms;
    propose_change(context, &caller, BackupCommand::AddDestination { name, target, interval }).await
}

/// Returns the location and the keys that a request names.
///
/// # Errors
/// Fails if a bucket has no keys or an invalid endpoint.
pub fn parse_backup_target(request: &AddBackupPlaceRequest) -> Result<BackupTarget, Status> {
    match request.to.strip_prefix(S3_SCHEME) {
        Some(bucket_path) => parse_bucket_target(bucket_path, request),
        None => Ok(BackupTarget::Directory { path: request.to.clone() }),
    }
}

fn parse_bucket_target(address: &str, request: &AddBackupPlaceRequest) -> ApiResult<BackupTarget> {
    let AddBackupPlaceRequest { endpoint, region, access_key, secret_key, .. } = request;
    let (bucket, prefix) = address.split_once('/').unwrap_or((address, ""));
    let region = if region.is_empty() { DEFAULT_REGION } else { region };
    let endpoint = match endpoint.as_str() {
        "" => format!("https://s3.{region}.amazonaws.com"),
        custom_endpoint => custom_endpoint.trim_end_matches('/').to_owned(),
    };
    let is_valid_url =
        Url::parse(&endpoint).ok().is_some_and(|url| url.host().is_some() && url.username().is_empty());
    if !is_valid_url {
        return Err(Status::invalid_argument(
            "the endpoint must be the base URL of the object store, such as https://minio.example.com:9000",
        ));
    }
    if access_key.is_empty() || secret_key.is_empty() {
        return Err(Status::invalid_argument("a bucket needs an access key and a secret key"));
    }
    Ok(BackupTarget::Bucket {
        endpoint,
        bucket: bucket.to_owned(),
        prefix: prefix.trim_matches('/').to_owned(),
        region: region.to_owned(),
        access_key: access_key.clone(),
        secret_key: Redacted(secret_key.clone()),
    })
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

pub(super) fn loss_view(loss: exposure::Loss) -> Loss {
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
    BackupPlace {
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
        failing_since_ms: failure.map(|failure| failure.since).unwrap_or_default(),
    }
}
