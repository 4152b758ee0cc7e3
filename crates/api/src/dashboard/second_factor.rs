//! The pages that ask for the code of an authenticator app, and that set up such an app.

use askama::Template;
use axum::extract::{Request, State};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use qrcode::QrCode;
use qrcode::render::svg;
use temps_wire::serve::Slot;
use tonic::Status;

use super::auth::{SignInPage, anonymous_slot, record_failure, with_error_status};
use super::form::FormFields;
use super::layout::Layout;
use super::session::{PostedForm, Session, client_address, sign_in_response};
use super::{PageResult, render};
use crate::auth::second_factor::{Challenge, enrolment_url};
use crate::auth::sessions::verify_password;
use crate::context::ApiContext;
use crate::result::ApiResult;

const ACCOUNT_PATH: &str = "/account";

#[derive(Template)]
#[template(path = "account.html")]
struct AccountPage<'a> {
    layout: Layout,
    has_second_factor: bool,
    error: &'a str,
}

#[derive(Template)]
#[template(path = "second_factor.html")]
struct ChallengePage<'a> {
    challenge: String,
    /// If the user is setting up an authenticator app: the new TOTP key, and its QR code as a Base64-encoded
    /// SVG.
    enrolment: Option<(&'a str, String)>,
    next: &'a str,
    error: &'a str,
}

pub(super) async fn account_page(session: Session) -> PageResult {
    render_account(&session, "").await
}

/// Begins the setup of an authenticator app. Asks again for the password and for a code from the current app,
/// if there is one, so that a stolen session cannot take over the account.
pub(super) async fn begin_enrolment(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let PostedForm { session, fields } = form;
    let (name, address) = (session.caller.name(), session.caller.client_ip);
    let verify = async {
        let user = verify_password(&context, name, fields.raw("password"), address, None).await?;
        if user.second_factor.is_some() {
            // Checking the code also creates a session. That is harmless, because the session is never sent
            // to a client, and completing the enrolment ends it.
            Challenge::for_sign_in(&context, &user).answer(&context, fields.get("code"), address).await?;
        }
        ApiResult::Ok(user)
    };
    match verify.await {
        Ok(user) => challenge_page(&context, &Challenge::for_enrolment(&context, &user), ACCOUNT_PATH, ""),
        Err(status) => {
            record_failure(&context, name, address, "setting up a second factor", &status);
            with_error_status(&status, render_account(&session, status.message()).await?)
        }
    }
}

pub(super) async fn answer_challenge(State(context): State<ApiContext>, request: Request) -> PageResult {
    let (parts, body) = request.into_parts();
    let fields = FormFields::read(&parts, body).await?;
    let (next, address) = (fields.get("next"), client_address(&parts));
    let refuse = |name: &str, status: &Status, page: PageResult| {
        record_failure(&context, name, address, "entering a second factor", status);
        with_error_status(status, page?)
    };
    let Some(challenge) = Challenge::open(&context, fields.get("challenge")) else {
        let status = Status::unauthenticated("the page has expired; sign in again");
        return refuse("", &status, render(&SignInPage { next, name: "", error: status.message() }));
    };
    anonymous_slot(&parts).map(Slot::release);
    match challenge.answer(&context, fields.get("code"), address).await {
        Ok(secret) => Ok(sign_in_response(&secret, next)),
        Err(status) => {
            refuse(&challenge.name, &status, challenge_page(&context, &challenge, next, status.message()))
        }
    }
}

pub(super) fn challenge_page(
    context: &ApiContext,
    challenge: &Challenge,
    next: &str,
    error: &str,
) -> PageResult {
    let state = context.ledger.state();
    let enrolment = match challenge.pending_key(&state) {
        Some(key) => Some((key, qr_code(&enrolment_url(key, &challenge.name, &state.domain)?)?)),
        None => None,
    };
    render(&ChallengePage { challenge: challenge.seal(context)?, enrolment, next, error })
}

fn qr_code(url: &str) -> ApiResult<String> {
    let code =
        QrCode::new(url).map_err(|error| Status::internal(format!("cannot draw the QR code: {error}")))?;
    Ok(BASE64_STANDARD.encode(code.render::<svg::Color<'_>>().module_dimensions(1, 1).build()))
}

async fn render_account(session: &Session, error: &str) -> PageResult {
    let state = session.context.ledger.state();
    let has_second_factor =
        state.people.find_by_name(session.caller.name()).is_some_and(|user| user.second_factor.is_some());
    render(&AccountPage { layout: Layout::new(session, ACCOUNT_PATH).await, has_second_factor, error })
}
