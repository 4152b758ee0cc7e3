//! Checks the credentials of every request on the API port before its body is read.
//!
//! A request body is accepted only with a node certificate, a token or a session. The exceptions are
//! webhooks, sign-ins and joins, which [`super::anonymous`] limits. Handlers must still authenticate and
//! authorize, because this check may use stale state and ignores roles.

use std::sync::Arc;

use axum::body::Body;
use axum::extract::{Request, State};
use axum::middleware::{Next, from_fn_with_state};
use axum::response::{IntoResponse, Response};
use http::header::{AUTHORIZATION, COOKIE};
use http::request::Parts;
use http::{HeaderMap, Method, StatusCode};
use temps_identity::token::ApiToken;
use temps_wire::serve::{ConnectionBudget, Endpoint, PeerAddress, PeerIdentity, Slots};
use tonic::service::Routes;
use tonic::{Code, Status};

use super::anonymous::{AnonymousLimits, Excess, request_slots};
use super::authenticate::parse_bearer;
use super::security_log::Refusal;
use crate::context::ApiContext;
use crate::dashboard::session::session_secret;
use crate::http::problem::{HttpError, http_status};
use crate::http::{git, hooks};
use crate::result::ApiResult;

/// Maximum body size for sign-ins and joins. This is ample: a sign-in form has a few hundred bytes plus its
/// return URL, and a join request has about 1 KB.
const MAX_SMALL_BODY_BYTES: usize = 32 << 10;
/// Limits the URL length for anonymous clients. This also bounds the response size, because pages and
/// redirects repeat the URL.
const MAX_ANONYMOUS_URL_BYTES: usize = 8 << 10;

/// Wraps all of a node's routes in the credential check. Pass the result to [`temps_wire::serve::serve`].
#[must_use]
pub fn guard(routes: Routes, context: &ApiContext) -> Endpoint {
    let gate = Arc::new(Gate {
        context: context.clone(),
        webhooks: AnonymousLimits::new(hooks::MAX_BODY_BYTES),
        sign_ins: AnonymousLimits::new(MAX_SMALL_BODY_BYTES),
        joins: AnonymousLimits::new(MAX_SMALL_BODY_BYTES),
        lookups: request_slots(),
    });
    let router = routes.into_axum_router().layer(from_fn_with_state(Arc::clone(&gate), check_request));
    let has_credentials = move |headers: &HeaderMap| {
        let token = bearer_token(headers).or_else(|_| git_token(headers));
        token.is_ok_and(|token| gate.context.check_token_locally(&token).is_ok()) || gate.has_session(headers)
    };
    Endpoint { routes: router.into(), has_credentials: Arc::new(has_credentials) }
}

struct Gate {
    context: ApiContext,
    webhooks: AnonymousLimits,
    sign_ins: AnonymousLimits,
    joins: AnonymousLimits,
    /// Limits how many requests with unknown credentials may wait for this node to catch up with the leader.
    /// They wait because the credentials may have just been created on another node.
    lookups: Slots,
}

/// The credentials that a route requires. A client with a node certificate is exempt from all of these.
enum Requirement<'a> {
    Nothing,
    InBody(&'a AnonymousLimits),
    Session,
    Token(fn(&HeaderMap) -> ApiResult<ApiToken>),
    Certificate,
}

async fn check_request(State(gate): State<Arc<Gate>>, request: Request, next: Next) -> Response {
    if matches!(request.extensions().get(), Some(PeerIdentity(Some(_)))) {
        return next.run(request).await;
    }
    let (mut head, body) = request.into_parts();
    let url_bytes = head.uri.path_and_query().map_or(0, |url| url.as_str().len());
    let requirement = gate.requirement(&head);
    if matches!(requirement, Requirement::Session)
        && let Err(status) = gate.look_up_session(&head).await
    {
        return gate.refuse(&head, None, status);
    }
    match requirement {
        Requirement::Session if gate.has_session(&head.headers) => {}
        Requirement::InBody(_) | Requirement::Session | Requirement::Nothing
            if url_bytes > MAX_ANONYMOUS_URL_BYTES =>
        {
            let message = format!("the URL exceeds {MAX_ANONYMOUS_URL_BYTES} bytes; sign in first");
            return gate.refuse_excess(&head, (StatusCode::URI_TOO_LONG, message));
        }
        Requirement::InBody(limits) => {
            let result = limits.run(address(&head), Request::from_parts(head.clone(), body), next).await;
            return result.unwrap_or_else(|excess| gate.refuse_excess(&head, excess));
        }
        Requirement::Certificate => {
            return gate.refuse(&head, None, Status::unauthenticated("a node certificate is required"));
        }
        Requirement::Token(parse) => {
            let token = match parse(&head.headers) {
                Ok(token) => token,
                Err(status) => return gate.refuse(&head, None, status),
            };
            if let Err(status) = gate.check_token(&head, &token).await {
                return gate.refuse(&head, Some(&token), status);
            }
        }
        // Pass the request on as anonymous, without its body. The route may then redirect to the sign-in page,
        // for example.
        Requirement::Session | Requirement::Nothing => {
            drop(body);
            head.headers.remove(AUTHORIZATION);
            head.headers.remove(COOKIE);
            return next.run(Request::from_parts(head, Body::empty())).await;
        }
    }
    if let Some(budget) = head.extensions.get::<Arc<ConnectionBudget>>() {
        budget.admit_client();
    }
    next.run(Request::from_parts(head, body)).await
}

