//! The form that connects a repository, or changes a connected one.

use std::time::Duration;

use temps_core::model::{ClusterState, Forge, Repository as StoredRepository};
use temps_wire::proto::{ConnectRepositoryRequest, DisconnectRepositoryRequest, Repository};
use tokio::time::{Instant, timeout_at};
use tonic::Status;

use super::find_repository;
use crate::dashboard::choices::Options;
use crate::dashboard::forms::{
    Action, Address, Answer, Button, Done, Edit, Field, Pem, Question, Refusal, Secret, Text, digest, form,
};
use crate::dashboard::session::Session;
use crate::handlers::merge::is_same_server;
use crate::operations::Operations;

const CHECK_TIMEOUT: Duration = Duration::from_secs(20);
const APP: &str = "Use a GitHub App instead of a token";
const MORE: &str = "More options";
const KEEP: &str = "Leave it empty to keep the stored one.";

/// A connected repository with its root certificate, which the API's list leaves out.
pub(super) struct Connection {
    pub(super) repository: Repository,
    root: Option<String>,
}

impl Connection {
    pub(super) fn new(state: &ClusterState, repository: Repository) -> Self {
        let stored =
            state.project(&repository.project).and_then(|project| state.repositories.get(&project.id));
        Self { root: stored.and_then(|stored| stored.root_cert.clone()), repository }
    }

    fn settings(&self) -> String {
        let Repository { url, forge, directory, by, api, app_id, allow_private, .. } = &self.repository;
        digest((url, forge, directory, by, api, app_id, allow_private, &self.root))
    }
}

form! {
    pub(super) struct SaveRepository(stored: Option<&Connection>, projects: &Options, is_admin: bool) {
        shown: Option<String> = Field::hidden(stored.map(Connection::settings)),
        project: String = match stored {
            Some(stored) => Field::hidden(stored.repository.project.clone()),
            None => Field::choice("Project", projects.iter().cloned()),
        },
        url: Edit<Address> = Field::text("Repository")
            .value(Address(stored.map(|stored| stored.repository.url.clone()).unwrap_or_default()))
            .example("https://github.com/ann/shop")
            .about(&["repository URL", "the address"])
            .edited(),
        forge: Edit<Option<String>> = Field::choice("Forge", forges())
            .value(stored.map(|stored| stored.repository.forge.clone()))
            .about(&["forge type"])
            .edited(),
        token: Option<Secret<String>> = Field::text("Access token")
            .hint(if stored.is_some() { KEEP } else { "" })
            .about(&["token"]),
        app_id: Edit<Option<String>> = Field::text("App ID")
            .value(stored.map(|stored| stored.repository.app_id.clone()))
            .folded(APP)
            .about(&["app ID"])
            .edited(),
        app_key: Option<Secret<Pem>> = Field::lines("Private key of the app (PEM)")
            .hint(if stored.is_some() { KEEP } else { "" })
            .folded(APP)
            .about(&["private key"]),
        directory: Edit<Option<String>> = Field::text("Directory with temps.toml")
            .value(stored.map(|stored| stored.repository.directory.clone()))
            .folded(MORE)
            .about(&["directory"])
            .edited(),
        user: Option<String> = Field::text("Token user name")
            .hint(if stored.is_some() { KEEP } else { "" })
            .folded(MORE),
        api: Edit<Option<Address>> = Field::text("API address")
            .value(stored.map(|stored| Address(stored.repository.api.clone())))
            .example("derived from the repository")
            .folded(MORE)
            .about(&["API address", "has no API"])
            .edited(),
        root: Edit<Option<Pem>> = Field::lines("Root certificate of the server (PEM)")
            .value(stored.and_then(|stored| stored.root.clone()).map(Pem))
            .folded(MORE)
            .about(&["the root certificate"])
            .edited(),
        allow_private: Edit<bool> = Field::checkbox("Allow a server on a private network, even without TLS")
            .value(stored.is_some_and(|stored| stored.repository.allow_private))
            .folded(MORE)
            .only_if(is_admin)
            .edited(),
        discard: bool = Field::checkbox("Discard the stored credentials and their user name")
            .folded(MORE)
            .only_if(stored.is_some()),
    } => match stored.map(|stored| &stored.repository.project) {
        Some(project) => Button::new("Save")
            .named(format!("Save the repository of {project}"))
            .folded(format!("Change the repository of {project}")),
        None => Button::new("Connect"),
    }
}

