//! Applies the planner's actions and moves deployments through their phases.

use super::steps::steps_of;
use crate::apply::{ApplyContext, ApplyResult, done};
use crate::command::{Action, Rejection};
use crate::model::{
    Cause, Deployment, DeploymentId, DeploymentKind, EnvironmentId, EnvironmentStatus, EventKind, Instance,
    Millis, NodeId, Phase, Progress, ReleaseId, SmallMap, Source, Timings,
};
use crate::rollout::analysis::Analysis;
use crate::rollout::schema::{self, Migration};

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_plan(&mut self, revision: u64, actions: &[Action]) -> ApplyResult {
        if revision != self.state.revision {
            return Err(Rejection::Stale { planned: revision, current: self.state.revision });
        }
        for action in actions {
            self.apply_action(action);
        }
        done()
    }

    /// Applies one action. An action that no longer matches the state is a no-op.
    fn apply_action(&mut self, action: &Action) {
        match action {
            Action::Begin { deployment } => self.begin_deployment(*deployment),
            Action::Start { environment, deployment, release, process, slot, node, reason } => {
                if let Some(id) = self.start(*environment, *deployment, *release, process, *slot, *node) {
                    let decision = self.decision(reason);
                    if let Some(instance) = self.state.instances.get_mut(&id) {
                        instance.decisions.started = decision;
                    }
                }
            }
            Action::Build { deployment, node } => self.start_build(*deployment, *node),
            Action::RunReleaseCommand { deployment, node } => {
                _ = self.run_release_command(*deployment, *node)
            }
            Action::CloseReleaseCommand { deployment } => _ = self.close_release_command(*deployment),
            Action::StartJob { environment, job, release, node } => {
                self.start_job(*environment, job, *release, *node)
            }
            Action::Database { database, step } => self.apply_database_step(*database, step),
            Action::Proceed { deployment } => self.complete_phase(*deployment),
            Action::StartSmokeTest { instance } => _ = self.start_smoke_test(*instance),
            Action::Admit { instance } => self.admit_instance(*instance),
            Action::Drain { instance, reason } => self.drain(*instance, reason),
            Action::Stop { instance, reason } => self.stop(*instance, reason),
            Action::Advance { deployment, process } => {
                self.advance_step(*deployment, process);
            }
            Action::Hold { deployment, process } => self.start_hold(*deployment, process),
            Action::Watch { deployment } => self.start_watching(*deployment),
            Action::RequestFinalReports { deployment } => self.request_final_reports(*deployment),
            Action::Revert { deployment, cause } => self.revert(*deployment, cause),
            Action::Fail { deployment, cause } => self.fail(*deployment, cause),
            Action::End { deployment, phase } => self.end_deployment(*deployment, *phase),
            Action::Judge { release, verdict, cause } => _ = self.judge(*release, *verdict, cause.as_ref()),
            Action::Retarget { from, to, change, cause } => _ = self.retarget(*from, *to, *change, cause),
            Action::Excuse { environment } => _ = self.renew_excuse(*environment),
            Action::RecordWait { subject, record, report } => self.record_wait(subject, *record, report),
            Action::Sleep { environment } => self.put_preview_to_sleep(*environment),
            Action::Expire { environment } => self.expire_preview(*environment),
            Action::ExpireArchive { environment, release } => self.expire_archive(*environment, *release),
            Action::Rebalance { instance } => {
                if let Some(instance) = self.state.instances.get_mut(instance) {
                    instance.rebalanced = true;
                }
            }
            Action::ReportDegraded { node } => self.report_degraded(*node),
            Action::ReportOverdue { node } => self.report_overdue_reboot(*node),
            Action::ReportRecovered { environment } => self.report_recovered(*environment),
            Action::DeleteEnvironment { environment } => self.delete_environment(*environment),
        }
    }

    /// Emits an event with the release's traffic analysis, if the release serves HTTP and any traffic was
    /// reported.
    pub(in crate::apply) fn emit_analysis(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id) else { return };
        let Some(release) = self.state.releases.get(&deployment.to) else { return };
        if deployment.traffic.has_reports() && release.spec.processes.values().any(|p| p.http) {
            let finding =
                Analysis::of_deployment(deployment, &release.spec.rollback).finding(self.state.clock, true);
            let environment = deployment.environment;
            self.emit(Some(id), Some(environment), EventKind::Analyzed { finding: Box::new(finding) });
        }
    }

    pub(in crate::apply) fn phase_timeout(&self, release: ReleaseId, phase: Phase) -> Millis {
        let Some(release) = self.state.releases.get(&release) else { return 0 };
        match (&release.source, phase) {
            (Source::Build { timeout, .. }, Phase::Building) => {
                timeout.saturating_add(release.spec.deploy.deadline)
            }
            _ => release.spec.deploy.deadline,
        }
    }

    fn begin_deployment(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id).filter(|d| d.phase == Phase::Queued) else {
            return;
        };
        if self.state.active_deployment(deployment.environment).is_some() {
            return;
        }
        let environment = deployment.environment;
        let Some(env) = self.state.environments.get(&environment) else { return };
        let (from, now) = (env.current, self.state.clock);
        let release = self.state.releases.get(&deployment.to);
        let migration = match (release, deployment.kind) {
            (Some(release), DeploymentKind::Deploy) => {
                schema::plan_migration(self.state, env, Some(release.id), release.spec.schema)
            }
            (Some(release), DeploymentKind::Rollback { .. }) if !schema::is_compatible(env, release) => {
                Err("its release is incompatible with the current database schema".to_owned())
            }
            (Some(_), DeploymentKind::Rollback { .. }) | (None, _) => Ok(Migration::BeforeRollout),
        };
        self.reset_backoff(environment);
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.from = from;
            deployment.started_at = Some(now);
            deployment.contracts_schema = migration == Ok(Migration::AfterRollout);
            deployment.build_failure = migration.err().map(|reason| Box::new(Cause::Schema { reason }));
        }
        self.begin_analysis(id);
        self.record_expected_downtime(id);
        self.enter_next_phase(id);
    }

    /// Advances a deployment to its next phase. The phase's prerequisites must already be met.
    fn enter_next_phase(&mut self, id: DeploymentId) {
        let clock = self.state.clock;
        let Some(deployment) = self.state.deployments.get(&id) else { return };
        let Some(release) = self.state.releases.get(&deployment.to) else { return };
        let Some(environment) = self.state.environments.get(&deployment.environment) else { return };
        let spec = &release.spec;
        // A deployment that has already failed enters `Building`, so that it is rolled back before any
        // instance starts.
        let needs_build = deployment.phase == Phase::Queued
            && (release.artifact.is_none() || deployment.build_failure.is_some());
        let migrates_first = deployment.kind == DeploymentKind::Deploy && !deployment.contracts_schema;
        let needs_release_command =
            spec.release.is_some() && migrates_first && deployment.phase < Phase::Releasing;
        let mut progress = Vec::new();
        let phase = if needs_build {
            Phase::Building
        } else if needs_release_command {
            Phase::Releasing
        } else {
            for process in spec.processes.keys() {
                let desired_count = environment.instance_count(spec, process);
                let is_old = |i: &&Instance| i.is_active() && i.release != deployment.to;
                let old_count = self.state.instances_of(environment.id, process).filter(is_old).count();
                let old_count = u32::try_from(old_count).unwrap_or(u32::MAX);
                let steps = steps_of(deployment, spec, process, old_count, desired_count);
                progress.push((process.clone(), Progress { steps, current_step: 0, hold_until: None }));
            }
            Phase::Stepping
        };
        let timeout = self.phase_timeout(deployment.to, phase);
        // A deployment also starts an environment that is stopped or asleep.
        let environment = deployment.environment;
        if phase == Phase::Stepping {
            self.set_status(environment, EnvironmentStatus::Active);
        }
        if phase == Phase::Stepping && migrates_first {
            self.record_schema(id);
        }
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.phase = phase;
            deployment.progress = SmallMap::from_iter(progress);
            deployment.deadline = Some(clock.saturating_add(timeout));
        }
    }

    /// Records the schema version of the deployment's release as the database's current version.
    fn record_schema(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id) else { return };
        let schema = self.state.releases.get(&deployment.to).and_then(|r| r.spec.schema);
        if let (Some(schema), Some(environment)) =
            (schema, self.state.environments.get_mut(&deployment.environment))
        {
            environment.schema = environment.schema.max(Some(schema.provides));
        }
    }

    fn complete_phase(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id) else { return };
        match deployment.phase {
            Phase::Building => self.record_timing(id, |timings, now| timings.copied_at = Some(now)),
            Phase::Releasing => {
                self.record_timing(id, |timings, now| timings.released_at = Some(now));
                self.finish_release_command(id);
            }
            Phase::Watching if deployment.contracts_schema => {
                self.finish_release_command(id);
                return self.end_deployment(id, Phase::Succeeded);
            }
            Phase::Queued
            | Phase::Stepping
            | Phase::Watching
            | Phase::Reverting
            | Phase::Succeeded
            | Phase::RolledBack
            | Phase::Failed
            | Phase::Cancelled
            | Phase::Superseded => return,
        }
        self.enter_next_phase(id);
    }

    /// Calls `record` with the deployment's timings and the current time.
    pub(in crate::apply) fn record_timing(
        &mut self,
        id: DeploymentId,
        record: impl FnOnce(&mut Timings, Millis),
    ) {
        let now = self.state.clock;
        if self.format.records_timings()
            && let Some(deployment) = self.state.deployments.get_mut(&id)
        {
            record(&mut deployment.timings, now);
        }
    }

    /// Pins the environment's volumes to the first node that runs a release with volumes. Returns whether the
    /// release may run on `node`.
    pub(in crate::apply) fn pin_volumes(
        &mut self,
        environment: EnvironmentId,
        release: ReleaseId,
        node: NodeId,
    ) -> bool {
        if crate::volumes::is_held(self.state, environment) {
            return false;
        }
        let has_volumes = self.state.releases.get(&release).is_some_and(|r| !r.spec.volumes.is_empty());
        let environment = self.state.environments.get_mut(&environment).filter(|_| has_volumes);
        environment.is_none_or(|environment| *environment.volume_node.get_or_insert(node) == node)
    }

    fn start_watching(&mut self, id: DeploymentId) {
        let clock = self.state.clock;
        let Some(deployment) = self.state.deployments.get(&id).filter(|d| d.phase == Phase::Stepping) else {
            return;
        };
        let duration = self.state.releases.get(&deployment.to).map_or(0, |r| r.spec.rollback.watch);
        let timeout = self.phase_timeout(deployment.to, Phase::Watching);
        let environment = deployment.environment;
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.phase = Phase::Watching;
            let watch_end = clock.saturating_add(duration);
            deployment.deadline = deployment.contracts_schema.then(|| watch_end.saturating_add(timeout));
            deployment.watch_until = Some(watch_end);
            deployment.traffic.mark_watch_start();
        }
        self.record_timing(id, |timings, now| timings.live_at = Some(now));
        if duration > 0 {
            self.emit(Some(id), Some(environment), EventKind::Watching { duration });
        }
    }

    fn revert(&mut self, id: DeploymentId, cause: &Cause) {
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return };
        if !matches!(deployment.phase, Phase::Building | Phase::Releasing | Phase::Stepping | Phase::Watching)
        {
            return;
        }
        let timeout = self.state.releases.get(&deployment.to).map_or(0, |r| r.spec.deploy.deadline);
        deployment.phase = Phase::Reverting;
        deployment.final_reports = None;
        deployment.paused_by = None;
        let cause = Box::new(cause.clone());
        deployment.cause = Some(cause.clone());
        deployment.deadline = Some(self.state.clock.saturating_add(timeout));
        let (environment, from) = (deployment.environment, deployment.from);
        self.reset_backoff(environment);
        self.emit(Some(id), Some(environment), EventKind::Reverting { cause, to: from });
    }

    /// Marks a deployment as failed because its final release command, which contracts the database schema,
    /// failed. The new release stays live, because the previous release may no longer work.
    pub(in crate::apply) fn fail(&mut self, id: DeploymentId, cause: &Cause) {
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return };
        if deployment.phase != Phase::Watching || !deployment.contracts_schema {
            return;
        }
        let cause = Box::new(cause.clone());
        deployment.cause = Some(cause.clone());
        let (environment, to) = (deployment.environment, deployment.to);
        deployment.is_kept = self.format.has_verdicts();
        // If the release command was interrupted, record the schema change as if the command had finished. It
        // may already have removed parts of the schema that the previous release needs.
        let command = deployment.command_instance.and_then(|id| self.state.instances.get(&id));
        let was_stopped = matches!(*cause, Cause::Migration { .. })
            || deployment.migration.as_ref().is_some_and(|checks| checks.has_timed_out);
        if deployment.is_kept
            && command.is_some_and(|i| was_stopped || i.exit.as_ref().is_none_or(|exit| exit.external_cause))
        {
            self.record_schema(id);
        }
        self.make_current(id);
        self.emit(Some(id), Some(environment), EventKind::Failed { cause, release: to });
        self.end_deployment(id, Phase::Failed);
    }

    pub(in crate::apply) fn end_deployment(&mut self, id: DeploymentId, phase: Phase) {
        let (clock, format) = (self.state.clock, self.format);
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return };
        if deployment.phase.is_terminal() || !phase.is_terminal() {
            return;
        }
        deployment.usual_error_lines = Default::default();
        self.close_receipt(id);
        let succeeded = phase == Phase::Succeeded;
        if succeeded {
            self.emit_analysis(id);
        }
        let phase = if succeeded && self.fail_if_unserved(id) { Phase::Failed } else { phase };
        if succeeded {
            self.make_current(id);
        }
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return };
        deployment.phase = phase;
        deployment.ended_at = Some(clock);
        deployment.deadline = None;
        deployment.unstored_image = None;
        // Record an outage if the new release left most of its requests unanswered. This counts even if
        // another release answered those requests later.
        deployment.incidents.had_outage |= deployment.cause.as_deref().is_some_and(
            |cause| matches!(cause, Cause::Traffic { finding } if finding.unanswered > finding.new.total / 2),
        );
        let environment = deployment.environment;
        let errors = error_count(deployment);
        let incidents = deployment.incidents;
        if format.compacts_traffic() {
            deployment.traffic.compact();
        }
        if succeeded && deployment.contracts_schema {
            self.record_schema(id);
        }
        self.reset_backoff(environment);
        self.retire_archives(environment);
        if phase != Phase::Superseded {
            self.drop_unbuilt_extensions(environment);
        }
        self.emit(Some(id), Some(environment), EventKind::Ended { phase, errors, incidents });
        if phase != Phase::Succeeded {
            self.stop_orders();
        }
    }
}

/// Returns the number of requests that failed while the deployment was active, or `None` if no traffic was
/// reported.
fn error_count(deployment: &Deployment) -> Option<u64> {
    deployment.traffic.has_reports().then(|| deployment.traffic.total().traffic.errors())
}
