//! Scheduled backups: their destinations, when the next backup is due, and the result of the last attempt.

pub(super) mod recovery;

use std::sync::Arc;

use super::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged, validate};
use crate::backups::{self, has_data, images};
use crate::command::{BackupCommand, ImageReport, Rejection};
use crate::model::{
    BackupDestination, BackupFailure, BackupTarget, DAY, EventKind, MINUTE, Millis, OffsiteImages,
    SavedBackup, SavedImage,
};
use crate::text;

const MIN_INTERVAL: Millis = 5 * MINUTE;
const MAX_INTERVAL: Millis = 31 * DAY;
/// Delay before retrying a failed backup, unless the next backup is due sooner.
const RETRY_DELAY: Millis = 10 * MINUTE;
const MAX_DESTINATIONS: usize = 16;
const MAX_FIELD_BYTES: usize = 1_024;

impl ApplyContext<'_> {
    pub(super) fn apply_backups(&mut self, request: &BackupCommand) -> ApplyResult {
        crate::recovery::check_may_back_up(self.state).map_err(|reason| Rejection::Conflict { reason })?;
        let outcome = self.change_destinations(request)?;
        if self.format.protects_by_default() {
            self.choose_default_destination();
        }
        Ok(outcome)
    }

    /// Makes the first working destination the default, unless there is one.
    pub(crate) fn choose_default_destination(&mut self) {
        if backups::default_destination(self.state).is_none()
            && let Some(name) = backups::first_working(self.state, |_| true).cloned()
        {
            self.state.backup_destinations.entry(name).and_modify(|d| d.is_default = true);
        }
    }

    fn change_destinations(&mut self, request: &BackupCommand) -> ApplyResult {
        match request {
            BackupCommand::AddDestination { name, target, interval, is_write_only } => {
                self.add_destination(name, target, *interval, *is_write_only)
            }
            BackupCommand::RemoveDestination { name } => match self.state.backup_destinations.remove(name) {
                Some(_) => done(),
                None => Err(unknown_destination(name)),
            },
            BackupCommand::SaveNow { name } => {
                let now = self.state.clock;
                let destination =
                    self.state.backup_destinations.get_mut(name).ok_or_else(|| unknown_destination(name))?;
                destination.due_at = destination.due_at.min(now);
                if !destination.images.saved.is_empty() {
                    destination.images.check_request = self.index;
                }
                self.retry_backup_moves(name);
                done()
            }
            BackupCommand::Protect { name } => self.protect(name),
            BackupCommand::Attempted { name, outcome } => self.record_backup_attempt(name, outcome.as_ref()),
            BackupCommand::Images { name, located_at, report } => {
                self.record_images(name, *located_at, report)
            }
        }
    }

    fn add_destination(
        &mut self,
        name: &str,
        target: &BackupTarget,
        interval: Millis,
        is_write_only: bool,
    ) -> ApplyResult {
        validate::name("backup destination", name)?;
        validate_target(target)?;
        if !(MIN_INTERVAL..=MAX_INTERVAL).contains(&interval) {
            let [requested, min, max] = [interval, MIN_INTERVAL, MAX_INTERVAL].map(text::duration);
            return Err(invalid(format!("the backup interval must be {min} to {max}, not {requested}")));
        }
        if self.state.recovery_key.is_none() {
            return Err(Rejection::Conflict {
                reason: "backups are encrypted, and this cluster has no recovery key yet; create one with `temps cluster recovery-key`".to_owned(),
            });
        }
        if is_write_only && has_data(self.state, name) {
            return Err(Rejection::Conflict {
                reason: format!(
                    "{name} cannot be write-only, because volumes, databases or images are backed up there; add the write-only key as another destination"
                ),
            });
        }
        let existing = self.state.backup_destinations.get(name);
        if existing.is_none() && self.state.backup_destinations.len() >= MAX_DESTINATIONS {
            return Err(invalid(format!(
                "a cluster can have at most {MAX_DESTINATIONS} backup destinations"
            )));
        }
        if existing.is_some_and(|destination| {
            destination.target == *target
                && destination.interval == interval
                && destination.is_write_only == is_write_only
        }) {
            return unchanged();
        }
        let is_default = existing.is_some_and(|destination| destination.is_default);
        let unmoved = existing.filter(|destination| destination.target.has_same_location(target));
        let (last, failure) = (unmoved.filter(|_| self.format.protects_by_default()))
            .map(|destination| (destination.last.clone(), destination.failure.clone()))
            .unwrap_or_default();
        let (located_at, images) = match unmoved {
            Some(destination) => (destination.located_at, destination.images.clone()),
            None => {
                (self.format.records_backup_contents().then_some(self.wall_time), OffsiteImages::default())
            }
        };
        let target = target.clone();
        let created_by = self.actor.to_owned();
        let due_at = self.state.clock;
        let destination = BackupDestination {
            target,
            interval,
            created_by,
            due_at,
            last,
            failure,
            is_default,
            is_write_only,
            located_at,
            images,
        };
        self.state.backup_destinations.insert(name.to_owned(), destination);
        self.retry_backup_moves(name);
        done()
    }

    fn protect(&mut self, name: &str) -> ApplyResult {
        let destination =
            self.state.backup_destinations.get(name).ok_or_else(|| unknown_destination(name))?;
        if destination.last.is_none() || destination.failure.is_some() {
            let reason =
                destination.failure.as_ref().map_or("none is finished yet", |failure| &failure.reason);
            return Err(Rejection::Conflict {
                reason: format!(
                    "{name} must first take a backup of the cluster ({reason}); see `temps backups`"
                ),
            });
        }
        if destination.last.as_ref().is_some_and(|backup| backup.is_write_only) {
            return Err(Rejection::Conflict {
                reason: format!(
                    "{name} takes backups of the cluster, but is write-only. Volumes, databases and images need a key that may read, list, write and delete: run `temps backups add {name} --write-only=false` with such a key"
                ),
            });
        }
        if destination.last.as_ref().is_some_and(|backup| backup.cannot_delete) {
            return Err(Rejection::Conflict {
                reason: format!(
                    "{name} takes backups of the cluster, but volumes, databases and images need a key that may also delete; allow that, and run `temps backups run {name}`"
                ),
            });
        }
        let was_default = destination.is_default;
        for (other, destination) in &mut self.state.backup_destinations {
            destination.is_default = other == name;
        }
        let has_moved = if self.format.protects_by_default() {
            self.release_held_backups()
        } else {
            self.move_database_backups(name)
        };
        if has_moved || !was_default { done() } else { unchanged() }
    }

    fn record_backup_attempt(&mut self, name: &str, outcome: Result<&SavedBackup, &String>) -> ApplyResult {
        let (now, wall) = (self.state.clock, self.wall_time);
        let lacks_image = self.format.tracks_backup_progress() && images::is_any_missing(self.state, name);
        let destination =
            self.state.backup_destinations.get_mut(name).ok_or_else(|| unknown_destination(name))?;
        destination.images.missing_since =
            lacks_image.then(|| destination.images.missing_since.unwrap_or(now));
        let reason = match outcome {
            Ok(backup) => {
                destination.due_at = now + destination.interval;
                destination.last = Some(backup.clone());
                destination.failure = None;
                return done();
            }
            Err(reason) => reason.clone(),
        };
        destination.due_at = now + destination.interval.min(RETRY_DELAY);
        if record_failure(&mut destination.failure, &reason, (now, wall)) {
            self.emit(None, None, EventKind::BackupFailed { destination: name.to_owned(), reason });
        }
        done()
    }

    fn record_images(&mut self, name: &str, located_at: Option<Millis>, report: &ImageReport) -> ApplyResult {
        let destination = self.state.backup_destinations.get(name).filter(|d| d.located_at == located_at);
        let mut record = destination.ok_or_else(|| unknown_destination(name))?.images.clone();
        let saved = Arc::make_mut(&mut record.saved);
        if matches!(report, ImageReport::Finished { .. }) {
            record.last_attempt = if self.format.protects_by_default() { self.index } else { 0 };
            // Convert the time of the last backup from the wall clock to the cluster clock. The result may be
            // too early, because the cluster clock stops while there is no leader. That is safe: it only
            // keeps images for longer.
            let last_backup =
                destination.and_then(|d| d.last.as_ref()).filter(|_| self.format.tracks_backup_progress());
            let age = last_backup.and_then(|backup| self.wall_time.checked_sub(backup.taken_at));
            images::expire(self.state, name, saved, age.and_then(|age| self.state.clock.checked_sub(age)));
        }
        match report {
            ImageReport::Saved(artifact) => {
                let image = SavedImage { artifact: artifact.clone(), unneeded_since: None };
                saved.insert(artifact.digest.clone(), image);
                record.missing_since = record.missing_since.map(|_| self.state.clock);
            }
            ImageReport::Package(outcome) => record.package = Some(outcome.clone()),
            ImageReport::Damaged(digest) => _ = saved.remove(digest),
            ImageReport::Finished { failure: None } => {
                (record.failure, record.missing_since) = (None, None);
                record.completed_at = self.format.tracks_backup_progress().then_some(self.wall_time);
            }
            ImageReport::Finished { failure: Some(reason) } => {
                if record_failure(&mut record.failure, reason, (self.state.clock, self.wall_time)) {
                    let reason = reason.clone();
                    self.emit(None, None, EventKind::BackupFailed { destination: name.to_owned(), reason });
                }
            }
        }
        self.state.backup_destinations.entry(name.to_owned()).and_modify(|d| d.images = record);
        done()
    }
}

