//! Gives applications access to a database, and its URL as a secret.

use super::conflict;
use crate::apply::{ApplyContext, ApplyResult, done, not_found, unchanged};
use crate::command::{NewLink, NewSecret, Outcome, Rejection, SecretsChange};
use crate::databases::routing::{POOL_PORT, POSTGRES_PORT};
use crate::model::{Database, EnvironmentId, PREVIEW_ENVIRONMENT, ProjectId, Redacted, SecretForm};
use crate::routing::links;

impl ApplyContext<'_> {
    pub(super) fn link_database(&mut self, id: ProjectId, link: &NewLink) -> ApplyResult {
        let mut database = self.state.databases[&id].clone();
        let outcome = self.add_link(&mut database, link)?;
        if matches!(outcome, Outcome::NoChange(_)) && database == self.state.databases[&id] {
            return unchanged();
        }
        self.state.databases.insert(id, database);
        done()
    }

    /// Sets the secret, and records the link in `database`, which the caller stores.
    pub(super) fn add_link(&mut self, database: &mut Database, new: &NewLink) -> ApplyResult {
        self.check_link(database, new)?;
        let NewLink { project, environment, link, .. } = new;
        let url = database.url(if link.is_pooled { POOL_PORT } else { POSTGRES_PORT });
        let outcome = self.set_secrets(&SecretsChange {
            project: project.clone(),
            environment: environment.clone(),
            set: [(link.variable.clone(), NewSecret { value: Redacted(url), form: SecretForm::Variable })]
                .into(),
            remove: Vec::new(),
            retire: Vec::new(),
        })?;
        database.links.insert(self.ensure_environment(project, environment), link.clone());
        database.serves_previews = Some(environment == PREVIEW_ENVIRONMENT);
        Ok(outcome)
    }

    fn check_link(&self, database: &Database, new: &NewLink) -> Result<(), Rejection> {
        let (NewLink { project, environment, link, replace }, name) = (new, &database.name);
        self.check_is_no_database(project)?;
        let is_for_previews = environment == PREVIEW_ENVIRONMENT;
        if database.serves_previews == Some(!is_for_previews) {
            let users = if is_for_previews { "a permanent environment" } else { "previews" };
            return Err(conflict(format!(
                "{name} has been linked to {users}, and any branch can use a database of previews. Make a copy with `temps databases restore {name} --as NAME --for {project} -e {environment}`"
            )));
        }
        let Some(existing) = self.state.environment(project, environment) else { return Ok(()) };
        if existing.preview.is_some() {
            return Err(conflict(format!(
                "{environment} is a preview; link the environment `{PREVIEW_ENVIRONMENT}`, whose links all previews use"
            )));
        }
        let spec = self.state.live_release(existing).map(|release| &release.spec);
        if spec.is_some_and(|spec| {
            links::names(spec).contains(name) && spec.network.links.get(name) != Some(name)
        }) {
            return Err(conflict(format!(
                "{project} already uses the host name {name} for a process or a link; rename that, or the database"
            )));
        }
        let variable = &link.variable;
        let value =
            existing.secrets.get(variable).map(|secret| &secret.value).or(existing.variables.get(variable));
        if !replace
            && value.or_else(|| spec?.variables.get(variable)).is_some_and(|value| !database.has_url(value))
        {
            return Err(conflict(format!(
                "{variable} is already set in {project} ({environment}); use --replace, or choose another name with --variable"
            )));
        }
        Ok(())
    }

    pub(super) fn unlink_database(&mut self, id: ProjectId, project: &str, name: &str) -> ApplyResult {
        let database = &self.state.databases[&id];
        let linked =
            self.state.environment(project, name).map(|e| e.id).filter(|id| database.links.contains_key(id));
        let linked =
            linked.ok_or_else(|| not_found(format!("link from {project} ({name}) to {}", database.name)))?;
        if let Some(environment) = self.state.environments.get_mut(&linked) {
            environment.secrets.retain(|_, secret| !database.has_url(&secret.value));
        }
        self.database_mut(id).links.remove(&linked);
        done()
    }

    pub(super) fn remove_links_of(&mut self, environment: EnvironmentId) {
        self.state
            .databases
            .update_where(|d| d.links.contains_key(&environment), |d| _ = d.links.remove(&environment));
    }
}
