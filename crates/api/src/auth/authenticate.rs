//! Identifies the caller from a token or a session.

use std::net::IpAddr;

use temps_core::model::{ClusterState, Millis, Role, Session, SessionKind};
use temps_identity::token::{ApiToken, SessionSecret, hashes_equal};
use temps_ledger::wall_clock;
use temps_wire::client::IDEMPOTENCY_KEY_HEADER;
use temps_wire::serve::PeerAddress;
use tonic::metadata::MetadataMap;
use tonic::{Request, Status};

use super::caller::{Caller, Principal};
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// A request's unverified credentials.
pub(crate) struct Credentials {
    token: ApiToken,
    idempotency_key: Option<String>,
    client_ip: Option<IpAddr>,
}

impl Credentials {
    pub(crate) fn from_request<T>(request: &Request<T>) -> ApiResult<Self> {
        let metadata = request.metadata();
        let client_ip = request.extensions().get::<PeerAddress>().and_then(|address| address.0);
        let token = parse_bearer(metadata.get("authorization").map(|value| value.as_bytes()))?;
        Ok(Self { token, idempotency_key: idempotency_key(metadata)?, client_ip })
    }
}

/// Parses the value of an `Authorization` header.
pub(super) fn parse_bearer(value: Option<&[u8]>) -> ApiResult<ApiToken> {
    let value = value
        .ok_or_else(|| Status::unauthenticated("an API token is required; log in with `temps login`"))?;
    let token = str::from_utf8(value).ok().and_then(|value| value.strip_prefix("Bearer "));
    let token = token.ok_or_else(|| {
        Status::unauthenticated("the Authorization header must have the form `Bearer TOKEN`")
    })?;
    token.parse().map_err(|e| Status::unauthenticated(format!("{e}")))
}

pub(super) fn idempotency_key(metadata: &MetadataMap) -> ApiResult<Option<String>> {
    let Some(value) = metadata.get(IDEMPOTENCY_KEY_HEADER) else { return Ok(None) };
    let key = value.to_str().map_err(|_| {
        Status::invalid_argument(format!(
            "{IDEMPOTENCY_KEY_HEADER} must contain only visible ASCII characters"
        ))
    })?;
    limits::check_idempotency_key(key)?;
    Ok(Some(key.to_owned()))
}

impl ApiContext {
    /// Authenticates a request by its token.
    ///
    /// A token is rejected as soon as any node has acknowledged its revocation. Without a quorum, only
    /// read-only requests can be authenticated, and they are checked against this node's local state.
    pub(crate) async fn authenticate(&self, credentials: Credentials, min_role: Role) -> ApiResult<Caller> {
        let hash = credentials.token.hash();
        if let Some(push_caller) = self.push_tokens.caller(&hash).filter(|caller| self.is_still_valid(caller))
        {
            return Ok(Caller { idempotency_key: credentials.idempotency_key, ..push_caller });
        }
        let state = match min_role {
            Role::Viewer => self.read_best_effort().await.state,
            Role::Deployer | Role::Admin => self.read_fresh().await?,
        };
        let caller = match token_caller(&state, &hash, self.ledger.now()) {
            Some(result) => result?,
            // Without a quorum, this node may not have seen the token yet.
            None => token_caller(&*self.read_fresh().await?, &hash, self.ledger.now())
                .ok_or_else(|| self.unknown_token_error(&credentials.token))??,
        };
        Ok(Caller {
            idempotency_key: credentials.idempotency_key,
            client_ip: credentials.client_ip,
            ..caller
        })
    }

    /// Checks a token against this node's state, which may be outdated.
    pub(super) fn check_token_locally(&self, token: &ApiToken) -> ApiResult<()> {
        let hash = token.hash();
        if self.push_tokens.caller(&hash).is_some() {
            return Ok(());
        }
        token_caller(&self.ledger.state(), &hash, self.ledger.now())
            .ok_or_else(|| self.unknown_token_error(token))?
            .map(drop)
    }

