//! Automatic daily backups on each node's local disk, to recover from mistakes that are noticed late.

use std::fs;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_bucket::backup_names;
use temps_ledger::{Ledger, wall_clock};

use super::{BackupEncoder, directory, encode_backup};

const POLL_INTERVAL: Duration = Duration::from_secs(10 * 60);
const MIN_RETRY_DELAY: Duration = Duration::from_secs(10);
/// The delay after a failed backup attempt, as a multiple of that attempt's duration. A node then spends only
/// about 2 % of its time on attempts that fail.
const RETRY_TIME_RATIO: u32 = 50;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const MAX_BACKUPS: usize = 7;

/// Saves a daily backup to a local directory. Runs on every node, but only after the cluster has a recovery
/// key.
pub struct DailyBackups {
    ledger: Arc<dyn Ledger>,
    encoder: BackupEncoder,
    directory: PathBuf,
}

impl DailyBackups {
    /// `encoder` produces the contents of each backup. The directory is created when the first backup is due.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, encoder: BackupEncoder, directory: PathBuf) -> Self {
        Self { ledger, encoder, directory }
    }

    /// Never returns.
    pub async fn run(self) {
        // Catch up with the log first, because a node that has just started or joined may lack the recovery
        // key. Without a quorum, continue with the local state.
        let _ = self.ledger.barrier().await;
        loop {
            let started_at = Instant::now();
            let result = self.save_if_due().await;
            let delay = match self.ledger.tasks().record("the daily local backup", result) {
                Some(()) => POLL_INTERVAL,
                None => (started_at.elapsed() * RETRY_TIME_RATIO).clamp(MIN_RETRY_DELAY, POLL_INTERVAL),
            };
            tokio::time::sleep(delay).await;
        }
    }

    pub(super) async fn save_if_due(&self) -> Result<(), String> {
        let state = self.ledger.state();
        if state.recovery_key.is_none() || self.has_recent_backup() {
            return Ok(());
        }
        fs::create_dir_all(&self.directory)
            .map_err(|error| format!("{}: {error}", self.directory.display()))?;
        let content = encode_backup(&self.encoder, state).await?;
        directory::save(self.directory.clone(), backup_names::name(wall_clock(), 0), content, MAX_BACKUPS)
            .await
    }

    /// Whether the latest backup is less than a day old.
    fn has_recent_backup(&self) -> bool {
        let latest_file = directory::list_backups(&self.directory).ok().and_then(|mut names| names.pop());
        let saved_at =
            latest_file.and_then(|name| fs::metadata(self.directory.join(name)).ok()?.modified().ok());
        saved_at.is_some_and(|saved_at| saved_at.elapsed().is_ok_and(|age| age < DAY))
    }
}
