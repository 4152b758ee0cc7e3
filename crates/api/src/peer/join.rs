//! Handles join requests: checks the join token against the cluster state, issues a certificate from the
//! cluster CA, and adds the node as a Raft member.
//!
//! A join is identified by the machine's key. Retrying a join, on any node, issues a new certificate for the
//! same node ID.

use std::sync::Arc;

use temps_core::command::{Command, NewNode, Resource};
use temps_core::model::NodeId;
use temps_identity::token::{JoinToken, hashes_equal};
use temps_identity::{IdentityError, csr_fingerprint};
use temps_ledger::{Proposal, wall_clock};
use temps_wire::proto::join_server::Join;
use temps_wire::proto::{JoinRequest, JoinResponse};
use temps_wire::serve::{ConnectionBudget, PeerAddress, Slot};
use tonic::{Code, Request, Response, Status};
use tracing::{info, warn};

use super::ports;
use crate::auth::security_log::Refusal;
use crate::context::ApiContext;
use crate::limits;
use crate::refusal::{ledger_status, rejection_status};
use crate::result::ApiResult;

#[tonic::async_trait]
impl Join for ApiContext {
    async fn join(&self, request: Request<JoinRequest>) -> Result<Response<JoinResponse>, Status> {
        let (_, extensions, request) = request.into_parts();
        let token_hash = self.check_join_token(&request).await.inspect_err(|status| {
            if status.code() == Code::PermissionDenied {
                let address = extensions.get::<PeerAddress>().and_then(|address| address.0);
                self.refusals.record(Refusal::Unauthenticated, None, address, "joining", status.message());
            }
        })?;
        check_field_lengths(&request)?;
        let fingerprint =
            csr_fingerprint(&request.csr).map_err(|e| Status::invalid_argument(e.to_string()))?;
        // Exempt this request from the limits for anonymous requests, now that its join token is verified.
        // The rest of the join may outlast the timeout for such requests, and must not be cancelled to admit
        // another client's request.
        if let Some(slot) = extensions.get::<Arc<Slot>>() {
            slot.release();
        }
        if let Some(budget) = extensions.get::<Arc<ConnectionBudget>>() {
            budget.admit_client();
        }
        let node = self.register_node(&request, fingerprint, &token_hash).await?;
        let certificate = self.identity.ca().sign_node(&request.csr, node).map_err(|e| signing_error(&e))?;
        let port_problems = ports::check_joining_node(self, &request).await;
        for problem in &port_problems {
            warn!(%node, "{problem}");
        }
        self.membership.add_member(node, request.control).await.map_err(|reason| {
            let reasons: Vec<_> = port_problems.iter().cloned().chain([reason]).collect();
            Status::unavailable(format!(
                "the node could not be added to the cluster yet: {}",
                reasons.join("; ")
            ))
        })?;
        info!(%node, name = request.name, "a node joined");
        Ok(Response::new(JoinResponse {
            node: node.0,
            certificate,
            ca: self.identity.ca_pem.clone(),
            ca_key: self.identity.ca_key_pem.clone(),
            problems: port_problems,
        }))
    }
}

impl ApiContext {
    /// Verifies the join token and returns its hash, so that an invalid request writes nothing to the
    /// replicated log. A machine that is already registered may repeat its join with a used or expired token.
    async fn check_join_token(&self, request: &JoinRequest) -> ApiResult<String> {
        let token: JoinToken =
            request.token.parse().map_err(|e| Status::permission_denied(format!("{e}")))?;
        if !self.is_cluster_ca(token.fingerprint()) {
            return Err(Status::permission_denied("the join token is for another cluster"));
        }
        let (hash, state) = (token.hash(), self.read_fresh().await?);
        let token = state.join_tokens.values().find(|token| hashes_equal(&token.hash, &hash));
        let token =
            token.ok_or_else(|| Status::permission_denied("the join token is unknown or was rotated"))?;
        let is_registered = csr_fingerprint(&request.csr)
            .is_ok_and(|fingerprint| state.nodes.values().any(|node| node.fingerprint == fingerprint));
        if !is_registered {
            let now = self.ledger.now().max(state.clock);
            token.check_usable(now, wall_clock()).map_err(Status::permission_denied)?;
        }
        Ok(hash)
    }

    async fn register_node(
        &self,
        request: &JoinRequest,
        fingerprint: String,
        token_hash: &str,
    ) -> ApiResult<NodeId> {
        let new_node = NewNode {
            name: request.name.clone(),
            control_addr: request.control.clone(),
            edge_peer: request.edge_peer.clone(),
            edge_http: request.edge_http.clone(),
            version: request.version.clone(),
            fingerprint,
            token_hash: Some(token_hash.to_owned()),
        };
        // No idempotency key is needed, because the key fingerprint deduplicates the command. This also works
        // if a refused join is retried under another node name.
        let proposal =
            Proposal { key: None, actor: "join token".to_owned(), command: Command::AddNode(new_node) };
        let reply = self.ledger.propose(proposal).await.map_err(|e| ledger_status(&e))?;
        match reply.result() {
            Ok(Resource::Node(node)) => Ok(node),
            Ok(_) => Err(Status::internal("adding the node returned an unexpected resource type")),
            Err(rejection) => Err(rejection_status(&rejection)),
        }
    }
}

fn check_field_lengths(request: &JoinRequest) -> ApiResult<()> {
    limits::check_text_length("the node name", &request.name)?;
    limits::check_text_length("the control address", &request.control)?;
    limits::check_text_length("the edge peer address", &request.edge_peer)?;
    limits::check_text_length("the edge's public address", &request.edge_http)?;
    limits::check_text_length("the version", &request.version)?;
    if request.control.is_empty() || request.edge_peer.is_empty() {
        return Err(Status::invalid_argument(
            "a join request needs a control address and an edge peer address",
        ));
    }
    Ok(())
}

fn signing_error(error: &IdentityError) -> Status {
    match error {
        IdentityError::Damaged { subject: "the certificate request", .. } => {
            Status::invalid_argument(error.to_string())
        }
        _ => Status::internal(error.to_string()),
    }
}
