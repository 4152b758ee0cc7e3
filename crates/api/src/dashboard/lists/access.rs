//! The access control page: users and API tokens.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::{Path, Query, State};
use axum::response::{IntoResponse, Redirect};
use temps_core::access::{AccountStatus, format_time_left, parse_duration};
use temps_wire::proto::{
    AddPersonRequest, CreateTokenRequest, Grant, ListPeopleRequest, ListPeopleResponse, ListTokensRequest,
    Person, PersonCode, RemovePersonRequest, RequireSecondFactorRequest, RevokeTokenRequest,
    SetPersonRequest, Token,
};
use temps_wire::wording::responses;
use tonic::Status;

use super::super::outcome::{FormOutcome, OUTCOME_UNCHANGED, redirect_with_outcome};
use super::super::{PageResult, render};
use super::{SecretPage, unknown_action};
use crate::context::ApiContext;
use crate::dashboard::form::FormFields;
use crate::dashboard::format;
use crate::dashboard::layout::Layout;
use crate::dashboard::session::{PostedForm, Session};
use crate::handlers::access::users::tokens_left_by;
use crate::operations::Operations;

const ACCESS_PATH: &str = "/access";
const OUTCOME_CHANGED: &str = "changed";
const OUTCOME_REMOVED: &str = "removed";
const ROLES: [&str; 3] = ["viewer", "deployer", "admin"];

#[derive(Template)]
#[template(path = "access.html")]
struct AccessPage {
    layout: Layout,
    /// Result of the last form submission.
    notice: String,
    users: Vec<Person>,
    second_factor_required: bool,
    tokens: Vec<Token>,
}

/// A user's or token's roles, formatted for the edit form.
struct GrantInput {
    role: String,
    /// For example `shop=deployer, blog=viewer`. Empty for a cluster-wide role.
    projects: String,
}

impl GrantInput {
    fn from_grant(grant: Option<&Grant>) -> Self {
        let Grant { role, projects } = grant.cloned().unwrap_or_default();
        let entries: Vec<_> = projects.iter().map(|(project, role)| format!("{project}={role}")).collect();
        Self { role, projects: entries.join(", ") }
    }
}

/// Renders the access control page. Requires a quorum, because the user's permissions may have changed on
/// other nodes.
pub(in crate::dashboard) async fn access_page(
    State(context): State<ApiContext>,
    session: Session,
    Query(outcome): Query<FormOutcome>,
) -> PageResult {
    let caller = || session.caller.clone();
    let ListPeopleResponse { people: users, second_factor_required } =
        Operations::list_people(&context, caller(), ListPeopleRequest {}).await?;
    let tokens = Operations::list_tokens(&context, caller(), ListTokensRequest {}).await?.tokens;
    let user = users.iter().find(|user| user.name == outcome.subject);
    let notice = match (outcome.result.as_str(), user) {
        (OUTCOME_UNCHANGED, Some(_)) => format!("Nothing was changed for {}.", outcome.subject),
        (OUTCOME_UNCHANGED, None) => outcome.notice().to_owned(),
        (OUTCOME_CHANGED, Some(user)) => {
            format!("User {} was updated: {}.", user.name, responses::grant(user.grant.as_ref()))
        }
        (OUTCOME_REMOVED, None) => {
            let notes = responses::remaining_tokens(&tokens_left_by(&outcome.subject, &tokens));
            format!("The user was removed. {}", notes.join(" "))
        }
        (_, _) => String::new(),
    };
    render(&AccessPage {
        layout: Layout::new(&session, ACCESS_PATH).await,
        notice,
        users,
        second_factor_required,
        tokens,
    })
}

