//! An in-process test cluster: several nodes on loopback with real TLS, sharing one in-memory log.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures_util::stream;
use sha2::{Digest, Sha256};
use temps_core::command::{Action, Command, NewNode, NewToken, Observation, Resource};
use temps_core::model::{
    Artifact, ClusterState, Grant, NodeFacts, NodeId, ProcessSpec, Role, RuntimeKind, Source, Spec,
};
use temps_core::routing::table::EdgeReport;
use temps_identity::error::TlsError;
use temps_identity::token::{ApiToken, JoinToken};
use temps_identity::{NodeIdentity, generate_csr};
use temps_ledger::{Ledger, MemoryLedger, Proposal};
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::codec;
use temps_wire::peers::Peers;
use temps_wire::proto::{BundleChunk, DeployRequest, PutBundleResponse};
use temps_wire::serve::serve;
use tokio::net::TcpListener;
use tokio::sync::{oneshot, watch};
use tokio::task::JoinHandle;

use super::memory::{
    EchoRunner, FakeArtifacts, FakeBuildLogs, FakeEngine, FakeHistory, FakeLogs, FakeMembership, NodeLedger,
};
use crate::{ApiContext, routes};

pub(super) struct Cluster {
    pub(super) log: Arc<MemoryLedger>,
    pub(super) admin_token: ApiToken,
    pub(super) nodes: Vec<TestNode>,
}

pub(super) struct TestNode {
    pub(super) identity: NodeIdentity,
    pub(super) address: String,
    pub(super) ledger: Arc<NodeLedger>,
    pub(super) artifacts: Arc<FakeArtifacts>,
    pub(super) logs: Arc<FakeLogs>,
    pub(super) membership: Arc<FakeMembership>,
    pub(super) build_logs: Arc<FakeBuildLogs>,
    pub(super) engine: Arc<FakeEngine>,
    pub(super) context: ApiContext,
    pub(super) history: Arc<FakeHistory>,
    /// Publishes fake edge reports to the node.
    pub(super) edge_report: watch::Sender<EdgeReport>,
    pub(super) has_reported: watch::Sender<bool>,
    stop_tx: Option<oneshot::Sender<()>>,
    server_task: JoinHandle<Result<(), TlsError>>,
}

impl Cluster {
    pub(super) async fn start(size: u64) -> Self {
        Self::start_from(size, ClusterState::default()).await
    }

    pub(super) async fn start_from(size: u64, state: ClusterState) -> Self {
        let first_identity = NodeIdentity::bootstrap("test", NodeId(1)).unwrap();
        let fingerprint = first_identity.ca_fingerprint().unwrap();
        let admin_token = ApiToken::random(fingerprint);
        let join_token = JoinToken::random(fingerprint);
        let mut cluster =
            Self { log: Arc::new(MemoryLedger::new(NodeId(1), state)), admin_token, nodes: Vec::new() };
        let token_hash = cluster.admin_token.hash();
        cluster.write(Command::Init { domain: "localhost".to_owned(), token_hash }).await;
        for number in 1..=size {
            let identity = match number {
                1 => first_identity.clone(),
                _ => issue_identity(&first_identity, NodeId(number)),
            };
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap().to_string();
            let new_node = NewNode {
                name: format!("node-{number}"),
                control_addr: address.clone(),
                edge_peer: "127.0.0.1:1".to_owned(),
                edge_http: "127.0.0.1:2".to_owned(),
                version: "1".to_owned(),
                fingerprint: identity.fingerprint().unwrap(),
                token_hash: (number > 1).then(|| join_token.hash()),
            };
            cluster.write(Command::AddNode(new_node)).await;
            if number == 1 {
                cluster
                    .write(Command::CreateJoinToken { hash: join_token.hash(), ttl: 60_000, uses: 9 })
                    .await;
            }
            cluster.nodes.push(TestNode::start(identity, listener, Arc::clone(&cluster.log)));
        }
        cluster
    }

    /// Starts a copy of the first node that has `state` in a log of its own.
    pub(super) async fn serve_state(&self, state: ClusterState) -> Self {
        let log = Arc::new(MemoryLedger::new(NodeId(1), state));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let node = TestNode::start(self.nodes[0].identity.clone(), listener, Arc::clone(&log));
        Self { log, admin_token: self.admin_token.clone(), nodes: vec![node] }
    }

