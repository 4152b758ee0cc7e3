//! Signing in, and setting a password with a one-time code. These forms have no session, and so have handlers
//! of their own.

use std::sync::Arc;

use askama::Template;
use axum::extract::{RawQuery, Request, State};
use http::request::Parts;
use temps_wire::serve::Slot;

use super::second_factor::challenge_page;

use crate::auth::sessions::{self, MIN_PASSWORD_CHARS, SignInStep, record_failure};
use crate::context::ApiContext;
use crate::dashboard::forms::{
    Button, Field, Form, FormContext, Input, Refusal, Refused, Secret, Verbatim, form,
};
use crate::dashboard::session::{client_address, sign_in_response};
use crate::dashboard::{PageResult, render};

pub(super) const SIGN_IN_PATH: &str = "/sign-in";
pub(super) const CODE_PATH: &str = "/code";
/// Makes the sign-in page say that the cluster has not yet ended the session.
pub(super) const SIGN_OUT_PENDING_QUERY: &str = "sign-out=pending";

#[derive(Template)]
#[template(path = "sign_in.html")]
pub(super) struct SignInPage<'a> {
    pub(super) forms: FormContext,
    pub(super) next: &'a str,
    pub(super) is_sign_out_pending: bool,
}

#[derive(Template)]
#[template(path = "code.html")]
struct CodePage {
    forms: FormContext,
}

form! {
    pub(super) struct SignIn(next: &str) {
        name: String = Field::text("Name").autocomplete("username"),
        password: Secret<Verbatim> = Field::text("Password").autocomplete("current-password"),
        next: Option<String> = Field::hidden(Some(next.to_owned())),
    } => Button::main("Sign in").posting_to(SIGN_IN_PATH)
}

form! {
    struct RedeemCode() {
        code: Secret<String> = Field::text("One-time code")
            .autocomplete("one-time-code")
            .about(&["the code is", "the code has", "one-time code", "but got"]),
        name: Option<String> = Field::text("Name")
            .hint("Only the first admin chooses a name.")
            .autocomplete("username")
            .about(&["a name", "the name", "named", "different user name"]),
        password: Secret<Verbatim> = new_password_field("Password"),
        again: Secret<Verbatim> = Field::text("Repeat the password"),
    } => Button::main("Set password and sign in").posting_to(CODE_PATH)
}

pub(super) async fn sign_in_page(RawQuery(query): RawQuery) -> PageResult {
    let query = query.unwrap_or_default();
    let parameters: Input = url::form_urlencoded::parse(query.as_bytes()).collect();
    let (next, is_sign_out_pending) = (parameters.get("next"), query == SIGN_OUT_PENDING_QUERY);
    render(&SignInPage { forms: FormContext::default(), next, is_sign_out_pending })
}

pub(super) async fn sign_in(State(context): State<ApiContext>, request: Request) -> PageResult {
    let (parts, body) = request.into_parts();
    let (input, address) = (Input::read(&parts, body).await?, client_address(&parts));
    let attempt = async {
        let SignIn { name, password: Secret(Verbatim(password)), next } = SignIn::parse(&input)?;
        let step = sessions::sign_in(&context, &name, &password, address, anonymous_slot(&parts)).await;
        let step =
            step.inspect_err(|status| record_failure(&context, &name, address, "signing in", status))?;
        Ok(continue_sign_in(&context, step, &next.unwrap_or_default()))
    };
    attempt.await.unwrap_or_else(|refusal| {
        let next = input.get("next");
        refuse::<SignIn>(&input, refusal, |forms| {
            render(&SignInPage { forms, next, is_sign_out_pending: false })
        })
    })
}

pub(super) async fn code_page() -> PageResult {
    render(&CodePage { forms: FormContext::default() })
}

pub(super) async fn redeem_code(State(context): State<ApiContext>, request: Request) -> PageResult {
    let (parts, body) = request.into_parts();
    let (input, address) = (Input::read(&parts, body).await?, client_address(&parts));
    let attempt = async {
        let RedeemCode { code: Secret(code), name, password, again } = RedeemCode::parse(&input)?;
        let (name, password) = (name.as_deref(), confirmed_password(password, &again)?);
        let step = sessions::redeem_code(&context, &code, name, &password, address, anonymous_slot(&parts));
        let step = step.await.inspect_err(|status| {
            record_failure(&context, name.unwrap_or_default(), address, "using a one-time code", status);
        })?;
        Ok(continue_sign_in(&context, step, "/"))
    };
    attempt
        .await
        .unwrap_or_else(|refusal| refuse::<RedeemCode>(&input, refusal, |forms| render(&CodePage { forms })))
}

fn continue_sign_in(context: &ApiContext, step: SignInStep, next: &str) -> PageResult {
    match step {
        SignInStep::Session(secret) => Ok(sign_in_response(&secret, next)),
        SignInStep::Challenge(challenge) => challenge_page(context, &challenge, next, FormContext::default()),
    }
}

/// Renders the page of a refused form, which keeps only the name. These refusals never quote a secret, and
/// masking one would garble them for a password such as "password".
pub(super) fn refuse<F: Form>(
    input: &Input,
    refusal: Refusal,
    page: impl FnOnce(FormContext) -> PageResult,
) -> PageResult {
    let refused = Refused::new::<F>([("name", input.get("name"))].into_iter().collect(), refusal);
    let status = refused.http_status();
    let mut page = page(FormContext { refused: Some(Arc::new(refused)), ..FormContext::default() })?;
    *page.status_mut() = status;
    Ok(page)
}

pub(super) fn new_password_field(label: &str) -> Field<Secret<Verbatim>> {
    Field::text(label)
        .hint(format!("At least {MIN_PASSWORD_CHARS} characters."))
        .about(&["must have at least", "too similar"])
}

/// Returns a new password if the field `again` repeats it.
pub(super) fn confirmed_password(
    Secret(Verbatim(password)): Secret<Verbatim>,
    Secret(Verbatim(again)): &Secret<Verbatim>,
) -> Result<String, Refusal> {
    if password == *again {
        Ok(password)
    } else {
        Err(Refusal::of_field("again", "The passwords do not match."))
    }
}

/// Returns the request's slot under the concurrency limit for [anonymous requests](crate::auth::anonymous).
pub(super) fn anonymous_slot(parts: &Parts) -> Option<&Slot> {
    parts.extensions.get::<Arc<Slot>>().map(Arc::as_ref)
}
