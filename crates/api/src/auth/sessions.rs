//! Password sign-in and sessions. The dashboard renders the pages and stores the session secret in a cookie.

use std::net::IpAddr;

use temps_core::audit;
use temps_core::command::{Access, Command, Reply};
use temps_core::model::{ClusterState, Millis, SessionKind, User};
use temps_identity::token::{CodeSecret, SessionSecret, TokenError};
use temps_ledger::{Proposal, wall_clock};
use temps_wire::serve::Slot;
use tokio::time::Instant;
use tonic::{Code, Status};

use super::caller::{Caller, Principal};
use super::second_factor::Challenge;
use super::security_log::Refusal;
use crate::context::ApiContext;
use crate::handlers::access::users::normalise_login;
use crate::refusal::{ledger_status, rejection_status};
use crate::result::ApiResult;

pub use super::sign_in_limiter::SignInLimiter;

/// Password length limits: the minimum in characters, the maximum in bytes.
pub(crate) const MIN_PASSWORD_CHARS: usize = 12;
const MAX_PASSWORD_BYTES: usize = 256;
/// Minimum interval between session renewals. Each renewal writes an entry to the replicated log.
const RENEW_INTERVAL: Millis = temps_core::model::SESSION_IDLE_TIMEOUT / 12;

/// The next step after a correct password or one-time code: either the user is signed in with a new session,
/// or must first enter a code from an authenticator app.
#[derive(Debug)]
pub(crate) enum SignInStep {
    Session(SessionSecret),
    Challenge(Challenge),
}

/// Signs a user in, or asks for their second factor.
///
/// A session ends on sign-out, after [`temps_core::model::MAX_SESSION_LIFETIME`], or after
/// being idle for [`temps_core::model::SESSION_IDLE_TIMEOUT`].
///
/// # Errors
/// - `UNAUTHENTICATED` if the name or the password is wrong. The error does not reveal which.
/// - `PERMISSION_DENIED` if the cluster requires a second factor and the user has none.
/// - `RESOURCE_EXHAUSTED` after too many failures. The error includes the time to wait.
/// - `UNAVAILABLE` without a quorum.
pub(crate) async fn sign_in(
    context: &ApiContext,
    name: &str,
    password: &str,
    client_ip: Option<IpAddr>,
    slot: Option<&Slot>,
) -> Result<SignInStep, Status> {
    let user = verify_password(context, name, password, client_ip, slot).await?;
    after_password(context, &user, client_ip, SessionKind::Browser).await
}

/// Continues the sign-in of a user whose password has been verified.
pub(super) async fn after_password(
    context: &ApiContext,
    user: &User,
    client_ip: Option<IpAddr>,
    kind: SessionKind,
) -> ApiResult<SignInStep> {
    if user.second_factor.is_some() {
        return Ok(SignInStep::Challenge(Challenge::for_sign_in(context, user)));
    }
    // Do not offer to set up a second factor here. Anyone who knew only the password could then register
    // their own authenticator app and take over the account.
    if context.ledger.state().people.requires_second_factor {
        return Err(Status::permission_denied(
            "this cluster requires a second factor, and you have none; use your one-time code again, or ask an admin to reset your password",
        ));
    }
    create_session(context, user, client_ip, kind).await
}

/// Returns the user with this name and password.
///
/// `slot` is the request's share of the concurrency limit for anonymous requests. It is released as soon as
/// the rate limiter has counted the attempt. A request that still held its slot could be cancelled in favour
/// of a newer request, and its attempt would then count as a wrong password.
pub(crate) async fn verify_password(
    context: &ApiContext,
    name: &str,
    password: &str,
    client_ip: Option<IpAddr>,
    slot: Option<&Slot>,
) -> ApiResult<User> {
    let bad_credentials_error = || Status::unauthenticated("the user name or password is wrong");
    let name = normalise_login(name).map_err(|_| bad_credentials_error())?;
    // Read the cluster state first, so that an attempt without a quorum does not count as a failed sign-in.
    let state = context.read_fresh().await?;
    context.sign_in_limiter.begin_attempt(Some(&name), client_ip, Instant::now())?;
    slot.map(Slot::release);
    if password.len() > MAX_PASSWORD_BYTES {
        return Err(bad_credentials_error());
    }
    let user = state.people.find_by_name(&name).filter(|user| !user.disabled);
    let stored_hash = user.and_then(|user| user.password.as_ref());
    let is_valid = context.sign_in_limiter.verify(password, stored_hash).await?;
    let user = user.filter(|_| is_valid).ok_or_else(bad_credentials_error)?;
    context.sign_in_limiter.record_success(Some(&name), client_ip);
    Ok(user.clone())
}

