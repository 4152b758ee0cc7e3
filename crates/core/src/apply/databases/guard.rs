//! Keeps the commands for applications away from the projects of databases.

use super::conflict;
use crate::apply::ApplyContext;
use crate::command::{
    BackupCommand, Command, Lifecycle, Rejection, RepositoryCommand, SecretsChange, SettingsChange,
    TaskRequest, VolumeCommand,
};
use crate::databases;
use crate::model::{BackupTarget, DatabasePart};

impl ApplyContext<'_> {
    /// A container in such a project gets the database's keys, so nobody may choose what it runs.
    pub(in crate::apply) fn check_leaves_databases_alone(&self, command: &Command) -> Result<(), Rejection> {
        let user_of = |name: &String| {
            self.state.databases.values().find(|d| d.settings.destination.as_ref() == Some(name))
        };
        let project = match command {
            Command::Volumes(VolumeCommand::Request {
                environment,
                request: TaskRequest::Move { .. },
                ..
            }) if DatabasePart::parse(environment) == Some(DatabasePart::Backups) => None,
            Command::Deploy { project, .. }
            | Command::Rollback { project, .. }
            | Command::Scale { project, .. }
            | Command::SetVariables { project, .. }
            | Command::SetMaintenance { project, .. }
            | Command::AddDomain { project, .. }
            | Command::SetSecrets(SecretsChange { project, .. })
            | Command::SetSettings(SettingsChange { project, .. })
            | Command::Volumes(VolumeCommand::Request { project, .. })
            | Command::Lifecycle(
                Lifecycle::Stop { project, .. }
                | Lifecycle::Start { project, .. }
                | Lifecycle::StartEmpty { project, .. }
                | Lifecycle::Remove { project, .. }
                | Lifecycle::ResetScale { project, .. },
            ) => Some(project.as_str()),
            Command::Repositories(RepositoryCommand::Connect(repository)) => {
                Some(repository.project.as_str())
            }
            Command::Redeploy { deployment } => self.state.project_of(*deployment),
            Command::Backups(BackupCommand::AddDestination { name, target, .. })
                if user_of(name).is_some() =>
            {
                let old =
                    self.state.backup_destinations.get(name).and_then(|old| bucket_location(&old.target));
                if old == bucket_location(target) {
                    return Ok(());
                }
                return Err(conflict(format!(
                    "a database keeps its backups in {name}, so only its keys can change; add the new location under another name"
                )));
            }
            Command::Backups(BackupCommand::RemoveDestination { name }) => {
                return user_of(name).map_or(Ok(()), |database| {
                    let user = &database.name;
                    Err(conflict(format!("the database {user} keeps its backups in {name}; change that with `temps databases update {user} --backups-to`")))
                });
            }
            _ => None,
        };
        project.map_or(Ok(()), |project| self.check_is_no_database(project))
    }

    pub(super) fn check_is_no_database(&self, project: &str) -> Result<(), Rejection> {
        match databases::find(self.state, project) {
            Some(_) => Err(conflict(format!(
                "{project} is a managed database, not an application; see `temps databases --help`"
            ))),
            None => Ok(()),
        }
    }
}

fn bucket_location(target: &BackupTarget) -> Option<[&String; 3]> {
    let BackupTarget::Bucket { endpoint, bucket, prefix, .. } = target else { return None };
    Some([endpoint, bucket, prefix])
}
