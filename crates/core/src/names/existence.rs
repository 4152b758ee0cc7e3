//! Decides when a name may bring a project or an environment into being.
//!
//! A deployment, a new database's link and a name in `temps.toml` create what they name, unless it is a
//! [near miss](check_new). `projects create` creates any name. Every other command [needs](check_request) what it names.

use std::collections::BTreeSet;

use super::{closest_match, is_near_miss, is_valid_name};
use crate::command::{
    Access, Command, DatabaseRequest, NewLink, Rejection, RepositoryCommand, SecretsChange, SettingsChange,
};
use crate::model::{ClusterState, EnvironmentStatus, Grant, PREVIEW_ENVIRONMENT};

/// The environments that every project has. Their records are created on first use.
pub const BUILT_IN_ENVIRONMENTS: [&str; 2] = ["production", PREVIEW_ENVIRONMENT];

/// The names in a `temps.toml`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Declared {
    pub project: Option<String>,
    /// The environments that have a section, or that `[push]` lists.
    pub environments: BTreeSet<String>,
}

/// Checks a command before it is proposed. `apply` checks again that the names exist, because a removal may come
/// in between. The rule on near misses is no part of `apply`, so it can change without a new log format.
///
/// # Errors
/// Says which name does not exist, and suggests one that `actor` may see.
pub fn check_request(state: &ClusterState, actor: &str, command: &Command) -> Result<(), Rejection> {
    check_existing(state, actor, command)?;
    let Some((project, environment)) = configured_environment(command) else { return Ok(()) };
    check_new(state, actor, (project, Some(environment)), &Declared::default())
}

/// Checks that the projects and the environment that a command refers to exist. Invalid names are left to the
/// command's own validation.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other commands look up what they name, or may create it"
)]
pub(crate) fn check_existing(state: &ClusterState, actor: &str, command: &Command) -> Result<(), Rejection> {
    let names = Names { state, actor };
    if let Some((project, environment)) = configured_environment(command) {
        return names.require_environment(project, environment);
    }
    match command {
        Command::Repositories(RepositoryCommand::Connect(new)) => names.require_project(&new.project),
        Command::CreateToken(token) => names.require_granted(&token.grant, None),
        Command::Access(Access::AddUser { grant, .. }) => names.require_granted(grant, None),
        Command::Access(Access::UpdateUser { user, grant: Some(grant), .. }) => {
            names.require_granted(grant, state.people.by_id.get(user).map(|user| &user.grant))
        }
        Command::AddChannel(new) | Command::ChangeChannel(new) => {
            let old = state.notifications.channels.values().find(|channel| channel.name == new.name);
            let mut added =
                new.projects.iter().filter(|name| old.is_none_or(|old| !old.projects.contains(*name)));
            added.try_for_each(|name| names.require_project(name))
        }
        _ => Ok(()),
    }
}

/// Checks a request that may create its project and its environment. `environment` is `None` for a preview, whose
/// name comes from a branch.
///
/// # Errors
/// Fails if a name in the request or in `temps.toml` does not exist, and is a near miss of another one.
pub fn check_new(
    state: &ClusterState,
    actor: &str,
    (project, environment): (&str, Option<&str>),
    declared: &Declared,
) -> Result<(), Rejection> {
    let names = Names { state, actor };
    if state.project(project).is_none() {
        names.check_new_project(project, declared)?;
    }
    let is_new = |name: &&str| state.environment(project, name).is_none();
    let declared = || declared.environments.iter().map(String::as_str);
    if let Some(name) = environment.filter(is_new)
        && let Some(other) = names.confusable_environment(project, name, declared())
    {
        return Err(no_environment(project, name, "", Some(other)));
    }
    // Otherwise, the settings that were meant for the other environment would be ignored.
    for name in declared().filter(is_new) {
        if let Some(other) = names.confusable_environment(project, name, std::iter::empty()) {
            return Err(no_environment(project, name, ", but temps.toml names it", Some(other)));
        }
    }
    Ok(())
}

/// Returns the environment in which a command stores something for a later release.
#[expect(
    clippy::wildcard_enum_match_arm,
    reason = "the other commands look up what they name, or may create it"
)]
fn configured_environment(command: &Command) -> Option<(&str, &str)> {
    match command {
        Command::SetVariables { project, environment, .. }
        | Command::AddDomain { project, environment, .. }
        | Command::SetSecrets(SecretsChange { project, environment, .. })
        | Command::SetSettings(SettingsChange { project, environment, .. })
        | Command::Database {
            request: DatabaseRequest::Link(NewLink { project, environment, .. }), ..
        } => Some((project, environment)),
        _ => None,
    }
}

/// The names that an actor may see.
#[derive(Clone, Copy)]
struct Names<'a> {
    state: &'a ClusterState,
    actor: &'a str,
}

