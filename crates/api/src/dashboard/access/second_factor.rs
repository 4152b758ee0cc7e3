//! The page that asks for the code of an authenticator app, and that sets up such an app.

use askama::Template;
use axum::extract::{Request, State};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use qrcode::QrCode;
use qrcode::render::svg;
use temps_core::model::SessionKind;
use temps_wire::serve::Slot;
use tonic::Status;

use super::sign_in::{SignIn, SignInPage, anonymous_slot, refuse};
use crate::auth::second_factor::{Challenge, enrolment_url};
use crate::auth::sessions::record_failure;
use crate::context::ApiContext;
use crate::dashboard::forms::{Button, Field, Form, FormContext, Input, Secret, Text, form};
use crate::dashboard::session::{client_address, sign_in_response};
use crate::dashboard::{PageResult, render};
use crate::result::ApiResult;

pub(super) const CHALLENGE_PATH: &str = "/second-factor";

#[derive(Template)]
#[template(path = "second_factor.html")]
struct ChallengePage<'a> {
    forms: FormContext,
    challenge: String,
    /// If the user is setting up an authenticator app: the new TOTP key, and its QR code as a Base64-encoded
    /// SVG.
    enrolment: Option<(&'a str, String)>,
    next: &'a str,
}

form! {
    struct AnswerChallenge(challenge: &str, next: &str, label: &str) {
        code: Secret<String> = app_code_field("Six-digit code from the app"),
        #[expect(dead_code, reason = "the handler opens it before it parses the form")]
        challenge: String = Field::hidden(challenge.to_owned()),
        next: Option<String> = Field::hidden(Some(next.to_owned())),
    } => Button::main(label).posting_to(CHALLENGE_PATH)
}

pub(super) fn app_code_field<T: Text>(label: &str) -> Field<T> {
    let subjects = &["code is wrong", "code was used", "wrong codes"];
    Field::text(label).autocomplete("one-time-code").numeric().about(subjects)
}

pub(super) async fn answer_challenge(State(context): State<ApiContext>, request: Request) -> PageResult {
    let (parts, body) = request.into_parts();
    let (input, address) = (Input::read(&parts, body).await?, client_address(&parts));
    let next = input.get("next");
    let record = |name: &str, status: &Status| {
        record_failure(&context, name, address, "entering a second factor", status)
    };
    let Some(challenge) = Challenge::open(&context, input.get("challenge")) else {
        let status = Status::unauthenticated("the page has expired; sign in again");
        record("", &status);
        let page = |forms| render(&SignInPage { forms, next, is_sign_out_pending: false });
        return refuse::<SignIn>(&input, status.into(), page);
    };
    anonymous_slot(&parts).map(Slot::release);
    let attempt = async {
        let AnswerChallenge { code: Secret(code), next, .. } = AnswerChallenge::parse(&input)?;
        let secret = challenge.answer(&context, &code, address, SessionKind::Browser).await;
        let secret = secret.inspect_err(|status| record(&challenge.name, status))?;
        Ok(sign_in_response(&secret, &next.unwrap_or_default()))
    };
    attempt.await.or_else(|refusal| {
        refuse::<AnswerChallenge>(&input, refusal, |forms| challenge_page(&context, &challenge, next, forms))
    })
}

pub(super) fn challenge_page(
    context: &ApiContext,
    challenge: &Challenge,
    next: &str,
    forms: FormContext,
) -> PageResult {
    let state = context.ledger.state();
    let enrolment = match challenge.pending_key(&state) {
        Some(key) => Some((key, qr_code(&enrolment_url(key, &challenge.name, &state.domain)?)?)),
        None => None,
    };
    render(&ChallengePage { forms, challenge: challenge.seal(context)?, enrolment, next })
}

fn qr_code(url: &str) -> ApiResult<String> {
    let code =
        QrCode::new(url).map_err(|error| Status::internal(format!("cannot draw the QR code: {error}")))?;
    Ok(BASE64_STANDARD.encode(code.render::<svg::Color<'_>>().module_dimensions(1, 1).build()))
}
