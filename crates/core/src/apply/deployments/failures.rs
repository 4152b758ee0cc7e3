//! Records instances that exit or become unhealthy, and applies the restart backoff.

use crate::apply::ApplyContext;
use crate::backoff;
use crate::databases::failover;
use crate::model::{
    EnvironmentId, EventKind, Exit, Instance, InstanceId, Millis, NodeId, Phase, ProcessFailures,
};

/// Base of the restart delay, which doubles with each further failure.
const INITIAL_BACKOFF: Millis = 1_000;
pub(crate) const MAX_BACKOFF: Millis = 60_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn record_crash(
        &mut self,
        id: InstanceId,
        node: NodeId,
        exit: Option<&Exit>,
    ) -> Option<()> {
        let instance = self.state.instances.get(&id)?;
        let (environment, release) = (instance.environment, instance.release);
        let (was_ready, deployment) = (instance.was_ready, instance.deployment);
        // Do not count the exit as a failure of the release if the instance went down with its machine.
        let was_lost = instance.lost && self.format.backs_off_per_process();
        let exit_reason = exit.map_or_else(|| "unknown".to_owned(), Exit::describe);
        self.emit_to_deployment(environment, EventKind::Crashed { instance: id, node, exit_reason });
        if exit.is_some_and(|exit| exit.oom) {
            self.report_out_of_memory(environment, id, node);
            self.record_oom_kill(environment);
        }
        self.on_instance_failure(environment);
        if was_lost || exit.is_some_and(|exit| exit.external_cause) {
            return None;
        }
        if exit.is_some_and(|exit| exit.disk_full) && !self.follows_full_disk(id) {
            // A failed start makes the planner prefer other nodes.
            if !was_ready {
                self.back_off(id)?;
            }
            self.state.instances.get_mut(&id)?.excused = true;
            return Some(());
        }
        let is_excused = failover::affects(self.state, environment, self.state.clock);
        let counts_any_release = !self.format.backs_off_per_process();
        let active = self.state.active_deployment_mut(environment);
        let active = active.filter(|d| Some(d.id) == deployment && d.phase != Phase::Reverting);
        match active.filter(|d| counts_any_release || d.to == release && !is_excused) {
            Some(active) => active.crashes += u32::from(was_ready),
            None => self.back_off(id)?,
        }
        Some(())
    }

    /// Returns whether an earlier instance of the release failed on a full disk in the same slot. The release may
    /// then be what fills the disks, so it must not move on from node to node.
    fn follows_full_disk(&self, id: InstanceId) -> bool {
        let Some(instance) = self.state.instances.get(&id) else { return false };
        self.state.instances_of(instance.environment, &instance.process).any(|other| {
            other.id < id
                && (other.release, other.slot) == (instance.release, instance.slot)
                && other.exit.as_ref().is_some_and(|exit| exit.disk_full)
        })
    }

    /// Records in the active deployment that a worker was killed at the end of its grace period. Ignores HTTP
    /// instances, because the edge already counts the requests that fail when one is killed.
    pub(in crate::apply) fn record_kill(&mut self, instance: &Instance) -> Option<()> {
        let release =
            self.state.releases.get(&instance.release).filter(|_| self.format.records_incidents())?;
        release.spec.processes.get(&instance.process).filter(|process| !process.http)?;
        self.state.active_deployment_mut(instance.environment)?.incidents.killed_workers += 1;
        Some(())
    }

    /// Returns whether an instance that looks hung may just be busy with long requests. If so, its missed
    /// health checks do not count against its release. This applies only to processes that set
    /// `response_timeout`.
    ///
    /// A real hang is still detected, because the requests time out and count as failures. But that can take
    /// longer than the deployment's watch period, so this returns false for a new release until it has
    /// answered a request.
    fn may_be_busy(&self, id: InstanceId) -> bool {
        let Some(instance) = self.state.instances.get(&id).filter(|i| i.hung) else { return false };
        let spec =
            self.state.releases.get(&instance.release).and_then(|r| r.spec.processes.get(&instance.process));
        let rollout = self.state.active_deployment(instance.environment).filter(|d| d.to == instance.release);
        spec.is_some_and(|spec| spec.requests.response_timeout.is_some())
            && rollout.is_none_or(|d| d.traffic.release_counts(d.to).requests > 0)
    }

    /// Records an instance's failure, and delays its replacement if the process fails repeatedly. A minute
    /// without failures resets the delay.
    pub(in crate::apply) fn back_off(&mut self, id: InstanceId) -> Option<()> {
        let (now, environment) = (self.state.clock, self.state.instances.get(&id)?.environment);
        let is_excused = failover::affects(self.state, environment, now);
        let may_be_busy = self.format.protects_long_requests() && self.may_be_busy(id);
        let environment = self.state.environments.get_mut(&environment)?;
        if !self.format.backs_off_per_process() {
            environment.back_off_all_processes(now);
            return Some(());
        }
        let instance = self.state.instances.get_mut(&id)?;
        // During a database failover, do not blame the release for an instance that failed to start. An
        // instance that had been healthy still counts as a failure, because it should survive a failover. An
        // instance that may just be busy never counts.
        instance.excused = is_excused && !instance.was_ready || may_be_busy;
        let (release, process) = (instance.release, instance.process.clone());
        let previous =
            environment.failures.extract_if(.., |f| f.release == release && f.process == process).last();
        // Continue the previous series of failures, and its backoff, if that series is recent. Consecutive
        // failed starts always form one series, even if each instance takes a long time to fail.
        let is_series = |f: &ProcessFailures| {
            now <= f.retry_at.saturating_add(MAX_BACKOFF)
                || !instance.was_ready && !f.failed_starts.is_empty()
        };
        let mut failures = previous.filter(is_series).unwrap_or(ProcessFailures {
            release,
            process,
            ..ProcessFailures::default()
        });
        (failures.last_at, failures.retry_at) = (now, now.saturating_add(delay_after(failures.count)));
        failures.count = failures.count.saturating_add(1);
        if instance.was_ready {
            failures.crashes += u32::from(!is_excused && !instance.is_active());
        } else if !is_excused {
            *failures.failed_starts.entry(instance.node).or_default() += 1;
        }
        environment.failures.push(failures);
        Some(())
    }

    /// Resets the process's count of failed starts on a node, because an instance has become healthy there.
    pub(in crate::apply) fn record_successful_start(&mut self, id: InstanceId) -> Option<()> {
        let instance = self.state.instances.get(&id)?;
        self.state
            .environments
            .get(&instance.environment)?
            .failures_of(instance.release, &instance.process)?;
        let mut all = self.state.environments.get_mut(&instance.environment)?.failures.iter_mut();
        let failures = all.find(|f| f.release == instance.release && f.process == instance.process)?;
        failures.failed_starts.remove(&instance.node).map(drop)
    }

    /// Resets the backoff, so that earlier failures do not delay a new attempt.
    pub(in crate::apply) fn reset_backoff(&mut self, environment: EnvironmentId) {
        if let Some(environment) = self.state.environments.get_mut(&environment) {
            (environment.crashes, environment.backoff_until) = (0, 0);
            // Keep the crash count of the current release, so that its crash loop is still detected.
            environment.failures.retain(|f| Some(f.release) == environment.current && f.crashes > 0);
            for failures in &mut environment.failures {
                (failures.count, failures.retry_at) = (0, failures.retry_at.min(self.state.clock));
                failures.failed_starts.clear();
            }
        }
    }
}

/// Returns the restart delay after a failure. It is zero for the first failure, and then grows exponentially.
pub(crate) fn delay_after(earlier_failures: u32) -> Millis {
    if earlier_failures == 0 { 0 } else { backoff::delay(INITIAL_BACKOFF, MAX_BACKOFF, earlier_failures) }
}
