//! Fake runtime, ledger, peers and builder that tests control.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use parking_lot::Mutex;
use temps_core::command::{Command, Observation, Outcome, Reply};
use temps_core::model::{
    Artifact, ClusterState, DeploymentId, Endpoint, Exit, Index, InstanceId, Millis, NodeId, RuntimeKind,
};
use temps_core::nodes::assignment::BuildTask;
use temps_ledger::{Leadership, Ledger, LedgerError, Proposal};
use tokio::sync::{Notify, watch};

use crate::build::{Build, BuildError, OnBuilt};
use crate::logs::{LogLine, Start, Until};
use crate::runtime::exec::{Exec, ExecTarget};
use crate::runtime::{InstanceJob, ListedInstance, RunInfo, RunState, Runtime, StartError};
use crate::store::{ByteStream, Fetch};

/// Returns the state of a running instance, with an endpoint if `address` is given.
pub(crate) fn run_info(incarnation: &str, address: Option<&str>) -> RunInfo {
    let endpoint =
        address.map(|address| Endpoint { address: address.to_owned(), incarnation: incarnation.to_owned() });
    RunInfo { incarnation: incarnation.to_owned(), endpoint, uptime: Duration::ZERO }
}

/// A runtime whose behaviour the test controls.
pub(crate) struct FakeRuntime {
    /// The instances that `list` returns.
    instances: Mutex<BTreeMap<InstanceId, RunState>>,
    /// Queue of errors that `start` returns. Once the queue is empty, instances start successfully, without
    /// an address.
    pub(crate) start_errors: Mutex<VecDeque<StartError>>,
    /// Queue of errors that command health checks return. Once the queue is empty, checks pass.
    pub(crate) check_errors: Mutex<VecDeque<String>>,
    /// Queue of streams that `logs` returns. Once the queue is empty, logs are empty.
    pub(crate) log_streams: Mutex<VecDeque<BoxStream<'static, io::Result<LogLine>>>>,
    pub(crate) problem: Mutex<Option<String>>,
    /// The addresses that every instance listens on.
    pub(crate) addresses: Mutex<BTreeSet<SocketAddr>>,
    /// Simulates a hung engine: `list` times out and `has_incarnation` always returns `true`.
    pub(crate) is_hung: AtomicBool,
    /// The calls received, in order.
    calls: Mutex<Vec<String>>,
    /// Exit statuses to deliver to waiters. `None` means that the instance has stopped but its exit status is
    /// not known yet.
    exits: watch::Sender<BTreeMap<InstanceId, Option<Exit>>>,
    change_notify: Notify,
}

impl FakeRuntime {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            instances: Mutex::default(),
            start_errors: Mutex::default(),
            check_errors: Mutex::default(),
            log_streams: Mutex::default(),
            problem: Mutex::default(),
            addresses: Mutex::default(),
            is_hung: AtomicBool::new(false),
            calls: Mutex::default(),
            exits: watch::Sender::new(BTreeMap::new()),
            change_notify: Notify::new(),
        })
    }

    /// Sets the state that `list` reports for an instance.
    pub(crate) fn set_state(&self, id: InstanceId, state: RunState) {
        self.instances.lock().insert(id, state);
    }

    /// Removes an instance from the results of `list`.
    pub(crate) fn remove_from_listing(&self, id: InstanceId) {
        self.instances.lock().remove(&id);
    }

    /// Marks an instance as stopped, with its exit status still unknown.
    pub(crate) fn mark_stopped(&self, id: InstanceId) {
        self.exits.send_modify(|exits| {
            exits.insert(id, None);
        });
    }

    /// Marks an instance as exited and wakes its waiters.
    pub(crate) fn mark_exited(&self, id: InstanceId, exit: Exit) {
        self.set_state(id, RunState::Exited(exit.clone()));
        self.exits.send_modify(|exits| {
            exits.insert(id, Some(exit));
        });
    }

    /// Wakes a caller of `changed`.
    pub(crate) fn notify_changed(&self) {
        self.change_notify.notify_one();
    }

    pub(crate) fn calls(&self) -> Vec<String> {
        self.calls.lock().clone()
    }

    pub(crate) fn call_count(&self, call: &str) -> usize {
        self.calls().iter().filter(|recorded| *recorded == call).count()
    }

    fn record_call(&self, call: String) {
        self.calls.lock().push(call);
    }
}

