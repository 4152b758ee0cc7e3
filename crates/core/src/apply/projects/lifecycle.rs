//! Stopping, starting and removing environments.

use std::collections::BTreeSet;
use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::{Lifecycle, Rejection};
use crate::model::{
    Cause, Deployment, Environment, EnvironmentId, EnvironmentStatus, EventKind, Instance, NodeId, Phase,
    TargetChange, TargetEvent, TaskFailure,
};
use crate::nodes::outage;
use crate::rollout::schema;
use crate::routing::domains;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_lifecycle(&mut self, request: &Lifecycle) -> ApplyResult {
        match request {
            Lifecycle::Stop { project, environment } => self.stop_environment(project, environment),
            Lifecycle::Start { project, environment } => self.start_environment(project, environment),
            Lifecycle::StartEmpty { project, environment } => {
                self.start_with_empty_volumes(project, environment)
            }
            Lifecycle::Remove { project, environment } => self.remove(project, environment.as_deref()),
            Lifecycle::ResetScale { project, environment, processes } => {
                self.reset_scale(project, environment, processes)
            }
            Lifecycle::PurgeAssets { project, environment, release } => {
                self.purge_assets(project, environment, *release)
            }
            Lifecycle::RunCommand { project, environment, .. } => {
                self.require_environment(project, environment)?;
                done()
            }
        }
    }

    fn stop_environment(&mut self, project: &str, environment: &str) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let id = env.id;
        if env.status == EnvironmentStatus::Stopped {
            return if self.keep_stopped_after_recovery(id) { done() } else { unchanged() };
        }
        self.check_no_release_command(id)?;
        self.undo_watched_deployment(id);
        self.cancel_deployments(id);
        self.set_status(id, EnvironmentStatus::Stopped);
        self.emit(None, Some(id), EventKind::Stopped { actor: self.actor.to_owned() });
        done()
    }

    fn start_environment(&mut self, project: &str, environment: &str) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let id = env.id;
        if env.status.is_active() {
            return unchanged();
        }
        let needs_volumes = self.state.release(env.current).is_some_and(|r| !r.spec.volumes.is_empty());
        if let Some(reason) = outage::lost_volumes_message(self.state, env).filter(|_| needs_volumes) {
            return Err(Rejection::Conflict {
                reason: format!("{project} ({environment}) was not started: {reason}"),
            });
        }
        if env.current.is_none() {
            return Err(invalid(format!("{project} {environment} has no release to run; deploy one")));
        }
        self.reset_backoff(id);
        self.set_status(id, EnvironmentStatus::Active);
        self.emit(None, Some(id), EventKind::Started { actor: self.actor.to_owned() });
        done()
    }

    fn start_with_empty_volumes(&mut self, project: &str, environment: &str) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let (id, is_startable) = (env.id, env.current.is_some() && !env.status.is_active());
        let lost_volume_node = self.state.environments.get_mut(&id).and_then(|env| env.volumes_lost.take());
        let had_lost_volumes = self.give_up_lost_volumes(id);
        if had_lost_volumes {
            self.reset_backoff(id);
        }
        if (lost_volume_node.is_some() || had_lost_volumes) && !is_startable {
            done()
        } else {
            self.start_environment(project, environment)
        }
    }

    /// Handles the removal of the node that held an environment's volumes. If the environment's release uses
    /// volumes, the environment stays stopped until an operator intervenes.
    pub(in crate::apply) fn mark_volumes_lost(&mut self, id: EnvironmentId, node: NodeId) {
        let Some(env) = self.state.environments.get_mut(&id) else { return };
        env.volumes_lost = Some(node);
        let (current, status) = (env.current, env.status);
        let needs_volumes = self.state.release(current).is_some_and(|r| !r.spec.volumes.is_empty());
        if needs_volumes && matches!(status, EnvironmentStatus::Active | EnvironmentStatus::Asleep) {
            self.check_outage(id);
            if let Some(set) = self.state.volumes.get_mut(&id) {
                set.is_stopped_by_loss = true;
            }
            self.cancel_deployments(id);
            self.set_status(id, EnvironmentStatus::Stopped);
            self.emit(None, Some(id), EventKind::Stopped { actor: self.actor.to_owned() });
        }
    }

    /// Starts removing an environment or a whole project. Instances are drained first, and the planner
    /// completes the removal once none is left.
    fn remove(&mut self, project: &str, environment: Option<&str>) -> ApplyResult {
        let project_id =
            self.state.project(project).ok_or_else(|| not_found(format!("project {project:?}")))?.id;
        let environments = self.state.environments_of(project_id);
        let selected_envs: Vec<_> =
            environments.filter(|e| environment.is_none_or(|name| e.name == name)).collect();
        let removing_status = EnvironmentStatus::Removing { with_project: environment.is_none() };
        let ids: Vec<_> =
            selected_envs.iter().filter(|e| e.status != removing_status).map(|e| e.id).collect();
        match (environment, selected_envs.is_empty()) {
            (Some(name), true) => {
                return Err(not_found(format!("environment {name:?} of project {project:?}")));
            }
            (None, true) => {
                self.delete_project(project_id);
                self.prune_repositories();
                return done();
            }
            (_, false) if ids.is_empty() => return unchanged(),
            (_, false) => {}
        }
        for id in &ids {
            self.check_no_release_command(*id)?;
        }
        for id in ids {
            self.cancel_deployments(id);
            self.set_status(id, removing_status);
        }
        self.prune_repositories();
        done()
    }

    fn reset_scale(&mut self, project: &str, environment: &str, processes: &BTreeSet<String>) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let id = env.id;
        let is_selected = |process: &&String| processes.is_empty() || processes.contains(*process);
        let scaled_processes: Vec<_> = env.scale.keys().filter(is_selected).cloned().collect();
        if scaled_processes.is_empty() {
            return unchanged();
        }
        let newest_release = self.state.active_deployment(id).map(|d| d.to).or(env.current);
        for process in scaled_processes {
            if let Some(environment) = self.state.environments.get_mut(&id) {
                environment.scale.remove(&process);
            }
            self.rescale_steps(id, &process);
            let spec = self.state.release(newest_release).and_then(|r| r.spec.processes.get(&process));
            if let Some(instances) = spec.map(|p| p.instances) {
                self.emit(None, Some(id), EventKind::Scaled { process, instances });
            }
        }
        done()
    }

    /// Completes an environment's removal: deletes the environment and all records that no other environment
    /// uses.
    pub(in crate::apply) fn delete_environment(&mut self, id: EnvironmentId) {
        let Some(&Environment { status: EnvironmentStatus::Removing { with_project }, project, .. }) =
            self.state.environments.get(&id)
        else {
            return;
        };
        if self.state.instances_in(id).any(|i| i.occupies_node()) {
            return;
        }
        self.report_preview_removal(id);
        let previous_domains = domains::names(self.state);
        let state = &mut *self.state;
        state.environments.remove(&id);
        state.instances.retain(|_, i| i.environment != id);
        state.deployments.retain(|_, d| d.environment != id);
        state.releases.retain(|_, r| r.environment != id);
        state.events.retain(|_, e| e.environment != Some(id));
        Arc::make_mut(&mut state.domains).retain(|_, owner| *owner != id);
        if with_project && state.environments_of(project).next().is_none() {
            self.delete_project(project);
        }
        self.end_task(id, Some(TaskFailure::Cancelled));
        self.forget_database_environment(project, id);
        self.prune_volume_set(id);
        self.prune_repositories();
        self.release_certificates(previous_domains, Some(id));
    }

    pub(in crate::apply) fn set_status(&mut self, id: EnvironmentId, status: EnvironmentStatus) {
        if let Some(environment) = self.state.environments.get_mut(&id) {
            environment.status = status;
        }
    }

    /// Checks that the active deployment has no running or pending release command.
    fn check_no_release_command(&self, id: EnvironmentId) -> Result<(), Rejection> {
        let Some(deployment) = self.state.active_deployment(id) else { return Ok(()) };
        let command = deployment.command_or_rehearsal().and_then(|id| self.state.instances.get(&id));
        if !deployment.contracts_schema && !command.is_some_and(Instance::occupies_node) {
            return Ok(());
        }
        let advice = if deployment.is_being_undone() {
            "it is being rolled back, so try again in a moment".to_owned()
        } else if deployment.is_irreversible() && !self.format.cancels_irreversible_commands() {
            "wait for the command to finish or time out".to_owned()
        } else {
            format!("wait for the command to finish, or use `temps deployments cancel {}`", deployment.id.0)
        };
        Err(Rejection::Conflict {
            reason: format!("deployment {} has an unfinished release command; {advice}", deployment.id),
        })
    }

    /// Cancels the deployment that is being watched, and makes the previous release the one to start. Leaves a
    /// deployment alone if going back is known not to help, or was ruled out.
    fn undo_watched_deployment(&mut self, id: EnvironmentId) -> Option<()> {
        let watched =
            self.state.watched_deployment(id).filter(|_| self.format.cancels_watched_deployments())?;
        let previous = self.state.release(watched.from).filter(|r| !r.verdict.is_bad())?;
        let is_compatible = schema::is_compatible(self.state.environments.get(&id)?, previous);
        if watched.cancelled_by.is_none() && (watched.is_rollback() || watched.no_rollback || !is_compatible)
        {
            return None;
        }
        let (deployment, release, previous) = (watched.id, watched.to, previous.id);
        let cause = Cause::Cancelled { actor: self.actor.to_owned() };
        self.reject_deployment(deployment);
        self.retarget(release, previous, TargetChange::Rollback, &cause);
        self.state.deployments.get_mut(&deployment)?.cause.get_or_insert(Box::new(cause));
        self.end_deployment(deployment, Phase::Cancelled);
        Some(())
    }

    /// Cancels the unfinished deployments of an environment that stops. A release that is being watched stays the
    /// one to start, and is then watched again.
    fn cancel_deployments(&mut self, id: EnvironmentId) {
        let watched = self.state.watched_deployment(id).filter(|_| self.format.cancels_watched_deployments());
        if let Some(watched) = watched.map(|d| d.id).and_then(|id| self.state.deployments.get_mut(&id)) {
            watched.is_kept = true;
            watched.cause.get_or_insert(Box::new(Cause::Cancelled { actor: self.actor.to_owned() }));
            let deployment = watched.id;
            let event = TargetEvent::ReleaseKept { release: watched.to, no_rollback: watched.no_rollback };
            self.emit_target_event(Some(deployment), Some(id), event);
            self.make_current(deployment);
            self.end_deployment(deployment, Phase::Cancelled);
        }
        self.end_deployments(id);
    }

    /// Ends the environment's unfinished deployments. A deployment in the `Watching` phase is marked as
    /// succeeded; all others are cancelled.
    pub(in crate::apply) fn end_deployments(&mut self, id: EnvironmentId) {
        let open_deployments = self.state.open_deployments_of(id);
        let open_deployments: Vec<_> = open_deployments.map(|d: &Deployment| (d.id, d.phase)).collect();
        for (deployment, phase) in open_deployments {
            if phase == Phase::Watching {
                self.end_deployment(deployment, Phase::Succeeded);
                continue;
            }
            let cause = Cause::Cancelled { actor: self.actor.to_owned() };
            if let Some(record) = self.state.deployments.get_mut(&deployment).filter(|_| phase.is_active()) {
                record.cause.get_or_insert(Box::new(cause));
            }
            self.end_deployment(deployment, Phase::Cancelled);
        }
    }

    /// Rejects changes to an environment that is being removed.
    pub(in crate::apply) fn check_not_removing(
        &self,
        project: &str,
        environment: &str,
    ) -> Result<(), Rejection> {
        let status = self.state.environment(project, environment).map(|e| e.status);
        match status {
            Some(EnvironmentStatus::Removing { .. }) => Err(Rejection::Conflict {
                reason: format!("{project} {environment} is being removed; try again in a moment"),
            }),
            Some(EnvironmentStatus::Active | EnvironmentStatus::Stopped | EnvironmentStatus::Asleep)
            | None => Ok(()),
        }
    }
}
