//! Executes reconciler actions. Each action updates the local state immediately and spawns a task for any
//! slow work.

use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::InstanceId;

use super::diff::Action;
use super::outbox::FactKey;
use super::{Event, Reconciler, drain, listing, mtime};
use crate::health::{HealthMonitor, HealthStatus, hang};
use crate::local::{LifecycleStage, LocalInstance, MonitorMode};
use crate::runtime::{InstanceJob, RunState, StartError};
use crate::secrets::InstanceSecrets;

/// Before stopping an instance, the agent reports how many connections the stop will abort. If that report is
/// not acknowledged within this timeout, the agent stops the instance anyway.
const ABORT_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

impl Reconciler {
    pub(super) fn execute(&mut self, action: Action, now: Instant) {
        tracing::debug!(?action, "executing action");
        match action {
            Action::Start(id) => self.start(id, now),
            Action::Adopt(id) => self.adopt(id),
            Action::BeginDrain(id) => self.begin_drain(id),
            Action::Stop(id) => self.stop(id, now),
            Action::Remove(id) => self.remove(id, now),
            Action::RemoveOrphan(id) => {
                let is_running = self.local_instances.get(&id).is_some_and(|local| local.running().is_some());
                if is_running { self.stop(id, now) } else { self.remove(id, now) }
            }
            Action::FetchArtifact(digest) => self.fetch(digest),
            Action::DeleteArtifact(digest) => self.delete_artifact(digest),
        }
    }