fn forges() -> impl Iterator<Item = (&'static str, &'static str)> {
    let label = |forge: Forge| if forge == Forge::Forgejo { "forgejo or gitea" } else { forge.as_str() };
    [("", "detect from the URL")].into_iter().chain(Forge::ALL.map(|forge| (forge.as_str(), label(forge))))
}

impl SaveRepository {
    fn changes_credentials(&self) -> bool {
        self.token.is_some() || self.app_key.is_some() || self.app_id.is_changed || self.discard
    }

    fn is_changed(&self) -> bool {
        let source = [self.url.is_changed, self.forge.is_changed, self.directory.is_changed];
        let server = [self.api.is_changed, self.root.is_changed, self.allow_private.is_changed];
        self.changes_credentials() || self.user.is_some() || source.contains(&true) || server.contains(&true)
    }

    fn leaves_server(&self) -> bool {
        self.shown.is_some()
            && self.url.is_changed
            && !is_same_server(&self.url.shown.concat(), &self.url.value.0)
    }

    /// Returns a request with every setting that the form shows, because an empty one would keep its value.
    fn request(mut self, mut stored_root: Option<String>) -> ConnectRepositoryRequest {
        if self.leaves_server() {
            // What the user has not touched describes the old server, which must not get the new credentials.
            stored_root = None;
            self.api.value = self.api.value.filter(|_| self.api.is_changed);
            self.forge.value = self.forge.value.filter(|_| self.forge.is_changed);
            self.allow_private.value &= self.allow_private.is_changed;
        }
        // A token replaces the stored app, whose ID the form still shows.
        let gives_app = self.app_id.is_changed || self.app_key.is_some();
        let discards = self.discard || self.app_id.is_changed;
        let root = self.root.changed().map_or(stored_root, |root| root.map(|Pem(root)| root));
        let mut request = ConnectRepositoryRequest {
            project: self.project,
            url: self.url.value.0,
            forge: self.forge.value.unwrap_or_default(),
            directory: self.directory.value.unwrap_or_default(),
            token: self.token.map(|Secret(token)| token).unwrap_or_default(),
            user: self.user.unwrap_or_default(),
            root: root.unwrap_or_default(),
            allow_private: self.allow_private.value,
            api: self.api.value.format(),
            app_id: self.app_id.value.filter(|_| gives_app).unwrap_or_default(),
            app_key: self.app_key.map(|Secret(Pem(key))| key).unwrap_or_default(),
            unset: Vec::new(),
        };
        let has_credentials =
            [&request.token, &request.app_id, &request.app_key].iter().any(|text| !text.is_empty());
        let cleared = [
            ("directory", request.directory.is_empty()),
            ("api", request.api.is_empty()),
            ("root", request.root.is_empty()),
            ("allow_private", self.allow_private.is_changed && !request.allow_private),
            ("token", discards && !has_credentials),
            ("user", discards && request.user.is_empty()),
        ];
        let cleared = cleared.into_iter().filter(|(_, is_cleared)| *is_cleared);
        request.unset = cleared.map(|(name, _)| name.to_owned()).collect();
        request
    }

    async fn stored(&self, session: &Session) -> Result<Option<Connection>, Refusal> {
        let repository = find_repository(session, &self.project).await?;
        Ok(repository.map(|repository| Connection::new(&session.context.ledger.state(), repository)))
    }
}

