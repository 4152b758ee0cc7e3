//! Environments that are stopped, started again, or removed.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{Answer, Change, done, invalid, not_found, unchanged};
use crate::command::{Lifecycle, Rejection};
use crate::model::{
    Cause, Certificate, Deployment, Environment, EnvironmentId, Instance, NodeId, Phase, Standing, What,
};
use crate::{domains, outage};

impl Change<'_> {
    pub(super) fn lifecycle(&mut self, asked: &Lifecycle) -> Answer {
        match asked {
            Lifecycle::Stop { project, environment } => self.stop_environment(project, environment),
            Lifecycle::Start { project, environment } => self.start_environment(project, environment),
            Lifecycle::StartEmpty { project, environment } => self.start_empty(project, environment),
            Lifecycle::Remove { project, environment } => self.remove(project, environment.as_deref()),
            Lifecycle::Unscale { project, environment, processes } => {
                self.unscale(project, environment, processes)
            }
            Lifecycle::PurgeAssets { project, environment, release } => {
                self.purge_assets(project, environment, *release)
            }
            Lifecycle::RunCommand { project, environment, .. } => {
                self.existing(project, environment)?;
                done()
            }
        }
    }

    fn stop_environment(&mut self, project: &str, environment: &str) -> Answer {
        let found = self.existing(project, environment)?;
        let id = found.id;
        if found.standing == Standing::Stopped {
            return unchanged();
        }
        self.check_end(id)?;
        self.end_deployments(id);
        self.stand(id, Standing::Stopped);
        self.emit(None, Some(id), What::Stopped { by: self.by.to_owned() });
        done()
    }

    fn start_environment(&mut self, project: &str, environment: &str) -> Answer {
        let found = self.existing(project, environment)?;
        let id = found.id;
        if found.standing.is_open() {
            return unchanged();
        }
        let needs_volumes = self.state.release(found.current).is_some_and(|r| !r.spec.volumes.is_empty());
        if let Some(why) = outage::volumes_lost(self.state, found).filter(|_| needs_volumes) {
            return Err(Rejection::Conflict {
                why: format!("{project} ({environment}) was not started: {why}"),
            });
        }
        if found.current.is_none() {
            return Err(invalid(format!(
                "{project} {environment} has no release that could run; deploy one"
            )));
        }
        self.forgive(id);
        self.stand(id, Standing::Open);
        self.emit(None, Some(id), What::Started { by: self.by.to_owned() });
        done()
    }

    fn start_empty(&mut self, project: &str, environment: &str) -> Answer {
        let found = self.existing(project, environment)?;
        let (id, is_startable) = (found.id, found.current.is_some() && !found.standing.is_open());
        let lost = self.state.environments.get_mut(&id).and_then(|found| found.volumes_lost.take());
        if lost.is_some() && !is_startable { done() } else { self.start_environment(project, environment) }
    }

    /// The node with the volumes of an environment was removed. What uses them stays stopped until somebody decides.
    pub(super) fn lose_volumes(&mut self, id: EnvironmentId, node: NodeId) {
        let Some(found) = self.state.environments.get_mut(&id) else { return };
        found.volumes_lost = Some(node);
        let (current, standing) = (found.current, found.standing);
        let needs_volumes = self.state.release(current).is_some_and(|r| !r.spec.volumes.is_empty());
        if needs_volumes && matches!(standing, Standing::Open | Standing::Asleep) {
            self.check_outage(id);
            self.end_deployments(id);
            self.stand(id, Standing::Stopped);
            self.emit(None, Some(id), What::Stopped { by: self.by.to_owned() });
        }
    }

    /// What runs is drained first; the planner says when nothing does any more.
    fn remove(&mut self, project: &str, environment: Option<&str>) -> Answer {
        let known = self.state.project(project).ok_or_else(|| not_found(format!("project {project:?}")))?.id;
        let all = self.state.environments_of(known);
        let asked: Vec<_> = all.filter(|e| environment.is_none_or(|name| e.name == name)).collect();
        let leaving = Standing::Leaving { with_project: environment.is_none() };
        let ids: Vec<_> = asked.iter().filter(|e| e.standing != leaving).map(|e| e.id).collect();
        match (environment, asked.is_empty()) {
            (Some(name), true) => {
                return Err(not_found(format!("environment {name:?} of project {project:?}")));
            }
            (None, true) => {
                self.state.projects.remove(&known);
                self.disconnect_removed();
                return done();
            }
            (_, false) if ids.is_empty() => return unchanged(),
            (_, false) => {}
        }
        for id in &ids {
            self.check_end(*id)?;
        }
        for id in ids {
            self.end_deployments(id);
            self.stand(id, leaving);
        }
        self.disconnect_removed();
        done()
    }

    fn unscale(&mut self, project: &str, environment: &str, processes: &BTreeSet<String>) -> Answer {
        let found = self.existing(project, environment)?;
        let id = found.id;
        let asked = |process: &&String| processes.is_empty() || processes.contains(*process);
        let scaled: Vec<_> = found.scale.keys().filter(asked).cloned().collect();
        if scaled.is_empty() {
            return unchanged();
        }
        let newest = self.state.live(id).map(|d| d.to).or(found.current);
        for process in scaled {
            if let Some(environment) = self.state.environments.get_mut(&id) {
                environment.scale.remove(&process);
            }
            let spec = self.state.release(newest).and_then(|r| r.spec.processes.get(&process));
            if let Some(instances) = spec.map(|p| p.instances) {
                self.emit(None, Some(id), What::Scaled { process, instances });
            }
        }
        done()
    }

    /// Forgets an environment that is being removed, with everything that belongs to it alone.
    pub(super) fn forget_environment(&mut self, id: EnvironmentId) {
        let Some(&Environment { standing: Standing::Leaving { with_project }, project, .. }) =
            self.state.environments.get(&id)
        else {
            return;
        };
        if self.state.instances_in(id).any(|i| i.occupies()) {
            return;
        }
        let before = domains::names(self.state);
        let state = &mut *self.state;
        state.environments.remove(&id);
        state.instances.retain(|_, i| i.environment != id);
        state.deployments.retain(|_, d| d.environment != id);
        state.releases.retain(|_, r| r.environment != id);
        state.events.retain(|_, e| e.environment != Some(id));
        Arc::make_mut(&mut state.domains).retain(|_, of| *of != id);
        if with_project && state.environments_of(project).next().is_none() {
            state.projects.remove(&project);
        }
        self.disconnect_removed();
        let state = &mut *self.state;
        let left = domains::names(state);
        let gone: Vec<_> = before.into_keys().filter(|name| !left.contains_key(name)).collect();
        let is_anothers = |c: &Certificate| match c.environment {
            Some(of) => of != id,
            None => !gone.iter().any(|name| c.covers(name)),
        };
        let wildcard = format!("*.{}", state.domain);
        state.tls.orders.retain(|name, _| left.contains_key(name) || *name == wildcard);
        Arc::make_mut(&mut state.tls.certificates)
            .retain(|_, c| domains::is_used(&left, c) || is_anothers(c));
    }

    pub(super) fn stand(&mut self, id: EnvironmentId, standing: Standing) {
        if let Some(environment) = self.state.environments.get_mut(&id) {
            environment.standing = standing;
        }
    }

    /// A release command runs to its end, and one that is still to come is not left out.
    fn check_end(&self, id: EnvironmentId) -> Result<(), Rejection> {
        let Some(live) = self.state.live(id) else { return Ok(()) };
        let command = live.command.and_then(|id| self.state.instances.get(&id));
        if !live.contracts && !command.is_some_and(Instance::occupies) {
            return Ok(());
        }
        let number = live.id.0;
        Err(Rejection::Conflict {
            why: format!(
                "deployment {} has a release command to run first; wait for its end, or use `temps deployments cancel {number}`",
                live.id
            ),
        })
    }

    /// One that has replaced everything has succeeded.
    fn end_deployments(&mut self, id: EnvironmentId) {
        let unended = self.state.open_deployments_of(id);
        let unended: Vec<_> = unended.map(|d: &Deployment| (d.id, d.phase)).collect();
        for (deployment, phase) in unended {
            if phase == Phase::Watching {
                self.end(deployment, Phase::Succeeded);
                continue;
            }
            let cause = Cause::Cancelled { by: self.by.to_owned() };
            if let Some(found) = self.state.deployments.get_mut(&deployment).filter(|_| phase.is_live()) {
                found.cause.get_or_insert(Box::new(cause));
            }
            self.end(deployment, Phase::Cancelled);
        }
    }

    /// What is being removed takes nothing new.
    pub(super) fn check_stays(&self, project: &str, environment: &str) -> Result<(), Rejection> {
        let standing = self.state.environment(project, environment).map(|e| e.standing);
        match standing {
            Some(Standing::Leaving { .. }) => Err(Rejection::Conflict {
                why: format!("{project} {environment} is being removed; try again in a moment"),
            }),
            Some(Standing::Open | Standing::Stopped | Standing::Asleep) | None => Ok(()),
        }
    }
}