#[async_trait]
impl Runtime for FakeRuntime {
    async fn start(&self, job: &InstanceJob) -> Result<RunInfo, StartError> {
        let id = job.task.instance.id;
        self.record_call(format!("start {id}"));
        if let Some(error) = self.start_errors.lock().pop_front() {
            return Err(error);
        }
        let new_run = run_info("first", None);
        self.set_state(id, RunState::Running(new_run.clone()));
        Ok(new_run)
    }

    async fn list(&self) -> io::Result<Vec<ListedInstance>> {
        if self.is_hung.load(Ordering::SeqCst) {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "the engine is not responding"));
        }
        let to_listed_instance = |(id, state): (&InstanceId, &RunState)| ListedInstance {
            instance: *id,
            digest: super::digest("a"),
            stop_grace: Duration::from_secs(1),
            state: state.clone(),
        };
        Ok(self.instances.lock().iter().map(to_listed_instance).collect())
    }

    async fn wait_stopped(&self, instance: InstanceId) {
        let has_stopped =
            self.exits.subscribe().wait_for(|exits| exits.contains_key(&instance)).await.is_ok();
        assert!(has_stopped, "the exit channel should stay open while the runtime exists");
    }

    async fn wait(&self, instance: InstanceId) -> Exit {
        let mut exits = self.exits.subscribe();
        let result = exits.wait_for(|exits| exits.get(&instance).is_some_and(Option::is_some)).await;
        result
            .ok()
            .and_then(|exits| exits[&instance].clone())
            .expect("the exit channel should stay open while the runtime exists")
    }

    async fn changed(&self) {
        self.change_notify.notified().await;
    }

    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Docker
    }

    async fn problem(&self) -> Option<String> {
        self.problem.lock().clone()
    }

    async fn check(&self, instance: InstanceId, command: &str, _timeout: Duration) -> Result<(), String> {
        self.record_call(format!("check {instance} {command}"));
        self.check_errors.lock().pop_front().map_or(Ok(()), Err)
    }

    async fn exec(&self, _: ExecTarget<'_>, exec: Exec) -> Result<(), String> {
        self.record_call(format!("exec {}", exec.argv.join(" ")));
        Ok(())
    }

    async fn listen_addresses(&self, _: InstanceId) -> BTreeSet<SocketAddr> {
        self.addresses.lock().clone()
    }

    async fn has_incarnation(&self, instance: InstanceId, incarnation: &str) -> bool {
        self.is_hung.load(Ordering::SeqCst)
            || matches!(self.instances.lock().get(&instance), Some(RunState::Running(running)) if running.incarnation == incarnation)
    }

    async fn stop(&self, instance: InstanceId, _grace: Duration) -> io::Result<()> {
        self.record_call(format!("stop {instance}"));
        self.mark_exited(instance, Exit { signal: Some(15), requested: true, ..Exit::default() });
        Ok(())
    }

    async fn remove(&self, instance: InstanceId) -> io::Result<()> {
        self.record_call(format!("remove {instance}"));
        self.remove_from_listing(instance);
        Ok(())
    }

    async fn discard(&self, _digest: &str) -> io::Result<()> {
        Ok(())
    }

    fn logs_from(&self, _: InstanceId, _: Start, _: Until) -> BoxStream<'static, io::Result<LogLine>> {
        self.log_streams.lock().pop_front().unwrap_or_else(|| Box::pin(futures_util::stream::empty()))
    }
}

/// A ledger that records reported observations and can simulate a lost quorum.
pub(crate) struct FakeLedger {
    observations: Mutex<Vec<Observation>>,
    pub(crate) state: Mutex<Arc<ClusterState>>,
    pub(crate) has_quorum: AtomicBool,
    index: watch::Sender<Index>,
    leadership: watch::Sender<Leadership>,
}