    /// Returns the name of a token that this node knows, even if it has expired.
    pub(super) fn token_name(&self, token: &ApiToken) -> Option<String> {
        let (hash, state) = (token.hash(), self.ledger.state());
        state.tokens.values().find(|token| hashes_equal(&token.hash, &hash)).map(|token| token.name.clone())
    }

    fn unknown_token_error(&self, token: &ApiToken) -> Status {
        Status::unauthenticated(if self.is_cluster_ca(token.fingerprint()) {
            "the token is unknown or was revoked"
        } else {
            "the token is for another cluster"
        })
    }

    /// Returns the caller that owns a session. Returns `None` if the session is unknown or expired, or if the
    /// session's user is disabled.
    pub(crate) fn session_caller(
        &self,
        state: &ClusterState,
        secret: &SessionSecret,
        client_ip: Option<IpAddr>,
    ) -> Option<Caller> {
        let session = find_session(state, &secret.hash(), SessionKind::Browser)?;
        Some(Caller { client_ip, ..user_caller(state, session, self.ledger.now())? })
    }

    /// Returns whether the caller's credentials are still valid and the caller's permissions are unchanged.
    pub(crate) fn is_still_valid(&self, caller: &Caller) -> bool {
        let state = self.ledger.state();
        let now = self.ledger.now().max(state.clock);
        match caller.principal {
            Principal::Token(id) => state
                .tokens
                .get(&id)
                .is_some_and(|token| token.is_valid(now, wall_clock()) && token.grant == caller.grant),
            Principal::Repository(id) => state.repositories.contains_key(&id),
            Principal::User(id, session) => {
                state.people.sessions.get(&session).is_some_and(|session| session.is_valid(now, wall_clock()))
                    && !self.pending_sign_outs.contains(session)
                    && state.people.by_id.get(&id).is_some_and(|p| !p.disabled && p.grant == caller.grant)
            }
        }
    }
}

/// Returns the caller for the token or the login with this hash. Compares against every token, so that timing reveals
/// nothing about the hashes.
fn token_caller(state: &ClusterState, hash: &str, now: Millis) -> Option<ApiResult<Caller>> {
    let mut matching_token = None;
    for token in state.tokens.values() {
        if hashes_equal(&token.hash, hash) {
            matching_token = Some(token);
        }
    }
    let Some(token) = matching_token else {
        let caller = user_caller(state, find_session(state, hash, SessionKind::Cli)?, now);
        return Some(caller.ok_or_else(|| Status::unauthenticated("the login has expired")));
    };
    if !token.is_valid(now.max(state.clock), wall_clock()) {
        return Some(Err(Status::unauthenticated("the token has expired; ask an admin for a new one")));
    }
    let (principal, grant) = (Principal::Token(token.id), token.grant.clone());
    Some(Ok(Caller { principal, name: token.name.clone(), grant, client_ip: None, idempotency_key: None }))
}

/// Compares against every session, like [`token_caller`].
fn find_session<'a>(state: &'a ClusterState, hash: &str, kind: SessionKind) -> Option<&'a Session> {
    let matches: Vec<_> =
        state.people.sessions.values().filter(|session| hashes_equal(&session.hash, hash)).collect();
    matches.into_iter().find(|session| session.kind == kind)
}

/// Returns the session's user with their current role, unless the session has expired or the user is disabled.
fn user_caller(state: &ClusterState, session: &Session, now: Millis) -> Option<Caller> {
    let is_valid = session.is_valid(now.max(state.clock), wall_clock());
    let user = state.people.by_id.get(&session.user).filter(|user| is_valid && !user.disabled)?;
    let (principal, grant) = (Principal::User(user.id, session.id), user.grant.clone());
    Some(Caller { principal, name: user.name.clone(), grant, client_ip: None, idempotency_key: None })
}