    /// Writes directly to the replicated log, bypassing the API.
    pub(super) async fn write(&self, command: Command) -> Resource {
        let proposal = Proposal { key: None, actor: "test".to_owned(), command };
        self.log.propose(proposal).await.unwrap().result().unwrap()
    }

    /// Creates a project, unless it exists.
    pub(super) async fn create_project(&self, name: &str) {
        if self.log.state().project(name).is_none() {
            self.write(Command::CreateProject { name: name.to_owned() }).await;
        }
    }

    /// Registers a token with the given permissions, and creates their projects.
    pub(super) async fn register_token(&self, name: &str, token: &ApiToken, grant: impl Into<Grant>) {
        let (name, hash, grant) = (name.to_owned(), token.hash(), grant.into());
        if let Grant::Projects(projects) = &grant {
            for project in projects.keys() {
                self.create_project(project).await;
            }
        }
        self.write(Command::CreateToken(NewToken { name, hash, grant, ttl: None })).await;
    }

    /// Applies `actions` as if the planner had proposed them.
    pub(super) async fn apply_plan(&self, actions: Vec<Action>) {
        let revision = self.log.state().revision;
        self.write(Command::Plan { revision, actions }).await;
    }

    /// Applies a report from `node`, with a sequence number higher than all earlier ones.
    pub(super) async fn report(&self, node: u64, observation: Observation) {
        let seq = self.log.state().index;
        let observations = vec![observation];
        self.write(Command::Report { node: NodeId(node), boot: 1, seq, observations }).await;
    }

    /// Makes every node report that it has a container runtime.
    pub(super) async fn with_containers(self) -> Self {
        for node in 1..=self.nodes.len() as u64 {
            let runtime = Some(RuntimeKind::Docker);
            self.report(node, Observation::Facts(NodeFacts { runtime, ..NodeFacts::default() })).await;
        }
        self
    }

    pub(super) fn client(&self) -> Client {
        self.client_with_token(&self.admin_token)
    }

    pub(super) fn client_with_token(&self, token: &ApiToken) -> Client {
        let endpoints = self.nodes.iter().map(|node| node.address.clone()).collect();
        Client::new(endpoints, token).with_retry_timeout(Duration::from_secs(2))
    }

    /// Returns a client that connects only to the node at index `node`.
    pub(super) fn client_for_node(&self, node: usize) -> Client {
        let endpoints = vec![self.nodes[node].address.clone()];
        Client::new(endpoints, &self.admin_token).with_retry_timeout(Duration::ZERO)
    }
}

/// Returns a grant of `role` that is limited to `project`.
pub(super) fn project_grant(project: &str, role: Role) -> Grant {
    Grant::Projects([(project.to_owned(), role)].into())
}

impl TestNode {
    fn start(identity: NodeIdentity, listener: TcpListener, log: Arc<MemoryLedger>) -> Self {
        let address = listener.local_addr().unwrap().to_string();
        let ledger = Arc::new(NodeLedger::new(identity.node, log));
        let (artifacts, logs, membership) =
            (Arc::<FakeArtifacts>::default(), Arc::<FakeLogs>::default(), Arc::<FakeMembership>::default());
        let (build_logs, engine) = (Arc::<FakeBuildLogs>::default(), Arc::<FakeEngine>::default());
        let (history, edge_report) = (Arc::<FakeHistory>::default(), watch::Sender::default());
        let has_reported = watch::Sender::new(true);
        let context = ApiContext {
            database_image: |_| b"image".to_vec(),
            ledger: Arc::clone(&ledger) as Arc<dyn Ledger>,
            identity: Arc::new(identity.clone()),
            peers: Peers::new(&identity),
            membership: membership.clone(),
            artifacts: artifacts.clone(),
            logs: logs.clone(),
            commands: Arc::new(EchoRunner(identity.node)),
            repositories: Arc::new(EchoRunner(identity.node)),
            push_tokens: Arc::default(),
            build_logs: build_logs.clone(),
            images: engine.clone(),
            volumes: engine.clone(),
            engine_check: None,
            trusted_proxies: Arc::default(),
            uploads: Arc::default(),
            followers: Arc::default(),
            sign_in_limiter: Arc::default(),
            pending_sign_outs: Arc::default(),
            refusals: Arc::default(),
            history: history.clone(),
            edge: edge_report.subscribe(),
            has_reported: has_reported.subscribe(),
            has_quorum: None,
        };
        let (stop, stop_rx) = oneshot::channel::<()>();
        let (server_identity, server_context) = (identity.clone(), context.clone());
        let server_task = tokio::spawn(async move {
            let shutdown = async {
                let _ = stop_rx.await;
            };
            let endpoint = crate::guard(routes(server_context.clone()), &server_context);
            serve(listener, &server_identity, Arc::default(), endpoint, shutdown).await
        });
        Self {
            identity,
            address,
            ledger,
            artifacts,
            logs,
            membership,
            build_logs,
            engine,
            context,
            history,
            edge_report,
            has_reported,
            stop_tx: Some(stop),
            server_task,
        }
    }

