//! The tab of variables and secrets, and the forms of variables.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::Path;
use temps_wire::proto::{
    EnvironmentStatus, ListSecretsRequest, ListVariablesRequest, Secret, SetVariablesRequest,
};
use tonic::Status;

use super::pending::Pending;
use super::secrets::{ErasePreviousValues, RemoveSecret, SetSecret, WithdrawRemoval, WithdrawSecret};
use super::{TAKES_EFFECT, load_environment, load_to_change};
use crate::dashboard::choices::Target;
use crate::dashboard::deployments::Restart;
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, Verbatim, form};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::Session;
use crate::dashboard::tabs::Tabs;
use crate::dashboard::{PageResult, format, render};
use crate::operations::Operations;

pub(super) const PORT: &str = "PORT";
const PORT_IS_IGNORED: &str = "It has no effect on the process that serves HTTP, because Temps sets PORT itself. \
                               To change that port, set port under [processes.web] in temps.toml.";

#[derive(Template)]
#[template(path = "variables.html")]
struct VariablesPage {
    layout: Layout,
    env: EnvironmentStatus,
    tabs: Tabs,
    target: Target,
    stored: Stored,
}

/// The page that reveals the values of variables. Only a form leads to it, so a link never reveals them.
#[derive(Template)]
#[template(path = "values.html")]
struct ValuesPage {
    layout: Layout,
    target: Target,
    values: BTreeMap<String, String>,
}

/// An environment's variables and secrets, without their values.
#[derive(Default)]
pub(super) struct Stored {
    pub(super) variables: Vec<String>,
    secrets: Vec<Secret>,
    pub(super) pending: Pending,
}

impl Stored {
    pub(super) async fn load_to_change(session: &Session, target: &Target) -> Result<Self, Status> {
        match load_to_change(session, target).await? {
            (_, true) => Self::load(session, target).await,
            (_, false) => Ok(Self::default()),
        }
    }

    pub(super) fn secret(&self, name: &str) -> Option<&Secret> {
        self.secrets.iter().find(|secret| secret.name == name)
    }

    async fn load(session: &Session, target: &Target) -> Result<Self, Status> {
        let Target { project, environment } = target.clone();
        let request = ListVariablesRequest { project, environment, values: false };
        let variables = session.call(Operations::list_variables, request).await?.variables;
        let Target { project, environment } = target.clone();
        let request = ListSecretsRequest { project, environment };
        let secrets = session.call(Operations::list_secrets, request).await?.secrets;
        let pending = Pending::of(&session.context.ledger.state(), target);
        Ok(Self { variables: variables.into_keys().collect(), secrets, pending })
    }
}

pub(in crate::dashboard) async fn variables_page(Path(target): Path<Target>, session: Session) -> PageResult {
    let tabs = target.tabs("variables");
    let (env, exists) = load_environment(&session, &tabs).await?;
    let stored = if exists { Stored::load(&session, &target).await? } else { Stored::default() };
    render(&VariablesPage { layout: Layout::new(&session, "/").await, env, tabs, target, stored })
}

/// Returns the question before a new value for `PORT` is stored.
pub(super) fn port_question(target: &Target) -> Question {
    Question::new(format!("Set {PORT} in {target}")).detail(PORT_IS_IGNORED)
}

form! {
    pub(super) struct SetVariable(target: &Target) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::text("Name").example("LOG_LEVEL").about(&["variable name"]),
        value: Option<Verbatim> = Field::lines("Value").about(&["NUL byte", "variables total"]),
    } => Button::new("Set variable")
}

impl Action for SetVariable {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name, value } = self;
        let stored = Stored::load_to_change(session, target).await?;
        if stored.secret(name).is_some() {
            let message = format!("{name} is a secret. Replace it under “Set a secret”, or remove it first.");
            return Err(Refusal::of_field("name", message));
        }
        if !stored.variables.contains(name) {
            return Ok((name == PORT).then(|| port_question(target)));
        }
        let new_value = if value.is_some() { "" } else { " with an empty one" };
        let question =
            Question::new(format!("Replace the value of the variable {name} in {target}{new_value}"));
        Ok(Some(question.detail(TAKES_EFFECT)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The variable {} was set in {}. {TAKES_EFFECT}", self.name, self.target);
        let Target { project, environment } = self.target;
        let set = [(self.name, self.value.map(|Verbatim(value)| value).unwrap_or_default())].into();
        let request = SetVariablesRequest { project, environment, set, remove: Vec::new() };
        let response = session.call(Operations::set_variables, request).await?;
        Ok(Done::unless(response.no_change, text))
    }
}

form! {
    pub(super) struct RemoveVariable(target: &Target, name: &str) {
        target: Target = Field::hidden(target.clone()),
        name: String = Field::hidden(name.to_owned()),
    } => Button::danger("Remove").named(format!("Remove {name}"))
}

impl Action for RemoveVariable {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let Self { target, name } = self;
        if !Stored::load_to_change(session, target).await?.variables.contains(name) {
            return Err(Refusal::outdated(format!("{name} is no longer a variable")));
        }
        Ok(Some(Question::new(format!("Remove the variable {name} from {target}")).detail(TAKES_EFFECT)))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let text = format!("The variable {} was removed from {}. {TAKES_EFFECT}", self.name, self.target);
        let Target { project, environment } = self.target;
        let request = SetVariablesRequest { project, environment, set: [].into(), remove: vec![self.name] };
        let response = session.call(Operations::set_variables, request).await?;
        Ok(Done::unless(response.no_change, text))
    }
}

form! {
    pub(super) struct ShowValues(target: &Target) {
        target: Target = Field::hidden(target.clone()),
    } => Button::new("Show values").styled("small")
}

impl Action for ShowValues {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let Target { project, environment } = self.target.clone();
        let request = ListVariablesRequest { project, environment, values: true };
        let values = session.call(Operations::list_variables, request).await?.variables;
        let layout = Layout::new(session, "/").await;
        Ok(Done::Page(render(&ValuesPage { layout, target: self.target, values })?))
    }
}
