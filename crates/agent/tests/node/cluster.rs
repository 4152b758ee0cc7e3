//! A single-node test cluster: ledger, planner, fake edge and agent.

use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream;
use temps_agent::store::{ByteStream, Fetch, Store};
use temps_agent::{Agent, AgentOptions, LocalView};
use temps_core::command::{Command, NewNode, Reply, Resource};
use temps_core::model::{
    Artifact, ClusterState, Deployment, DeploymentId, Index, Instance, Millis, NodeId, RuntimeKind, Source,
    Spec,
};
use temps_core::plan::plan;
use temps_core::routing::table::EdgeReport;
use temps_ledger::{Leadership, Ledger, LedgerError, MemoryLedger, Proposal};
use tokio::sync::watch;
use tokio::task::JoinHandle;
use tokio_util::sync::CancellationToken;

use crate::support::{Fixture, NODE, artifact, bundle, wait_until, wait_until_true};

/// A ledger that can simulate a lost quorum.
pub(crate) struct TestLedger {
    pub(crate) inner: MemoryLedger,
    pub(crate) has_quorum: AtomicBool,
    /// The planner does nothing while an instance matches this condition.
    pub(crate) holds_planner: OnceLock<fn(&Instance) -> bool>,
    leadership: watch::Sender<Leadership>,
}

impl TestLedger {
    pub(crate) fn set_quorum(&self, has_quorum: bool) {
        self.has_quorum.store(has_quorum, Ordering::SeqCst);
        self.leadership.send_modify(|l| l.term += 1);
    }

    fn check_quorum(&self) -> Result<(), LedgerError> {
        if self.has_quorum.load(Ordering::SeqCst) {
            Ok(())
        } else {
            Err(LedgerError::NoQuorum { reason: "simulated quorum loss".to_owned() })
        }
    }
}

#[async_trait]
impl Ledger for TestLedger {
    fn node(&self) -> NodeId {
        NODE
    }
    fn state(&self) -> Arc<ClusterState> {
        self.inner.state()
    }
    fn changes(&self) -> watch::Receiver<Index> {
        self.inner.changes()
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        self.check_quorum()?;
        self.inner.propose(proposal).await
    }
    async fn barrier(&self) -> Result<Index, LedgerError> {
        self.check_quorum()?;
        self.inner.barrier().await
    }
    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }
    fn now(&self) -> Millis {
        self.inner.now()
    }
}

/// A fake peer that serves one artifact.
pub(crate) struct FakePeer(pub(crate) Vec<u8>);

#[async_trait]
impl Fetch for FakePeer {
    async fn fetch(&self, _from: &[NodeId], _digest: &str, offset: u64) -> io::Result<ByteStream> {
        let remaining_bytes = self.0[usize::try_from(offset).expect("the offset fits in usize")..].to_vec();
        Ok(Box::pin(stream::iter([Ok(remaining_bytes.into())])))
    }
}

/// A single-node cluster: ledger, planner, agent, and a fake edge that acknowledges every change immediately.
pub(crate) struct Cluster {
    pub(crate) fixture: Fixture,
    pub(crate) ledger: Arc<TestLedger>,
    pub(crate) edge: watch::Sender<EdgeReport>,
    pub(crate) view: watch::Receiver<LocalView>,
    pub(crate) store: Arc<Store>,
    /// The artifact that the fake peer serves.
    pub(crate) peer_artifact: Vec<u8>,
    agent: Option<(JoinHandle<()>, CancellationToken)>,
    background_tasks: Vec<JoinHandle<()>>,
    boot_count: AtomicU64,
    pub(crate) lease: Duration,
}

impl Drop for Cluster {
    fn drop(&mut self) {
        self.background_tasks.iter().for_each(JoinHandle::abort);
        if let Some((agent, _)) = &self.agent {
            agent.abort();
        }
    }
}

impl Cluster {
    /// Starts everything except the agent.
    pub(crate) async fn without_agent() -> Self {
        let ledger = Arc::new(TestLedger {
            inner: MemoryLedger::new(NODE, ClusterState::default()),
            has_quorum: AtomicBool::new(true),
            holds_planner: OnceLock::new(),
            leadership: watch::Sender::new(Leadership { term: 1, leader: Some(NODE) }),
        });
        let fixture = Fixture::new();
        let mut cluster = Self {
            store: Arc::new(Store::open(fixture.data_dir().join("artifacts")).expect("opened")),
            fixture,
            ledger,
            edge: watch::Sender::new(EdgeReport::default()),
            view: watch::channel(LocalView::default()).1,
            peer_artifact: Vec::new(),
            agent: None,
            background_tasks: Vec::new(),
            boot_count: AtomicU64::new(0),
            lease: Duration::from_secs(15),
        };
        cluster.propose(Command::Init { domain: "localhost".to_owned(), token_hash: "00".to_owned() }).await;
        cluster.add_node("n1", None).await;
        cluster.background_tasks.push(tokio::spawn(run_planner(Arc::clone(&cluster.ledger))));
        cluster
            .background_tasks
            .push(tokio::spawn(run_fake_edge(Arc::clone(&cluster.ledger), cluster.edge.clone())));
        cluster
    }

    pub(crate) async fn new() -> Self {
        let mut cluster = Self::without_agent().await;
        cluster.start_agent();
        let facts_reported = || cluster.state().nodes[&NODE].facts.runtime == Some(RuntimeKind::Process);
        wait_until_true("the node reports its runtime", facts_reported).await;
        cluster
    }

