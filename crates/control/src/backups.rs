//! Scheduled backups: the leader saves them and records the outcome in the log.
//!
//! The next due time is part of the replicated state, so a new leader continues the schedule. If a leader
//! fails before recording a saved backup, the backup is repeated.

mod daily;
mod directory;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use jiff::Timestamp;
use temps_core::backups;
use temps_core::command::{BackupCommand, Command};
use temps_core::model::{BackupTarget, ClusterState, Millis, SavedBackup};
use temps_ledger::{Ledger, wall_clock};
use tracing::{info, warn};

use crate::duty::{Duty, propose};
use crate::objects::ObjectStore;
pub use daily::DailyBackups;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
const SAVE_TIMEOUT: Duration = Duration::from_secs(20 * 60);
/// Maximum length of a recorded failure reason, in characters.
const MAX_REASON_CHARS: usize = 300;
const ERA_MARK: &str = "-recovery";

/// Encodes the cluster state as the contents of a backup file, or returns an error message.
pub type BackupEncoder = Arc<dyn Fn(&ClusterState) -> Result<Vec<u8>, String> + Send + Sync>;

pub struct BackupSaver {
    ledger: Arc<dyn Ledger>,
    encoder: BackupEncoder,
}

impl BackupSaver {
    /// `encoder` produces the contents of each backup.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, encoder: BackupEncoder) -> Self {
        Self { ledger, encoder }
    }

    async fn save_due_backups(&self) -> Result<(), String> {
        let mut result = Ok(());
        let (state, now) = (self.ledger.state(), self.ledger.now());
        for (name, destination) in backups::due(&state, now, wall_clock()) {
            let save_future = tokio::time::timeout(SAVE_TIMEOUT, self.save(&destination.target));
            let outcome = save_future.await.unwrap_or_else(|_| Err("the backup timed out".to_owned()));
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

    async fn save(&self, target: &BackupTarget) -> Result<SavedBackup, String> {
        // Wait for a read barrier, so that the backup includes every write acknowledged so far.
        self.ledger.barrier().await.map_err(|error| error.to_string())?;
        let taken_at = wall_clock();
        let state = self.ledger.state();
        let contents = backups::contents(&state).map(Box::new);
        let file = with_era(file_name(taken_at), state.era.number);
        let content = encode_backup(&self.encoder, state).await?;
        let bytes = content.len() as u64;
        let objects = ObjectStore(target.clone());
        match target {
            BackupTarget::Directory { path } => {
                directory::save(path.into(), file.clone(), content, directory::MAX_BACKUPS).await?;
            }
            BackupTarget::Bucket { .. } => objects.put(&file, content).await?,
        }
        let is_write_only = contents.is_some() && objects.list(&file).await.is_err();
        Ok(SavedBackup { file, bytes, taken_at, contents, is_write_only })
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

/// Lists the file names of the scheduled backups in a destination, oldest first.
///
/// # Errors
/// Fails if the destination is unavailable or refuses.
pub async fn list_backups(objects: &ObjectStore) -> Result<Vec<String>, String> {
    let mut names = directory::backup_names(objects.list(directory::FILE_PREFIX).await?);
    // A name such as temps-backup.age says nothing about the file's age.
    names.retain(|name| name.get(directory::FILE_PREFIX.len()..).is_some_and(|time| time.starts_with('2')));
    Ok(names)
}

/// Returns how often the cluster had been recovered when it saved the backup with this name.
#[must_use]
pub fn era_of_backup(name: &str) -> u32 {
    let era = name.strip_suffix(directory::FILE_SUFFIX).and_then(|stem| stem.rsplit_once(ERA_MARK));
    era.and_then(|(_, number)| number.parse().ok()).unwrap_or_default()
}

/// Replaced machines that come back may keep saving backups, which must not pass for those of the new cluster.
fn with_era(name: String, era: u32) -> String {
    if era == 0 {
        name
    } else {
        name.replace(directory::FILE_SUFFIX, &format!("{ERA_MARK}{era}{}", directory::FILE_SUFFIX))
    }
}

/// Shortens a destination's error message for the log.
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

/// Returns the backup's file name. Names sort chronologically.
fn file_name(taken_at: Millis) -> String {
    let timestamp =
        i64::try_from(taken_at).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default();
    format!("{}{}{}", directory::FILE_PREFIX, timestamp.strftime("%Y-%m-%dT%H%M%SZ"), directory::FILE_SUFFIX)
}

#[cfg(test)]
mod tests;
