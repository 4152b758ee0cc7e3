//! The user's own account: the password, the second factor, and signing out.

use askama::Template;
use temps_core::model::{SessionKind, User};
use tonic::{Code, Status};

use super::second_factor::{app_code_field, challenge_page};
use super::sign_in::{SIGN_IN_PATH, SIGN_OUT_PENDING_QUERY, confirmed_password, new_password_field};
use crate::auth::second_factor::Challenge;
use crate::auth::sessions::{change_password, check_password, record_failure, verify_password};
use crate::auth::sign_out::sign_out;
use crate::dashboard::forms::{
    Action, Answer, Button, Done, Field, FormContext, Notice, Refusal, Secret, Verbatim, form,
};
use crate::dashboard::layout::Layout;
use crate::dashboard::session::{Session, sign_in_response, sign_out_response};
use crate::dashboard::{PageResult, render};
use crate::result::ApiResult;

pub(super) const ACCOUNT_PATH: &str = "/account";

#[derive(Template)]
#[template(path = "account.html")]
struct AccountPage {
    layout: Layout,
    has_second_factor: bool,
    /// The command that logs the CLI in to this account.
    login_command: String,
}

pub(super) async fn account_page(session: Session) -> PageResult {
    let has_second_factor = has_second_factor(&session);
    let (context, state) = (&session.context, session.context.ledger.state());
    // The browser may have reached the dashboard through a proxy, so its address is not the one for the CLI.
    let node = state.nodes.get(&context.ledger.node()).map_or("MACHINE:7400", |node| &node.control_addr);
    let login_command =
        format!("temps login {node} --user {} --fingerprint={}", session.caller.name(), context.newest_ca()?);
    render(&AccountPage {
        layout: Layout::new(&session, ACCOUNT_PATH).await,
        has_second_factor,
        login_command,
    })
}

form! {
    pub(super) struct ChangePassword(has_second_factor: &bool) {
        password: Secret<Verbatim> = current_password_field(),
        new_password: Secret<Verbatim> = new_password_field("New password"),
        again: Secret<Verbatim> = Field::text("Repeat the new password"),
        code: Option<Secret<String>> = app_code_field("Code from the app").only_if(*has_second_factor),
    } => Button::new("Change password").explained("This ends your other sessions.")
}

impl Action for ChangePassword {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        // Check the new password first, because a code from the app works only once.
        let new_password = confirmed_password(self.new_password, &self.again)?;
        check_password(session.caller.name(), &new_password)?;
        let user = verify_credentials(session, self.password, self.code, "changing a password").await?;
        let secret = change_password(
            &session.context,
            &user,
            &new_password,
            session.caller.client_ip,
            SessionKind::Browser,
        )
        .await?;
        let text = "Your password was changed, and your other sessions were ended.";
        let next = Notice::url(&session.with_secret(&secret), ACCOUNT_PATH, text)?;
        Ok(Done::Page(sign_in_response(&secret, &next)))
    }
}

form! {
    pub(super) struct SetUpSecondFactor(has_second_factor: &bool) {
        password: Secret<Verbatim> = current_password_field(),
        code: Option<Secret<String>> =
            app_code_field("Code from the current app").only_if(*has_second_factor),
    } => Button::new(if *has_second_factor { "Replace the app" } else { "Set up an app" })
        .explained("This ends your other sessions, once you have confirmed the new app.")
}

impl Action for SetUpSecondFactor {
    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        let user =
            verify_credentials(session, self.password, self.code, "setting up a second factor").await?;
        let challenge = Challenge::for_enrolment(&session.context, &user);
        Ok(Done::Page(challenge_page(&session.context, &challenge, ACCOUNT_PATH, FormContext::default())?))
    }
}

form! {
    pub(in crate::dashboard) struct SignOut() {} => Button::new("Sign out")
}

impl Action for SignOut {
    const NEEDS_QUORUM: bool = false;

    async fn run(self, session: &Session, _: Answer) -> Result<Done, Refusal> {
        Ok(Done::Page(match sign_out(&session.context, &session.caller).await {
            true => sign_out_response(SIGN_IN_PATH),
            false => sign_out_response(&format!("{SIGN_IN_PATH}?{SIGN_OUT_PENDING_QUERY}")),
        }))
    }
}

fn current_password_field() -> Field<Secret<Verbatim>> {
    Field::text("Current password").autocomplete("current-password").about(&["password is wrong"])
}

fn has_second_factor(session: &Session) -> bool {
    let state = session.context.ledger.state();
    state.people.find_by_name(session.caller.name()).is_some_and(|user| user.second_factor.is_some())
}

/// Checks the user's password and their second factor, if they have one, so that a stolen session cannot take
/// over the account.
async fn verify_credentials(
    session: &Session,
    Secret(Verbatim(password)): Secret<Verbatim>,
    code: Option<Secret<String>>,
    operation: &str,
) -> Result<User, Refusal> {
    if code.is_none() && has_second_factor(session) {
        return Err(Refusal::of_field("code", "Enter the code from your authenticator app."));
    }
    let (context, name, address) = (&session.context, session.caller.name(), session.caller.client_ip);
    let verify = async {
        let user = verify_password(context, name, &password, address, None).await.map_err(|status| {
            let is_wrong = status.code() == Code::Unauthenticated;
            if is_wrong { Status::unauthenticated("the password is wrong") } else { status }
        })?;
        if user.second_factor.is_some() {
            // Checking the code also creates a session. That is harmless, because the session is never sent
            // to a client, and a new password or a new app ends it.
            let code = code.map(|Secret(code)| code).unwrap_or_default();
            Challenge::for_sign_in(context, &user)
                .answer(context, &code, address, SessionKind::Browser)
                .await?;
        }
        ApiResult::Ok(user)
    };
    Ok(verify.await.inspect_err(|status| record_failure(context, name, address, operation, status))?)
}
