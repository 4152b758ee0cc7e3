//! The pages of people, tokens and the audit log, of the user's own account, and of signing in.

mod account;
mod audit;
mod people;
mod roles;
mod second_factor;
mod sign_in;
mod tokens;

use askama::Template;
use axum::Router;
use axum::extract::Path;
use axum::routing::get;
use temps_core::access::{AccountStatus, format_time_left, parse_duration};
use temps_core::model::Millis;
use temps_wire::proto::{ListPeopleResponse, Person, Token};
use temps_wire::wording::responses;
use tonic::Status;

use super::choices::{self, Options};
use super::forms::{FormRoutes, Refusal, Text};
use super::layout::Layout;
use super::session::Session;
use super::{PageResult, format, render};
use crate::context::ApiContext;
use people::{AddPerson, DisablePerson, EnablePerson, RemovePerson, RequireSecondFactor, ResetPassword};
use roles::ChangeRoles;
use tokens::{CreateToken, RevokeToken};

pub(super) use account::SignOut;

const ACCESS_PATH: &str = "/access";

pub(super) fn pages() -> Router<ApiContext> {
    Router::new()
        .route(ACCESS_PATH, get(list_page))
        .route("/access/{name}", get(person_page))
        .route(audit::AUDIT_PATH, get(audit::audit_page))
        .route(account::ACCOUNT_PATH, get(account::account_page))
        .route(sign_in::SIGN_IN_PATH, get(sign_in::sign_in_page).post(sign_in::sign_in))
        .route(sign_in::CODE_PATH, get(sign_in::code_page).post(sign_in::redeem_code))
        .route(
            second_factor::CHALLENGE_PATH,
            get(sign_in::sign_in_page).post(second_factor::answer_challenge),
        )
}

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<AddPerson>()
        .form::<ChangeRoles>()
        .form::<DisablePerson>()
        .form::<EnablePerson>()
        .form::<ResetPassword>()
        .form::<RemovePerson>()
        .form::<RequireSecondFactor>()
        .form::<CreateToken>()
        .form::<RevokeToken>()
        .form::<account::ChangePassword>()
        .form::<account::SetUpSecondFactor>()
        .form::<SignOut>()
}

#[derive(Template)]
#[template(path = "access.html")]
struct ListPage {
    layout: Layout,
    people: Vec<Person>,
    second_factor_required: bool,
    tokens: Vec<Token>,
    projects: Options,
}

#[derive(Template)]
#[template(path = "person.html")]
struct PersonPage {
    layout: Layout,
    person: Person,
    second_factor_required: bool,
    projects: Options,
}

async fn list_page(session: Session) -> PageResult {
    require_quorum(&session)?;
    let ListPeopleResponse { people, second_factor_required } = people::list(&session).await?;
    let (tokens, projects) = (tokens::list(&session).await?, choices::projects(&session).await?);
    let layout = Layout::new(&session, ACCESS_PATH).await;
    render(&ListPage { layout, people, second_factor_required, tokens, projects })
}

async fn person_page(Path(name): Path<String>, session: Session) -> PageResult {
    require_quorum(&session)?;
    let ListPeopleResponse { people, second_factor_required } = people::list(&session).await?;
    let person = people.into_iter().find(|person| person.name == name);
    let person = person.ok_or_else(|| Status::not_found(format!("there is no person {name:?}")))?;
    let projects = choices::projects(&session).await?;
    let layout = Layout::new(&session, ACCESS_PATH).await;
    render(&PersonPage { layout, person, second_factor_required, projects })
}

/// Refuses a page for admins without a quorum, because the user may have lost that role on other nodes.
fn require_quorum(session: &Session) -> Result<(), Status> {
    let message = "this node has no quorum, so it cannot confirm your role; try another node, or wait";
    if session.context.has_quorum == Some(true) { Ok(()) } else { Err(Status::unavailable(message)) }
}

/// How long a token or a one-time code is valid.
struct Lifetime(Millis);

impl Text for Lifetime {
    fn parse(text: &str) -> Result<Self, String> {
        match parse_duration(text)? {
            0 => Err("Enter a time greater than zero, such as 12h or 7d.".to_owned()),
            millis => Ok(Self(millis)),
        }
    }

    fn format(&self) -> String {
        format_time_left(self.0)
    }
}

/// The refusal that protects the last admin ends with the command that creates a token. This keeps its advice
/// without that command.
fn without_command(status: Status) -> Refusal {
    match status.message().split_once(" with `temps tokens create") {
        Some((advice, _)) => Status::new(status.code(), format!("{advice} that never expires.")).into(),
        None => status.into(),
    }
}

fn status_tone(status: &AccountStatus) -> &'static str {
    match status {
        AccountStatus::Active => "good",
        AccountStatus::HasCode(_) => "busy",
        AccountStatus::Disabled | AccountStatus::CodeExpired | AccountStatus::NoPassword => "bad",
    }
}

fn format_expiry(token: &Token) -> String {
    let expires = |millis| format!("expires in {}", format_time_left(millis));
    token.expires_in_ms.map_or_else(|| "never expires".to_owned(), expires)
}
