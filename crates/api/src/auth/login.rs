//! Lets a person log the CLI in with their own account. The login is a session that is sent like a token.

use std::net::IpAddr;
use std::sync::Arc;

use temps_core::model::SessionKind;
use temps_identity::token::{ApiToken, SessionSecret};
use temps_wire::proto::login_server::Login;
use temps_wire::proto::{LogInRequest, LogInResponse, LogOutRequest, LogOutResponse};
use temps_wire::serve::{PeerAddress, Slot};
use tonic::{Request, Response};

use super::caller::{Caller, Principal};
use super::sessions::{self, SignInStep};
use super::sign_out::sign_out;
use crate::context::ApiContext;
use crate::result::ApiResult;

#[tonic::async_trait]
impl Login for ApiContext {
    async fn log_in(&self, request: Request<LogInRequest>) -> ApiResult<Response<LogInResponse>> {
        let (_, extensions, request) = request.into_parts();
        let address = extensions.get::<PeerAddress>().and_then(|address| address.0);
        let slot = extensions.get::<Arc<Slot>>().map(Arc::as_ref);
        let secret = log_in(self, &request, address, slot).await;
        let secret = secret.inspect_err(|status| {
            sessions::record_failure(self, &request.name, address, "logging in", status)
        })?;
        Ok(Response::new(LogInResponse { token: secret.map(|secret| ApiToken::from(secret).reveal()) }))
    }
}

/// Returns `None` if the person has a second factor, and the request has no code.
async fn log_in(
    context: &ApiContext,
    request: &LogInRequest,
    address: Option<IpAddr>,
    slot: Option<&Slot>,
) -> ApiResult<Option<SessionSecret>> {
    let user = sessions::verify_password(context, &request.name, &request.password, address, slot).await?;
    // Check the new password first, because a code from the app works only once.
    request
        .new_password
        .as_ref()
        .map_or(Ok(()), |password| sessions::check_password(&user.name, password))?;
    let secret = match sessions::after_password(context, &user, address, SessionKind::Cli).await? {
        SignInStep::Session(secret) => secret,
        SignInStep::Challenge(_) if request.code.is_empty() => return Ok(None),
        SignInStep::Challenge(challenge) => {
            challenge.answer(context, &request.code, address, SessionKind::Cli).await?
        }
    };
    match &request.new_password {
        Some(password) => {
            sessions::change_password(context, &user, password, address, SessionKind::Cli).await.map(Some)
        }
        None => Ok(Some(secret)),
    }
}

pub(crate) async fn log_out(
    context: &ApiContext,
    caller: Caller,
    _: LogOutRequest,
) -> ApiResult<LogOutResponse> {
    Ok(LogOutResponse {
        ended: matches!(caller.principal, Principal::User(..)) && sign_out(context, &caller).await,
    })
}
