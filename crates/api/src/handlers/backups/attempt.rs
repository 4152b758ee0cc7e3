//! Finds out whether a backup destination works: tests its access from this node, and waits for the results of
//! the leader's attempts.

use std::time::Duration;

use bytes::Bytes;
use temps_bucket::{ErrorKind, ObjectStore, backup_names};
use temps_core::command::{BackupCommand, Command, Reply};
use temps_core::model::{BackupDestination, BackupTarget, ClusterState, Index};
use temps_ledger::wall_clock;
use tokio::time::timeout;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::result::ApiResult;

const ACCESS_TEST_TIMEOUT: Duration = Duration::from_secs(20);
/// Longer than the leader's own limit for one backup.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(30 * 60);
const TEST_CONTENT: &[u8] = b"temps";
const UNREADABLE: &str = "the key may not read the backups, so a recovery would fail; allow it to list and read, or add --write-only if you keep another key for a recovery";

/// Proves new settings before they are stored, because databases and volumes get them at once. Writes a small file,
/// and lists and reads it unless the key is write-only. A destination that `has_data` must also allow deletions.
pub(super) async fn test_access(
    target: &BackupTarget,
    is_write_only: bool,
    has_data: bool,
) -> Result<(), String> {
    let store = ObjectStore::new(target.clone());
    let (content, advice) = match target {
        // An empty file fits on a full disk, where the leader can still replace an old backup.
        BackupTarget::Directory { .. } => {
            (&[][..], "mount it on every machine, and let the Temps service write to it")
        }
        BackupTarget::Bucket { .. } => (
            TEST_CONTENT,
            "check the bucket's name, the endpoint, the region, the keys and their permission to write, and allow a new key a minute to become valid",
        ),
    };
    let test = async {
        // Use the same prefix as backups, so that the bucket's lifecycle rule removes the file if the access
        // key lacks permission to delete it.
        let file = format!("{}key-test-{}", backup_names::PREFIX, wall_clock());
        let written = store.put(&file, Bytes::from_static(content)).await;
        written.map_err(|error| format!("cannot write to {target} ({}); {advice}", error.reason))?;
        let read = async {
            store.list(&file).await?;
            store.get(&file, content.len()).await
        };
        let read = if is_write_only { Ok(None) } else { read.await };
        let _ = store.delete(&file).await;
        read.map_err(|error| match error.kind {
            ErrorKind::Denied => UNREADABLE.to_owned(),
            _ => format!("cannot read from {target} ({})", error.reason),
        })?;
        if has_data && let Err(error) = store.test_deletion().await {
            return Err(format!(
                "cannot delete in {target} ({}), which its volumes, databases and images need; allow the key to delete",
                error.reason
            ));
        }
        Ok(())
    };
    let result = timeout(ACCESS_TEST_TIMEOUT, test).await;
    result.unwrap_or_else(|_| Err(format!("{target} does not respond; check that the nodes can reach it")))
}

/// Returns whether `target` may replace the stored key although it has failed its test. Restores need a new key also
/// while the bucket refuses all writes, for example because it is full. A key that reads is not given up for one
/// that does not.
pub(super) async fn is_no_worse(target: &BackupTarget, stored: &BackupDestination) -> bool {
    let can_list = async |target: &BackupTarget| {
        let store = ObjectStore::new(target.clone());
        matches!(timeout(ACCESS_TEST_TIMEOUT, store.list(backup_names::PREFIX)).await, Ok(Ok(_)))
    };
    stored.target.has_same_location(target)
        && stored.failure.is_some()
        // The recorded failure may have been temporary.
        && test_access(&stored.target, true, false).await.is_err()
        && (can_list(target).await || !can_list(&stored.target).await)
}

/// Proposes a further command for one request. `step` gives it an idempotency key of its own.
pub(super) async fn follow_up(
    context: &ApiContext,
    caller: &Caller,
    step: &str,
    command: BackupCommand,
) -> ApiResult<Reply> {
    context.propose(&caller.clone().with_key_scope(step, Scope::Cluster), Command::Backups(command)).await
}

/// Waits for the backup that the log entry `index` has made due. Fails unless that backup is saved, and can be
/// read back as declared.
pub(super) async fn await_backup(
    context: &ApiContext,
    caller: &Caller,
    name: &str,
    index: Index,
) -> ApiResult<BackupDestination> {
    let is_attempted = |state: &ClusterState, d: &BackupDestination| d.due_at > state.clock;
    let mut destination = await_destination(context, name, index, is_attempted).await?;
    // A backup that had already begun lacks the changes up to the request.
    let contents = destination.last.as_ref().and_then(|backup| backup.contents.as_ref());
    if destination.failure.is_none() && contents.is_some_and(|contents| contents.index < index) {
        let save = BackupCommand::SaveNow { name: name.to_owned() };
        let index = follow_up(context, caller, "repeat", save).await?.index;
        destination = await_destination(context, name, index, is_attempted).await?;
    }
    match &destination.failure {
        Some(failure) => Err(failed(name, &failure.reason)),
        None if destination.is_unreadable() => Err(failed(name, UNREADABLE)),
        None => Ok(destination),
    }
}

/// Waits for the check of the saved images that the log entry `index` has requested.
pub(super) async fn await_images(context: &ApiContext, name: &str, index: Index) -> ApiResult<()> {
    let is_attempted = |state: &ClusterState, BackupDestination { images, .. }: &BackupDestination| {
        let is_requested = images.check_request >= index || images.failure.is_some();
        !is_requested || images.last_attempt > index || !state.format().protects_by_default()
    };
    let failure = await_destination(context, name, index, is_attempted).await?.images.failure;
    failure.map_or(Ok(()), |failure| Err(failed(name, &failure.reason)))
}

fn failed(name: &str, reason: &str) -> Status {
    Status::already_exists(format!("the backup to {name} failed: {reason}"))
}

async fn await_destination(
    context: &ApiContext,
    name: &str,
    index: Index,
    is_ready: impl Fn(&ClusterState, &BackupDestination) -> bool,
) -> ApiResult<BackupDestination> {
    let mut changes = context.ledger.changes();
    let wait = async {
        loop {
            let state = context.ledger.state();
            match state.backup_destinations.get(name) {
                _ if state.index < index => {}
                Some(destination) if is_ready(&state, destination) => return Ok(destination.clone()),
                Some(_) => {}
                None => return Err(Status::not_found(format!("the backup destination {name} was removed"))),
            }
            drop(state);
            changes.changed().await.map_err(|_| Status::unavailable("the node is shutting down"))?;
        }
    };
    let late =
        || Status::already_exists(format!("the backup to {name} is not finished; see `temps backups`"));
    timeout(ATTEMPT_TIMEOUT, wait).await.unwrap_or_else(|_| Err(late()))
}
