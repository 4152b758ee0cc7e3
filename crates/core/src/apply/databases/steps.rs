//! Applies the planner's decisions about databases.

use std::sync::Arc;

use crate::apply::ApplyContext;
use crate::command::DatabaseStep;
use crate::databases::{patroni, spec};
use crate::model::{
    CopyId, DatabaseCopy, DatabaseEvent, DatabasePart, Deletion, EnvironmentId, EnvironmentStatus, Instance,
    InstanceId, NodeId, OpenProblem, ProjectId, Redacted, Release, RepositoryStatus, SwitchStage, Switchover,
};
use crate::rollout::strategy;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_database_step(&mut self, id: ProjectId, step: &DatabaseStep) {
        let is_applicable = match (step, self.state.databases.get(&id)) {
            (DatabaseStep::Forget, _) => true,
            (DatabaseStep::FinishRemoval, Some(database)) => database.is_removed,
            (DatabaseStep::EndSession(_) | DatabaseStep::Run { .. }, Some(database))
                if database.removal.is_some() =>
            {
                true
            }
            (_, database) => database.is_some_and(|database| !database.is_removed),
        };
        if !is_applicable {
            return;
        }
        match step {
            DatabaseStep::FinishRemoval => _ = self.remove_database_project(id),
            DatabaseStep::Forget => _ = self.forget_removed_database(id),
            DatabaseStep::EndSession(copy) => self.end_session(id, *copy),
            DatabaseStep::AddCopy(node) => {
                let since = self.state.clock;
                let database = self.database_mut(id);
                database.last_copy.0 += 1;
                let copy = database.last_copy;
                database.copies.insert(copy, DatabaseCopy { node: *node, since, ..DatabaseCopy::default() });
                self.run_part(id, DatabasePart::Copy(copy), Some(*node));
            }
            DatabaseStep::Run { part, node } => self.run_part(id, *part, *node),
            DatabaseStep::Stop(copy) => {
                self.set_part_status(id, DatabasePart::Copy(*copy), EnvironmentStatus::Stopped)
            }
            DatabaseStep::Remove(part) => self.remove_part(id, *part),
            DatabaseStep::RetirePool(pool) => self.retire_pool(id, *pool),
            DatabaseStep::AdvanceRotation => self.advance_rotation(id),
            DatabaseStep::BeginSwitch(to) => self.begin_switch(id, *to),
            DatabaseStep::AdvanceSwitch => self.advance_switch(id),
            DatabaseStep::AbortSwitch => {
                let since = self.state.clock;
                let database = self.database_mut(id);
                database.failed_switch = database.switch.take().map(|switch| Switchover { since, ..switch });
                self.store_mut(id).keys.remove(patroni::FAILOVER);
            }
            DatabaseStep::SetProblems(problems) => self.set_database_problems(id, problems),
            DatabaseStep::MoveBackups => self.move_backups(id),
            DatabaseStep::ReturnBackups => self.return_backups(id),
        }
    }

    /// A part has no deployments. The planner replaces its instance when its current release changes.
    fn run_part(&mut self, id: ProjectId, part: DatabasePart, node: Option<NodeId>) {
        let view = self.view(id);
        let Some(image) = view.image() else { return };
        let release = Release {
            spec: Arc::new(spec::part_spec(view.database, part, image)),
            files: [("token".to_owned(), Redacted(view.database.token(part)))].into(),
            ..image.clone()
        };
        let current = view.environment(part).filter(|_| !view.is_outdated(part)).and_then(|e| e.current);
        let name = view.database.name.clone();
        let environment = self.ensure_environment(&name, &part.to_string());
        let current = current.unwrap_or_else(|| self.new_release(Release { environment, ..release }));
        self.reset_backoff(environment);
        if let Some(environment) = self.state.environments.get_mut(&environment) {
            (environment.current, environment.status) = (Some(current), EnvironmentStatus::Active);
            environment.volume_node = environment.volume_node.or(node);
        }
    }

    fn retire_pool(&mut self, id: ProjectId, pool: DatabasePart) {
        let view = self.view(id);
        let last = InstanceId(self.state.last_ids.instance);
        let Some(environment) = view.environment(pool).map(|e| e.id) else { return };
        // If the connection pool is from Temps 0.15, replace its client instances right away, so that they
        // connect to the new pool. Pools of that version fail after a schema migration. Skip instances that
        // cannot be replaced without downtime.
        let can_overlap = |i: &Instance| {
            let spec = view.state.releases.get(&i.release).map(|release| &release.spec);
            !i.is_one_off()
                && spec.is_some_and(|spec| {
                    spec.volumes.is_empty() && !strategy::limits(spec, &i.process).allow_zero
                })
        };
        let clients = view.pool_clients().into_iter().filter(|i| Some(i.node) == pool.pool_node());
        let leaving =
            clients.filter(|i| !view.speaks_protocol(pool) && can_overlap(i)).map(|i| i.id).collect();
        self.reconnect_instances(leaving);
        self.database_mut(id).retired_pools.insert(environment, last);
    }

    fn set_part_status(&mut self, id: ProjectId, part: DatabasePart, status: EnvironmentStatus) {
        if let Some(environment) = self.view(id).environment(part).map(|e| e.id) {
            self.set_status(environment, status);
        }
    }

    fn remove_part(&mut self, id: ProjectId, part: DatabasePart) {
        self.set_part_status(id, part, EnvironmentStatus::Removing { with_project: false });
        self.store_mut(id).reports.remove(&part.to_string());
        match part {
            DatabasePart::Copy(copy) => {
                self.end_session(id, copy);
                let database = self.database_mut(id);
                database.copies.remove(&copy);
                database.promotable.remove(&copy);
                self.store_mut(id).positions.remove(&copy);
            }
            DatabasePart::Backups if self.database(id).borrowed_volumes().is_some() => {}
            DatabasePart::Backups if self.database(id).settings.destination.is_none() => {
                self.store_mut(id).backups = RepositoryStatus::default();
                self.emit_database_event(id, DatabaseEvent::BackupsLost);
            }
            DatabasePart::Backups => {}
            DatabasePart::Pool(_) | DatabasePart::AlternatePool(_) => {
                if let Some(environment) = self.view(id).environment(part).map(|e| e.id) {
                    self.database_mut(id).retired_pools.remove(&environment);
                }
            }
        }
    }

    /// Runs when an environment of `project` has been deleted. Only the volume of a copy that others have replaced is
    /// deleted with it.
    pub(in crate::apply) fn forget_database_environment(
        &mut self,
        project: ProjectId,
        environment: EnvironmentId,
    ) {
        self.remove_links_of(environment);
        let Some(database) = self.state.databases.get(&project) else { return };
        if !self.state.projects.contains_key(&project) {
            self.retire_database(project);
        } else if database.borrowed_volumes().is_some()
            && database.pending_origin().is_none()
            && self.view(project).environment(DatabasePart::Backups).is_none()
        {
            if let Some(origin) = &mut self.database_mut(project).origin {
                origin.borrowed_volumes = None;
            }
        } else if !database.is_removed
            && let Some(set) = self.state.volumes.get_mut(&environment)
            && CopyId::parse(&set.environment).is_some()
        {
            let generation = set.generation;
            for volume in set.volumes.extract_if(.., |volume| volume.generation == generation) {
                set.deletions.insert((volume.node, Deletion::Volume { name: volume.name, generation }));
            }
        }
    }

    pub(super) fn begin_switch(&mut self, id: ProjectId, to: CopyId) {
        let index = self.index;
        let since = self.state.clock;
        let database = self.database_mut(id);
        database.switch = database.primary().map(|from| Switchover {
            id: index,
            from,
            to,
            stage: SwitchStage::Preparing,
            since,
        });
        database.failed_switch = None;
    }

    fn advance_switch(&mut self, id: ProjectId) {
        let Some(switch) = self.database(id).switch else { return };
        let stage = if switch.stage == SwitchStage::Preparing {
            SwitchStage::Pausing
        } else {
            SwitchStage::Switching
        };
        self.database_mut(id).switch = Some(Switchover { stage, since: self.state.clock, ..switch });
        if stage == SwitchStage::Switching && !self.database(id).is_postgres() {
            self.begin_epoch(id, switch.to);
        } else if stage == SwitchStage::Switching {
            self.put_key(
                id,
                patroni::FAILOVER,
                patroni::failover_request(Some(switch.from), switch.to),
                None,
            );
        }
    }

    fn set_database_problems(&mut self, id: ProjectId, problems: &[OpenProblem]) {
        let old = std::mem::replace(&mut self.database_mut(id).problems, problems.to_vec());
        for open in problems.iter().filter(|open| open.is_reported && !old.contains(open)) {
            self.database_mut(id).is_degraded = true;
            self.emit_database_event(id, DatabaseEvent::Degraded(open.problem));
        }
        if problems.is_empty() && std::mem::take(&mut self.database_mut(id).is_degraded) {
            self.emit_database_event(id, DatabaseEvent::Recovered);
        }
    }
}
