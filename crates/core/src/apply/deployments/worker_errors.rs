//! Compares how many error lines a deployment's new workers log with how many the old workers logged.

use crate::apply::ApplyContext;
use crate::databases::failover;
use crate::model::{DeploymentId, ErrorJump, ErrorLines, InstanceId, NodeId, Phase, TargetEvent};

impl ApplyContext<'_> {
    /// Records a node's report about the error lines that a worker has logged. Returns `None` if the report
    /// changes nothing.
    pub(in crate::apply) fn record_error_lines(
        &mut self,
        node: NodeId,
        id: DeploymentId,
        instance: InstanceId,
        lines: ErrorLines,
    ) -> Option<()> {
        let worker = self.state.instances.get(&instance).filter(|i| i.node == node)?;
        let (environment, process) = (worker.environment, worker.process.clone());
        let deployment =
            self.state.active_deployment(environment).filter(|d| d.id == id && d.watches_error_lines())?;
        let previous = deployment.usual_error_lines.get(&process).copied();
        let is_new = worker.release == deployment.to && worker.deployment == Some(id);
        let (now, excuse) = (self.state.clock, self.state.environments.get(&environment)?.excuse);
        let is_excused = failover::affects_requests(self.state, environment, now)
            || excuse.is_some_and(|excuse| now < excuse.workers_count_from());
        // A baseline from before the excuse stays, because the database's errors would raise it.
        if !is_new && previous.is_some() && excuse.is_some_and(|e| deployment.started_at < Some(e.since)) {
            return None;
        }
        // Use the highest error rate of the old workers as the baseline. Before log format 23, new workers raise
        // it too while they are excused.
        if !is_new || is_excused && !self.format.postpones_verdicts() {
            let deployment = self
                .state
                .deployments
                .get_mut(&id)
                .filter(|_| Some(lines.rate()) > previous.map(ErrorLines::rate))?;
            deployment.usual_error_lines.insert(process, lines);
            return Some(());
        }
        let factor = self.state.releases.get(&deployment.to)?.spec.rollback.error_rate_factor;
        if is_excused
            || deployment.phase == Phase::Reverting
            || !lines.is_jump_from(previous.unwrap_or_default(), factor)
        {
            return None;
        }
        let jump = ErrorJump { process, instance, lines, previous };
        if deployment.error_jump.is_some() && !jump.is_conclusive() {
            return None;
        }
        let deployment = self.state.deployments.get_mut(&id)?;
        deployment.incidents.had_worker_errors = true;
        deployment.error_jump = Some(Box::new(jump.clone()));
        self.emit_target_event(Some(id), Some(environment), TargetEvent::WorkerErrors { jump });
        Some(())
    }
}