/// Records a failed attempt in `series`. Returns whether to send a notification, which happens for the first
/// failure and then once a day.
fn record_failure(series: &mut Option<BackupFailure>, reason: &str, (now, wall): (Millis, Millis)) -> bool {
    let since = series.as_ref().map_or(wall, |failure| failure.since);
    let notified_at = series.as_ref().map(|failure| failure.notified_at).filter(|at| now < at + DAY);
    *series =
        Some(BackupFailure { reason: reason.to_owned(), since, notified_at: notified_at.unwrap_or(now) });
    notified_at.is_none()
}

fn unknown_destination(name: &str) -> Rejection {
    not_found(format!("backup destination {name:?}"))
}

fn validate_target(target: &BackupTarget) -> Result<(), Rejection> {
    let fields = match target {
        BackupTarget::Directory { path } => {
            if !path.starts_with('/') || path.split('/').any(|part| part == "..") {
                return Err(invalid(format!(
                    "the directory {path:?} is not an absolute path; use a path such as /mnt/backups"
                )));
            }
            vec![path]
        }
        BackupTarget::Bucket { endpoint, bucket, prefix, region, access_key, secret_key } => {
            if !endpoint.starts_with("https://") && !endpoint.starts_with("http://") {
                return Err(invalid(format!("the endpoint {endpoint:?} does not begin with https://")));
            }
            for (field, text) in [("bucket", bucket), ("region", region), ("access key", access_key)] {
                if text.is_empty() {
                    return Err(invalid(format!("the {field} is missing")));
                }
            }
            vec![endpoint, bucket, prefix, region, access_key, &secret_key.0]
        }
    };
    match fields.into_iter().find(|text| text.len() > MAX_FIELD_BYTES || text.contains(char::is_control)) {
        None => Ok(()),
        Some(_) => Err(invalid(format!(
            "each setting of a backup destination must be at most {MAX_FIELD_BYTES} bytes long and contain no control characters"
        ))),
    }
}
