//! Sign-in, sign-out, and setting a password with a one-time code.

use std::net::IpAddr;
use std::sync::Arc;

use askama::Template;
use axum::extract::{RawQuery, Request, State};
use axum::response::Response;
use http::request::Parts;
use temps_wire::serve::Slot;
use tonic::{Code, Status};

use super::form::FormFields;
use super::second_factor::challenge_page;
use super::session::{PostedForm, client_address, sign_in_response, sign_out_response};
use super::{PageResult, render};
use crate::auth::security_log::Refusal;
use crate::auth::sessions::{self, SignInStep};
use crate::context::ApiContext;

#[derive(Template)]
#[template(path = "sign_in.html")]
pub(super) struct SignInPage<'a> {
    pub(super) next: &'a str,
    pub(super) name: &'a str,
    pub(super) error: &'a str,
}

#[derive(Template)]
#[template(path = "code.html")]
struct CodePage<'a> {
    code: &'a str,
    name: &'a str,
    error: &'a str,
}

pub(super) async fn sign_in_form(RawQuery(query): RawQuery) -> PageResult {
    let query_params: Vec<(String, String)> =
        serde_urlencoded::from_str(query.as_deref().unwrap_or_default()).unwrap_or_default();
    let next_path =
        query_params.iter().find(|(name, _)| name == "next").map_or("/", |(_, next_path)| next_path.as_str());
    render(&SignInPage { next: next_path, name: "", error: "" })
}

pub(super) async fn sign_in(State(context): State<ApiContext>, request: Request) -> PageResult {
    let (parts, body) = request.into_parts();
    let fields = FormFields::read(&parts, body).await?;
    let (name, next) = (fields.get("name"), fields.get("next"));
    match sessions::sign_in(
        &context,
        name,
        fields.raw("password"),
        client_address(&parts),
        anonymous_slot(&parts),
    )
    .await
    {
        Ok(step) => continue_sign_in(&context, step, next),
        Err(status) => {
            record_failure(&context, name, client_address(&parts), "signing in", &status);
            with_error_status(&status, render(&SignInPage { next, name, error: status.message() })?)
        }
    }
}

pub(super) async fn code_form() -> PageResult {
    render(&CodePage { code: "", name: "", error: "" })
}

pub(super) async fn redeem_code(State(context): State<ApiContext>, request: Request) -> PageResult {
    let (parts, body) = request.into_parts();
    let fields = FormFields::read(&parts, body).await?;
    let (code, name) = (fields.get("code"), fields.get("name"));
    let error = if fields.raw("password") == fields.raw("again") {
        let chosen_name = Some(name).filter(|name| !name.is_empty());
        match sessions::redeem_code(
            &context,
            code,
            chosen_name,
            fields.raw("password"),
            client_address(&parts),
            anonymous_slot(&parts),
        )
        .await
        {
            Ok(step) => return continue_sign_in(&context, step, "/"),
            Err(status) => {
                record_failure(&context, name, client_address(&parts), "using a one-time code", &status);
                status
            }
        }
    } else {
        Status::invalid_argument("the passwords do not match")
    };
    with_error_status(&error, render(&CodePage { code, name, error: error.message() })?)
}

pub(super) async fn sign_out(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    crate::auth::sign_out::sign_out(&context, &form.session.caller).await;
    Ok(sign_out_response())
}

fn continue_sign_in(context: &ApiContext, step: SignInStep, next: &str) -> PageResult {
    match step {
        SignInStep::Session(secret) => Ok(sign_in_response(&secret, next)),
        SignInStep::Challenge(challenge) => challenge_page(context, &challenge, next, ""),
    }
}

/// Returns the request's slot under the concurrency limit for [anonymous requests](crate::auth::anonymous).
pub(super) fn anonymous_slot(parts: &Parts) -> Option<&Slot> {
    parts.extensions.get::<Arc<Slot>>().map(Arc::as_ref)
}

/// Logs and counts a sign-in that failed because of its credentials.
pub(super) fn record_failure(
    context: &ApiContext,
    typed_name: &str,
    address: Option<IpAddr>,
    operation: &str,
    status: &Status,
) {
    if matches!(status.code(), Code::Unauthenticated | Code::PermissionDenied | Code::ResourceExhausted) {
        let state = context.ledger.state();
        let name = state.people.find_by_name(&typed_name.to_lowercase()).map(|user| user.name.as_str());
        context.refusals.record(Refusal::SignIn, name, address, operation, status.message());
    }
}

/// Sets the HTTP status of a re-rendered form to match the error.
pub(super) fn with_error_status(status: &Status, mut page: Response) -> PageResult {
    *page.status_mut() = crate::http::problem::http_status(status.code()).0;
    Ok(page)
}
