//! Runs the stages that the cluster state assigns to this node, and reports their results.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{Command, DataReport, VolumeCommand};
use temps_core::model::{ClusterState, EnvironmentId, Index, TaskStage};
use temps_core::volumes;
use temps_ledger::{Ledger, LedgerError, Proposal};
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tokio_util::task::AbortOnDropHandle;
use tracing::{info, warn};

use crate::keys::rotation;
use crate::stages::Stage;
use crate::{VolumeEngine, VolumeNode, adoption, housekeeping};

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Runs until `shutdown` is cancelled, and leaves no container paused.
pub async fn run(node: Arc<VolumeNode>, shutdown: CancellationToken) {
    let mut workers = BTreeMap::<EnvironmentId, AbortOnDropHandle<()>>::new();
    let mut changes = node.ledger.changes();
    let dispatch = async {
        loop {
            changes.mark_unchanged();
            workers.retain(|_, worker| !worker.is_finished());
            let state = node.ledger.state();
            for (set, task) in
                volumes::tasks(&state).filter(|(set, _)| node.own_stage(&state, set.id).is_some())
            {
                let work = || work_on(Arc::clone(&node), set.id, task.id, shutdown.clone());
                workers.entry(set.id).or_insert_with(|| AbortOnDropHandle::new(tokio::spawn(work())));
            }
            drop(state);
            tokio::select! {
                Ok(()) = changes.changed() => {}
                () = sleep(RETRY_DELAY) => {}
            }
        }
    };
    shutdown
        .run_until_cancelled(async { tokio::join!(dispatch, housekeeping::run(&node), rotation::run(&node)) })
        .await;
    futures_util::future::join_all(workers.into_values()).await;
}

async fn work_on(
    node: Arc<VolumeNode>,
    environment: EnvironmentId,
    task: Index,
    shutdown: CancellationToken,
) {
    let Some(engine) = &node.engine else { return };
    let is_over =
        |state: &ClusterState| volumes::task(state, environment).is_none_or(|other| other.id != task);
    tokio::select! {
        () = shutdown.cancelled() => {}
        () = node.wait_until(is_over) => {}
        () = run_stages(&node, engine, environment, task) => {}
    }
    // Housekeeping resumes the containers if this fails, and the next task or server removes the tool.
    if let Err(error) = engine.runtime.resume_containers(environment).await {
        warn!(%environment, %error, "failed to resume the containers after a backup");
    }
    if let Err(error) = engine.runtime.remove_tool(environment).await {
        warn!(%environment, %error, "failed to remove restic's container");
    }
}

/// Never returns.
async fn run_stages(node: &VolumeNode, engine: &VolumeEngine, environment: EnvironmentId, id: Index) {
    let mut session = None;
    loop {
        node.wait_until(|state| node.own_stage(state, environment).is_some_and(|(task, _)| task == id)).await;
        // A server that has just started may be behind the log, and must not write to volumes that are in use by now.
        if node.ledger.barrier().await.is_err() {
            sleep(RETRY_DELAY).await;
            continue;
        }
        let state = node.ledger.state();
        let position = node.own_stage(&state, environment).filter(|(task, _)| *task == id);
        let set = state.volumes.get(&environment).filter(|_| position.is_some());
        let Some((set, task)) = set.and_then(|set| Some((set, set.task.as_ref()?))) else { continue };
        let kind = task.kind.as_str();
        let stage = task.stage;
        info!(project = set.project, environment = set.environment, kind, ?stage, "working on volumes");
        let work = async {
            let current = Stage { node, engine, state: &state, set, task };
            let result = match &task.adoption {
                Some(adoption) => Box::pin(adoption::run_stage(current, adoption, &mut session)).await,
                None => current.run(&mut session).await,
            };
            if let Err(error) = &result {
                warn!(
                    project = set.project,
                    environment = set.environment,
                    kind,
                    error,
                    "the work on volumes failed"
                );
            }
            let report = VolumeCommand::Finished { environment, task: id, stage, result };
            loop {
                let _ = node.propose(report.clone()).await;
                sleep(RETRY_DELAY).await;
            }
        };
        tokio::select! {
            () = node.wait_until(|state| node.own_stage(state, environment) != position) => {}
            () = work => {}
        }
    }
}

impl VolumeNode {
    /// Returns the ID and stage of an environment's task, if this node must work on it.
    fn own_stage(&self, state: &ClusterState, environment: EnvironmentId) -> Option<(Index, TaskStage)> {
        let set = state.volumes.get(&environment)?;
        let task = set.task.as_ref()?;
        (volumes::worker(state, set, task) == Some(self.ledger.node())).then_some((task.id, task.stage))
    }

    pub(crate) async fn wait_until(&self, condition: impl Fn(&ClusterState) -> bool) {
        self.wait_for(|state| condition(state).then_some(())).await;
    }

    pub(crate) async fn wait_for<T>(&self, find: impl Fn(&ClusterState) -> Option<T>) -> T {
        let mut changes = self.ledger.changes();
        loop {
            changes.mark_unchanged();
            if let Some(found) = find(&self.ledger.state()) {
                return found;
            }
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    pub(crate) async fn report(&self, report: DataReport) -> Result<(), LedgerError> {
        self.propose(VolumeCommand::Report { node: self.ledger.node(), report }).await
    }

    pub(crate) async fn propose(&self, command: VolumeCommand) -> Result<(), LedgerError> {
        propose(&*self.ledger, command).await
    }
}

pub(crate) async fn propose(ledger: &dyn Ledger, command: VolumeCommand) -> Result<(), LedgerError> {
    let actor = format!("node {}", ledger.node());
    ledger.propose(Proposal { key: None, actor, command: Command::Volumes(command) }).await.map(drop)
}
