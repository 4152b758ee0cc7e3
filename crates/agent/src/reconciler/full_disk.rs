//! Attributes failures to this node if its disk is full, so that the cluster tries another node.
//!
//! The evidence is a measurement of the disk, never the output of an application. It does not show who filled the
//! disk, so the cluster excuses a release only once in each slot.

use std::time::Duration;

use temps_core::model::{DeploymentId, DesiredState, Exit, InstanceId, ObservedState, ReleaseId, Source};
use temps_core::nodes::assignment::InstanceTask;
use temps_core::nodes::eligibility;
use temps_core::version::LogFormat;

use super::Reconciler;
use crate::build::BuildError;
use crate::health::HealthStatus;
use crate::local::{LifecycleStage, LocalInstance};

/// How often a build may fail on a full disk. The cluster normally moves it after the first time.
const MAX_BUILD_FAILURES: u32 = 3;

impl Reconciler {
    /// Marks an instance's crash if the disk is full.
    pub(super) fn explain_exit(&mut self, id: InstanceId, exit: Exit) -> Exit {
        let is_candidate = exit.is_crash() && !exit.oom && self.excusable_task(id).is_some();
        if !is_candidate || !self.node_monitor.is_disk_full() {
            return exit;
        }
        let error = Some(format!("{}, while the node's disk was full", exit.describe()));
        Exit { error, disk_full: true, ..exit }
    }

    /// Returns the exit with which to stop a deployment's new instance that does not become healthy on a full disk.
    /// One that was healthy before may have filled the disk itself, so its release is judged as usual.
    pub(super) fn explain_failed_check(&mut self, id: InstanceId, health: &HealthStatus) -> Option<Exit> {
        let last_check = health.last_check.as_ref().filter(|_| health.observed != ObservedState::Ready)?;
        let instance = &self.excusable_task(id)?.instance;
        let deployment = self.assignment.known_deployments.get(&instance.deployment?)?;
        let was_ready =
            instance.was_ready || self.local_instances.get(&id)?.health.observed == ObservedState::Ready;
        let is_new = deployment.phase.is_active() && deployment.to == instance.release && !was_ready;
        (is_new && self.node_monitor.is_disk_full() && self.can_move(id)).then(|| Exit {
            error: Some(format!("not healthy ({last_check}), while the node's disk was full")),
            disk_full: true,
            log_tail: health.log_tail.clone(),
            ..Exit::default()
        })
    }

    /// Gives up an instance that cannot start for lack of space, if another node has more. Returns `false` if the
    /// instance must wait for space here.
    pub(super) fn give_up_start(&mut self, id: InstanceId, reason: &str) -> bool {
        self.node_monitor.measure_disk();
        if !self.can_move(id) {
            return false;
        }
        tracing::warn!(instance = %id, reason, "leaving an instance to another node");
        let exit = Exit { error: Some(reason.to_owned()), disk_full: true, ..Exit::default() };
        let new_instance = || LocalInstance::new(LifecycleStage::Unstarted, String::new(), Duration::ZERO);
        self.local_instances.entry(id).or_insert_with(new_instance).set_stage(LifecycleStage::Exited(exit));
        true
    }

    /// Gives up the instances that wait for an artifact for which the store has no space.
    pub(super) fn give_up_fetch(&mut self, digest: &str, reason: &str) {
        let is_waiting = |task: &&InstanceTask| {
            let local = self.local_instances.get(&task.instance.id);
            task.artifact.digest == digest
                && (task.instance.desired, task.instance.observed)
                    == (DesiredState::Run, ObservedState::Pending)
                && local.is_none_or(|local| matches!(local.stage, LifecycleStage::Unstarted))
        };
        let waiting: Vec<_> =
            self.assignment.instances.values().filter(is_waiting).map(|t| t.instance.id).collect();
        for id in waiting {
            self.give_up_start(id, reason);
        }
    }

    /// Makes a build's failure transient if the disk is full. The node then reports its disk, and the cluster moves the build.
    pub(super) fn explain_build_error(&mut self, deployment: DeploymentId, error: BuildError) -> BuildError {
        let task = self.assignment.builds.get(&deployment);
        // Only this node has the image of any other source.
        if let Some(task) = task.filter(|task| matches!(task.source, Source::Build { .. }))
            && self.builds.failure_count(deployment) < Some(MAX_BUILD_FAILURES)
            && self.node_monitor.is_disk_full()
            && self.has_peer_with_more_space(task.release)
        {
            return BuildError::Transient(error.to_string());
        }
        error
    }

    /// Returns an instance's task, unless the instance is a command, which is never run again.
    fn excusable_task(&self, id: InstanceId) -> Option<&InstanceTask> {
        let is_supported = LogFormat(self.assignment.log_format).reports_exits_without_space();
        self.assignment.instances.get(&id).filter(|task| is_supported && !task.run_once)
    }

    fn can_move(&self, id: InstanceId) -> bool {
        self.excusable_task(id).is_some_and(|task| {
            task.volumes.is_empty() && self.has_peer_with_more_space(task.instance.release)
        })
    }

    fn has_peer_with_more_space(&self, release: ReleaseId) -> bool {
        let state = self.ledger.state();
        state.releases.get(&release).is_some_and(|release| {
            eligibility::nodes_for(&state, release).any(|node| {
                node.id != self.ledger.node() && node.facts.free_disk > self.node_monitor.condition.free_disk
            })
        })
    }
}