impl<'a> Names<'a> {
    fn projects(self) -> impl Iterator<Item = &'a str> {
        let grant = self.state.grant_of(self.actor);
        let names = self.state.projects.values().map(|project| project.name.as_str());
        names.filter(move |name| grant.is_some_and(|grant| grant.project_role(name).is_some()))
    }

    /// Returns a project's environments, without its previews.
    fn environments(self, project: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        let id = self.state.project(project).map(|project| project.id);
        let environments = id.into_iter().flat_map(move |id| self.state.environments_of(id));
        environments.filter(|e| e.preview.is_none()).map(|e| e.name.as_str())
    }

    fn require_project(self, name: &str) -> Result<(), Rejection> {
        let Some(project) = self.state.project(name) else {
            return if is_valid_name(name) {
                Err(no_project(name, suggest(name, self.projects())))
            } else {
                Ok(())
            };
        };
        let removed = EnvironmentStatus::Removing { with_project: true };
        if self.state.environments_of(project.id).any(|e| e.status == removed) {
            return Err(Rejection::Conflict { reason: format!("project {name} is being removed") });
        }
        Ok(())
    }

    fn require_environment(self, project: &str, name: &str) -> Result<(), Rejection> {
        if self.state.environment(project, name).is_some() || !is_valid_name(project) || !is_valid_name(name)
        {
            return Ok(());
        }
        self.require_project(project)?;
        if BUILT_IN_ENVIRONMENTS.contains(&name) {
            return Ok(());
        }
        let id = self.state.project(project).map(|project| project.id);
        let all = id.into_iter().flat_map(|id| self.state.environments_of(id)).map(|e| e.name.as_str());
        Err(no_environment(project, name, "", suggest(name, all.chain(BUILT_IN_ENVIRONMENTS))))
    }

    /// A grant may keep the projects that it had, even those that have been removed.
    fn require_granted(self, grant: &Grant, old: Option<&Grant>) -> Result<(), Rejection> {
        let Grant::Projects(projects) = grant else { return Ok(()) };
        let is_kept = |name: &String| matches!(old, Some(Grant::Projects(old)) if old.contains_key(name));
        projects.keys().filter(|name| !is_kept(name)).try_for_each(|name| self.require_project(name))
    }

    fn check_new_project(self, name: &str, declared: &Declared) -> Result<(), Rejection> {
        let in_file = declared.project.as_deref();
        let applications =
            self.projects().filter(|other| crate::databases::find(self.state, other).is_none());
        if let Some(other) = applications.chain(in_file).find(|other| is_near_miss(name, other)) {
            return Err(no_project(name, Some(other)));
        }
        if in_file == Some(name) {
            return Ok(());
        }
        // `temps deploy staging` names a project, but usually means an environment. Without a name in temps.toml,
        // `test` is as likely to be a project.
        let mut environments = vec!["production", "staging", PREVIEW_ENVIRONMENT];
        environments.extend(declared.environments.iter().map(String::as_str));
        if let Some(project) = in_file {
            if self.projects().any(|visible| visible == project) {
                environments.extend(self.environments(project));
            }
            environments.extend(["development", "testing"]);
        }
        let same = environments.iter().find(|other| **other == name);
        let Some(other) = same.or_else(|| environments.iter().find(|other| is_near_miss(name, other))) else {
            return Ok(());
        };
        let hint = format!("; did you mean the environment, `-e {other}`? To create the project");
        Err(not_found(&format!("project {name:?}{hint}"), name))
    }

    /// Returns the environment that the new name is a near miss of. A built-in name is never the wrong one of two
    /// that do not exist.
    fn confusable_environment(
        self,
        project: &str,
        name: &str,
        declared: impl Iterator<Item = &'a str>,
    ) -> Option<&'a str> {
        let unused = BUILT_IN_ENVIRONMENTS.into_iter().chain(declared);
        let unused = unused.filter(|_| !BUILT_IN_ENVIRONMENTS.contains(&name));
        self.environments(project).chain(unused).find(|other| is_near_miss(name, other))
    }
}

fn suggest<'a>(name: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let candidates: Vec<_> = candidates.collect();
    let near_miss = candidates.iter().copied().find(|other| is_near_miss(name, other));
    near_miss.or_else(|| closest_match(name, candidates.into_iter()))
}

fn no_project(name: &str, suggestion: Option<&str>) -> Rejection {
    not_found(&format!("project {name:?}{}", hint(suggestion)), name)
}

fn no_environment(project: &str, name: &str, remark: &str, suggestion: Option<&str>) -> Rejection {
    let text = format!("environment {name:?} in project {project:?}{remark}{}", hint(suggestion));
    not_found(&text, &format!("{project} -e {name}"))
}

fn hint(suggestion: Option<&str>) -> String {
    suggestion.map_or("; to create it".to_owned(), |other| {
        format!("; did you mean {other:?}? To create it instead")
    })
}

fn not_found(text: &str, arguments: &str) -> Rejection {
    Rejection::NotFound { subject: format!("{text}, run `temps projects create {arguments}`") }
}

#[cfg(test)]
mod tests;