/// Returns whether this cluster issued the session secret. Used to reject other clusters' secrets without a
/// lookup.
pub(crate) fn is_from_this_cluster(context: &ApiContext, secret: &SessionSecret) -> bool {
    context.is_cluster_ca(secret.fingerprint())
}

/// Returns the caller signed in with this secret, or `None` if the session is unknown or has ended. Each
/// operation checks permissions itself.
pub async fn authenticate_session(
    context: &ApiContext,
    secret: &SessionSecret,
    client_ip: Option<IpAddr>,
) -> Option<Caller> {
    if !is_from_this_cluster(context, secret) {
        return None;
    }
    let state = context.read_best_effort().await.state;
    let caller = context.session_caller(&state, secret, client_ip)?;
    let Principal::User(_, id) = caller.principal else { return None };
    if context.pending_sign_outs.contains(id) {
        return None;
    }
    let used_at = state.people.sessions.get(&id)?.used_at;
    if context.ledger.now().saturating_sub(used_at) >= RENEW_INTERVAL {
        let (context, actor) = (context.clone(), caller.actor());
        // Renew the session in the background. If the renewal fails, the next request retries it.
        tokio::spawn(async move {
            let command = Command::Access(Access::RenewSession { session: id });
            let _ = context.ledger.propose(Proposal { key: None, actor, command }).await;
        });
    }
    Some(caller)
}

/// Sets a password using a one-time code, and signs the user in. The cluster's setup code creates an admin
/// called `name`. For a code issued to an existing user, `name` is optional. If the cluster requires a second
/// factor, the user gets a session only after setting one up.
///
/// # Errors
/// - `INVALID_ARGUMENT` if the password, the name or the code's format is invalid.
/// - `PERMISSION_DENIED` if the code is unknown, used or expired.
/// - `RESOURCE_EXHAUSTED` after too many failures.
/// - `UNAVAILABLE` without a quorum.
pub(crate) async fn redeem_code(
    context: &ApiContext,
    code: &str,
    name: Option<&str>,
    password: &str,
    client_ip: Option<IpAddr>,
    slot: Option<&Slot>,
) -> Result<SignInStep, Status> {
    let state = context.read_fresh().await?;
    context.sign_in_limiter.begin_attempt(None, client_ip, Instant::now())?;
    let code = parse_code(context, code)?.hash();
    let name = name.filter(|name| !name.trim().is_empty()).map(normalise_login).transpose()?;
    let owner = code_owner(&state, &code, context.ledger.now().max(state.clock))?;
    slot.map(Slot::release);
    let user_name = owner.map(|user| user.name.clone()).or_else(|| name.clone());
    let user_name = user_name.ok_or_else(|| Status::invalid_argument("choose a name for the admin"))?;
    check_password(&user_name, password)?;
    let password_hash = context.sign_in_limiter.hash(password).await?;
    let reply = propose_access_change(
        context,
        &user_name,
        client_ip,
        Access::Redeem { code, name, password: password_hash },
    )
    .await?;
    let state = context.ledger.state();
    let user = state.people.find_by_name(&user_name).filter(|user| user.password_index == reply.index);
    let user = user.ok_or_else(|| Status::aborted("the password was changed by a concurrent request"))?;
    context.sign_in_limiter.record_success(None, client_ip);
    if state.people.requires_second_factor {
        return Ok(SignInStep::Challenge(Challenge::for_enrolment(context, user)));
    }
    create_session(context, user, client_ip, SessionKind::Browser).await
}

