//! Handlers for setting the recovery key and for downloading backups, which are encrypted with that key.

mod attempt;
pub(crate) mod backup_destinations;
mod recovery;

use bytes::Bytes;
use futures_util::{StreamExt, stream};
use temps_core::command::Command;
use temps_core::model::ClusterState;
use temps_ledger::wall_clock;
use temps_wire::backup::{Backup, BackupError};
use temps_wire::proto::{BackupChunk, SaveBackupRequest, SetRecoveryKeyRequest, SetRecoveryKeyResponse};
use tonic::Status;
use tracing::info;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::{ApiResult, ApiStream};

const CHUNK_BYTES: usize = 256 * 1024;

pub(crate) async fn set_recovery_key(
    context: &ApiContext,
    caller: Caller,
    request: SetRecoveryKeyRequest,
) -> ApiResult<SetRecoveryKeyResponse> {
    let SetRecoveryKeyRequest { recipient, verifier } = request;
    limits::check_text_length("the recovery key", &recipient)?;
    limits::check_text_length("the verifier", &verifier)?;
    // Reject a recovery key that is already set with a different verifier (the public key for its
    // signatures). Accepting the request would silently keep the old verifier. One of the two is wrong, and
    // the server cannot tell which without the private key.
    let state = context.read_fresh().await?;
    let same_key = state.recovery_key.as_ref().filter(|key| key.recipient == recipient);
    if same_key.is_some_and(|key| !key.verifier.eq_ignore_ascii_case(&verifier)) {
        return Err(Status::already_exists(
            "this recovery key is already set with another verifier, and backups with a wrong verifier cannot be \
             restored; create a new key with `temps cluster recovery-key`",
        ));
    }
    let no_change = context.propose_change(&caller, Command::SetRecoveryKey { recipient, verifier }).await?;
    Ok(SetRecoveryKeyResponse { no_change })
}

pub(crate) async fn save_backup(
    context: &ApiContext,
    caller: Caller,
    _: SaveBackupRequest,
) -> ApiResult<ApiStream<BackupChunk>> {
    let file = create_backup(context, &caller).await?;
    // A download must not switch the log format, because it is the step before an upgrade.
    if context.ledger.state().format().audits_backup_downloads() {
        context.propose(&caller.without_deduplication(), Command::DownloadBackup).await?;
    }
    let chunks: Vec<_> = (0..file.len())
        .step_by(CHUNK_BYTES)
        .map(|start| Ok(BackupChunk { data: file.slice(start..file.len().min(start + CHUNK_BYTES)) }))
        .collect();
    Ok(stream::iter(chunks).boxed())
}

/// Creates an encrypted backup of the current cluster state.
async fn create_backup(context: &ApiContext, caller: &Caller) -> ApiResult<Bytes> {
    let state = context.read_fresh().await?;
    let ca = context.identity.ca();
    let task = tokio::task::spawn_blocking(move || {
        Backup::new(ca, ClusterState::clone(&state), wall_clock()).write_with_recovery_key()
    });
    let file = task.await.map_err(|e| Status::internal(e.to_string()))?;
    let file = file.map_err(|e| match e {
        BackupError::NoKey => Status::already_exists(e.to_string()),
        _ => Status::internal(e.to_string()),
    })?;
    info!(by = caller.actor(), bytes = file.len(), "created backup");
    Ok(file.into())
}
