//! Manual control of a deployment: cancel, pause, resume, promote, and running it without automatic rollback.

use crate::apply::{ApplyContext, ApplyResult, not_found};
use crate::command::{Outcome, Rejection, Resource};
use crate::model::{Cause, Deployment, DeploymentId, EventKind, Phase, ReleaseId, TargetEvent, Verdict};
use crate::rollout::promotion::release_to_keep;

impl ApplyContext<'_> {
    pub(in crate::apply) fn cancel(&mut self, id: DeploymentId) -> ApplyResult {
        let actor = self.actor.to_owned();
        let deployment =
            self.state.deployments.get_mut(&id).ok_or_else(|| not_found(format!("deployment {id}")))?;
        match deployment.phase {
            Phase::Queued => {
                self.reject_deployment(id);
                self.end_deployment(id, Phase::Cancelled);
                Ok(Outcome::Done(Resource::Deployment(id)))
            }
            // Stop the release command, but do not roll back. The command may already have removed parts of
            // the schema that the previous release needs.
            Phase::Watching
                if deployment.is_irreversible() && self.format.cancels_irreversible_commands() =>
            {
                self.fail(id, &Cause::Cancelled { actor });
                Ok(Outcome::Done(Resource::Deployment(id)))
            }
            Phase::Watching if deployment.is_irreversible() => Err(Rejection::Conflict {
                reason: format!(
                    "deployment {id} cannot be cancelled any more: its release command removes parts of the database schema that the previous release needs"
                ),
            }),
            Phase::Building | Phase::Releasing | Phase::Stepping | Phase::Watching
                if deployment.cancelled_by.is_none() =>
            {
                deployment.cancelled_by = Some(actor);
                self.reject_deployment(id);
                Ok(Outcome::Done(Resource::Deployment(id)))
            }
            Phase::Building | Phase::Releasing | Phase::Stepping | Phase::Watching | Phase::Reverting => {
                Ok(Outcome::NoChange(Resource::Deployment(id)))
            }
            Phase::Succeeded | Phase::RolledBack | Phase::Failed | Phase::Cancelled | Phase::Superseded => {
                Err(Rejection::Conflict {
                    reason: format!(
                        "deployment {id} has ended ({}); to undo it, use `temps deployments rollback`",
                        deployment.phase.as_str()
                    ),
                })
            }
        }
    }

    /// Pauses the deployment indefinitely after its current step. Clears the deadline unless the release
    /// command is running.
    pub(in crate::apply) fn pause(&mut self, id: DeploymentId) -> ApplyResult {
        let deployment = self.require_in_progress(id, "paused")?;
        if deployment.paused_by.is_some() {
            return Ok(Outcome::NoChange(Resource::Deployment(id)));
        }
        // A running release command is not paused, so its deadline stays in force.
        let keeps_deadline = deployment.phase == Phase::Releasing;
        let environment = deployment.environment;
        let actor = self.actor.to_owned();
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.paused_by = Some(actor.clone());
            deployment.deadline = deployment.deadline.filter(|_| keeps_deadline);
        }
        self.emit(Some(id), Some(environment), EventKind::Paused { actor });
        Ok(Outcome::Done(Resource::Deployment(id)))
    }

    pub(in crate::apply) fn resume(&mut self, id: DeploymentId) -> ApplyResult {
        let deployment = self.require_in_progress(id, "resumed")?;
        if deployment.paused_by.is_none() {
            return Ok(Outcome::NoChange(Resource::Deployment(id)));
        }
        let environment = deployment.environment;
        self.unpause(id);
        self.emit(Some(id), Some(environment), EventKind::Resumed { actor: self.actor.to_owned() });
        Ok(Outcome::Done(Resource::Deployment(id)))
    }

    pub(in crate::apply) fn promote(&mut self, id: DeploymentId, skip_all_holds: bool) -> ApplyResult {
        if let Some(release) =
            release_to_keep(self.state, id).filter(|_| self.format.promotes_watched_releases())
        {
            return Ok(self.keep_release(id, release));
        }
        let deployment = self.require_in_progress(id, "promoted")?;
        let steps_to_skip = if skip_all_holds { usize::MAX } else { 1 };
        let has_hold = deployment
            .progress
            .values()
            .any(|p| p.steps.iter().skip(p.current_step).take(steps_to_skip).any(|s| s.hold > 0));
        if !has_hold && deployment.paused_by.is_none() {
            return Ok(Outcome::NoChange(Resource::Deployment(id)));
        }
        let environment = deployment.environment;
        let clock = self.state.clock;
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            for progress in deployment.progress.values_mut() {
                progress.hold_until = progress.hold_until.map(|until| until.min(clock));
                progress
                    .steps
                    .iter_mut()
                    .skip(progress.current_step)
                    .take(steps_to_skip)
                    .for_each(|step| step.hold = 0);
            }
        }
        self.unpause(id);
        self.emit(
            Some(id),
            Some(environment),
            EventKind::Promoted { skip_all_holds, actor: self.actor.to_owned() },
        );
        Ok(Outcome::Done(Resource::Deployment(id)))
    }

    /// Accepts `release` as good right away, which ends any remaining monitoring for automatic rollback (the
    /// watch period or the probation).
    fn keep_release(&mut self, id: DeploymentId, release: ReleaseId) -> Outcome {
        let (clock, resource) = (self.state.clock, Resource::Deployment(id));
        if let Some(watched) = self.state.deployments.get_mut(&id).filter(|d| d.phase == Phase::Watching) {
            if std::mem::replace(&mut watched.is_promoted, true) {
                return Outcome::NoChange(resource);
            }
            watched.watch_until = watched.watch_until.min(Some(clock));
        }
        self.judge(release, Verdict::Good, None);
        let environment = self.state.releases.get(&release).map(|release| release.environment);
        let event = TargetEvent::ReleasePromoted { release, actor: self.actor.to_owned() };
        self.emit_target_event(Some(id), environment, event);
        Outcome::Done(resource)
    }

    /// Turns off automatic rollback for the deployment in `outcome`. This applies both to a new deployment
    /// and to one that was already running.
    pub(in crate::apply) fn turn_off_rollback(&mut self, outcome: Outcome) -> Outcome {
        let (Outcome::Done(Resource::Deployment(id)) | Outcome::NoChange(Resource::Deployment(id))) = outcome
        else {
            return outcome;
        };
        match self.state.deployments.get_mut(&id).filter(|d| !d.phase.is_terminal() && !d.no_rollback) {
            Some(deployment) => {
                deployment.no_rollback = true;
                Outcome::Done(Resource::Deployment(id))
            }
            None => outcome,
        }
    }

    /// Resumes the deployment and restarts the timeout of its current phase. A running release command keeps
    /// its existing deadline.
    fn unpause(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id) else { return };
        let test_time =
            crate::rollout::smoke_test::running(self.state, deployment).map_or(0, |(_, test)| test.timeout);
        let timeout = self.phase_timeout(deployment.to, deployment.phase).saturating_add(test_time);
        let deadline = self.state.clock.saturating_add(timeout);
        let keeps_deadline = deployment.phase == Phase::Releasing && !deployment.is_paused_before_command();
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.paused_by = None;
            deployment.deadline = deployment.deadline.filter(|_| keeps_deadline).or(Some(deadline));
        }
    }

    /// Returns the deployment if it is still rolling out. `action` is the past participle for the error
    /// message, such as "paused".
    fn require_in_progress(&self, id: DeploymentId, action: &str) -> Result<&Deployment, Rejection> {
        let deployment =
            self.state.deployments.get(&id).ok_or_else(|| not_found(format!("deployment {id}")))?;
        let status = match deployment.phase {
            Phase::Building | Phase::Releasing | Phase::Stepping if deployment.cancelled_by.is_none() => {
                return Ok(deployment);
            }
            Phase::Building | Phase::Releasing | Phase::Stepping | Phase::Reverting => "is being rolled back",
            Phase::Queued => "has not started",
            Phase::Watching => "has replaced all instances and is being watched",
            Phase::Succeeded | Phase::RolledBack | Phase::Failed | Phase::Cancelled | Phase::Superseded => {
                "has ended"
            }
        };
        Err(Rejection::Conflict { reason: format!("deployment {id} {status}, so it cannot be {action}") })
    }
}
