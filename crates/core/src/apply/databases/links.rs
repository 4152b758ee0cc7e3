//! Gives applications access to a database, and its URL as a secret.

use std::collections::BTreeMap;

use super::conflict;
use super::logins::require_logins;
use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::{NewLink, NewSecret, Outcome, Rejection, SecretsChange};
use crate::databases::routing::POOL_PORT;
use crate::model::{
    Database, DatabaseLink, DatabaseRole, Environment, EnvironmentId, PREVIEW_ENVIRONMENT, ProjectId,
    Redacted, SecretForm,
};
use crate::routing::links;

impl ApplyContext<'_> {
    pub(super) fn link_database(&mut self, id: ProjectId, link: &NewLink) -> ApplyResult {
        if link.link.role != DatabaseRole::Owner {
            require_logins(self.view(id))?;
        }
        let mut database = self.database(id).clone();
        let outcome = self.add_link(&mut database, link)?;
        if matches!(outcome, Outcome::NoChange(_)) && database == *self.database(id) {
            return unchanged();
        }
        self.state.databases.insert(id, database);
        done()
    }

    /// Sets the secret, and records the link in `database`, which the caller stores.
    pub(super) fn add_link(&mut self, database: &mut Database, new: &NewLink) -> ApplyResult {
        self.check_link(database, new)?;
        let NewLink { project, environment, link, .. } = new;
        self.add_role(database, &link.role)?;
        let login = database.login(&link.role, database.access.generation);
        let direct_port = database.settings.engine.port();
        let url = |port| Redacted(database.url(&login, port));
        let mut urls =
            vec![(link.variable.clone(), url(if link.is_pooled { POOL_PORT } else { direct_port }))];
        let is_current = self.format.has_direct_urls();
        let existing = self.state.environment(project, environment);
        if is_current && existing.map_or(link.is_pooled, |e| self.needs_direct_url(database, e, link)) {
            urls.push((link.direct_variable(), url(direct_port)));
        }
        let outcome = self.set_urls(project, environment, urls)?;
        let id = self.ensure_environment(project, environment);
        let link = DatabaseLink { allows_reset: is_current, ..link.clone() };
        database.serves_previews = Some(environment == PREVIEW_ENVIRONMENT);
        if !is_current {
            database.links.insert(id, link);
        } else if let Some(linked) = self.state.environments.get(&id)
            && !database.links_of(id).any(|known| *known == link)
        {
            record_links(database, linked, link);
            // Update the environment's existing database URLs to the current passwords. The environment may
            // have missed a password rotation while it was not linked to the database.
            if database.access.generation > 0 {
                self.renew_urls(database, id);
            }
        }
        if new.link.is_pooled && database.all_links().all(|(_, link)| link.allows_reset || !link.is_pooled) {
            database.access.resets_sessions = true;
        }
        Ok(outcome)
    }

    /// Upgrades the links from applications to this database that were created before log format 21. Adds any
    /// missing link records, and the variables with the direct (unpooled) URLs.
    pub(super) fn complete_links(&mut self, id: ProjectId) {
        if !self.format.has_direct_urls() {
            return;
        }
        let mut database = self.database(id).clone();
        for (linked, newest) in database.links.clone() {
            let Some(environment) = self.state.environments.get(&linked) else { continue };
            record_links(&mut database, environment, newest);
            let direct_url = |link: &DatabaseLink| {
                let url = database.parse_url(&environment.secrets.get(&link.variable)?.value.0)?;
                self.needs_direct_url(&database, environment, link)
                    .then(|| (link.direct_variable(), url.direct))
            };
            let urls =
                database.links_of(linked).filter(|link| !link.allows_reset).filter_map(direct_url).collect();
            let project = self.state.project_of_environment(linked).unwrap_or_default().to_owned();
            let name = environment.name.clone();
            // Ignore errors, so that an application at its limit of secrets does not block the update of its
            // database.
            let _ = self.set_urls(&project, &name, urls);
        }
        self.state.databases.insert(id, database);
    }

    /// Returns whether `link` should also set the variable for the direct (unpooled) database URL. If that
    /// variable is unset, only a pooled link sets it. If it is set, it is overwritten only if its value came
    /// from an earlier database link.
    fn needs_direct_url(&self, database: &Database, environment: &Environment, link: &DatabaseLink) -> bool {
        let name = link.direct_variable();
        let Some(value) = self.value_of(environment, &name) else { return link.is_pooled };
        let replaced = self.value_of(environment, &link.variable);
        let replaced =
            replaced.and_then(|url| self.state.databases.values().find_map(|d| d.parse_url(&url.0)));
        let is_earlier = replaced.map_or_else(|| database.has_url(value), |url| url.direct == *value);
        is_earlier && database.links_of(environment.id).all(|other| other.variable != name)
    }

    fn value_of<'a>(&'a self, environment: &'a Environment, name: &str) -> Option<&'a Redacted> {
        let stored =
            environment.secrets.get(name).map(|secret| &secret.value).or(environment.variables.get(name));
        stored.or_else(|| self.state.live_release(environment)?.spec.variables.get(name))
    }

    fn set_urls(&mut self, project: &str, environment: &str, urls: Vec<(String, Redacted)>) -> ApplyResult {
        self.set_secrets(&SecretsChange {
            project: project.to_owned(),
            environment: environment.to_owned(),
            set: urls
                .into_iter()
                .map(|(name, value)| (name, NewSecret { value, form: SecretForm::Variable }))
                .collect(),
            remove: Vec::new(),
            retire: Vec::new(),
            withdraw: Vec::new(),
        })
    }

    fn check_link(&self, database: &Database, new: &NewLink) -> Result<(), Rejection> {
        let (NewLink { project, environment, link, replace }, name) = (new, &database.name);
        self.check_not_database(project)?;
        if link.is_pooled {
            database.settings.engine.require_postgres("the pool").map_err(invalid)?;
        }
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
        if !replace && self.value_of(existing, variable).is_some_and(|value| !database.has_url(value)) {
            return Err(conflict(format!(
                "{variable} is already set in {project} ({environment}); use --replace, or choose another name with --variable"
            )));
        }
        Ok(())
    }

    pub(super) fn unlink_database(&mut self, id: ProjectId, project: &str, name: &str) -> ApplyResult {
        let database = self.state.databases.get(&id).ok_or_else(|| not_found("the database".to_owned()))?;
        let linked =
            self.state.environment(project, name).map(|e| e.id).filter(|id| database.links.contains_key(id));
        let linked =
            linked.ok_or_else(|| not_found(format!("link from {project} ({name}) to {}", database.name)))?;
        if let Some(environment) = self.state.environments.get_mut(&linked) {
            environment.secrets.retain(|_, secret| !database.has_url(&secret.value));
        }
        forget_links(self.database_mut(id), linked);
        done()
    }

    pub(super) fn remove_links_of(&mut self, environment: EnvironmentId) {
        self.state
            .databases
            .update_where(|d| d.links.contains_key(&environment), |d| forget_links(d, environment));
    }
}

