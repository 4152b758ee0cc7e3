//! Handlers for cluster status, upgrades, CA rotation and join tokens.

use std::collections::BTreeMap;
use std::sync::Arc;

use temps_core::command::{CaRotation, Command, LOG_FORMAT};
use temps_core::model::{ClusterState, Millis};
use temps_core::version;
use temps_identity::authority;
use temps_identity::seal::Seal;
use temps_identity::token::JoinToken;
use temps_wire::proto::{
    CertificateAuthority, ClusterStatusRequest, ClusterStatusResponse, CreateJoinTokenRequest,
    CreateJoinTokenResponse, RecoveryKey, RotateCaRequest, ShowCaRequest, ShowCaResponse,
    UpgradeClusterRequest, UpgradeClusterResponse,
};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::result::ApiResult;
use crate::views;

const DEFAULT_JOIN_TTL: Millis = 60 * 60 * 1_000;
const MAX_JOIN_TTL: Millis = 30 * 24 * 60 * 60 * 1_000;
/// Maximum number of nodes that can join with one token.
const MAX_JOIN_USES: u32 = 1_000;

pub(crate) async fn cluster_status(
    context: &ApiContext,
    _: Caller,
    _: ClusterStatusRequest,
) -> ApiResult<ClusterStatusResponse> {
    let snapshot = context.read_best_effort().await;
    let state = snapshot.state;
    let leadership = *context.ledger.leadership().borrow();
    let leader = leadership.leader;
    // Hashing the state reads the entire history, so use a blocking thread to avoid delaying heartbeats.
    let state_to_hash = Arc::clone(&state);
    let hash = tokio::task::spawn_blocking(move || state_to_hash.comparable_hash()).await;
    Ok(ClusterStatusResponse {
        node: context.node_name(&state),
        leader: leader.map(|node| node.0),
        term: leadership.term,
        index: state.index,
        nodes: state.nodes.values().map(|n| views::node_to_proto(&state, n, leader)).collect(),
        state_hash: hash.map_err(|e| Status::internal(e.to_string()))?,
        quorum: snapshot.is_fresh,
        recovery_key: state.recovery_key.as_ref().map(|key| RecoveryKey {
            recipient: key.recipient.clone(),
            set_ms: key.set_at,
            by: key.set_by.clone(),
        }),
        version: version::current(&state).into(),
        known_version: version::supported_by_all(&state).into(),
    })
}

pub(crate) async fn upgrade(
    context: &ApiContext,
    caller: Caller,
    _: UpgradeClusterRequest,
) -> ApiResult<UpgradeClusterResponse> {
    if version::current(&*context.read_fresh().await?) == LOG_FORMAT {
        return Ok(UpgradeClusterResponse { no_change: true });
    }
    context.propose(&caller, Command::Upgrade).await?;
    Ok(UpgradeClusterResponse { no_change: false })
}

/// Returns the CA certificates that clients should trust. Works without a quorum.
pub(crate) async fn show_ca(context: &ApiContext, _: Caller, _: ShowCaRequest) -> ApiResult<ShowCaResponse> {
    Ok(ca_response(context, &context.read_best_effort().await.state))
}

pub(crate) async fn rotate_ca(
    context: &ApiContext,
    caller: Caller,
    request: RotateCaRequest,
) -> ApiResult<ShowCaResponse> {
    let step = if request.finish {
        CaRotation::Finish
    } else {
        let seal = Seal::from_identity(&context.identity);
        let domain = context.ledger.state().domain.clone();
        let new_ca = authority::create(&domain, &seal).map_err(|e| Status::internal(e.to_string()))?;
        let (certificate, key) = new_ca;
        CaRotation::Begin { certificate, key }
    };
    context.propose(&caller, Command::RotateCa(step)).await?;
    Ok(ca_response(context, &context.ledger.state()))
}

fn ca_response(context: &ApiContext, state: &ClusterState) -> ShowCaResponse {
    let authorities = &state.authorities;
    let rotated_cas = authorities.next.iter().chain(&authorities.current);
    let cas_by_certificate: BTreeMap<_, _> = rotated_cas.map(|ca| (ca.certificate.as_str(), ca)).collect();
    let views = authority::trusted_certs(&context.identity, authorities).into_iter().map(|certificate| {
        let ca_record = cas_by_certificate.get(certificate);
        CertificateAuthority {
            certificate: certificate.to_owned(),
            made_ms: ca_record.map_or(0, |ca| ca.created_at),
            by: ca_record.map(|ca| ca.created_by.clone()).unwrap_or_default(),
        }
    });
    ShowCaResponse { authorities: views.collect() }
}

pub(crate) async fn create_join_token(
    context: &ApiContext,
    caller: Caller,
    request: CreateJoinTokenRequest,
) -> ApiResult<CreateJoinTokenResponse> {
    let ttl = if request.ttl_ms == 0 { DEFAULT_JOIN_TTL } else { request.ttl_ms };
    if ttl > MAX_JOIN_TTL {
        return Err(Status::invalid_argument("a join token is valid for at most 30 days"));
    }
    if request.uses > MAX_JOIN_USES {
        return Err(Status::invalid_argument(format!(
            "a join token can be used by at most {MAX_JOIN_USES} machines"
        )));
    }
    let token = context.new_secret(&caller, JoinToken::random, JoinToken::derived)?;
    let command = Command::CreateJoinToken { hash: token.hash(), ttl, uses: request.uses.max(1) };
    context.propose(&caller, command).await?;
    Ok(CreateJoinTokenResponse { token: token.reveal() })
}
