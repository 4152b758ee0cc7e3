//! Records the verdict on each release, such as good or failing. Also applies the planner's decision to
//! switch an environment to another release.

use std::collections::BTreeSet;

use crate::apply::ApplyContext;
use crate::model::{
    Cause, Deployment, DeploymentId, EnvironmentId, EventKind, Evidence, Millis, Phase, Probation, Release,
    ReleaseId, SmallMap, TargetChange, TargetEvent, Verdict,
};
use crate::rollout::{kept, values};

/// Maximum number of fallback releases in a probation. The limit keeps a series of failed deployments from
/// retaining ever more releases.
const MAX_ALTERNATIVES: usize = 10;
/// Minimum length of a probation. A probation has stricter failure thresholds than a deployment, and needs
/// this much time to check them.
const MIN_PROBATION: Millis = 30_000;

impl ApplyContext<'_> {
    pub(crate) fn set_verdict(&mut self, id: ReleaseId, verdict: Verdict) {
        if self.format.has_verdicts()
            && let Some(release) = self.state.releases.get_mut(&id)
        {
            release.verdict = verdict;
        }
        if verdict == Verdict::Good {
            self.accept_home_page(id);
        }
    }

    pub(in crate::apply) fn judge(
        &mut self,
        id: ReleaseId,
        verdict: Verdict,
        cause: Option<&Cause>,
    ) -> Option<()> {
        let release = self.state.releases.get(&id)?;
        let (environment, was_bad, now) = (release.environment, release.verdict.is_bad(), self.state.clock);
        self.set_verdict(id, verdict);
        let record = self.state.environments.get_mut(&environment).filter(|e| e.current == Some(id))?;
        record.probation.take_if(|_| verdict == Verdict::Good);
        let probation = record.probation.as_mut()?;
        probation.cause = cause.cloned().map(Box::new);
        if was_bad != verdict.is_bad() {
            probation.since = now;
        }
        // Once this release has recovered, the rollback that made it current is final. A later failure must
        // not undo that rollback.
        probation.may_return &= verdict.is_bad();
        self.extend_probation(environment)
    }

    /// Restarts the watch period of the release on probation.
    pub(crate) fn extend_probation(&mut self, id: EnvironmentId) -> Option<()> {
        let environment = self.state.environments.get(&id).filter(|e| e.probation.is_some())?;
        let until =
            self.state.clock.saturating_add(self.state.release(environment.current)?.spec.rollback.watch);
        self.state.environments.get_mut(&id)?.probation.as_mut()?.until = until;
        Some(())
    }

    /// Makes `to` the current release, because the release `from` has failed. The two are the same if a
    /// deployment has failed, but its release keeps running.
    pub(crate) fn retarget(
        &mut self,
        from: ReleaseId,
        to: ReleaseId,
        change: TargetChange,
        cause: &Cause,
    ) -> Option<()> {
        let id = self.state.releases.get(&from)?.environment;
        self.state.releases.get(&to).filter(|release| release.environment == id)?;
        let active = self.state.active_deployment(id);
        let failed_deployment = active.filter(|d| d.to == from && d.phase != Phase::Reverting).map(|d| d.id);
        // Write the events to the timeline of the newest deployment that has started, even if it has ended.
        // Users look there for the cause of the switch.
        let deployment = self.state.deployments_of(id).find(|d| d.started_at.is_some()).map(|d| d.id);

        // Do not keep `from` as a fallback if its rollout was abandoned halfway without a verdict, for
        // example because a newer deployment superseded it.
        let is_abandoned = self.state.verdict(from) == Verdict::Unproven
            && active.is_some_and(|d| d.to == from && !d.is_rollback() && d.watch_until.is_none());
        let target = self.copy_for_rollback(from, to, deployment).unwrap_or(to);
        self.begin_probation(id, target, failed_deployment)?;
        let probation = self.state.environments.get_mut(&id)?.probation.as_mut()?;
        probation.alternatives.retain(|other| ![from, to].contains(other));
        probation.alternatives.extend((from != to && !is_abandoned).then_some(from));
        probation.may_return = change != TargetChange::Return;
        probation.retries = probation.retries.saturating_add(u32::from(change == TargetChange::Retry));
        self.reset_backoff(id);

        if failed_deployment.is_none() {
            let event = TargetEvent::TargetChanged { from, to: target, change, cause: cause.clone() };
            self.emit_target_event(deployment, Some(id), event);
        }
        self.report_restored_values(from, target, deployment);
        match self.state.active_deployment_mut(id) {
            Some(active) if active.to == target && change != TargetChange::Rollback => {
                active.cause.get_or_insert_with(|| Box::new(cause.clone()));
                active.is_kept = true;
                let event = TargetEvent::ReleaseKept { release: target, no_rollback: active.no_rollback };
                let kept = active.id;
                self.emit_target_event(Some(kept), Some(id), event);
                self.end_deployment(kept, Phase::Failed);
            }
            Some(active) => active.from = Some(target),
            None => {}
        }
        if let Some(archive) = self.state.environments.get_mut(&id)?.archives.get_mut(&target) {
            archive.expires_at = None;
        }
        self.retire_archives(id);
        let origin =
            self.state.deployment_of(self.state.releases.get(&target)?).filter(|d| !d.took_effect())?.id;
        self.state.deployments.get_mut(&origin)?.is_kept = true;
        Some(())
    }

    /// Makes a deployment's release the current release. Starts a probation, unless the release's verdict is
    /// already `Good`.
    pub(in crate::apply) fn make_current(&mut self, id: DeploymentId) -> Option<()> {
        let Deployment { environment, to: release, watch_until, .. } = *self.state.deployments.get(&id)?;
        if !self.format.has_verdicts() || self.state.verdict(release) == Verdict::Good {
            let environment = self.state.environments.get_mut(&environment)?;
            (environment.current, environment.probation) = (Some(release), None);
            return Some(());
        }
        self.begin_probation(environment, release, Some(id))?;
        let end = watch_until?.max(self.state.clock.saturating_add(MIN_PROBATION));
        let probation = self.state.environments.get_mut(&environment)?.probation.as_mut()?;
        probation.until = probation.until.min(end);
        Some(())
    }

    /// Makes `release` current and starts its probation, with the previous release as a fallback. If the
    /// release becomes current because a deployment has ended, `ended` is that deployment.
    fn begin_probation(
        &mut self,
        id: EnvironmentId,
        release: ReleaseId,
        ended: Option<DeploymentId>,
    ) -> Option<()> {
        let environment = self.state.environments.get_mut(&id)?;
        let previous = environment.current.replace(release);
        let had_probation = environment.probation.is_some();
        let mut probation: Probation = environment.probation.take().map(|old| *old).unwrap_or_default();
        let ended = ended.and_then(|ended| self.state.deployments.get(&ended));
        let is_continued =
            previous == Some(release) && had_probation && ended.is_none_or(|d| d.to != release);
        if let Some(deployment) = ended.filter(|_| !is_continued) {
            probation.baseline_release = deployment.from;
            probation.is_baseline_harmed = crate::rollout::command_harm::spoils_baseline(deployment);
            probation.traffic = deployment.traffic.clone();
            probation.evidence = deployment.evidence.without_old_release();
        }
        if !is_continued {
            (probation.since, probation.cause, probation.may_return) = (self.state.clock, None, false);
            if ended.is_none_or(|d| d.to != release) {
                probation.traffic.restart();
                probation.evidence = Evidence::tolerating_blips();
            }
        }
        if ended.is_some() {
            probation.retries = 0;
        }
        let alternatives = &mut probation.alternatives;
        alternatives.retain(|other| *other != release && Some(*other) != previous);
        alternatives.extend(previous.filter(|previous| *previous != release));
        if ended.is_some_and(|d| d.no_rollback && d.to == release) {
            alternatives.clear();
        }
        while alternatives.len() >= MAX_ALTERNATIVES {
            let worst = alternatives.iter().rev().copied().max_by_key(|other| self.state.verdict(*other));
            alternatives.retain(|other| Some(*other) != worst);
        }
        self.state.environments.get_mut(&id)?.probation = Some(Box::new(probation));
        self.extend_probation(id)
    }

    /// Prepares a rollback from release `from` to release `to`. Creates a copy of `to` with what a rollback keeps.
    /// Returns `None` if `to` can run unchanged.
    fn copy_for_rollback(
        &mut self,
        from: ReleaseId,
        to: ReleaseId,
        deployment: Option<DeploymentId>,
    ) -> Option<ReleaseId> {
        let (left, target) = (self.state.releases.get(&from)?, self.state.releases.get(&to)?);
        let environment = self.state.environments.get(&target.environment)?;
        let copy = kept::after_failure(self.state, environment, left, target)?;
        let release = self.new_release(Release { copy_of: Some(target.origin()), ..copy });
        self.report_kept(to, release, deployment);
        Some(release)
    }

    /// Says in the timeline what `release`, the copy that a rollback runs, does not take from `original`.
    pub(in crate::apply) fn report_kept(
        &mut self,
        original: ReleaseId,
        release: ReleaseId,
        deployment: Option<DeploymentId>,
    ) -> Option<()> {
        let (to, copy) = (self.state.releases.get(&original)?, self.state.releases.get(&release)?);
        let (environment, names, settings) =
            (Some(to.environment), values::changed_names(to, copy), kept::settings(to, copy));
        if !names.is_empty() {
            self.emit_target_event(
                deployment,
                environment,
                TargetEvent::LinksKept { original, release, names },
            );
        }
        if !settings.is_empty() {
            self.emit_target_event(deployment, environment, TargetEvent::SettingsKept { settings });
        }
        Some(())
    }

    pub(in crate::apply) fn report_restored_values(
        &mut self,
        from: ReleaseId,
        to: ReleaseId,
        deployment: Option<DeploymentId>,
    ) -> Option<()> {
        let (from, to) = (self.state.releases.get(&from)?, self.state.releases.get(&to)?);
        let names = Some(values::changed_names(from, to)).filter(|names| !names.is_empty())?;
        self.emit_target_event(deployment, Some(to.environment), TargetEvent::ValuesRestored { names });
        Some(())
    }

    /// Records a manual rollback to `target`. Every other release that is running or being rolled out gets
    /// the verdict `Rejected`.
    pub(crate) fn reject_others(
        &mut self,
        id: EnvironmentId,
        target: ReleaseId,
        rollback: DeploymentId,
    ) -> Option<()> {
        let environment = self.state.environments.get(&id).filter(|_| self.format.has_verdicts())?;
        let routed = self.state.instances_in(id).filter(|i| i.is_routed());
        let active = self.state.active_deployment(id);
        let rolled_out = active.filter(|d| d.phase >= Phase::Stepping).map(|d| d.to);
        let mut others: BTreeSet<_> =
            routed.map(|i| i.release).chain(environment.current).chain(rolled_out).collect();
        others.remove(&target);
        match rolled_out.filter(|release| *release != target).or(others.last().copied()) {
            Some(left) => _ = self.report_restored_values(left, target, Some(rollback)),
            None if active.is_none() => {}
            None => {
                self.emit_target_event(Some(rollback), Some(id), TargetEvent::AlreadyLive { release: target })
            }
        }
        for other in others {
            self.set_verdict(other, Verdict::Rejected);
        }
        Some(())
    }

    /// Prepares the traffic analysis at the start of a deployment.
    pub(in crate::apply) fn begin_analysis(&mut self, id: DeploymentId) -> Option<()> {
        let deployment = self.state.deployments.get_mut(&id).filter(|_| self.format.has_verdicts())?;
        let environment = self.state.environments.get_mut(&deployment.environment)?;
        deployment.evidence = Evidence::tolerating_blips();
        // Copy the latest request counters from the probation, and count from there. The deployment cannot
        // get these starting values from the nodes, because nodes do not resend unchanged counters.
        if let Some(probation) = &environment.probation {
            deployment.traffic = probation.traffic.clone();
            deployment.traffic.restart();
            deployment.traffic.baseline = SmallMap::default();
        }
        // Treat the target of a manual rollback like a new release: it must pass a watch period again, and it
        // is not automatically replaced by an earlier release.
        if deployment.is_rollback() && deployment.build_failure.is_none() {
            let target = deployment.to;
            let verdict = |id: &ReleaseId| self.state.releases.get(id).map(|release| release.verdict);
            if let Some(probation) = &mut environment.probation {
                // Remove all fallback releases except the rejected ones. A rejected release stays in the list
                // only so that it is not pruned, because the operator may want to return to it.
                probation.alternatives.retain(|id| *id != target && verdict(id) == Some(Verdict::Rejected));
            }
            self.set_verdict(target, Verdict::Unproven);
            self.accept_home_page(target);
        }
        Some(())
    }

    /// Records that an operator has cancelled a deployment in favor of the current release.
    pub(in crate::apply) fn reject_deployment(&mut self, id: DeploymentId) -> Option<()> {
        let deployment = self.state.deployments.get(&id)?;
        let current = self.state.environments.get(&deployment.environment)?.current;
        let (release, is_rollback) = (deployment.to, deployment.is_rollback());
        if current != Some(release) && (deployment.phase.is_active() || !is_rollback) {
            self.set_verdict(release, Verdict::Rejected);
        }
        if is_rollback && self.state.verdict(current?) == Verdict::Rejected {
            self.set_verdict(current?, Verdict::Unproven);
        }
        Some(())
    }

    pub(in crate::apply) fn emit_target_event(
        &mut self,
        deployment: Option<DeploymentId>,
        environment: Option<EnvironmentId>,
        event: TargetEvent,
    ) {
        self.emit(deployment, environment, EventKind::Target { change: Box::new(event) });
    }
}
