//! Applies manual rollbacks.

use std::sync::Arc;

use crate::apply::{ApplyContext, ApplyResult, invalid};
use crate::command::{Outcome, Rejection, Resource};
use crate::model::{
    Deployment, DeploymentId, DeploymentKind, EventKind, Phase, Release, ReleaseId, RotatedSecrets, Verdict,
};
use crate::rollout::{kept, schema};
use crate::routing::{moved_domains, shared_hosts};

impl ApplyContext<'_> {
    pub(in crate::apply) fn rollback(
        &mut self,
        project: &str,
        environment: &str,
        mut to: Option<DeploymentId>,
        secrets: Option<RotatedSecrets>,
    ) -> ApplyResult {
        let env = self.require_environment(project, environment)?;
        let (id, current) = (env.id, env.current);
        // The rollback undoes the queued or active deployment, if there is one. If that deployment is already
        // the requested rollback, return it instead of starting another. Only a request that sets `secrets`
        // starts a new rollback to the same target.
        let newest_deployment = self.state.queued_deployment(id).or_else(|| self.state.active_deployment(id));
        if let Some(Deployment { id, kind: DeploymentKind::Rollback { target }, cancelled_by: None, .. }) =
            newest_deployment
            && to.is_none_or(|to| to == *target)
        {
            if secrets.is_none() {
                return Ok(Outcome::Done(Resource::Deployment(*id)));
            }
            to = Some(*target);
        }
        let in_progress = newest_deployment.is_some();
        let targets: Vec<_> = self.state.rollback_targets(env).collect();
        let original = self.state.release(current).and_then(|release| release.copy_of);
        let current_deployment = self
            .state
            .deployments_of(id)
            .find(|d| d.took_effect() && [current, original].contains(&Some(d.to)))
            .map(|d| d.id);
        let list_targets = || {
            let names: Vec<_> = targets.iter().map(ToString::to_string).collect();
            if names.is_empty() { "none".to_owned() } else { names.join(", ") }
        };
        // Accept a deployment that is being rolled back as the target, provided that its release had gone
        // live. This lets an operator overrule an automatic rollback.
        let is_reverting = |to| {
            let active = self.state.active_deployment(id).filter(|_| self.format.has_verdicts());
            active.is_some_and(|d| d.id == to && d.phase == Phase::Reverting && d.watch_until.is_some())
        };
        // Allow a rollback to the current release if that release is marked `Rejected`, because the rollback
        // clears the mark.
        let is_rejected = current.is_some_and(|id| self.state.verdict(id) == Verdict::Rejected);
        let leaves_copy = original.is_some() && secrets == Some(RotatedSecrets::Restore);
        let target = match to {
            None if in_progress => current_deployment,
            None => targets.iter().copied().find(|target| self.has_different_release(*target, current)),
            Some(to) if Some(to) == current_deployment && !in_progress && !is_rejected && !leaves_copy => {
                return Ok(Outcome::NoChange(Resource::Deployment(to)));
            }
            Some(to) => Some(to)
                .filter(|to| targets.contains(to) || Some(*to) == current_deployment || is_reverting(*to)),
        };
        let Some(target) = target else {
            let target_text = to.map_or_else(|| "an earlier deployment".to_owned(), |to| to.to_string());
            let is_previous = |d: &&Deployment| d.took_effect() && Some(d.to) != current;
            let deployment = match to {
                Some(to) => self.state.deployments.get(&to),
                None => {
                    self.state.deployments_of(id).find(is_previous).filter(|_| self.format.has_verdicts())
                }
            };
            let release = deployment.map(|d| d.to);
            let schemas = self.state.release(release).and_then(|r| r.spec.schema).zip(env.schema);
            let detail =
                schemas.filter(|(schema, version)| !schema.supports(*version)).map(|(schema, version)| {
                    format!(
                        ", which needs schema {} while the database is at {version}",
                        schema::format_range(schema)
                    )
                });
            return Err(invalid(format!(
                "{project} {environment} cannot roll back to {target_text}{}; deployments it can roll back to: {}",
                detail.unwrap_or_default(),
                list_targets()
            )));
        };
        // If the target is the current deployment, use the current release instead of the deployment's `to`.
        // The two differ if the current release is a copy with what an earlier rollback has kept.
        let release = current
            .filter(|_| Some(target) == current_deployment && !leaves_copy)
            .or_else(|| self.state.deployments.get(&target).map(|d| d.to))
            .ok_or_else(|| crate::apply::not_found(format!("deployment {target}")))?;
        let keeps_domains = self.format.rolls_back_only_code();
        if !keeps_domains {
            self.check_shared_paths(project, release)?;
        }
        let original = release;
        let copy = self
            .state
            .releases
            .get(&original)
            .and_then(|to| kept::after_request(self.state, env, to, secrets));
        let (release, is_copy) = match copy {
            None => (original, false),
            Some(copy) => match self.state.release(current).filter(|current| current.is_equivalent(&copy)) {
                Some(current) => (current.id, true),
                None => {
                    (self.new_release(Release { verdict: Verdict::Unproven, copy_of: None, ..copy }), true)
                }
            },
        };
        if Some(release) == current && is_copy && !in_progress && !is_rejected {
            return Ok(Outcome::NoChange(Resource::Deployment(current_deployment.unwrap_or(target))));
        }
        let (release, names) =
            if keeps_domains { (release, Vec::new()) } else { self.without_moved_domains(release) };
        let rollback_id = self.queue_deployment(id, release, DeploymentKind::Rollback { target }, true);
        if let Some(rollback) = self.state.deployments.get_mut(&rollback_id).filter(|_| is_copy) {
            rollback.runs_copy = Some(release) != current;
            self.report_kept(original, release, Some(rollback_id));
        }
        self.reject_others(id, release, rollback_id);
        if !names.is_empty() {
            self.emit(Some(rollback_id), Some(id), EventKind::DomainsSkipped { names });
        }
        Ok(Outcome::Done(Resource::Deployment(rollback_id)))
    }

    /// Rejects a rollback if the release needs a path on a shared host that another project now serves. The
    /// host cannot simply be dropped from the release, because the application would go offline on that host.
    fn check_shared_paths(&self, project: &str, release: ReleaseId) -> Result<(), Rejection> {
        let Some(release) = self.state.releases.get(&release) else { return Ok(()) };
        let current_release =
            self.state.release(self.state.environments.get(&release.environment).and_then(|e| e.current));
        let is_served =
            |host: &String| current_release.is_some_and(|current| current.spec.routes.domains.contains(host));
        let mut overlapping_hosts = shared_hosts::overlapping_hosts(self.state, project, &release.spec)
            .filter(|(host, _)| is_served(host));
        overlapping_hosts.try_for_each(|(host, other)| self.check_may_share_host(host, other))
    }

    /// Removes domains that now belong to other environments from the release. Returns the resulting release
    /// (a copy, if changed) and the removed domains.
    fn without_moved_domains(&mut self, id: ReleaseId) -> (ReleaseId, Vec<String>) {
        let Some(release) = self.state.releases.get(&id).filter(|_| self.format.drops_moved_domains()) else {
            return (id, Vec::new());
        };
        let mut names = moved_domains::names(self.state, release);
        if self.format.protects_shared_hosts() {
            let project = self.state.project_of_environment(release.environment).unwrap_or_default();
            let overlapping_hosts = shared_hosts::overlapping_hosts(self.state, project, &release.spec);
            let refused_hosts =
                overlapping_hosts.filter(|(host, other)| self.check_may_share_host(host, *other).is_err());
            names.extend(refused_hosts.map(|(host, _)| host.clone()));
        }
        if names.is_empty() {
            return (id, Vec::new());
        }
        let mut release = release.clone();
        let routes = &mut Arc::make_mut(&mut release.spec).routes;
        routes.domains.retain(|name| !names.contains(name));
        routes.options.redirect_from.retain(|name| !names.contains(name));
        (self.new_release(release), names.into_iter().collect())
    }

    /// Returns whether the deployment's release differs in content from the current release.
    fn has_different_release(&self, deployment: DeploymentId, current: Option<ReleaseId>) -> bool {
        let release = self.state.deployments.get(&deployment).map(|d| d.to);
        match (self.state.release(release), self.state.release(current)) {
            (Some(release), Some(current)) => !release.is_equivalent(current),
            (Some(_), None) => true,
            (None, _) => false,
        }
    }
}
