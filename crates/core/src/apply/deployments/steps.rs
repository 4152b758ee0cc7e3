//! The steps in which a deployment replaces the instances of a process.

use crate::apply::ApplyContext;
use crate::model::{Deployment, DeploymentId, EnvironmentId, EventKind, Phase, Progress, Spec, Step};
use crate::rollout::strategy;

pub(in crate::apply) fn steps_of(
    deployment: &Deployment,
    spec: &Spec,
    process: &str,
    old_count: u32,
    desired_count: u32,
) -> Vec<Step> {
    let limits = strategy::limits(spec, process);
    // Rollbacks skip weighted traffic steps.
    let is_weighted = !deployment.is_rollback() && spec.processes.get(process).is_some_and(|p| p.http);
    let steps = strategy::steps(&spec.deploy, limits, is_weighted, old_count, desired_count);
    if spec.rollback.warm { strategy::keep_warm(steps, limits, is_weighted, old_count) } else { steps }
}

impl ApplyContext<'_> {
    /// Adapts the remaining steps of a rollout to a new instance count. Each step keeps its traffic weight
    /// and its hold time (the pause before the next step).
    pub(in crate::apply) fn rescale_steps(&mut self, id: EnvironmentId, process: &str) -> Option<()> {
        let deployment = self.state.active_deployment(id).filter(|d| d.phase == Phase::Stepping);
        let deployment = deployment.filter(|_| self.format.rescales_rollouts())?;
        let (spec, old) = (&self.state.releases.get(&deployment.to)?.spec, deployment.progress.get(process)?);
        let count = self.state.environments.get(&id)?.instance_count(spec, process);
        let step = old.steps.get(old.current_step)?;
        // Plan for at least one instance while the current step has a traffic weight. A plan for zero
        // instances has no weighted steps, so the rollout would skip them if the process were scaled up
        // again.
        let count = count.max(u32::from(step.weight.is_some()));
        let mut steps =
            steps_of(deployment, spec, process, if step.keep_old == 0 { 0 } else { count }, count);
        for (new, old) in steps.iter_mut().zip(&old.steps).filter(|(new, old)| new.weight == old.weight) {
            new.hold = old.hold;
        }
        let has_same_share =
            step.weight.is_some() && steps.get(old.current_step).is_some_and(|new| new.weight == step.weight);
        let progress = if has_same_share {
            Progress { steps, ..old.clone() }
        } else {
            let position = steps.iter().position(|new| new.weight == step.weight && new.ready >= step.ready);
            Progress { current_step: position.unwrap_or(steps.len() - 1), steps, hold_until: None }
        };
        *self.progress_mut(deployment.id, process)? = progress;
        Some(())
    }

    fn progress_mut(&mut self, deployment: DeploymentId, process: &str) -> Option<&mut Progress> {
        self.state.deployments.get_mut(&deployment)?.progress.get_mut(process)
    }

    pub(in crate::apply) fn advance_step(&mut self, id: DeploymentId, process: &str) {
        let had_hold = self.progress_mut(id, process).is_some_and(|p| p.hold_until.is_some());
        if had_hold {
            self.emit_analysis(id);
        }
        let Some(progress) = self.progress_mut(id, process) else { return };
        progress.current_step = (progress.current_step + 1).min(progress.steps.len());
        progress.hold_until = None;
        let Some(step) = progress.steps.get(progress.current_step).copied() else { return };
        let previous_weight =
            progress.current_step.checked_sub(1).and_then(|i| progress.steps.get(i)?.weight);
        // If the step has a hold time, the traffic-share event is emitted later, when the hold starts.
        if step.hold == 0 && step.weight != previous_weight {
            self.emit_traffic_share(id, step);
        }
    }

    /// Starts the hold time of a step that has reached its target instance counts. Extends the deployment's
    /// deadline to cover the hold.
    pub(in crate::apply) fn start_hold(&mut self, id: DeploymentId, process: &str) {
        let clock = self.state.clock;
        let Some(progress) = self.progress_mut(id, process) else { return };
        let Some(step) = progress.steps.get(progress.current_step).copied() else { return };
        let hold_end = clock.saturating_add(step.hold);
        progress.hold_until = Some(hold_end);
        if let Some(deployment) = self.state.deployments.get(&id) {
            let timeout = self.phase_timeout(deployment.to, Phase::Stepping);
            if let Some(deployment) = self.state.deployments.get_mut(&id).filter(|d| d.deadline.is_some()) {
                deployment.deadline = deployment.deadline.max(Some(hold_end.saturating_add(timeout)));
            }
        }
        self.emit_traffic_share(id, step);
    }

    fn emit_traffic_share(&mut self, id: DeploymentId, step: Step) {
        let environment = self.state.deployments.get(&id).map(|d| d.environment);
        if let Some(percent) = step.weight {
            self.emit(Some(id), environment, EventKind::TrafficShifted { percent, hold: step.hold });
        }
    }
}