/// Records that `environment` is linked to the database through `newest`. Keeps the environment's other links
/// to this database only if their secrets still contain one of its URLs.
fn record_links(database: &mut Database, environment: &Environment, newest: DatabaseLink) {
    let known: BTreeMap<_, _> =
        database.links_of(environment.id).map(|link| (&link.variable, link)).collect();
    // If any link predates log format 21, reconstruct missing link records from the secrets. In those
    // formats, a new link overwrote the record of the previous link, and only the secret with its URL
    // remained.
    let has_lost_records = known.values().any(|link| !link.allows_reset);
    let is_direct =
        |name: &str| name.strip_suffix("_DIRECT").is_some_and(|name| environment.secrets.contains_key(name));
    let others = environment.secrets.iter().filter(|(name, _)| **name != newest.variable);
    let further: Vec<_> = others
        .filter_map(|(name, secret)| {
            let url = database.parse_url(&secret.value.0)?;
            let is_lost = has_lost_records && url.role == DatabaseRole::Owner && !is_direct(name);
            let lost = || DatabaseLink {
                variable: name.clone(),
                is_pooled: url.is_pooled,
                is_inferred: true,
                ..DatabaseLink::default()
            };
            known.get(name).map(|link| (*link).clone()).or_else(|| is_lost.then(lost))
        })
        .collect();
    forget_links(database, environment.id);
    database.links.insert(environment.id, newest);
    if !further.is_empty() {
        database.access.further_links.insert(environment.id, further);
    }
}

fn forget_links(database: &mut Database, environment: EnvironmentId) {
    database.links.remove(&environment);
    database.access.further_links.remove(&environment);
}