pub(in crate::dashboard) async fn update_access(
    State(context): State<ApiContext>,
    Path(action): Path<String>,
    form: PostedForm,
) -> PageResult {
    let PostedForm { session, fields } = form;
    let (caller, name) = (session.caller.clone(), fields.get("name").to_owned());
    let (title, secret) = match action.as_str() {
        "add-person" => {
            let (grant, ttl_ms) = (parse_grant(&fields)?, parse_ttl("code", fields.get("ttl"))?);
            let permissions_text = responses::grant(Some(&grant));
            let request = AddPersonRequest { name, grant: Some(grant), ttl_ms };
            let issued_code = Operations::add_person(&context, caller, request).await?;
            let title =
                format!("One-time code for {} ({permissions_text}) to set a password", issued_code.name);
            title_and_code(title, issued_code)
        }
        "grant-person" | "set-person" => {
            let roles =
                if action == "grant-person" { edited_roles(&fields)? } else { SetPersonRequest::default() };
            let disabled =
                if fields.is_set("disable") { Some(true) } else { fields.is_set("enable").then_some(false) };
            let reset = fields.is_set("reset");
            let request = SetPersonRequest { person: name, disabled, reset, ..roles };
            let issued_code = Operations::set_person(&context, caller, request).await?;
            if !reset {
                return redirect_with_outcome(
                    ACCESS_PATH,
                    if issued_code.no_change { OUTCOME_UNCHANGED } else { OUTCOME_CHANGED },
                    &issued_code.name,
                );
            }
            title_and_code(
                format!("One-time code for {} to set a new password", issued_code.name),
                issued_code,
            )
        }
        "remove-person" => {
            Operations::remove_person(&context, caller, RemovePersonRequest { person: name.clone() }).await?;
            return redirect_with_outcome(ACCESS_PATH, OUTCOME_REMOVED, &name);
        }
        "second-factor" => {
            let request = RequireSecondFactorRequest { required: Some(fields.is_set("required")) };
            Operations::require_second_factor(&context, caller, request).await?;
            return Ok(Redirect::to(ACCESS_PATH).into_response());
        }
        "create-token" => {
            let (grant, ttl_ms) = (parse_grant(&fields)?, parse_ttl("token", fields.get("expires"))?);
            let validity_note =
                if ttl_ms == 0 { String::new() } else { format!(", valid for {}", format_time_left(ttl_ms)) };
            let title = format!("Token {name} ({}){validity_note}", responses::grant(Some(&grant)));
            let Grant { role, projects } = grant;
            let request = CreateTokenRequest { name, role, projects, ttl_ms };
            (title, Operations::create_token(&context, caller, request).await?.token)
        }
        "revoke-token" => {
            Operations::revoke_token(&context, caller, RevokeTokenRequest { token: name }).await?;
            return Ok(Redirect::to(ACCESS_PATH).into_response());
        }
        other => return unknown_action(other),
    };
    let layout = Layout::new(&session, ACCESS_PATH).await;
    render(&SecretPage { layout, title: &title, secret: &secret, back_path: ACCESS_PATH })
}

/// Returns the title, with the one-time code's validity period appended, and the code.
fn title_and_code(title: String, issued_code: PersonCode) -> (String, String) {
    (format!("{title}, valid for {}", format_time_left(issued_code.ttl_ms)), issued_code.code)
}

/// Parses a lifetime such as `90d` or `12h` into milliseconds. Returns 0 for empty input.
fn parse_ttl(kind: &str, input: &str) -> Result<u64, Status> {
    let reason = match input {
        "" => return Ok(0),
        input => match parse_duration(input) {
            Ok(0) => format!("a {kind}'s lifetime must be greater than zero, for example 90d"),
            Ok(millis) => return Ok(millis),
            Err(reason) => reason,
        },
    };
    Err(Status::invalid_argument(reason))
}

/// Returns the changes between the projects that the form showed (`was.projects`) and the submitted roles.
fn edited_roles(fields: &FormFields) -> Result<SetPersonRequest, Status> {
    let mut grant = parse_grant(fields)?;
    let mut request = SetPersonRequest::default();
    if grant.projects.is_empty() {
        request.all_projects = true;
    } else {
        for entry in fields.list("was.projects") {
            let (project, role) = entry.split_once('=').unwrap_or_default();
            match grant.projects.get(project) {
                None => request.remove_projects.push(project.to_owned()),
                Some(new_role) if new_role == role => drop(grant.projects.remove(project)),
                Some(_) => {}
            }
        }
    }
    Ok(SetPersonRequest { grant: Some(grant).filter(|grant| *grant != Grant::default()), ..request })
}

/// Parses the role fields of the form: either a cluster-wide role or a list of projects. Each project may
/// have its own role.
fn parse_grant(fields: &FormFields) -> Result<Grant, Status> {
    let role = fields.get("role");
    let invalid_argument = |reason: String| Err(Status::invalid_argument(reason));
    if fields.is_set("all_projects") {
        if !fields.get("projects").is_empty() {
            return invalid_argument("either list projects or select \"All projects\", not both".to_owned());
        }
        return Ok(Grant { role: role.to_owned(), projects: BTreeMap::new() });
    }
    let mut projects = BTreeMap::new();
    for entry in fields.list("projects") {
        let (name, role) = entry.split_once('=').unwrap_or((entry.as_str(), role));
        if name.is_empty() {
            return invalid_argument(format!(
                "{entry:?} has no project name; use the format `shop=deployer, blog=viewer`"
            ));
        }
        if projects.insert(name.to_owned(), role.to_owned()).is_some() {
            return invalid_argument(format!("the project {name:?} is listed twice"));
        }
    }
    if projects.is_empty() {
        return Err(Status::invalid_argument(
            "no project is listed; list at least one, or select \"All projects\" for a role in the whole cluster",
        ));
    }
    Ok(Grant { role: String::new(), projects })
}

fn status_tone(status: &AccountStatus) -> &'static str {
    match status {
        AccountStatus::Active => "good",
        AccountStatus::HasCode(_) => "busy",
        AccountStatus::Disabled | AccountStatus::CodeExpired | AccountStatus::NoPassword => "bad",
    }
}

/// Formats the time until a token expires.
fn format_expiry(token: &Token) -> String {
    token.expires_in_ms.map_or_else(|| "never".to_owned(), format_time_left)
}
