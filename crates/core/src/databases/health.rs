//! What is wrong with a database, and what users can do about it.

use super::DatabaseView;
use super::copies::available_nodes;
use crate::model::{
    CopyId, CopyStatus, Database, DatabaseEngine, DatabasePart, DatabaseProblem, Millis, Phase, SwitchStage,
    Switchover,
};
use crate::{backups, text};

/// How long a new copy may take to get the image and begin cloning.
const FIRST_START_TIMEOUT: Millis = 15 * 60_000;
/// How long a finished clone may take to begin streaming.
const FIRST_CONNECT_TIMEOUT: Millis = 60_000;

impl DatabaseView<'_> {
    /// Returns the current problems, however briefly they have lasted.
    #[must_use]
    pub fn problems(self, now: Millis) -> Vec<DatabaseProblem> {
        let database = self.database;
        let store = self.store;
        if database.last_primary.is_none() || database.is_removed {
            return Vec::new();
        }
        let is_lost = |id: &CopyId| {
            let Some(copy) = database.copies.get(id) else { return false };
            let is_late = match copy.status {
                CopyStatus::Disconnected => now >= copy.since.saturating_add(FIRST_CONNECT_TIMEOUT),
                // Otherwise its container says when it is stuck.
                CopyStatus::Down | CopyStatus::Starting | CopyStatus::Cloning => {
                    !self.should_stream(*id) && now >= copy.since.saturating_add(FIRST_START_TIMEOUT)
                }
                CopyStatus::Streaming | CopyStatus::Primary => false,
            };
            !database.is_healthy(*id)
                && !self.is_stopped(*id)
                && (copy.was_healthy || is_late || self.stall(*id).is_some())
        };
        let has_primary = database.primary().is_some();
        let conditions = [
            (DatabaseProblem::NoPrimary, !has_primary),
            (DatabaseProblem::MissingCopies, has_primary && database.copies.len() < database.settings.copies),
            (
                DatabaseProblem::RepositoryDown,
                has_primary
                    && store.backups.oldest.is_some()
                    && self.instance(DatabasePart::Backups).is_none(),
            ),
            (DatabaseProblem::ArchiveFailing, store.archive.is_failing),
            (DatabaseProblem::BackupFailed, self.backup_failure().is_some()),
            (DatabaseProblem::TestFailed, store.backups.test_failure.is_some()),
        ];
        let data_bytes = database.last_primary.and_then(|id| self.report(DatabasePart::Copy(id))?.bytes);
        let is_filling = |part: &DatabasePart| {
            // A new or restarted primary has not measured the data yet, which must neither open nor close the problem.
            let is_open =
                database.problems.iter().any(|open| open.problem == DatabaseProblem::DiskFilling(*part));
            let data_bytes = data_bytes.unwrap_or(if is_open { u64::MAX } else { 0 });
            self.report(*part).and_then(|r| r.disk).is_some_and(|disk| disk.is_filling(data_bytes))
        };
        (conditions.into_iter().filter_map(|(problem, holds)| holds.then_some(problem)))
            .chain(self.copy_ids().filter(|id| has_primary && is_lost(id)).map(DatabaseProblem::StandbyLost))
            .chain(self.unreplaced_standby())
            .chain(self.parts().filter(is_filling).map(DatabaseProblem::DiskFilling))
            .chain(self.shortages(now))
            .collect()
    }

    pub(crate) fn is_reported_lost(self, standby: CopyId) -> bool {
        self.database
            .problems
            .iter()
            .any(|open| open.is_reported && open.problem == DatabaseProblem::StandbyLost(standby))
    }

    /// The reported loss of a standby lasts beyond its removal, until its replacement streams.
    fn unreplaced_standby(self) -> Option<DatabaseProblem> {
        let copies = &self.database.copies;
        let mut reported =
            self.database.problems.iter().filter(|open| open.is_reported).map(|open| open.problem);
        reported
            .find(|problem| matches!(problem, DatabaseProblem::StandbyLost(id) if !copies.contains_key(id)))
            .filter(|_| {
                copies.len() < self.database.settings.copies || copies.values().any(|copy| !copy.was_healthy)
            })
    }

    #[must_use]
    pub fn backup_failure(self) -> Option<String> {
        self.report(DatabasePart::Backups)?.failure.clone()
    }

    /// Describes a problem with its details and its remedy. The caller puts the database's name in front, so
    /// the text reads like "has no primary".
    #[must_use]
    pub fn explain(self, problem: DatabaseProblem) -> String {
        let database = self.database;
        let name = &self.database.name;
        let details = match problem {
            DatabaseProblem::NoPrimary => self.explain_missing_primary(),
            DatabaseProblem::StandbyLost(copy) => {
                let is_blocked = database.is_strict
                    && database.is_postgres()
                    && self.copy_ids().all(|id| database.status_of(id) != CopyStatus::Streaming);
                let effect = if is_blocked { "commits wait until a standby is back; " } else { "" };
                if database.copies.contains_key(&copy) {
                    let stall = self.stall(copy).map(|reason| format!("{reason}; ")).unwrap_or_default();
                    let repair = if database.is_postgres() && self.should_stream(copy) && stall.is_empty() {
                        // Keep these 15 minutes equal to `STALL_SECONDS` in the image's `progress.py`, which
                        // enforces the timeout.
                        "it is cloned again if it makes no progress for 15 minutes; "
                    } else {
                        ""
                    };
                    format!("{stall}{effect}{repair}see `temps logs -p {name} -e {copy}`")
                } else if database.copies.len() < database.settings.copies {
                    format!("{effect}it has no replacement yet")
                } else {
                    format!("{effect}its replacement, {}, is not ready yet", database.last_copy)
                }
            }
            DatabaseProblem::MissingCopies => {
                format!("each needs its own node; add one, or use `temps databases update {name} --copies 1`")
            }
            DatabaseProblem::RepositoryDown => {
                format!("see `temps status -p {name} -e backups`")
            }
            DatabaseProblem::ArchiveFailing
                if database.abandoned_timelines.iter().any(|(_, id)| *id >= self.store.archive.timeline) =>
            {
                format!(
                    "a promotion has reused a timeline; run `temps databases update {name}`, which moves on to a new one"
                )
            }
            DatabaseProblem::ArchiveFailing => {
                format!("see `temps logs -p {name} -e {}`", database.last_primary.unwrap_or_default())
            }
            DatabaseProblem::OutOfMemory(_) => {
                format!("the kernel killed one of its processes; {}", self.memory_advice())
            }
            DatabaseProblem::LowMemory if !database.is_postgres() => {
                format!("writes fail when it is full; {}", self.memory_advice())
            }
            DatabaseProblem::FewConnections if !database.is_postgres() => {
                format!("find their source with `temps databases connect {name} -- client list`")
            }
            DatabaseProblem::LowMemory => format!("large queries fail; {}", self.memory_advice()),
            DatabaseProblem::FewConnections => format!(
                "end idle ones through `temps databases connect {name}`, link with `--pool`, or raise `--memory` or `--set max_connections`"
            ),
            DatabaseProblem::ImportStalled => format!("see `temps databases import {name} --status`"),
            DatabaseProblem::ArchiveBehind => {
                "slow down bulk writes, or check the connection to its backups".to_owned()
            }
            DatabaseProblem::BackupFailed => self.backup_failure().unwrap_or_default(),
            DatabaseProblem::TestFailed => self.store.backups.test_failure.clone().unwrap_or_default(),
            DatabaseProblem::DiskFilling(part) => {
                format!(
                    "{} are free",
                    text::bytes(self.report(part).and_then(|r| r.disk).map_or(0, |disk| disk.free))
                )
            }
        };
        format!("{}: {details}", problem.describe())
    }

    fn explain_missing_primary(self) -> String {
        let name = &self.database.name;
        let restore = match self.database.settings.is_cache {
            true => "a new cache".to_owned(),
            false => format!("`temps databases restore {name} --as NAME`"),
        };
        let promotable: Vec<_> = self.database.promotable.iter().map(ToString::to_string).collect();
        if self.database.copies.is_empty() {
            format!("all its copies are lost; use {restore}")
        } else if promotable.is_empty() {
            format!(
                "no copy is known to have every confirmed write; choose one with `temps databases promote {name} COPY`"
            )
        } else {
            format!(
                "it waits for {}, as no other copy is known to have every confirmed write. If that data is gone for good, use `temps databases promote` or {restore}",
                promotable.join(" or ")
            )
        }
    }

    /// Returns why a database could not be created.
    #[must_use]
    pub fn creation_failure(self) -> Option<String> {
        if self.database.last_primary.is_some() {
            return None;
        }
        let build = self.state.deployments_of(self.database.image).next();
        if let Some(build) = build.filter(|d| d.phase.is_terminal() && d.phase != Phase::Succeeded) {
            let name = &self.database.name;
            return Some(format!(
                "its image was not built; see `temps deployments show {}`, and retry with `temps databases update {name}`",
                build.id.0
            ));
        }
        if self.database.promotable.is_empty() {
            return Some("the node of its first copy was removed".to_owned());
        }
        self.report(DatabasePart::Copy(CopyId::FIRST))?.failure.clone()
    }

    /// Lists the risks to the data. The caller puts the database's name in front, so each text reads like
    /// "has its backups on one machine of the cluster only".
    #[must_use]
    pub fn risks(self) -> Vec<String> {
        let settings = &self.database.settings;
        let mut risks = Vec::from_iter(self.memory_risk());
        if self.database.serves_previews == Some(true) || crate::recovery::is_rehearsal(self.state) {
            return risks;
        }
        if settings.destination.is_none() && !settings.is_cache {
            risks.push("has its backups on one machine of the cluster only. See `temps backups`".to_owned());
        }
        if let Some(destination) = &settings.destination
            && self.store.restorable_span().is_some()
            && !backups::opens_database(self.state, self.database)
        {
            risks.push(format!(
                "cannot be restored from {destination} yet, because no backup of the cluster there has its key. See `temps backups`"
            ));
        }
        risks.extend(self.availability_risk());
        risks
    }

    #[must_use]
    pub fn availability_risk(self) -> Option<String> {
        let database = self.database;
        let name = &self.database.name;
        (database.serves_previews != Some(true) && database.settings.copies == 1 && available_nodes(self.state).count() >= 3).then(|| {
            format!("has a single copy, and is down if its machine fails. Use `temps databases update {name} --copies 3`")
        })
    }
}

impl Database {
    /// Says why the last switchover timed out, if it did.
    #[must_use]
    pub fn switch_failure(&self) -> Option<String> {
        let Switchover { stage, to, .. } = self.failed_switch?;
        Some(match (self.settings.engine, stage) {
            (DatabaseEngine::Postgres, SwitchStage::Preparing) => {
                format!("{to} did not become the synchronous standby")
            }
            (DatabaseEngine::Postgres, SwitchStage::Pausing) => {
                "a transaction through the pool stayed open for more than 5s".to_owned()
            }
            (DatabaseEngine::Postgres, SwitchStage::Switching) => format!("Patroni did not promote {to}"),
            (DatabaseEngine::Valkey, SwitchStage::Preparing | SwitchStage::Pausing) => {
                format!("{to} did not catch up with the primary")
            }
            (DatabaseEngine::Valkey, SwitchStage::Switching) => format!("{to} did not become the primary"),
        })
    }
}
