//! Applies the planner's decisions about individual instances: start, admit, drain and stop.

use crate::apply::ApplyContext;
use crate::model::{
    Decision, DeploymentId, DesiredState, EnvironmentId, EventKind, Instance, InstanceGroup, InstanceId,
    Millis, NodeId, ObservedState, Reason, Release, ReleaseId, Verdict,
};
use crate::nodes::assignment::{drain_timeout, instance_spec};
use crate::rollout::strategy::limits;
use crate::routing::acknowledged::withdrawn_everywhere;

/// Maximum time to wait for a live node's edge to stop routing to an instance. After this, the drain proceeds
/// anyway.
pub(in crate::apply) const WITHDRAWAL_TIMEOUT: Millis = 60_000;
/// Drain timeout for a hung instance that must stop before its replacement can start. The timeout can be
/// short, because the instance has already been unresponsive for longer than any request may take.
const HUNG_DRAIN_TIMEOUT: Millis = 5_000;
/// Drain timeout for an instance that blocks the start of its replacement, when the instance's release fails
/// most requests. The timeout is short, so that the rollback is not delayed.
const FAILING_DRAIN_TIMEOUT: Millis = 2_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn start(
        &mut self,
        environment: EnvironmentId,
        deployment: Option<DeploymentId>,
        release: ReleaseId,
        process: &str,
        slot: u32,
        node: NodeId,
    ) -> Option<InstanceId> {
        let targets_exist =
            self.state.releases.contains_key(&release) && self.state.nodes.contains_key(&node);
        if !targets_exist || !self.pin_volumes(environment, release, node) {
            return None;
        }
        self.state.last_ids.instance += 1;
        let id = InstanceId(self.state.last_ids.instance);
        let instance = Instance {
            slot,
            deployment,
            created_at: self.state.clock,
            health_host: self.fixed_health_host(release),
            ..Instance::new(id, environment, release, process, node)
        };
        self.state.instances.insert(id, instance);
        self.emit_to_deployment(environment, EventKind::Starting { instance: id, node });
        Some(id)
    }

    fn fixed_health_host(&self, release: ReleaseId) -> Option<Box<str>> {
        let release =
            self.state.releases.get(&release).filter(|r| crate::derived::uses_addresses(&r.spec))?;
        let environment = self.state.environments.get(&release.environment)?;
        let project = self.state.projects.get(&environment.project)?;
        Some(crate::routing::routes::health_host(self.state, project, environment, &release.spec).into())
    }

    /// Wraps `reason` in a [`Decision`] with the current log index and time.
    pub(in crate::apply) fn decision(&self, reason: &Option<Reason>) -> Option<Decision> {
        reason.clone().map(|reason| Decision { index: self.index, wall_time: self.wall_time, reason })
    }

    pub(in crate::apply) fn admit_instance(&mut self, id: InstanceId) {
        let index = self.index;
        let Some(instance) = self.state.instances.get_mut(&id) else { return };
        if instance.admitted.is_some()
            || instance.desired != DesiredState::Run
            || instance.observed != ObservedState::Ready
        {
            return;
        }
        instance.admitted = Some(index);
        let environment = instance.environment;
        let node = instance.node;
        let release = instance.release;
        // If the instance belongs to a release that is on probation, restart the probation's watch period,
        // because the instance has only just become healthy.
        if self.state.environments.get(&environment).is_some_and(|e| e.current == Some(release)) {
            self.extend_probation(environment);
        }
        self.emit_to_deployment(environment, EventKind::Admitted { instance: id, node });
    }

    pub(in crate::apply) fn drain(&mut self, id: InstanceId, reason: &Option<Reason>) {
        let (index, decision) = (self.index, self.decision(reason));
        let Some(instance) = self.state.instances.get_mut(&id).filter(|i| i.desired == DesiredState::Run)
        else {
            return;
        };
        instance.desired = DesiredState::Drain;
        instance.withdrawn = Some(index);
        instance.withdrawn_at = self.format.records_drain_times().then_some(self.state.clock);
        instance.decisions.withdrawn = decision;
        self.raise_drain_timeout(id);
        self.set_drain_deadline(id, WITHDRAWAL_TIMEOUT);
    }

    /// Raises an instance's drain timeout to that of the release that replaces it. This way, a longer timeout
    /// takes effect in the same deployment that introduces it.
    fn raise_drain_timeout(&mut self, id: InstanceId) -> Option<()> {
        let instance = self.state.instances.get(&id).filter(|_| self.format.raises_drain_timeouts())?;
        let timeout_of = |release| {
            let spec = &self.state.releases.get(&release)?.spec;
            Some(drain_timeout(spec, spec.processes.get(&instance.process)?))
        };
        let own = timeout_of(instance.release)?;
        let next = timeout_of(self.state.active_deployment(instance.environment)?.to)?;
        self.state.instances.get_mut(&id)?.raised_drain_timeout = (next > own).then_some(next);
        Some(())
    }

    /// Sets the instance's drain deadline to the current time plus its drain timeout plus `extra`.
    pub(in crate::apply) fn set_drain_deadline(&mut self, id: InstanceId, extra: Millis) {
        let clock = self.state.clock;
        let Some(instance) = self.state.instances.get(&id) else { return };
        let release = self.state.releases.get(&instance.release);
        let timeout = release
            .map_or(0, |r| instance_spec(r, instance).map_or(0, |process| drain_timeout(&r.spec, &process)));
        let next = self.state.release(self.state.active_deployment(instance.environment).map(|d| d.to));
        let longest_wait = |r: &Release| r.spec.processes.get(&instance.process)?.requests.longest_wait();
        let declared = release.into_iter().chain(next).filter_map(longest_wait).max();
        let timeout =
            timeout.max(declared.filter(|_| self.format.protects_long_requests()).unwrap_or_default());
        let target = self
            .state
            .environments
            .get(&instance.environment)
            .and_then(|e| self.state.releases.get(&e.current?));
        let blocks_rollback = release.zip(target).is_some_and(|(own, target)| {
            own.id != target.id
                && matches!(own.verdict, Verdict::Failing { .. })
                && (own.verdict.is_down() || !self.format.protects_long_requests())
                && (limits(&target.spec, &instance.process).surge == 0
                    || limits(&own.spec, &instance.process).no_overlap)
        });
        // Shorten the drain only if the instance's own release allows no extra instances during a rollout (a
        // surge of 0). If that restriction comes from the newer release alone, requests in flight get the
        // full timeout.
        let may_shorten = !self.format.protects_long_requests()
            || release.is_some_and(|own| limits(&own.spec, &instance.process).surge == 0);
        let timeout = if may_shorten && instance.hung && instance.observed == ObservedState::Unready {
            timeout.min(HUNG_DRAIN_TIMEOUT)
        } else if may_shorten && blocks_rollback {
            timeout.min(FAILING_DRAIN_TIMEOUT)
        } else {
            timeout
        };
        if let Some(instance) = self.state.instances.get_mut(&id) {
            instance.drain_deadline = Some(clock.saturating_add(timeout).saturating_add(extra));
        }
    }

    /// Starts an instance's drain timer once every live edge has stopped routing to the instance. Requests
    /// from a lagging edge therefore also get the full timeout.
    pub(in crate::apply) fn start_drain_timers(&mut self) {
        let draining_instances = self.state.instances.in_group(InstanceGroup::Draining).filter(|i| !i.lost);
        let needs_timer = |i: &&Instance| !i.drain_timer_started && withdrawn_everywhere(self.state, i);
        let ids: Vec<_> = draining_instances.filter(needs_timer).map(|i| i.id).collect();
        for id in ids {
            self.set_drain_deadline(id, 0);
            if let Some(instance) = self.state.instances.get_mut(&id) {
                instance.drain_timer_started = true;
            }
        }
    }

    pub(in crate::apply) fn stop(&mut self, id: InstanceId, reason: &Option<Reason>) {
        let (index, decision) = (self.index, self.decision(reason));
        let Some(instance) = self.state.instances.get_mut(&id).filter(|i| i.desired < DesiredState::Stop)
        else {
            return;
        };
        instance.desired = DesiredState::Stop;
        instance.withdrawn.get_or_insert(index);
        instance.stopped_at = self.format.records_drain_times().then_some(self.state.clock);
        instance.decisions.stopped = decision;
    }
}
