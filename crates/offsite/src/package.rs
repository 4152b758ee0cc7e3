//! A leader task that uploads the Debian package of the running Temps version to each backup destination, so
//! that a recovery does not have to build Temps.
//!
//! The upload does not depend on the format version of the replicated log. Its result is recorded in the
//! cluster state only if that version is new enough.

mod installed;
#[cfg(test)]
mod tests;
mod upload;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use temps_bucket::ObjectStore;
use temps_control::{Duty, failure_reason, propose};
use temps_core::command::{BackupCommand, Command, ImageReport};
use temps_core::model::{BackupDestination, BackupTarget, Index, Millis, RecoveryKey, SavedPackage};
use temps_core::recovery;
use temps_identity::recovery_files::RecoveryFiles;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use tokio::time::Instant;

use self::upload::{Upload, UploadError};

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Interval between verifications of the stored package's checksum. After each cluster backup, the task only
/// checks that the package exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
const RETRY_DELAY: Duration = Duration::from_secs(10 * 60);

pub struct PackageSaver {
    ledger: Arc<dyn Ledger>,
    seal: Seal,
    /// Temporary directory that exists only while a package is being built.
    work_dir: PathBuf,
    /// The last upload attempt for each destination, by destination name.
    attempts: BTreeMap<String, Attempt>,
}

struct Attempt {
    inputs: Inputs,
    /// The time at which the destination's latest cluster backup was taken, as of this attempt.
    backup_taken_at: Millis,
    check_at: Instant,
    /// Whether the destination denied an upload that used a write-only access key. Such an upload is not
    /// retried before `check_at`.
    is_unconfirmed: bool,
    outcome: Result<SavedPackage, String>,
}

/// The settings that an attempt used. If any of them changes, the package is checked again.
#[derive(PartialEq, Eq)]
struct Inputs {
    target: BackupTarget,
    located_at: Option<Millis>,
    key: RecoveryKey,
    check_request: Index,
}

impl PackageSaver {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal, work_dir: PathBuf) -> Self {
        Self { ledger, seal, work_dir, attempts: BTreeMap::new() }
    }

    async fn save_if_due(&mut self, name: &str, destination: &BackupDestination, key: &RecoveryKey) {
        // Skip a destination whose cluster backup is missing or failing, because that is reported separately.
        let Some(backup) = destination.last.as_ref().filter(|_| destination.failure.is_none()) else {
            return;
        };
        let inputs = Inputs {
            target: destination.target.clone(),
            located_at: destination.located_at,
            key: key.clone(),
            check_request: destination.images.check_request,
        };
        let previous = self.attempts.get(name).filter(|a| a.inputs == inputs && Instant::now() < a.check_at);
        if previous
            .is_some_and(|attempt| attempt.is_unconfirmed || attempt.backup_taken_at == backup.taken_at)
        {
            return;
        }
        let next_check = previous.filter(|attempt| attempt.outcome.is_ok()).map(|attempt| attempt.check_at);
        let package = installed::describe();
        let upload = Upload {
            store: ObjectStore::new(destination.target.clone()),
            files: RecoveryFiles::new(self.seal.clone(), &key.verifier),
            key_set_at: key.set_at,
            is_check_due: next_check.is_none(),
            package: package.clone(),
        };
        let result = upload.run(installed::pack(&self.work_dir)).await;
        // Warn only if the upload really failed. In particular, do not warn if Temps was not installed from a
        // package, because that is the operator's choice.
        let failure = result.as_ref().err().filter(|error| matches!(error, UploadError::Failed(_)));
        let warning = failure.map(|error| failure_reason(&format!("{} failed: {error}", task_name(name))));
        self.ledger.tasks().record_warning(&task_name(name), warning.as_deref());
        let check_at = match warning {
            Some(_) => Instant::now() + RETRY_DELAY,
            None => next_check.unwrap_or_else(|| Instant::now() + CHECK_INTERVAL),
        };
        let is_unconfirmed = matches!(result, Err(UploadError::Unconfirmed));
        let outcome = result.map(|()| package).map_err(|error| failure_reason(&error.to_string()));
        self.attempts.insert(
            name.to_owned(),
            Attempt { inputs, backup_taken_at: backup.taken_at, check_at, is_unconfirmed, outcome },
        );
    }

    /// Records the outcome of the last attempt in the cluster state, unless it is already recorded.
    async fn record(&self, name: &str) -> Result<(), String> {
        let state = self.ledger.state();
        let Some((attempt, destination)) = self.attempts.get(name).zip(state.backup_destinations.get(name))
        else {
            return Ok(());
        };
        let located_at = attempt.inputs.located_at;
        if destination.located_at != located_at
            || destination.images.package.as_ref() == Some(&attempt.outcome)
        {
            return Ok(());
        }
        let report = ImageReport::Package(attempt.outcome.clone());
        let command = Command::Backups(BackupCommand::Images { name: name.to_owned(), located_at, report });
        propose(&*self.ledger, command).await.map(drop)
    }

    fn forget(&mut self, is_gone: impl Fn(&String) -> bool) {
        for (name, _) in self.attempts.extract_if(.., |name, _| is_gone(name)) {
            self.ledger.tasks().clear(&task_name(&name));
        }
    }
}

impl Duty for PackageSaver {
    const NAME: &str = "the saving of the package";

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        let state = self.ledger.state();
        self.forget(|name| !state.backup_destinations.contains_key(name));
        if let Some(key) = state.recovery_key.as_ref().filter(|_| !recovery::is_rehearsal(&state)) {
            for (name, destination) in &state.backup_destinations {
                self.save_if_due(name, destination, key).await;
                self.record(name).await?;
            }
        }
        Ok(POLL_INTERVAL)
    }

    fn reset(&mut self) {
        self.forget(|_| true);
    }
}

fn task_name(destination: &str) -> String {
    format!("the saving of the package of Temps to {destination}")
}
