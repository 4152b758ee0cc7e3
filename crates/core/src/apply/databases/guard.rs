//! Keeps the commands for applications away from the projects of databases.

use super::conflict;
use crate::apply::ApplyContext;
use crate::command::{Command, Guard, Rejection};
use crate::databases;
use crate::model::BackupTarget;

impl ApplyContext<'_> {
    /// Rejects an application command, such as a deploy, that targets a database. Users must not be able to
    /// choose what runs in a database's project, because its containers get the database's keys.
    pub(in crate::apply) fn check_database_guard(&self, command: &Command) -> Result<(), Rejection> {
        match command.properties().guard {
            Guard::Unguarded => Ok(()),
            Guard::Application(project) => self.check_not_database(project),
            Guard::Deployment(id) => {
                self.state.project_of(id).map_or(Ok(()), |project| self.check_not_database(project))
            }
            Guard::Destination { name, target } => self.check_keeps_destination(name, target),
        }
    }

    fn check_keeps_destination(&self, name: &str, target: Option<&BackupTarget>) -> Result<(), Rejection> {
        let user = self.state.databases.values().find(|d| d.settings.destination.as_deref() == Some(name));
        let Some(user) = user.map(|database| &database.name) else { return Ok(()) };
        let old = self.state.backup_destinations.get(name);
        match target {
            Some(target) if old.is_some_and(|old| old.target.has_same_location(target)) => Ok(()),
            Some(_) => Err(conflict(format!(
                "the database {user} keeps its backups in {name}, so only its keys can change; add the new location under another name"
            ))),
            None => Err(conflict(format!(
                "the database {user} keeps its backups in {name}; change that with `temps databases update {user} --backups-to`"
            ))),
        }
    }

    pub(super) fn check_not_database(&self, project: &str) -> Result<(), Rejection> {
        match databases::find(self.state, project) {
            Some(_) => Err(conflict(format!(
                "{project} is a managed database, not an application; see `temps databases --help`"
            ))),
            None => Ok(()),
        }
    }
}
