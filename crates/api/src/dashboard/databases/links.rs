//! The forms that give applications the URL of a database, take it away, and rotate its passwords.

use std::collections::BTreeSet;

use temps_core::model::{DatabaseEngine, PREVIEW_ENVIRONMENT};
use temps_wire::proto::{
    Database, DatabaseLink, LinkDatabaseRequest, ListSecretsRequest, RotateDatabaseRequest, StatusRequest,
    UnlinkDatabaseRequest,
};
use temps_wire::wording::databases as wording;
use tonic::Code;

use super::get;
use crate::dashboard::choices::{self, Options, Target};
use crate::dashboard::format;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Text, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;
use crate::result::ApiResult;

form! {
    pub(super) struct LinkDatabase(database: &Database, applications: &[(String, String)]) {
        database: String = Field::hidden(database.name.clone()),
        target: Target = Field::choice("Application", applications.to_vec())
            .hint("Previews share no database with other environments. Restore a copy for them.")
            .about(&["preview", "host name"]),
        variable: String = variable_field(wording::engine(database)),
        role: Option<String> = Field::text("Role")
            .example("app")
            .hint("The application must have created it.")
            .about(&["role"])
            .only_if(wording::is_postgres(database)),
        read_only: bool = Field::checkbox("Allow only reading").only_if(wording::is_postgres(database)),
        pool: bool = pool_field(wording::engine(database)),
        replace: bool = Field::checkbox("Replace the current value"),
    } => Button::new("Link").folded("Link an application")
}

impl Action for LinkDatabase {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        if !self.replace {
            return Ok(None);
        }
        let Self { database, target, variable, .. } = self;
        let Target { project, environment } = target.clone();
        let request = ListSecretsRequest { project, environment };
        let secrets = match session.call(Operations::list_secrets, request).await {
            Err(status) if status.code() == Code::NotFound => Vec::new(),
            response => response?.secrets,
        };
        let loss = match secrets.iter().find(|secret| secret.name == *variable) {
            Some(secret) => {
                format!(
                    "The secret that {} set at {} is replaced.",
                    secret.by,
                    format::time(secret.set_ms).text()
                )
            }
            None => "A variable with that name is replaced.".to_owned(),
        };
        let question = Question::new(format!("Replace {variable} of {target} with the URL of {database}"))
            .detail(loss)
            .detail("The application switches with its next deployment or restart. No data is copied.");
        Ok(Some(question))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let link = DatabaseLink {
            role: self.role.unwrap_or_default(),
            read_only: self.read_only,
            pool: self.pool,
            ..link_to(self.target, self.variable)
        };
        let request = LinkDatabaseRequest {
            database: self.database.clone(),
            link: Some(link.clone()),
            replace: self.replace,
        };
        let changed = session.call(Operations::link_database, request).await?;
        let text = wording::link_result(&get(session, &self.database).await?, &link, "restart");
        Ok(Done::unless(changed.no_change, text))
    }
}

form! {
    pub(super) struct UnlinkDatabase(database: &Database, link: &DatabaseLink) {
        database: String = Field::hidden(database.name.clone()),
        target: Target = Field::hidden(Target::new(&link.project, &link.environment)),
        variable: Option<String> = Field::hidden(Some(link.variable.clone())),
    } => Button::danger("Unlink").named(format!("Unlink {}", wording::application(link)))
}

impl Action for UnlinkDatabase {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Target { project, environment } = &self.target;
        let mut links = get(session, &self.database).await?.links;
        links.retain(|link| link.project == *project && link.environment == *environment);
        if !links.iter().any(|link| link.variable == self.variable.as_deref().unwrap_or_default()) {
            return Err(Refusal::outdated(format!("the link of {} has changed", self.target)));
        }
        let secrets = links.iter().flat_map(|link| [&link.variable, &link.direct_variable]);
        let losses =
            secrets.filter(|name| !name.is_empty()).map(|name| format!("Its secret {name} is removed."));
        let question = Question::new(wording::unlink_question(&self.database, project, environment));
        Ok(Some(losses.fold(question, Question::detail)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("{} was unlinked from {}.", self.target, self.database);
        let Target { project, environment } = self.target;
        let request = UnlinkDatabaseRequest { database: self.database, project, environment };
        session.call(Operations::unlink_database, request).await?;
        Ok(Done::new(text))
    }
}

form! {
    pub(super) struct RotateDatabase(database: &Database) {
        database: String = Field::hidden(database.name.clone()),
        now: bool = Field::checkbox("Revoke the old passwords at once")
            .hint("Requests fail until the applications have restarted."),
    } => Button::danger("Rotate").folded("Rotate the passwords")
}

impl Action for RotateDatabase {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let database = get(session, &self.database).await?;
        let users = (!database.links.is_empty())
            .then(|| format!("It is linked to {}.", wording::applications(&database)));
        let risk = self.now.then(|| wording::REVOCATION_RISK.to_owned());
        let question = Question::new(wording::rotation_question(&self.database, self.now));
        Ok(Some(users.into_iter().chain(risk).fold(question, Question::detail)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RotateDatabaseRequest { database: self.database.clone(), now: self.now };
        let changed = session.call(Operations::rotate_database, request).await?;
        Ok(Done::new(match changed.no_change {
            true => {
                format!("Nothing was changed: the passwords of {} are already being rotated.", self.database)
            }
            false => format!("The rotation of the passwords of {} has begun.", self.database),
        }))
    }
}

pub(super) fn variable_field(engine: DatabaseEngine) -> Field<String> {
    Field::text("Secret for the URL").value(engine.default_variable().to_owned()).about(&["variable"])
}

pub(super) fn pool_field(engine: DatabaseEngine) -> Field<bool> {
    Field::checkbox("Connect through a pool, so that switchovers fail no request")
        .only_if(engine == DatabaseEngine::Postgres)
}

pub(super) fn link_to(Target { project, environment }: Target, variable: String) -> DatabaseLink {
    DatabaseLink { project, environment, variable, ..DatabaseLink::default() }
}

/// Returns the environments that the user may link. All previews of a project share one link.
pub(super) async fn applications(session: &Session) -> ApiResult<Options> {
    let status = session.call(Operations::status, StatusRequest::default()).await?;
    let mut options = Options::new();
    for (project, _) in choices::applications(session).await? {
        let own = status.environments.iter().filter(|env| env.project == project && !env.preview);
        let mut names: BTreeSet<_> = own.map(|env| env.environment.as_str()).chain(["production"]).collect();
        names.remove(PREVIEW_ENVIRONMENT);
        let targets = names.into_iter().map(|name| Target::new(&project, name));
        options.extend(targets.map(|target| (target.format(), target.to_string())));
        options
            .push((Target::new(&project, PREVIEW_ENVIRONMENT).format(), format!("{project} / all previews")));
    }
    Ok(options)
}