    /// Stops the server and waits for it to finish.
    pub(super) async fn stop(&mut self) {
        self.stop_tx.take().unwrap().send(()).unwrap();
        (&mut self.server_task).await.unwrap().unwrap();
    }
}

pub(super) fn issue_identity(issuer: &NodeIdentity, node: NodeId) -> NodeIdentity {
    let (csr, key) = generate_csr().unwrap();
    let cert = issuer.ca().sign_node(&csr, node).unwrap();
    NodeIdentity::from_join_response(cert, key, issuer.ca_pem.clone(), issuer.ca_key_pem.clone()).unwrap()
}

pub(super) fn digest(content: &str) -> String {
    hex::encode(Sha256::digest(content))
}

pub(super) async fn put_bundle(
    client: &Client,
    digest: &str,
    content: &'static str,
) -> Result<PutBundleResponse, ClientError> {
    let header = BundleChunk { digest: digest.to_owned(), bytes: content.len() as u64, data: Bytes::new() };
    let chunks: Vec<_> = std::iter::once(header)
        .chain(
            content
                .as_bytes()
                .chunks(2)
                .map(|data| BundleChunk { data: Bytes::from_static(data), ..BundleChunk::default() }),
        )
        .collect();
    client
        .call(|mut api| {
            let chunks = chunks.clone();
            async move { api.put_bundle(stream::iter(chunks)).await }
        })
        .await
}

pub(super) fn artifact(content: &str) -> Artifact {
    Artifact { digest: digest(content), bytes: content.len() as u64, ..Artifact::default() }
}

pub(super) fn deploy_request(content: &str) -> DeployRequest {
    deploy_request_for(&Source::Bundle { bundle: artifact(content) })
}

pub(super) fn deploy_request_for(source: &Source) -> DeployRequest {
    let process =
        ProcessSpec { command: "./web".to_owned(), http: true, instances: 2, ..ProcessSpec::default() };
    let spec = Spec { processes: [("web".to_owned(), process)].into(), ..Spec::default() };
    DeployRequest {
        project: "shop".to_owned(),
        environment: "production".to_owned(),
        source: codec::encode(source).into(),
        spec: codec::encode(&spec).into(),
        ..DeployRequest::default()
    }
}

/// Uploads and deploys a bundle that contains `content`. Returns the deployment number.
pub(super) async fn deploy(client: &Client, content: &'static str) -> u64 {
    put_bundle(client, &digest(content), content).await.unwrap();
    send_deploy(client, deploy_request(content)).await.unwrap()
}

/// Uploads a build context and deploys it. Returns the deployment number.
pub(super) async fn deploy_build(client: &Client, content: &'static str) -> u64 {
    put_bundle(client, &digest(content), content).await.unwrap();
    let (context, dockerfile) = (artifact(content), "Dockerfile".to_owned());
    send_deploy(
        client,
        deploy_request_for(&Source::Build {
            context,
            dockerfile,
            timeout: 60_000,
            options: Default::default(),
        }),
    )
    .await
    .unwrap()
}

pub(super) async fn send_deploy(client: &Client, request: DeployRequest) -> Result<u64, ClientError> {
    let response = client.send(&request, Api::deploy);
    Ok(response.await?.deployment)
}