/// Replaces the password of a user whose credentials have just been verified. Ends all of their sessions, because
/// the current one may be stolen too, and returns a new one. `password` must have passed [`check_password`].
pub(crate) async fn change_password(
    context: &ApiContext,
    user: &User,
    password: &str,
    client_ip: Option<IpAddr>,
    kind: SessionKind,
) -> ApiResult<SessionSecret> {
    let password = context.sign_in_limiter.hash(password).await?;
    let secret = SessionSecret::random(context.newest_ca()?);
    let (password_index, hash) = (user.password_index, secret.hash());
    let access = Access::ChangePassword { user: user.id, password_index, password, hash, kind };
    propose_access_change(context, &user.name, client_ip, access).await?;
    Ok(secret)
}

/// Logs and counts a sign-in that failed because of its credentials.
pub(crate) fn record_failure(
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

fn parse_code(context: &ApiContext, code: &str) -> ApiResult<CodeSecret> {
    let code: CodeSecret = code.parse().map_err(|e: TokenError| {
        Status::invalid_argument(e.to_string().replace("the token", "the one-time code"))
    })?;
    if context.is_cluster_ca(code.fingerprint()) {
        Ok(code)
    } else {
        Err(Status::permission_denied("the one-time code is for another cluster"))
    }
}

/// Returns the user that a one-time code belongs to, or `None` for the cluster's setup code, which creates an
/// admin. Fails for an unknown or expired code, so that such a request never causes password hashing or a
/// write to the replicated log.
fn code_owner<'a>(state: &'a ClusterState, hash: &str, now: Millis) -> ApiResult<Option<&'a User>> {
    let owner = state.people.find_by_code(hash);
    let code = owner.map_or(&state.people.setup_code, |user| &user.code);
    let problem = match code.as_ref().filter(|code| code.hash == hash) {
        Some(code) if code.time_left(now, wall_clock()) > 0 => return Ok(owner),
        Some(_) => "has expired",
        None => "is unknown or was used already",
    };
    Err(Status::permission_denied(format!("the code {problem}; ask an admin for another one")))
}

/// Checks a password's length and its similarity to the user name. Following NIST SP 800-63B, there are no
/// composition rules, because such rules do not make passwords harder to guess.
pub(crate) fn check_password(name: &str, password: &str) -> ApiResult<()> {
    if password.chars().count() < MIN_PASSWORD_CHARS || password.len() > MAX_PASSWORD_BYTES {
        return Err(Status::invalid_argument(format!(
            "a password must have at least {MIN_PASSWORD_CHARS} characters and at most {MAX_PASSWORD_BYTES} bytes"
        )));
    }
    if password.to_lowercase().contains(name)
        && password.chars().count() < name.chars().count() + MIN_PASSWORD_CHARS
    {
        return Err(Status::invalid_argument("the password is too similar to the user name"));
    }
    Ok(())
}

async fn create_session(
    context: &ApiContext,
    user: &User,
    client_ip: Option<IpAddr>,
    kind: SessionKind,
) -> ApiResult<SignInStep> {
    let secret = SessionSecret::random(context.newest_ca()?);
    let access =
        Access::SignIn { user: user.id, password_index: user.password_index, hash: secret.hash(), kind };
    propose_access_change(context, &user.name, client_ip, access).await?;
    Ok(SignInStep::Session(secret))
}

pub(super) async fn propose_access_change(
    context: &ApiContext,
    name: &str,
    client_ip: Option<IpAddr>,
    access: Access,
) -> ApiResult<Reply> {
    let actor = audit::format_actor(name, client_ip.map(|client_ip| client_ip.to_string()).as_deref());
    let proposal = Proposal { key: None, actor, command: Command::Access(access) };
    let reply = context.ledger.propose(proposal).await.map_err(|e| ledger_status(&e))?;
    reply.result().map_err(|e| rejection_status(&e))?;
    Ok(reply)
}