impl FakeLedger {
    pub(crate) fn new() -> Arc<Self> {
        Arc::new(Self {
            observations: Mutex::default(),
            state: Mutex::default(),
            has_quorum: AtomicBool::new(true),
            index: watch::Sender::new(0),
            leadership: watch::Sender::new(Leadership::default()),
        })
    }

    pub(crate) fn observations(&self) -> Vec<Observation> {
        self.observations.lock().clone()
    }
}

#[async_trait]
impl Ledger for FakeLedger {
    fn node(&self) -> NodeId {
        NodeId(1)
    }
    fn state(&self) -> Arc<ClusterState> {
        Arc::clone(&self.state.lock())
    }
    fn changes(&self) -> watch::Receiver<Index> {
        self.index.subscribe()
    }
    fn leadership(&self) -> watch::Receiver<Leadership> {
        self.leadership.subscribe()
    }
    async fn propose(&self, proposal: Proposal) -> Result<Reply, LedgerError> {
        self.barrier().await?;
        if let Command::Report { observations, .. } = proposal.command {
            self.observations.lock().extend(observations);
        }
        Ok(Reply { index: 1, outcome: Outcome::Done(temps_core::command::Resource::Nothing) })
    }
    async fn barrier(&self) -> Result<Index, LedgerError> {
        if self.has_quorum.load(Ordering::SeqCst) {
            Ok(0)
        } else {
            Err(LedgerError::NoQuorum { reason: "simulated quorum loss".to_owned() })
        }
    }
    fn time_since_contact(&self) -> BTreeMap<NodeId, Duration> {
        BTreeMap::new()
    }
    fn now(&self) -> Millis {
        self.state.lock().clock
    }
}

/// Fake peers that count requests and never respond.
#[derive(Default)]
pub(crate) struct StalledPeers {
    pub(crate) requests: AtomicUsize,
}

#[async_trait]
impl Fetch for StalledPeers {
    async fn fetch(&self, _from: &[NodeId], _digest: &str, _offset: u64) -> io::Result<ByteStream> {
        self.requests.fetch_add(1, Ordering::SeqCst);
        std::future::pending().await
    }
}

/// A builder that returns queued results, and blocks forever if the queue is empty.
#[derive(Default)]
pub(crate) struct FakeBuilder {
    pub(crate) results: Mutex<VecDeque<Result<Artifact, BuildError>>>,
    pub(crate) started_builds: Mutex<Vec<DeploymentId>>,
    pub(crate) active_builds: AtomicUsize,
    pub(crate) prune_calls: Mutex<Vec<BTreeSet<DeploymentId>>>,
}

impl FakeBuilder {
    pub(crate) fn push_result(&self, result: Result<Artifact, BuildError>) {
        self.results.lock().push_back(result);
    }

    pub(crate) fn started_builds(&self) -> Vec<DeploymentId> {
        self.started_builds.lock().clone()
    }

    pub(crate) fn prune_calls(&self) -> Vec<BTreeSet<DeploymentId>> {
        self.prune_calls.lock().clone()
    }
}

struct InProgressGuard<'a>(&'a AtomicUsize);

impl Drop for InProgressGuard<'_> {
    fn drop(&mut self) {
        self.0.fetch_sub(1, Ordering::SeqCst);
    }
}

#[async_trait]
impl Build for FakeBuilder {
    async fn build(
        &self,
        deployment: DeploymentId,
        _task: &BuildTask,
        on_built: OnBuilt<'_>,
    ) -> Result<Artifact, BuildError> {
        self.started_builds.lock().push(deployment);
        self.active_builds.fetch_add(1, Ordering::SeqCst);
        let _guard = InProgressGuard(&self.active_builds);
        on_built(Artifact::unstored_image(format!("built for {deployment}"), None));
        let result = self.results.lock().pop_front();
        match result {
            Some(result) => result,
            None => std::future::pending().await,
        }
    }

    async fn prune(&self, keep: &BTreeSet<DeploymentId>) {
        self.prune_calls.lock().push(keep.clone());
    }
}
