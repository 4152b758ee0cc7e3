//! The forms of API tokens.

use temps_core::access::format_time_left;
use temps_wire::proto::{CreateTokenRequest, Grant, ListTokensRequest, RevokeTokenRequest, Token};
use temps_wire::wording::responses;

use super::roles::{self, ProjectRoles, Reach};
use super::{Lifetime, without_command};
use crate::dashboard::forms::{Action, Answer, Button, Done, Field, Question, Refusal, form};
use crate::dashboard::session::Session;
use crate::operations::Operations;
use crate::result::ApiResult;

form! {
    pub(super) struct CreateToken(projects: &[(String, String)]) {
        name: String = Field::text("Name").example("ci").about(&["the name", "named", "token name"]),
        role: Reach = roles::reach_field(),
        valid_for: Option<Lifetime> = Field::text("Valid for")
            .example("90d")
            .hint("If this is empty, the token never expires.")
            .about(&["lifetime"]),
        projects: ProjectRoles = roles::project_fields(projects),
    } => Button::new("Create token")
}

impl Action for CreateToken {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let grant = roles::grant(self.role, self.projects)?;
        let (ttl_ms, validity) = match self.valid_for {
            Some(Lifetime(millis)) => (millis, format!("valid for {}", format_time_left(millis))),
            None => (0, "which never expires".to_owned()),
        };
        let title = format!("Token {} ({}), {validity}", self.name, roles::summary(&grant));
        let Grant { role, projects } = grant;
        let request = CreateTokenRequest { name: self.name, role, projects, ttl_ms };
        let response = session.call(Operations::create_token, request).await?;
        Ok(Done::Secret { title, secret: response.token })
    }
}

form! {
    pub(super) struct RevokeToken(token: &Token) {
        id: String = Field::hidden(token.id.clone()),
        name: String = Field::hidden(token.name.clone()),
    } => Button::danger("Revoke").named(format!("Revoke {}", token.name))
}

impl Action for RevokeToken {
    async fn question(&self, session: &Session) -> Result<Option<Question>, Refusal> {
        let name = &self.name;
        let token = list(session).await?.into_iter().find(|token| token.id == self.id && token.name == *name);
        let token =
            token.ok_or_else(|| Refusal::outdated(format!("that token {name} was already revoked")))?;
        let title = format!("Revoke the token {name} ({})", responses::grant(token.grant.as_ref()));
        Ok(Some(Question::new(title).detail("Every program that uses it loses access at once.")))
    }

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let request = RevokeTokenRequest { token: self.name.clone() };
        let response = session.call(Operations::revoke_token, request).await;
        let no_change = response.map_err(without_command)?.no_change;
        Ok(Done::unless(no_change, format!("The token {} was revoked.", self.name)))
    }
}

pub(super) async fn list(session: &Session) -> ApiResult<Vec<Token>> {
    Ok(session.call(Operations::list_tokens, ListTokensRequest {}).await?.tokens)
}
