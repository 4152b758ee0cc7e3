//! Scheduled backups: the leader saves them and records the outcome in the log.
//!
//! The next due time is part of the replicated state, so a new leader continues the schedule. If a leader
//! fails before recording a saved backup, the backup is repeated.

mod daily;
mod directory;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use temps_bucket::{ErrorKind, ObjectStore, backup_names};
use temps_core::backups;
use temps_core::command::{BackupCommand, Command};
use temps_core::model::{BackupDestination, BackupTarget, ClusterState, SavedBackup};
use temps_ledger::{Ledger, wall_clock};
use tracing::{info, warn};

use crate::duty::{Duty, propose};
pub use daily::DailyBackups;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// Maximum length of a recorded failure reason, in characters.
const MAX_REASON_CHARS: usize = 300;

/// Encodes the cluster state as the contents of a backup file, or returns an error message.
pub type BackupEncoder = Arc<dyn Fn(&ClusterState) -> Result<Vec<u8>, String> + Send + Sync>;

pub struct BackupSaver {
    ledger: Arc<dyn Ledger>,
    encoder: BackupEncoder,
    cluster: String,
}

impl BackupSaver {
    /// `encoder` produces the contents of each backup. `cluster` is the cluster's ID, which becomes part of their names.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, encoder: BackupEncoder, cluster: String) -> Self {
        Self { ledger, encoder, cluster }
    }

    async fn save_due_backups(&self) -> Result<(), String> {
        let mut result = Ok(());
        let (state, now) = (self.ledger.state(), self.ledger.now());
        for (name, destination) in backups::due(&state, now, wall_clock()) {
            let save_future = tokio::time::timeout(SAVE_TIMEOUT, self.save(destination));
            let outcome = save_future.await.unwrap_or_else(|_| Err("the backup timed out".to_owned()));
            // The outcome says nothing about settings that were given while the backup was being saved.
            let is_unchanged = |current: &BackupDestination| {
                (&current.target, current.is_write_only) == (&destination.target, destination.is_write_only)
            };
            if !self.ledger.state().backup_destinations.get(name).is_some_and(is_unchanged) {
                continue;
            }
            match &outcome {
                Ok(saved) => {
                    info!(destination = name, file = saved.file, bytes = saved.bytes, "backup saved")
                }
                Err(error) => warn!(destination = name, error, "backup failed"),
            }
            let outcome = outcome.map_err(|error| failure_reason(&error));
            let command = Command::Backups(BackupCommand::Attempted { name: name.clone(), outcome });
            result = result.and(propose(&*self.ledger, command).await.map(drop));
        }
        result
    }

    async fn save(&self, destination: &BackupDestination) -> Result<SavedBackup, String> {
        // Wait for a read barrier, so that the backup includes every write acknowledged so far.
        self.ledger.barrier().await.map_err(|error| error.to_string())?;
        let taken_at = wall_clock();
        let state = self.ledger.state();
        let contents = backups::contents(&state).map(Box::new);
        let file = backup_names::name_with_cluster(taken_at, &self.cluster, state.era.number);
        let content = encode_backup(&self.encoder, state).await?;
        let bytes = content.len() as u64;
        let objects = ObjectStore::new(destination.target.clone());
        match &destination.target {
            BackupTarget::Directory { path } => {
                directory::save(path.into(), file.clone(), content.clone(), directory::MAX_BACKUPS).await?;
            }
            BackupTarget::Bucket { .. } => objects.put(&file, content.clone()).await?,
        }
        let is_write_only =
            contents.is_some() && (destination.is_write_only || !can_read(&objects, &file, &content).await?);
        // Read the format again, because it may have switched during the upload.
        let tests_deletion = !is_write_only && self.ledger.state().format().protects_by_default();
        let cannot_delete = tests_deletion && objects.test_deletion().await.is_err();
        Ok(SavedBackup { file, bytes, taken_at, contents, is_write_only, cannot_delete })
    }
}

impl Duty for BackupSaver {
    const NAME: &str = "the scheduling of cluster backups";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        self.save_due_backups().await?;
        Ok(POLL_INTERVAL)
    }
}

/// Checks that a recovery could list and download the backup that was just saved. Returns `false` if access
/// is denied, and an error for any other failure.
async fn can_read(objects: &ObjectStore, file: &str, content: &[u8]) -> Result<bool, String> {
    let read = async {
        // Look for the new file first. If the store's listings lag behind its writes, accept any backup as
        // proof that listing works.
        let can_list =
            !objects.list(file).await?.is_empty() || !backup_names::list(objects).await?.is_empty();
        Ok((can_list, objects.get(file, content.len()).await?))
    };
    let reason = match read.await {
        Err(temps_bucket::Error { kind: ErrorKind::Denied, .. }) => return Ok(false),
        // Treat 401 as a missing read permission, because the same access key has just worked for the upload.
        Err(error) if error.status.is_some_and(|status| status == 401) => return Ok(false),
        Err(error) => error.reason,
        Ok((false, _)) => "the destination's list of backups is empty".to_owned(),
        Ok((_, stored)) if stored.as_deref() == Some(content) => return Ok(true),
        Ok(_) => format!("the destination does not return {file} as it was written"),
    };
    Err(format!("the backup was saved, but a recovery could not read it: {reason}"))
}

/// Sanitizes and shortens an error message from a backup destination, so that it can be stored in the
/// replicated log.
#[must_use]
pub fn failure_reason(error: &str) -> String {
    temps_core::text::sanitize(error, MAX_REASON_CHARS)
}

/// Encodes a backup on a blocking thread, because encoding is slow for a large cluster.
async fn encode_backup(encode: &BackupEncoder, state: Arc<ClusterState>) -> Result<Bytes, String> {
    let encoder = Arc::clone(encode);
    let result = tokio::task::spawn_blocking(move || encoder(&state)).await;
    Ok(result.map_err(|error| error.to_string())??.into())
}

#[cfg(test)]
mod tests;