    fn start(&mut self, id: InstanceId, now: Instant) {
        let Some(task) = self.assignment.instances.get(&id).cloned() else { return };
        if task.needs_lease() && self.node_monitor.lease.is_expired(now) {
            return;
        }
        let grace = Duration::from_millis(task.stop_grace);
        let digest = task.artifact.digest.clone();
        let new_instance = || LocalInstance::new(LifecycleStage::Unstarted, String::new(), grace);
        let instance = self.local_instances.entry(id).or_insert_with(new_instance);
        if instance.retry_at.is_some_and(|retry_at| now < retry_at) {
            return;
        }
        instance.retry_at = None;
        instance.digest = digest;
        instance.stop_grace = grace;
        instance.set_stage(LifecycleStage::Starting);
        let artifact_path = self.store.path(&task.artifact.digest);
        let state = self.ledger.state();
        let mtime = mtime::release_mtime(&state, task.instance.release);
        let node_name = state.node_name(self.ledger.node());
        let job = InstanceJob { task, node_name, artifact_path, mtime };
        let (runtime, secrets) = (Arc::clone(&self.runtime), self.secrets.clone());
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            secrets.record(&job.task);
            let mut result = runtime.start(&job).await;
            // The engine quotes a variable that it rejects.
            if let Err(StartError::Failed(reason)) = &mut result {
                *reason = secrets.mask(id).await.unwrap_or_default().apply(reason);
            }
            let event = match &result {
                Err(StartError::AlreadyExited) => exit_event(&secrets, id).await,
                Ok(_) | Err(_) => None,
            };
            let _ = event_tx.send(event.unwrap_or(Event::Started(id, result)));
        });
    }

    pub(super) fn watch_exit(&mut self, id: InstanceId) {
        let (runtime, secrets) = (Arc::clone(&self.runtime), self.secrets.clone());
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            runtime.wait_stopped(id).await;
            let _ = event_tx.send(Event::Exiting(id));
            let _ = event_tx.send(Event::Exited(id, secrets.wait(id).await));
        });
    }

    fn adopt(&mut self, id: InstanceId) {
        let Some(task) = self.assignment.instances.get(&id).cloned() else { return };
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        let LifecycleStage::Up(running, monitoring) = &mut instance.stage else { return };
        // The agent starts an instance only once, so a different incarnation means an external restart.
        let incarnation = running.endpoint.as_ref().map_or(&running.incarnation, |e| &e.incarnation);
        if task
            .instance
            .endpoint
            .as_ref()
            .is_some_and(|recorded_endpoint| recorded_endpoint.incarnation != *incarnation)
        {
            instance.mark_defunct(listing::external_restart_exit());
            return;
        }
        *monitoring = MonitorMode::Health;
        instance.health = HealthStatus::from_task(&task);
        let health = instance.health.clone();
        self.start_health_checks(id, health);
        let secrets = self.secrets.clone();
        self.tasks.spawn(async move { secrets.record_if_missing(&task) });
    }

    /// Starts health checks for the instance, replacing any checks that are already running.
    pub(super) fn start_health_checks(&mut self, id: InstanceId, health: HealthStatus) {
        let Some(task) = self.assignment.instances.get(&id).cloned() else { return };
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        let Some(run_info) = instance.running().cloned() else { return };
        instance.stop_health_checks();
        // One-off instances never become ready.
        if task.run_once {
            return;
        }
        let address =
            run_info.endpoint.as_ref().filter(|_| task.process.http).and_then(|e| e.address.parse().ok());
        let monitor = HealthMonitor {
            runtime: Arc::clone(&self.runtime),
            secrets: self.secrets.clone(),
            task: task.clone(),
            running: run_info,
            edge_reports: self.edge.clone(),
            spec: self.ledger.state().releases.get(&task.instance.release).map(|r| Arc::clone(&r.spec)),
            failed_checks: Arc::clone(&self.failed_checks),
        };
        let event_tx = self.event_tx.clone();
        let edge = self.edge.clone();
        let runtime = Arc::clone(&self.runtime);
        instance.hung = task.instance.hung;
        instance.health_task = Some(self.tasks.spawn(async move {
            tokio::select! {
                () = monitor.run(health, |id, health| drop(event_tx.send(Event::HealthChecked(id, health)))) => {}
                () = hang::watch_for_hang(&task, address, edge, &*runtime, |hung| drop(event_tx.send(Event::Hung(id, hung)))) => {}
            }
        }));
    }

    /// Stops health checks: a draining instance gets no new requests, so readiness no longer matters.
    fn begin_drain(&mut self, id: InstanceId) {
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        instance.stop_health_checks();
        if let LifecycleStage::Up(_, monitoring) = &mut instance.stage {
            *monitoring = MonitorMode::Drain;
        }
    }

    fn stop(&mut self, id: InstanceId, now: Instant) {
        let task = self.assignment.instances.get(&id);
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        let is_stop_delayed = instance.forced_exit.is_none() && self.archives.delays_stop(id, now);
        if is_stop_delayed || instance.retry_at.is_some_and(|retry_at| now < retry_at) {
            return;
        }
        if let (None, Some(task)) = (instance.aborted_requests, task) {
            instance.aborted_requests = drain::aborted_requests(task, &self.edge.borrow()).map(|n| (n, now));
        }
        if let Some((_, since)) = instance.aborted_requests
            && !self.outbox.is_acked(&FactKey::DrainTimedOut(id))
            && now.duration_since(since) < ABORT_REPORT_TIMEOUT
        {
            return;
        }
        let Some(run_info) = instance.running().cloned() else { return };
        instance.stop_health_checks();
        instance.set_stage(LifecycleStage::Stopping(run_info));
        let grace = task.map_or(instance.stop_grace, |task| Duration::from_millis(task.stop_grace));
        tracing::info!(instance = %id, ?grace, "stopping instance");
        let runtime = Arc::clone(&self.runtime);
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            let _ = event_tx.send(Event::Stopped(id, runtime.stop(id, grace).await));
        });
    }

    fn remove(&mut self, id: InstanceId, now: Instant) {
        let Some(instance) = self.local_instances.get_mut(&id) else { return };
        if instance.retry_at.is_some_and(|retry_at| now < retry_at) {
            return;
        }
        let exit = match &instance.stage {
            LifecycleStage::Exited(exit) => Some(exit.clone()),
            LifecycleStage::Unstarted => None,
            LifecycleStage::Starting
            | LifecycleStage::Up(..)
            | LifecycleStage::Stopping(_)
            | LifecycleStage::Removing(_)
            | LifecycleStage::Removed(_) => {
                return;
            }
        };
        instance.set_stage(LifecycleStage::Removing(exit));
        let runtime = Arc::clone(&self.runtime);
        let event_tx = self.event_tx.clone();
        self.tasks.spawn(async move {
            let mut removal = runtime.remove(id);
            let result = tokio::select! {
                result = &mut removal => result,
                () = runtime.wait_keeping_data(id) => {
                    let _ = event_tx.send(Event::KeepingData(id));
                    removal.await
                }
            };
            let _ = event_tx.send(Event::Removed(id, result));
        });
    }
}

/// Looks up the exit status of an instance that has already run, so that the report gives the real cause
/// instead of a start error.
async fn exit_event(secrets: &InstanceSecrets, id: InstanceId) -> Option<Event> {
    let listed_instance =
        secrets.list().await.ok()?.into_iter().find(|listed_instance| listed_instance.instance == id)?;
    match listed_instance.state {
        RunState::Exited(exit) => Some(Event::Exited(id, exit)),
        RunState::Running(_) | RunState::Unstarted => None,
    }
}