impl Action for SaveRepository {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let (project, url, stored) = (&self.project, &self.url.value.0, self.stored(session).await?);
        if self.shown != stored.as_ref().map(Connection::settings) {
            return Err(Refusal::outdated(format!("the repository of {project} has been changed meanwhile")));
        }
        let Some(Connection { repository: old, .. }) = stored.filter(|_| self.is_changed()) else {
            return Ok(None);
        };
        let is_takeover = old.by != session.caller.name;
        let mut question = if self.url.is_changed {
            Question::new(format!("Deploy {project} from {url} instead of {}", old.url))
        } else if self.directory.is_changed {
            Question::new(format!(
                "Deploy {project} from the directory /{} of {url}",
                self.directory.value.format()
            ))
        } else if self.changes_credentials() {
            Question::new(format!("Replace the credentials with which {project} reads {url}"))
        } else if is_takeover || self.forge.is_changed {
            Question::new(format!("Change the settings with which {project} reads {url}"))
        } else {
            return Ok(None);
        };
        if self.directory.is_changed || self.forge.is_changed {
            question =
                question.detail("The default branch is deployed again, and approvals of forks are reset.");
        }
        // The form's folded fields may name a server that somebody else chose to receive the user's token.
        if self.leaves_server() {
            question = question.detail(
                "This is another server, so the options that you have not changed return to their defaults.",
            );
        } else if is_takeover {
            question = question
                .detail(format!("{} connected this repository. The credentials are sent to {url}.", old.by));
            if let Some(Address(api)) = &self.api.value {
                question = question.detail(format!("They are also sent to {api}."));
            }
            if self.root.value.is_some() {
                question = question
                    .detail("The additional root certificate under “More options” is trusted for that.");
            }
        }
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let (project, is_new) = (self.project.clone(), self.shown.is_none());
        if !is_new && !self.is_changed() {
            return Ok(Done::unchanged());
        }
        let stored_root = self.stored(session).await?.and_then(|stored| stored.root);
        let request = self.request(stored_root);
        let response = session.call(Operations::connect_repository, request).await?;
        let repository = await_check(session, &project).await?;
        let failure = &repository.failure;
        if !failure.is_empty() {
            let message = if is_new {
                // Nothing has been deployed, so the user can correct the form and send it again.
                let request = DisconnectRepositoryRequest { project };
                session.call(Operations::disconnect_repository, request).await?;
                format!(
                    "The repository was not connected; check its address and the token. It cannot be read: {failure}"
                )
            } else {
                format!(
                    "The change was saved, but nothing is deployed while the repository cannot be read: {failure}"
                )
            };
            return Err(Status::failed_precondition(message).into());
        }
        let problem = repository
            .problems
            .iter()
            .find(|problem| problem.subject == StoredRepository::PULL_REQUEST_PROBLEM);
        let caveat = match problem {
            Some(problem) => format!(", but its pull requests cannot be listed ({})", problem.reason),
            None if repository.listed => String::new(),
            None => ", but it has not been checked yet".to_owned(),
        };
        if !is_new {
            return Ok(Done::new(format!("The repository of {project} was changed{caveat}.")));
        }
        Ok(Done::Secret {
            title: format!("The repository of {project} is connected{caveat}. This is its webhook"),
            secret: format!("URL     {}\nSecret  {}", response.webhook_url, response.webhook_secret),
        })
    }
}

/// Waits for the leader's first check of new settings, so that a wrong token or URL is no success.
async fn await_check(session: &Session, project: &str) -> Result<Repository, Refusal> {
    let (mut changes, deadline) = (session.context.ledger.changes(), Instant::now() + CHECK_TIMEOUT);
    loop {
        let repository = find_repository(session, project).await?;
        let repository =
            repository.ok_or_else(|| Refusal::outdated(format!("{project} has no repository")))?;
        let is_checked = repository.listed || !repository.failure.is_empty();
        if is_checked || !matches!(timeout_at(deadline, changes.changed()).await, Ok(Ok(()))) {
            return Ok(repository);
        }
    }
}