impl Gate {
    fn requirement(&self, head: &Parts) -> Requirement<'_> {
        let path = head.uri.path();
        match path.split('/').nth(1).unwrap_or_default() {
            "hooks" => Requirement::InBody(&self.webhooks),
            "temps.v1.Join" => Requirement::InBody(&self.joins),
            "temps.v1.Login" => Requirement::InBody(&self.sign_ins),
            "sign-in" | "code" | "second-factor" if head.method == Method::POST => {
                Requirement::InBody(&self.sign_ins)
            }
            "sign-in" | "code" | "second-factor" | "health" | "static" => Requirement::Nothing,
            "api" if !path.starts_with("/api/v1/") => Requirement::Nothing,
            "api" | "metrics" | "temps.v1.Temps" => Requirement::Token(bearer_token),
            // Let Git's first request, which has no password, reach the handler. Cloning is not supported,
            // and the handler can then say so before Git asks the user for a password.
            "git" if !head.headers.contains_key(AUTHORIZATION) => Requirement::Nothing,
            "git" => Requirement::Token(git_token),
            "temps.v1.Peer" => Requirement::Certificate,
            _ => Requirement::Session,
        }
    }

    async fn check_token(&self, head: &Parts, token: &ApiToken) -> ApiResult<()> {
        let result = self.context.check_token_locally(token);
        if result.is_ok() || self.context.token_name(token).is_some() {
            return result;
        }
        self.look_up(head, self.context.read_fresh()).await??;
        self.context.check_token_locally(token)
    }

    /// Waits for this node to catch up with the leader if the request has an unknown session. The session may
    /// have just been created on another node.
    async fn look_up_session(&self, head: &Parts) -> ApiResult<()> {
        if session_secret(&head.headers).is_none() || self.has_session(&head.headers) {
            Ok(())
        } else if head.method.is_safe() {
            self.look_up(head, self.context.read_best_effort()).await.map(drop)
        } else {
            // Require fresh state for a form submission. With stale state, a valid session could be
            // redirected to the sign-in page, and the form's data would be lost.
            self.look_up(head, self.context.read_fresh()).await?.map(drop)
        }
    }

    fn has_session(&self, headers: &HeaderMap) -> bool {
        let find = |secret| self.context.session_caller(&self.context.ledger.state(), &secret, None);
        session_secret(headers).and_then(find).is_some()
    }

    async fn look_up<T>(&self, head: &Parts, read: impl Future<Output = T>) -> ApiResult<T> {
        if let Some(slot) = self.lookups.take(address(head)) {
            tokio::select! {
                state = read => return Ok(state),
                () = slot.displaced() => {}
            }
        }
        let message = "too many requests with unknown credentials are in progress; try again in a moment";
        self.record(Refusal::Limit, head, None, message);
        Err(Status::unavailable(message))
    }

    fn refuse(&self, head: &Parts, token: Option<&ApiToken>, status: Status) -> Response {
        if status.code() == Code::Unauthenticated {
            let name = token.and_then(|token| self.context.token_name(token));
            self.record(Refusal::Unauthenticated, head, name.as_deref(), status.message());
        }
        match head.uri.path() {
            _ if is_grpc(head) => status.into_http(),
            path if path.starts_with("/api/") => HttpError(status).into_response(),
            path if path.starts_with("/git/") => git::error_response(status, git::accepts_json(head)),
            _ => (http_status(status.code()).0, format!("{}\n", status.message())).into_response(),
        }
    }

    fn refuse_excess(&self, head: &Parts, (status, message): Excess) -> Response {
        self.record(Refusal::Limit, head, None, &message);
        match status {
            _ if !is_grpc(head) => (status, message + "\n").into_response(),
            StatusCode::PAYLOAD_TOO_LARGE => Status::invalid_argument(message).into_http(),
            _ => Status::unavailable(message).into_http(),
        }
    }

    fn record(&self, kind: Refusal, head: &Parts, name: Option<&str>, reason: &str) {
        let operation = format!("{} {}", head.method, head.uri.path());
        self.context.refusals.record(kind, name, address(head).0, &operation, reason);
    }
}

fn bearer_token(headers: &HeaderMap) -> ApiResult<ApiToken> {
    parse_bearer(headers.get(AUTHORIZATION).map(http::HeaderValue::as_bytes))
}

fn git_token(headers: &HeaderMap) -> ApiResult<ApiToken> {
    parse_bearer(Some(git::password_as_bearer(headers)?.as_bytes()))
}

fn is_grpc(head: &Parts) -> bool {
    head.uri.path().starts_with("/temps.v1.")
}

fn address(head: &Parts) -> PeerAddress {
    head.extensions.get().copied().unwrap_or_default()
}
