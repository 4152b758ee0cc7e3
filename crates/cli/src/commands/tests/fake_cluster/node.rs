//! Starts the nodes of a fake cluster. Each node authenticates requests and records mutating calls.

use std::sync::Arc;

use axum::Router;
use parking_lot::Mutex;
use temps_core::model::NodeId;
use temps_identity::NodeIdentity;
use temps_identity::token::ApiToken;
use temps_wire::proto::{Accepted, NodeChanged};
use temps_wire::serve::serve;
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::{Request, Response, Status};

use super::authority::TlsState;
use super::dispatch::dispatch;
use super::{FakeCluster, Reply};

/// A running fake cluster: its shared state, its endpoints and a valid API token.
pub(in crate::commands::tests) struct ClusterHandle {
    pub(in crate::commands::tests) state: Arc<Mutex<FakeCluster>>,
    pub(in crate::commands::tests) endpoints: Vec<String>,
    pub(in crate::commands::tests) token: String,
}

pub(in crate::commands::tests) async fn start(node_count: usize) -> ClusterHandle {
    let identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
    let token = ApiToken::random(identity.ca_fingerprint().unwrap()).reveal();
    let tls = TlsState::new(&identity);
    let certificates = Arc::clone(&tls.certificates);
    let state = Arc::new(Mutex::new(FakeCluster { token: token.clone(), tls, ..FakeCluster::default() }));
    let mut endpoints = Vec::new();
    for _ in 0..node_count {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        endpoints.push(listener.local_addr().unwrap().to_string());
        let node = FakeNode(Arc::clone(&state));
        let routes = Routes::from(Router::new().fallback(move |request| dispatch(node.clone(), request)));
        let (identity, certificates) = (identity.clone(), Arc::clone(&certificates));
        let shutdown = std::future::pending();
        tokio::spawn(async move { serve(listener, &identity, certificates, routes, shutdown).await });
    }
    ClusterHandle { state, endpoints, token }
}

#[derive(Clone)]
pub(super) struct FakeNode(pub(super) Arc<Mutex<FakeCluster>>);

impl FakeNode {
    /// Checks the request's bearer token and locks the cluster state.
    pub(super) fn authorize<T>(
        &self,
        request: &Request<T>,
    ) -> Result<parking_lot::MutexGuard<'_, FakeCluster>, Status> {
        let cluster = self.0.lock();
        let header = request.metadata().get("authorization").and_then(|value| value.to_str().ok());
        // Compare only the secret, because the CA fingerprint in a token changes when the CA is rotated.
        let secret_hash = |token: &str| token.parse::<ApiToken>().unwrap().hash();
        if header.and_then(|header| header.strip_prefix("Bearer ")).map(secret_hash)
            == Some(secret_hash(&cluster.token))
        {
            Ok(cluster)
        } else {
            Err(Status::unauthenticated("the token is unknown"))
        }
    }

    /// Like [`Self::authorize`], but also records the call and returns the next queued error, if any.
    pub(super) fn record_call<T>(
        &self,
        method: &'static str,
        request: &Request<T>,
    ) -> Result<parking_lot::MutexGuard<'_, FakeCluster>, Status> {
        let mut cluster = self.authorize(request)?;
        let key = request.metadata().get("temps-key").and_then(|key| key.to_str().ok()).unwrap_or_default();
        cluster.mutating_calls.push((method, key.to_owned()));
        if cluster.queued_errors.is_empty() { Ok(cluster) } else { Err(cluster.queued_errors.remove(0)) }
    }

    pub(super) fn handle_node_change<T>(
        &self,
        method: &'static str,
        request: &Request<T>,
    ) -> Reply<NodeChanged> {
        let no_change = self.record_call(method, request)?.no_change;
        Ok(Response::new(NodeChanged { no_change }))
    }

    pub(super) fn accepted_response(cluster: &FakeCluster) -> Result<Response<Accepted>, Status> {
        let deployment = cluster.deployment_detail.deployment.as_ref().map_or(0, |d| d.number);
        Ok(Response::new(Accepted {
            deployment,
            no_change: cluster.no_change,
            covered: cluster.setting_overrides.clone(),
            comparison: None,
        }))
    }
}
