//! Runs a release command in stages: an optional rehearsal, the setup of the lock guard, and then the command
//! itself.

use std::collections::BTreeSet;

use crate::apply::{ApplyContext, ApplyResult, done, unchanged};
use crate::databases::DatabaseView;
use crate::databases::migrations::{self, GUARD_TIMEOUT, SCRATCH_TIMEOUT, TRANSACTION_TIMEOUT};
use crate::databases::routing::linked_postgres;
use crate::model::{
    DeploymentId, EventKind, Instance, InstanceDecisions, InstanceId, MigrationEvent, MigrationOutcome,
    MigrationReport, MigrationStage, NodeId, ObservedState, ProjectId, RELEASE_PROCESS, Reason,
    RehearsalAttempt, UnguardedReason,
};
use crate::rollout::command_harm;

impl ApplyContext<'_> {
    /// Starts the next stage of the migration checks, or the release command itself if no stage is left.
    pub(in crate::apply) fn run_release_command(&mut self, id: DeploymentId, node: NodeId) -> Option<()> {
        let deployment = self.state.deployments.get(&id)?;
        if !deployment.is_in_command_phase()
            || deployment.command_instance.is_some()
            || !self.state.nodes.contains_key(&node)
            || migrations::blocker(self.state, deployment, self.state.clock).is_some()
        {
            return None;
        }
        match deployment.migration.as_ref().map(|checks| checks.stage) {
            None if !self.format.guards_release_commands() => self.start_command(id, node),
            None => self.begin_checks(id, node),
            Some(MigrationStage::Copying) => self.start_rehearsal(id, node),
            Some(MigrationStage::Judging) => match deployment.migration.as_ref()?.attempt {
                RehearsalAttempt::First | RehearsalAttempt::Second => self.begin_guard(id, node),
                RehearsalAttempt::MissedRows => self.repeat_rehearsal(id),
                RehearsalAttempt::Failed => None,
            },
            Some(MigrationStage::Guarding) => {
                self.drop_silent_databases(id);
                self.start_command(id, node)
            }
            Some(MigrationStage::Rehearsing | MigrationStage::Closing) => None,
        }
    }

    fn begin_checks(&mut self, id: DeploymentId, node: NodeId) -> Option<()> {
        let deployment = self.state.deployments.get(&id)?;
        let databases = migrations::databases_to_rehearse(self.state, deployment);
        if !databases.is_empty() {
            self.emit_migration_event(id, MigrationEvent::RehearsalStarted);
            return self.enter_stage(id, MigrationStage::Copying, databases);
        }
        if migrations::command_of(self.state, deployment).is_some_and(|command| command.rehearse) {
            let has_database =
                linked_postgres(self.state, self.state.environments.get(&deployment.environment)?)
                    .next()
                    .is_some();
            self.emit_migration_event(id, MigrationEvent::NotRehearsed { has_database });
        }
        self.begin_guard(id, node)
    }

    fn start_rehearsal(&mut self, id: DeploymentId, node: NodeId) -> Option<()> {
        let instance = self.create_command_instance(id, node)?;
        self.state.instances.get_mut(&instance)?.is_rehearsal = true;
        let checks = self.state.deployments.get_mut(&id)?.migration.as_mut()?;
        checks.rehearsal = Some(instance);
        let databases = checks.databases.clone();
        self.enter_stage(id, MigrationStage::Rehearsing, databases)
    }

    fn repeat_rehearsal(&mut self, id: DeploymentId) -> Option<()> {
        let checks = self.state.deployments.get_mut(&id)?.migration.as_mut()?;
        (checks.attempt, checks.rehearsal) = (RehearsalAttempt::Second, None);
        let databases = checks.databases.clone();
        self.emit_migration_event(id, MigrationEvent::RehearsalStarted);
        self.enter_stage(id, MigrationStage::Copying, databases)
    }

    fn begin_guard(&mut self, id: DeploymentId, node: NodeId) -> Option<()> {
        let state = &*self.state;
        let deployment = state.deployments.get(&id)?;
        let is_wanted =
            migrations::command_of(state, deployment).is_some_and(|command| command.blocking_limit() > 0);
        let mut guarded = BTreeSet::new();
        let mut notes = Vec::new();
        for database in
            linked_postgres(state, state.environments.get(&deployment.environment)?).filter(|_| is_wanted)
        {
            let reason = if !DatabaseView::new(state, database).has_current_copies() {
                UnguardedReason::OldImage
            } else if migrations::logins(state, database, deployment).is_empty() {
                UnguardedReason::NoUrl
            } else {
                guarded.insert(database.id);
                continue;
            };
            notes.push(MigrationEvent::NotGuarded { database: database.name.clone(), reason });
        }
        let needs_stage = deployment.migration.is_some() || !guarded.is_empty();
        notes.into_iter().for_each(|note| self.emit_migration_event(id, note));
        match needs_stage {
            true => self.enter_stage(id, MigrationStage::Guarding, guarded),
            false => self.start_command(id, node),
        }
    }

    /// Turns off the lock guard for databases that have not responded, so that a database outage cannot block
    /// a deployment. The release command then connects to those databases with the application's own URL,
    /// instead of a temporary login.
    fn drop_silent_databases(&mut self, id: DeploymentId) -> Option<()> {
        let checks = self.state.deployments.get_mut(&id)?.migration.as_mut()?;
        let mut silent = std::mem::take(&mut checks.pending);
        let waiting = std::mem::take(&mut checks.open_transactions);
        silent.retain(|database| !waiting.contains_key(database));
        checks.databases.retain(|database| !silent.contains(database));
        let names: Vec<_> =
            silent.iter().filter_map(|id| self.state.databases.get(id)).map(|d| d.name.clone()).collect();
        for database in names {
            self.emit_migration_event(
                id,
                MigrationEvent::NotGuarded { database, reason: UnguardedReason::NoResponse },
            );
        }
        Some(())
    }

    fn start_command(&mut self, id: DeploymentId, node: NodeId) -> Option<()> {
        let instance = self.create_command_instance(id, node)?;
        let deployment = self.state.deployments.get_mut(&id)?;
        deployment.command_instance = Some(instance);
        if self.format.guards_release_commands() {
            deployment.command_baseline = command_harm::baseline(deployment).map(Box::new);
        }
        let environment = deployment.environment;
        self.emit(Some(id), Some(environment), EventKind::ReleaseCommandStarted { instance, node });
        Some(())
    }

    fn create_command_instance(&mut self, id: DeploymentId, node: NodeId) -> Option<InstanceId> {
        let deployment = self.state.deployments.get(&id)?;
        let (environment, release) = (deployment.environment, deployment.to);
        if !self.pin_volumes(environment, release, node) {
            return None;
        }
        self.state.last_ids.instance += 1;
        let instance = InstanceId(self.state.last_ids.instance);
        let decision = self.decision(&Some(Reason::ReleaseCommand { deployment: id }));
        let record = Instance {
            deployment: Some(id),
            created_at: self.state.clock,
            decisions: InstanceDecisions { started: decision, ..InstanceDecisions::default() },
            ..Instance::new(instance, environment, release, RELEASE_PROCESS, node)
        };
        self.state.instances.insert(instance, record);
        Some(instance)
    }

    fn enter_stage(
        &mut self,
        id: DeploymentId,
        stage: MigrationStage,
        databases: BTreeSet<ProjectId>,
    ) -> Option<()> {
        let (now, deployment) = (self.state.clock, self.state.deployments.get_mut(&id)?);
        let time_to_start = self.state.releases.get(&deployment.to)?.spec.deploy.deadline;
        let timeout = match stage {
            MigrationStage::Copying | MigrationStage::Judging => time_to_start.max(SCRATCH_TIMEOUT),
            MigrationStage::Rehearsing => time_to_start,
            MigrationStage::Guarding | MigrationStage::Closing => time_to_start.saturating_add(GUARD_TIMEOUT),
        };
        deployment.deadline = Some(now.saturating_add(timeout));
        let checks = deployment.migration.get_or_insert_default();
        (checks.stage, checks.since) = (stage, now);
        if matches!(stage, MigrationStage::Copying | MigrationStage::Guarding) {
            checks.notes.clear();
        }
        checks.pending.clone_from(&databases);
        checks.databases = databases;
        Some(())
    }

    /// Handles a state change of the instance that runs a release command or its rehearsal. Starts the
    /// timeout when the instance starts, and begins the next stage when the instance exits.
    pub(in crate::apply) fn observe_release_command(
        &mut self,
        before: &Instance,
        observed: ObservedState,
    ) -> Option<()> {
        let deployment = self
            .state
            .active_deployment(before.environment)
            .filter(|d| d.command_or_rehearsal() == Some(before.id))?;
        let id = deployment.id;
        if (before.observed, observed) == (ObservedState::Pending, ObservedState::Starting) {
            let deadline =
                self.state.clock.saturating_add(migrations::command_of(self.state, deployment)?.timeout);
            if deployment.is_in_command_phase() || deployment.contracts_schema {
                self.state.deployments.get_mut(&id)?.deadline = Some(deadline);
            }
            return Some(());
        }
        let exit = self.state.instances.get(&before.id)?.exit.as_ref().filter(|_| before.exit.is_none())?;
        let checks = deployment.open_checks().filter(|checks| !checks.has_timed_out)?;
        let databases = checks.databases.clone();
        let may_miss_rows = checks.attempt == RehearsalAttempt::First && !checks.notes.is_empty();
        match before.is_rehearsal {
            true if exit.is_success() => self.enter_stage(id, MigrationStage::Judging, databases),
            true if may_miss_rows && !exit.external_cause => {
                self.state.deployments.get_mut(&id)?.migration.as_mut()?.attempt = RehearsalAttempt::Failed;
                self.enter_stage(id, MigrationStage::Judging, databases)
            }
            true => None,
            false => self.enter_stage(id, MigrationStage::Closing, databases),
        }
    }

    pub(in crate::apply) fn close_release_command(&mut self, id: DeploymentId) -> Option<()> {
        let (state, now) = (&*self.state, self.state.clock);
        state.deployments.get(&id).filter(|deployment| migrations::must_close(state, deployment, now))?;
        let checks = self.state.deployments.get_mut(&id)?.migration.as_mut()?;
        checks.has_timed_out = true;
        let databases = checks.databases.clone();
        self.enter_stage(id, MigrationStage::Closing, databases)
    }

    /// Records a database primary's report about a release command that is being rehearsed or runs under the
    /// lock guard. Repeated and late reports are ignored.
    pub(in crate::apply) fn record_migration_report(
        &mut self,
        database: ProjectId,
        report: &MigrationReport,
    ) -> ApplyResult {
        let checks = self.state.deployments.get(&report.id).and_then(|deployment| deployment.open_checks());
        let Some(mut checks) =
            checks.filter(|c| c.databases.contains(&database) && c.objection.is_none()).cloned()
        else {
            return unchanged();
        };
        let awaits = |stage| checks.stage == stage && checks.pending.contains(&database);
        let (is_expected, objects) = match report.outcome {
            MigrationOutcome::Ready => (awaits(MigrationStage::Copying), false),
            MigrationOutcome::Passed => (awaits(MigrationStage::Judging), false),
            MigrationOutcome::Waiting | MigrationOutcome::Guarded => {
                (awaits(MigrationStage::Guarding), false)
            }
            MigrationOutcome::Closed => (awaits(MigrationStage::Closing), false),
            MigrationOutcome::Refused | MigrationOutcome::Unavailable => (checks.stage.is_rehearsal(), true),
            MigrationOutcome::Blocked => (!checks.stage.is_rehearsal(), true),
        };
        let Some(name) = self.state.databases.get(&database).filter(|_| is_expected).map(|d| d.name.clone())
        else {
            return unchanged();
        };
        let mut extra_time = 0;
        if report.outcome != MigrationOutcome::Waiting {
            checks.pending.remove(&database);
            checks.open_transactions.remove(&database);
        } else if checks.open_transactions.insert(database, report.clone()).is_none() {
            extra_time = TRANSACTION_TIMEOUT;
        }
        // Ignore the database's objection to the migration if the release command failed during the
        // rehearsal. The objection would describe a migration that was only partly applied.
        let has_failed = checks.attempt.has_failed();
        if has_failed && report.missed_rows {
            checks.attempt = RehearsalAttempt::MissedRows;
        }
        checks.objection = (objects && !has_failed).then(|| (name.clone(), report.clone()));
        if self.format.closes_timed_out_commands()
            && matches!(report.outcome, MigrationOutcome::Ready | MigrationOutcome::Closed)
        {
            checks.notes.extend_from_slice(&report.details);
        }
        if let Some(deployment) = self.state.deployments.get_mut(&report.id) {
            deployment.deadline = deployment.deadline.map(|deadline| deadline.saturating_add(extra_time));
            deployment.migration = Some(Box::new(checks));
        }
        if report.outcome == MigrationOutcome::Passed && !has_failed {
            let MigrationReport { id, summary, details: gaps, .. } = report.clone();
            self.emit_migration_event(id, MigrationEvent::RehearsalPassed { database: name, summary, gaps });
        }
        done()
    }

    pub(in crate::apply) fn finish_release_command(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id) else { return };
        let environment = deployment.environment;
        if let Some(preview) = self.state.environments.get_mut(&environment).and_then(|e| e.preview.as_mut())
        {
            preview.create_command_ran = true;
        }
        let command = deployment.command_instance.and_then(|id| self.state.instances.get(&id));
        if let Some((instance, node)) = command.map(|i| (i.id, i.node)) {
            self.emit(Some(id), Some(environment), EventKind::ReleaseCommandDone { instance, node });
        }
    }

    fn emit_migration_event(&mut self, id: DeploymentId, event: MigrationEvent) {
        let environment = self.state.deployments.get(&id).map(|deployment| deployment.environment);
        self.emit(Some(id), environment, EventKind::Migration { change: Box::new(event) });
    }
}
