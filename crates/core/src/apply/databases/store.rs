//! Patroni's sessions and keys, and the reports of a database's containers.
//!
//! Two rules make it safe to end a session at any moment: only the lock's holder can name the synchronous standby, and
//! only those two can take the lock.

use std::collections::BTreeSet;

use super::conflict;
use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::{Rejection, StoreWrite};
use crate::databases::{self, is_alive, patroni};
use crate::model::{
    CopyId, CopySession, CopyStatus, DatabaseEvent, DatabasePart, EnvironmentId, Index, InstanceId, OomKill,
    PartReport, ProjectId, StoredKey, SwitchStage,
};

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_store_write(
        &mut self,
        instance: InstanceId,
        write: &StoreWrite,
    ) -> ApplyResult {
        let writer = self.state.instances.get(&instance).filter(|i| is_alive(i));
        let (view, part) = writer
            .and_then(|i| databases::part_of(self.state, i.environment))
            .filter(|(view, part)| view.parts().any(|known| known == *part))
            .ok_or_else(|| not_found(format!("running instance {instance} of a database")))?;
        let id = view.database.id;
        let is_primary = view.database.primary().map(DatabasePart::Copy) == Some(part);
        let copy = match part {
            DatabasePart::Copy(copy) if view.database.copies.contains_key(&copy) => Ok(copy),
            DatabasePart::Copy(_)
            | DatabasePart::Pool(_)
            | DatabasePart::AlternatePool(_)
            | DatabasePart::Backups => Err(conflict("only copies have keys")),
        };
        let session = copy.as_ref().ok().and_then(|copy| view.database.copies.get(copy)?.session);
        let session = session.filter(|session| session.instance == instance).map(|session| session.id);
        match write {
            StoreWrite::CreateSession if session.is_some() => return unchanged(),
            StoreWrite::CreateSession => self.create_session(id, copy?, instance),
            StoreWrite::EndSession(ended) if session != Some(*ended) => return unchanged(),
            StoreWrite::EndSession(_) => self.end_session(id, copy?),
            StoreWrite::Put { acquire, .. }
                if session.is_none() || acquire.is_some() && *acquire != session =>
            {
                return Err(Rejection::Denied { reason: "invalid session".to_owned() });
            }
            StoreWrite::Put { key, value, cas, acquire } => {
                let copy = copy?;
                self.check_access(id, copy, key, *cas)?;
                if value.len() > patroni::MAX_VALUE_BYTES || acquire.is_some() != is_session_key(copy, key) {
                    return Err(invalid(format!(
                        "the value of {key} is too long, or it has the wrong kind of owner"
                    )));
                }
                self.put_key(id, key, value.clone(), *acquire);
                self.follow_key(id, copy, key, Some(value));
            }
            StoreWrite::Delete { key, cas } => {
                let copy = copy?;
                self.check_access(id, copy, key, *cas)?;
                self.store_mut(id).keys.remove(key);
                self.follow_key(id, copy, key, None);
            }
            StoreWrite::Promoted => {
                let copy = copy?;
                if session.is_none() || view.database.lock_holder != Some(copy) {
                    return Err(conflict(format!("{copy} does not have the lock")));
                }
                self.set_copy_status(id, copy, CopyStatus::Primary);
                self.record_new_primary(id);
            }
            StoreWrite::Replication(_) if session.is_none() => return Err(conflict("the session has ended")),
            StoreWrite::Replication(report) => self.record_replication(id, copy?, report)?,
            StoreWrite::OutOfMemory => {
                if let Some(environment) = writer.map(|i| i.environment) {
                    self.record_oom_kill(environment);
                }
            }
            StoreWrite::Report(report) => self.record_part_report(id, part, report),
            StoreWrite::Archive(status) if is_primary => self.store_mut(id).archive = status.clone(),
            StoreWrite::Backups(status) if self.is_from_former_repository(id, status) => return unchanged(),
            StoreWrite::Backups(status) if part == DatabasePart::Backups => {
                // Valkey has no WAL archive, so the latest time that it can be restored to is the time of its
                // newest backup.
                if let Some(newest) = status.newest.filter(|_| !view.database.is_postgres()) {
                    let archive = &mut self.store_mut(id).archive;
                    (archive.marker, archive.until) = (newest, newest);
                }
                self.store_mut(id).backups = status.clone()
            }
            StoreWrite::Migration(report) if is_primary => return self.record_migration_report(id, report),
            StoreWrite::Archive(_) | StoreWrite::Backups(_) | StoreWrite::Migration(_) => {
                return Err(conflict("another part makes this report"));
            }
        }
        self.complete_backup_move(id);
        if self.state.databases.changed().next().is_some() {
            self.state.revision += 1;
        }
        done()
    }

    /// Records an OOM kill if the environment runs a database copy (a primary or a standby).
    pub(in crate::apply) fn record_oom_kill(&mut self, environment: EnvironmentId) {
        if self.format.has_database_protocol()
            && let Some((view, DatabasePart::Copy(copy))) = databases::part_of(self.state, environment)
        {
            let id = view.database.id;
            let at = self.state.clock;
            self.store_mut(id).oom_kill = Some(OomKill { copy, at });
        }
    }

    fn create_session(&mut self, id: ProjectId, copy: CopyId, instance: InstanceId) {
        self.end_session(id, copy);
        let session = CopySession { id: self.index, instance };
        self.database_mut(id).copies.entry(copy).and_modify(|copy| copy.session = Some(session));
    }

    pub(super) fn end_session(&mut self, id: ProjectId, copy: CopyId) {
        let database = self.database_mut(id);
        let Some(session) = database.copies.get_mut(&copy).and_then(|copy| copy.session.take()) else {
            return;
        };
        database.lock_holder.take_if(|holder| *holder == copy);
        self.store_mut(id).keys.retain(|_, key| key.session != Some(session.id));
        self.set_copy_status(id, copy, CopyStatus::Down);
    }

    fn check_access(
        &self,
        id: ProjectId,
        copy: CopyId,
        key: &str,
        cas: Option<Index>,
    ) -> Result<(), Rejection> {
        let view = self.view(id);
        let holder = view.database.lock_holder;
        let is_allowed = match key {
            patroni::LEADER if holder.is_none() => view.may_lead(copy),
            patroni::LEADER | patroni::SYNC => holder == Some(copy),
            _ => key == patroni::member_key(copy) || patroni::SHARED_KEYS.contains(&key),
        };
        let is_unmodified =
            cas.is_none_or(|index| index == view.store.keys.get(key).map_or(0, |key| key.modified));
        if is_allowed && is_unmodified {
            Ok(())
        } else {
            Err(conflict(format!("{copy} cannot change {key} now")))
        }
    }

    pub(super) fn put_key(&mut self, id: ProjectId, key: &str, value: String, session: Option<Index>) {
        let stored = StoredKey { value, modified: self.index, session };
        self.store_mut(id).keys.insert(key.to_owned(), stored);
    }

    /// Updates the database's record after `copy` has written or deleted a key. Most writes leave the record untouched.
    fn follow_key(&mut self, id: ProjectId, copy: CopyId, key: &str, value: Option<&str>) {
        if key == patroni::LEADER {
            self.database_mut(id).lock_holder = value.map(|_| copy);
        } else if key == patroni::SYNC {
            let copies = &self.database(id).copies;
            let standbys = patroni::synchronous_standbys(value.unwrap_or_default()).into_iter();
            let promotable = standbys.filter(|id| copies.contains_key(id)).chain([copy]).collect();
            self.set_promotable(id, promotable);
        } else if key == patroni::member_key(copy) {
            let status = value.map_or(CopyStatus::Down, patroni::member_status);
            // Patroni may not have noticed yet that its promotion is complete.
            let is_standby = matches!(status, CopyStatus::Disconnected | CopyStatus::Streaming);
            if !is_standby || self.database(id).primary() != Some(copy) {
                self.set_copy_status(id, copy, status);
            }
        }
        self.record_new_primary(id);
    }

    pub(super) fn set_promotable(&mut self, id: ProjectId, promotable: BTreeSet<CopyId>) {
        let database = self.database_mut(id);
        database.is_strict |= database.settings.copies > 1 && promotable.len() > 1;
        database.promotable = promotable;
    }

    pub(super) fn set_copy_status(&mut self, id: ProjectId, copy: CopyId, status: CopyStatus) {
        if self.database(id).status_of(copy) == status {
            return;
        }
        let now = self.state.clock;
        self.database_mut(id).copies.entry(copy).and_modify(|copy| {
            (copy.status, copy.since) = (status, now);
            copy.was_healthy |= matches!(status, CopyStatus::Primary | CopyStatus::Streaming);
        });
    }

    pub(super) fn record_new_primary(&mut self, id: ProjectId) {
        let database = self.database(id);
        let Some(to) = database.primary().filter(|primary| Some(*primary) != database.last_primary) else {
            return;
        };
        let Some(node) = database.copies.get(&to).map(|copy| copy.node) else { return };
        let database = self.database_mut(id);
        let is_planned = database.switch.take().is_some_and(|switch| switch.stage == SwitchStage::Switching);
        database.failed_switch = None;
        if let Some(from) = database.last_primary.replace(to) {
            let event = if is_planned {
                DatabaseEvent::SwitchedOver { to, node }
            } else {
                DatabaseEvent::FailedOver {
                    from,
                    to,
                    node,
                    out_of_memory: self.view(id).has_just_run_out_of_memory(from),
                }
            };
            self.emit_database_event(id, event);
        }
        self.store_mut(id).keys.remove(patroni::FAILOVER);
    }

    fn record_part_report(&mut self, id: ProjectId, part: DatabasePart, report: &PartReport) {
        self.store_mut(id).reports.insert(part.to_string(), report.clone());
        let database = self.database(id);
        // Record the point in time that the database was restored to. For Valkey, this can be earlier than
        // the requested time, because Valkey restores the last backup before that time.
        if report.restored_to.is_some()
            && database.origin.as_ref().is_some_and(|origin| {
                origin.target.is_none() || !database.is_postgres() && origin.target != report.restored_to
            })
            && let Some(origin) = &mut self.database_mut(id).origin
        {
            origin.target = report.restored_to;
        }
    }
}

/// Whether a key must be deleted with its writer's session.
fn is_session_key(copy: CopyId, key: &str) -> bool {
    key == patroni::LEADER || key == patroni::member_key(copy)
}