    pub(crate) async fn add_node(&self, name: &str, token_hash: Option<String>) {
        let node = NewNode {
            name: name.to_owned(),
            control_addr: "127.0.0.1:1".to_owned(),
            edge_peer: "127.0.0.1:2".to_owned(),
            edge_http: "127.0.0.1:3".to_owned(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            fingerprint: name.to_owned(),
            token_hash,
        };
        self.propose(Command::AddNode(node)).await;
    }

    fn new_agent(&self) -> Agent {
        Agent::new(AgentOptions {
            ledger: Arc::clone(&self.ledger) as Arc<dyn Ledger>,
            data_dir: self.fixture.data_dir(),
            public_ips: [].into(),
            runtime: Arc::new(self.fixture.runtime()),
            builder: None,
            store: Arc::clone(&self.store),
            fetch: Arc::new(FakePeer(self.peer_artifact.clone())),
            edge: self.edge.subscribe(),
            boot: self.boot_count.fetch_add(1, Ordering::SeqCst) + 1,
            labels: BTreeMap::from([("disk".to_owned(), "ssd".to_owned())]),
            disk_paths: vec![self.fixture.data_dir()],
            lease: self.lease,
            seal: temps_identity::seal::Seal::from_ca_key("test"),
            archive: temps_logs::Archive::open(
                self.fixture.data_dir().join("archive"),
                temps_logs::Limits { keep: u64::MAX, max_bytes: u64::MAX },
            )
            .into(),
        })
        .expect("opened")
    }

    pub(crate) fn start_agent(&mut self) {
        // Reopen the store, as a restarted server does.
        self.store = Arc::new(Store::open(self.fixture.data_dir().join("artifacts")).expect("opened"));
        let agent = self.new_agent();
        self.view = agent.local_view();
        let shutdown = CancellationToken::new();
        self.agent = Some((tokio::spawn(agent.run(shutdown.clone())), shutdown));
    }

    /// Aborts the agent without any cleanup, as if the server had been killed.
    pub(crate) async fn kill_agent(&mut self) {
        if let Some((agent, _)) = self.agent.take() {
            agent.abort();
            let _ = agent.await;
        }
    }

    pub(crate) async fn shut_down_agent(&mut self) {
        if let Some((agent, shutdown)) = self.agent.take() {
            shutdown.cancel();
            agent.await.expect("the agent shuts down cleanly");
        }
    }

    pub(crate) async fn propose(&self, command: Command) -> Resource {
        let proposal = Proposal { key: None, actor: "test".to_owned(), command };
        let reply = self.ledger.inner.propose(proposal).await.expect("committed");
        reply.result().expect("accepted")
    }

    /// Stores a bundle that contains `content` on this node, and deploys the bundle.
    pub(crate) async fn deploy(&self, content: &str, spec: Spec) -> DeploymentId {
        let bytes = bundle(content);
        let bundle_artifact = artifact(&bytes);
        self.store.store(&bundle_artifact, stream::iter([Ok(bytes.into())])).await.expect("stored");
        self.deploy_artifact(bundle_artifact, spec).await
    }

    pub(crate) async fn deploy_artifact(&self, artifact: Artifact, spec: Spec) -> DeploymentId {
        let command = Command::Deploy {
            project: "shop".to_owned(),
            environment: "production".to_owned(),
            source: Source::Bundle { bundle: artifact },
            spec,
            supersede: false,
            upload_time: None,
            build_of: None,
            turn: None,
            no_rollback: false,
            basis: None,
        };
        match self.propose(command).await {
            Resource::Deployment(id) => id,
            other => unreachable!("{other:?}"),
        }
    }

    /// Returns this node's copy of the cluster state.
    pub(crate) fn state(&self) -> Arc<ClusterState> {
        self.ledger.state()
    }

    pub(crate) fn deployment(&self, id: DeploymentId) -> Deployment {
        self.state().deployments[&id].clone()
    }

    pub(crate) async fn wait_until_finished(&self, id: DeploymentId) -> Deployment {
        wait_until("the deployment finishes", || {
            let deployment = self.deployment(id);
            let instance_states: Vec<_> = self
                .ledger
                .state()
                .instances
                .values()
                .map(|i| (i.id, i.desired, i.observed, i.last_check.clone()))
                .collect();
            std::future::ready(if deployment.phase.is_terminal() {
                Ok(deployment)
            } else {
                Err(instance_states)
            })
        })
        .await
    }

    pub(crate) fn instances(&self) -> Vec<Instance> {
        self.ledger.state().instances.values().cloned().collect()
    }

    pub(crate) fn serving_instances(&self) -> Vec<Instance> {
        self.instances().into_iter().filter(Instance::is_serving).collect()
    }

    pub(crate) fn timeline(&self, deployment: DeploymentId) -> Vec<String> {
        let state = self.ledger.state();
        state
            .events
            .values()
            .filter(|e| e.deployment == Some(deployment))
            .map(|e| e.kind.describe())
            .collect()
    }
}

/// Acts as the leader: runs the planner in a loop and proposes its actions.
async fn run_planner(ledger: Arc<TestLedger>) {
    loop {
        let state = ledger.state();
        let actions = plan(&state, ledger.now()).actions;
        let is_held = ledger.holds_planner.get().is_some_and(|holds| state.instances.values().any(holds));
        if is_held || actions.is_empty() {
            tokio::time::sleep(Duration::from_millis(20)).await;
            continue;
        }
        let command = Command::Plan { revision: state.revision, actions };
        let _ = ledger.inner.propose(Proposal { key: None, actor: "planner".to_owned(), command }).await;
    }
}

/// Acts as the edge: acknowledges each state change. Tests set the in-flight counts themselves.
async fn run_fake_edge(ledger: Arc<TestLedger>, edge: watch::Sender<EdgeReport>) {
    let mut changes = ledger.changes();
    loop {
        edge.send_modify(|report| {
            report.index = ledger.state().index;
            report.pid = 1;
        });
        if changes.changed().await.is_err() {
            return;
        }
    }
}
