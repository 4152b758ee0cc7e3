//! A standalone Raft node for benchmarks. Peers connect over mutual TLS, as in `temps server`. Clients
//! connect without TLS, which is etcd's default.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use futures_util::stream::Empty;
use temps_core::command::{Command, NewNode};
use temps_core::model::{ClusterState, NodeId};
use temps_identity::{NodeIdentity, generate_csr};
use temps_ledger::{Ledger, Proposal};
use temps_raft::{GrpcTransport, OpenOptions, RaftLedger, SnapshotSettings, StoreKey, Timings};
use temps_wire::codec;
use temps_wire::peers::Peers;
use temps_wire::proto::consensus::peer_server::{Peer, PeerServer};
use temps_wire::proto::{ProposeRequest, ProposeResponse, RaftMessage, ReadIndexRequest, ReadIndexResponse};
use tokio::net::TcpListener;
use tonic::service::Routes;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

use crate::Result;
use crate::store::PROJECT;

/// Delay before the first node retries adding a peer that has not started yet.
const RETRY_DELAY: Duration = Duration::from_millis(100);

/// Runs node `number` until it is killed, storing its data in a subdirectory of `directory`. `client_address`
/// is where it serves clients, and `peers` is a comma-separated list of all peer addresses.
///
/// If `TEMPS_BENCH_STATE` names a file written by `scripts/bench scale --write`, the cluster starts from that
/// state.
pub(crate) async fn run(directory: &Path, number: u64, client_address: &str, peers: &str) -> Result<()> {
    let peers: Vec<&str> = peers.split(',').collect();
    let local_address = usize::try_from(number)?.checked_sub(1).and_then(|index| peers.get(index));
    let local_address = *local_address.ok_or("PEERS has no address for this node")?;
    let is_founder = number == 1 && !identity_dir(directory, number).exists();
    let identities = if is_founder { create_identities(directory, peers.len())? } else { Vec::new() };
    let identity = NodeIdentity::load(&identity_dir(directory, number))?;
    let (data_dir, key) = (directory.join(format!("n{number}")), StoreKey::derive(&identity.key_pem));
    let state_file = std::env::var_os("TEMPS_BENCH_STATE").filter(|_| is_founder);
    if let Some(file) = &state_file {
        let mut state: ClusterState = codec::decode_state(&mut fs::File::open(file)?)?;
        // Nodes authenticate each other by key fingerprint.
        for identity in &identities {
            state.nodes.get_mut(&identity.node).ok_or("the state has too few nodes")?.fingerprint =
                identity.fingerprint()?;
        }
        temps_raft::force_new_cluster(&data_dir, (identity.node, &key), local_address, &state)?;
    }

    let ledger = RaftLedger::open(OpenOptions {
        applier: temps_raft::Applier::default(),
        key,
        node: identity.node,
        address: local_address.to_owned(),
        data_dir,
        timings: Timings::default(),
        snapshots: SnapshotSettings::default(),
        transport: Arc::new(GrpcTransport::new(Peers::new(&identity))),
    })
    .await?;
    let listener = TcpListener::bind(local_address).await?;
    let routes = Routes::from(ledger.routes());
    tokio::spawn(async move {
        temps_wire::serve::serve(listener, &identity, Arc::default(), routes, std::future::pending()).await
    });
    if is_founder {
        if state_file.is_none() {
            bootstrap(&ledger, &identities).await?;
        }
        while write(&ledger, Command::CreateProject { name: PROJECT.to_owned() }).await.is_err() {
            tokio::time::sleep(RETRY_DELAY).await;
        }
        for (peer_id, address) in (2..).zip(&peers[1..]) {
            while ledger.add_member(NodeId(peer_id), address).await.is_err() {
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    let client_connections = TcpIncoming::bind(client_address.parse()?)?.with_nodelay(Some(true));
    let service = PeerServer::new(ClientService { ledger: Arc::new(ledger) });
    tonic::transport::Server::builder()
        .tcp_nodelay(true)
        .add_service(service)
        .serve_with_incoming(client_connections)
        .await?;
    Ok(())
}

fn identity_dir(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("n{number}")).join("identity")
}

/// Creates the identities for `node_count` nodes. The first node's identity is saved last, because its
/// presence signals that all identities exist.
fn create_identities(directory: &Path, node_count: usize) -> Result<Vec<NodeIdentity>> {
    let founder = NodeIdentity::bootstrap("bench", NodeId(1))?;
    let mut identities = vec![founder.clone()];
    for node in 2..=u64::try_from(node_count)? {
        let (csr, key) = generate_csr()?;
        let ca = founder.ca();
        let certificate = ca.sign_node(&csr, NodeId(node))?;
        identities.push(NodeIdentity::from_join_response(certificate, key, ca.cert_pem, ca.key_pem)?);
    }
    for identity in identities.iter().rev() {
        let dir = identity_dir(directory, identity.node.0);
        fs::create_dir_all(&dir)?;
        identity.save(&dir)?;
    }
    Ok(identities)
}

/// Bootstraps the cluster and registers its nodes.
async fn bootstrap(ledger: &RaftLedger, identities: &[NodeIdentity]) -> Result<()> {
    let command = Command::Init { domain: "localhost".to_owned(), token_hash: "0".repeat(64) };
    ledger.bootstrap("bench", command).await?.result()?;
    for identity in identities {
        let token = format!("token-{}", identity.node);
        let is_first = identity.node == NodeId(1);
        if !is_first {
            write(ledger, Command::CreateJoinToken { hash: token.clone(), ttl: 60_000, uses: 1 }).await?;
        }
        let node = NewNode {
            name: format!("n{}", identity.node.0),
            control_addr: String::new(),
            edge_peer: String::new(),
            edge_http: String::new(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            fingerprint: identity.fingerprint()?,
            token_hash: (!is_first).then_some(token),
        };
        write(ledger, Command::AddNode(node)).await?;
    }
    Ok(())
}

async fn write(ledger: &dyn Ledger, command: Command) -> Result<()> {
    ledger.propose(Proposal { key: None, actor: "bench".to_owned(), command }).await?.result()?;
    Ok(())
}

/// The gRPC service that benchmark clients call. It runs on both the leader and the followers.
struct ClientService {
    ledger: Arc<dyn Ledger>,
}

#[tonic::async_trait]
impl Peer for ClientService {
    async fn raft(&self, _: Request<RaftMessage>) -> Result<Response<RaftMessage>, Status> {
        Err(Status::unimplemented("this endpoint only serves clients"))
    }

    type RaftStreamStream = Empty<Result<RaftMessage, Status>>;

    async fn raft_stream(
        &self,
        _: Request<Streaming<RaftMessage>>,
    ) -> Result<Response<Self::RaftStreamStream>, Status> {
        Err(Status::unimplemented("this endpoint only serves clients"))
    }

    async fn propose(&self, request: Request<ProposeRequest>) -> Result<Response<ProposeResponse>, Status> {
        let ProposeRequest { key, by: actor, command } = request.into_inner();
        let command = codec::decode(&command).map_err(|error| Status::invalid_argument(error.to_string()))?;
        // Each client writes to an environment of its own, which its first write creates.
        if let Command::SetVariables { project, environment, .. } = &command
            && self.ledger.state().environment(project, environment).is_none()
        {
            let (project, environment) = (project.clone(), environment.clone());
            let created = write(&*self.ledger, Command::CreateEnvironment { project, environment }).await;
            created.map_err(|error| Status::unavailable(error.to_string()))?;
        }
        let result = self.ledger.propose(Proposal { key, actor, command }).await;
        let reply = result.map_err(|error| Status::unavailable(error.to_string()))?;
        reply.result().map_err(|error| Status::failed_precondition(error.to_string()))?;
        Ok(Response::new(ProposeResponse { receipt: Some(codec::encode(&reply).into()), leader: None }))
    }

    /// Returns the applied index if this node is the leader. Otherwise, the response has no index.
    async fn read_index(&self, _: Request<ReadIndexRequest>) -> Result<Response<ReadIndexResponse>, Status> {
        let leader = self.ledger.leadership().borrow().leader;
        let index = (leader == Some(self.ledger.node())).then(|| self.ledger.state().index);
        Ok(Response::new(ReadIndexResponse { index, leader: leader.map(|leader| leader.0) }))
    }
}
