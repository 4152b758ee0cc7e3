//! Users' requests about managed databases.

mod backup_move;
mod create;
mod guard;
mod links;
mod logins;
mod recovery;
mod removal;
mod steps;
mod store;
mod valkey;

use super::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::{DatabaseRequest, Rejection};
use crate::databases::{self, DatabaseView, patroni};
use crate::model::{
    CopyId, CopyStatus, Database, DatabaseEvent, DatabaseSettings, DatabaseStore, EventKind, ProjectId,
    Rotation, RotationStage,
};

fn conflict(reason: impl Into<String>) -> Rejection {
    Rejection::Conflict { reason: reason.into() }
}

fn require_backups(settings: &DatabaseSettings) -> Result<(), Rejection> {
    if settings.is_cache {
        return Err(invalid(
            "a cache has no backups; for data that must last, create a database without --cache",
        ));
    }
    Ok(())
}

impl ApplyContext<'_> {
    pub(super) fn apply_database_request(&mut self, name: &str, request: &DatabaseRequest) -> ApplyResult {
        let id = self.require_database(name).map(|view| view.database.id);
        match request {
            DatabaseRequest::Create(new) => self.create_database(name, new),
            DatabaseRequest::Update { changes, context } => {
                self.update_database(id?, changes, context.as_ref())
            }
            DatabaseRequest::Link(link) => self.link_database(id?, link),
            DatabaseRequest::Unlink { project, environment } => {
                self.unlink_database(id?, project, environment)
            }
            DatabaseRequest::Switch { to } => self.request_switch(id?, *to),
            DatabaseRequest::Promote { copy } => self.force_promotion(id?, *copy),
            DatabaseRequest::Backup => {
                let id = id?;
                require_backups(&self.database(id).settings)?;
                self.require_primary(id)?;
                self.database_mut(id).backup_request = self.index;
                done()
            }
            DatabaseRequest::ShowUrl => id.and_then(|_| done()),
            DatabaseRequest::ShowRoleUrl(role) => self.issue_url(id?, role),
            DatabaseRequest::Rotate { is_immediate } => self.begin_rotation(
                id?,
                Rotation { stage: RotationStage::Preparing, is_immediate: *is_immediate },
            ),
            DatabaseRequest::Remove => match databases::removed::find(self.state, name) {
                Some(removed) => self.forget_removed_database(removed.database.id),
                None => self.remove_database(id?),
            },
        }
    }

    fn require_database(&self, name: &str) -> Result<DatabaseView<'_>, Rejection> {
        let view = databases::find(self.state, name).filter(|view| !view.database.is_removed);
        view.ok_or_else(|| not_found(format!("database {name:?}")))
    }

    fn view(&self, id: ProjectId) -> DatabaseView<'_> {
        DatabaseView::new(self.state, self.database(id))
    }

    /// Returns the database, and panics if it does not exist. Every command and step checks that it exists
    /// before calling this function, `database_mut` or `store_mut`.
    #[expect(clippy::expect_used)]
    fn database(&self, id: ProjectId) -> &Database {
        self.state.databases.get(&id).expect("the caller has found the database")
    }

    #[expect(clippy::expect_used)]
    fn database_mut(&mut self, id: ProjectId) -> &mut Database {
        self.state.databases.get_mut(&id).expect("the caller has found the database")
    }

    #[expect(clippy::expect_used)]
    fn store_mut(&mut self, id: ProjectId) -> &mut DatabaseStore {
        self.state.database_stores.get_mut(&id).expect("every database has a store")
    }

    fn emit_database_event(&mut self, id: ProjectId, change: DatabaseEvent) {
        self.emit(None, Some(self.database(id).image), EventKind::Database { change });
    }

    fn require_primary(&self, id: ProjectId) -> Result<CopyId, Rejection> {
        let database = self.database(id);
        let name = &database.name;
        database
            .primary()
            .ok_or_else(|| conflict(format!("{name} has no primary; see `temps databases show {name}`")))
    }

    fn request_switch(&mut self, id: ProjectId, to: Option<CopyId>) -> ApplyResult {
        let view = self.view(id);
        let primary = self.require_primary(id)?;
        let name = &view.database.name;
        if view.database.switch.is_some() {
            return Err(conflict(format!("{name} is switching over already; try again in a moment")));
        }
        if to == Some(primary) {
            return unchanged();
        }
        let Some(target) = view.candidates().into_iter().find(|copy| to.is_none_or(|to| to == *copy)) else {
            let subject = to.map_or_else(|| format!("{name} has no"), |to| format!("{to} is not a"));
            return Err(conflict(format!(
                "{subject} standby that is up to date and on a node in service; see `temps databases show {name}`"
            )));
        };
        self.begin_switch(id, target);
        done()
    }

    fn force_promotion(&mut self, id: ProjectId, copy: CopyId) -> ApplyResult {
        let database = self.database(id);
        let name = &database.name;
        let is_running =
            |id: &CopyId| matches!(database.status_of(*id), CopyStatus::Disconnected | CopyStatus::Streaming);
        if let Some(holder) = database.lock_holder {
            return Err(conflict(format!(
                "{holder} is the primary of {name}; to move that role safely, use `temps databases switch {name}`"
            )));
        }
        if let Some(other) = database.promotable.iter().find(|other| **other != copy && is_running(other))
            && database.is_postgres()
        {
            return Err(conflict(format!(
                "{other} is running and has every confirmed write; wait for it to take over, or promote it"
            )));
        }
        if !is_running(&copy) {
            return Err(conflict(format!(
                "{copy} is not a running standby; see `temps databases show {name}`"
            )));
        }
        if !database.is_postgres() {
            let database = self.database_mut(id);
            (database.promotable, database.switch) = ([copy].into(), None);
            self.begin_epoch(id, copy);
            return done();
        }
        let abandoned = (self.wall_time, self.view(id).store.archive.timeline);
        let database = self.database_mut(id);
        database.abandoned_timelines.push(abandoned);
        (database.promotable, database.switch) = ([copy].into(), None);
        self.store_mut(id).keys.remove(patroni::SYNC);
        self.put_key(id, patroni::FAILOVER, patroni::failover_request(None, copy), None);
        done()
    }

    fn check_no_restore_from(&self, id: ProjectId) -> Result<(), Rejection> {
        let restore = databases::restore_from(self.state, id);
        restore.map_or(Ok(()), |Database { name, .. }| {
            Err(conflict(format!(
                "{name} is being restored from this database's backups; wait for it, or remove it"
            )))
        })
    }
}
