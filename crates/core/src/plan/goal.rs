//! The desired state of one process, towards which the planner works.

use crate::model::{
    ClusterState, Deployment, DeploymentId, DesiredState, Environment, Instance, Millis, ObservedState,
    ReleaseId,
};
use crate::nodes::assignment::stop_grace_period;
use crate::rollout::strategy::{Limits, limits, stops_before_starting};

/// Extra time, on top of the stop grace period, before an exclusive instance on a lost node is assumed to
/// have stopped.
///
/// A partitioned node stops its exclusive instances when its lease expires, and the leader marks the node as
/// lost at the same time. The margin covers clock drift and slow machines.
pub(crate) const LOST_NODE_STOP_MARGIN: Millis = 5_000;

/// The deployment stage that a process is in.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    /// No deployment affects the process.
    Steady,
    /// A deployment step. `next` is the step for which instances are currently being started.
    Step { deployment: DeploymentId, step: u32, next: u32, total: u32 },
    /// A deployment that has completed its steps.
    AfterSteps { deployment: DeploymentId },
    /// A deployment that is being rolled back.
    Rollback { deployment: DeploymentId },
}

/// The target state of one process.
#[derive(Debug)]
pub(super) struct Goal<'a> {
    pub(super) environment: &'a Environment,
    pub(super) process: &'a str,
    /// The target release, or `None` if nothing should run.
    pub(super) release: Option<ReleaseId>,
    pub(super) stage: Stage,
    /// The deployment that new instances are attributed to.
    pub(super) deployment: Option<DeploymentId>,
    /// Number of instances of the target release that should serve.
    pub(super) ready_count: u32,
    /// Number of instances of other releases to keep.
    pub(super) keep_old: u32,
    /// The release used to replace old instances that exit while they are still needed.
    pub(super) refill_release: Option<ReleaseId>,
    /// Number of `refill_release` instances to maintain.
    pub(super) refill_count: u32,
    /// A release whose instances count as running, but are neither admitted nor stopped.
    pub(super) upcoming_release: Option<ReleaseId>,
    /// Whether the step is in its hold time or paused. If so, old instances are moved off draining nodes
    /// without waiting for the next step.
    pub(super) is_holding: bool,
    /// Whether the release is still being evaluated. If so, an exiting instance triggers a rollback instead
    /// of a delayed restart.
    pub(super) under_analysis: bool,
    /// Whether the goal is a rollback that starts all its instances at once. If so, instances of other
    /// releases do not count towards `max_instances`, so that they cannot delay the rollback.
    pub(super) is_restoring: bool,
    /// Total desired instance count. The surge and unavailability limits are relative to it.
    pub(super) desired: u32,
    pub(super) limits: Limits,
    /// Whether an instance stops before its replacement starts.
    pub(super) stops_first: bool,
    pub(super) has_volumes: bool,
    /// Maximum number of instances running at once.
    pub(super) max_instances: u32,
    /// For an exclusive process, how long an instance may still be running after its node was lost.
    pub(super) exclusive_stop_delay: Option<Millis>,
}

impl<'a> Goal<'a> {
    /// Creates a goal that runs only `release`, at its full desired count.
    pub(super) fn at_full_scale(
        state: &ClusterState,
        environment: &'a Environment,
        process: &'a str,
        release: Option<ReleaseId>,
        deployment: Option<DeploymentId>,
    ) -> Self {
        let spec = state.release(release).map(|r| &r.spec);
        let desired_count = spec.map_or(0, |spec| state.desired_count(environment, spec, process));
        let mut goal = Goal {
            environment,
            process,
            release,
            stage: deployment.map_or(Stage::Steady, |deployment| Stage::AfterSteps { deployment }),
            deployment,
            ready_count: desired_count,
            keep_old: 0,
            refill_release: None,
            refill_count: 0,
            upcoming_release: None,
            is_holding: false,
            under_analysis: false,
            is_restoring: false,
            desired: desired_count,
            limits: spec.map_or_else(Limits::default, |s| limits(s, process)),
            stops_first: spec.is_some_and(|s| stops_before_starting(s, process)),
            has_volumes: spec.is_some_and(|s| !s.volumes.is_empty()),
            max_instances: 0,
            exclusive_stop_delay: spec.and_then(|s| s.processes.get(process).map(|p| (s, p))).and_then(
                |(s, p)| p.exclusive.then(|| stop_grace_period(s, p).saturating_add(LOST_NODE_STOP_MARGIN)),
            ),
        };
        goal.set_desired(desired_count);
        goal
    }

    /// Sets the desired instance count. If the limits would let all instances be unavailable at once,
    /// switches to surging, so that the last serving instance is never drained.
    pub(super) fn set_desired(&mut self, desired: u32) {
        self.desired = desired;
        if desired > 0 && self.limits.unavailable >= desired && !self.limits.allow_zero {
            self.limits.unavailable = desired - 1;
            self.limits.surge = self.limits.surge.max(1);
        }
        self.max_instances = desired.saturating_add(self.limits.surge);
    }

    /// Keeps the previous release's instances running during the watch period if `rollback.warm` is set.
    pub(super) fn keep_warm(&mut self, state: &ClusterState, deployment: &Deployment) {
        let warm_count =
            deployment.progress.get(self.process).and_then(|p| p.steps.last()).map_or(0, |s| s.keep_old);
        let is_old = |i: &&Instance| i.is_active() && Some(i.release) != self.release;
        let existing_count = state.instances_of(self.environment.id, self.process).filter(is_old).count();
        self.keep_old = warm_count.min(u32::try_from(existing_count).unwrap_or(u32::MAX));
        self.max_instances = self.max_instances.max(self.desired.saturating_add(self.keep_old));
    }

    /// Adapts the goal for an automatic rollback. If the release being replaced must not run beside other
    /// releases, the rollback uses that release's limits.
    pub(super) fn restore(&mut self, state: &ClusterState) {
        let newest = state.release(self.leaving_instances(state).map(|i| i.release).max());
        let exclusive_limits =
            newest.map(|r| limits(&r.spec, self.process)).filter(|limits| limits.no_overlap);
        self.limits = exclusive_limits.unwrap_or(self.limits);
        self.maximize_surge();
    }

    /// Lets all instances of the release that a rollback restores start at once, unless the surge limit is 0.
    pub(super) fn maximize_surge(&mut self) {
        if self.limits.surge > 0 {
            self.limits.surge = self.limits.surge.max(self.desired);
            // Keep the running instances until their replacements serve, because the restored release may
            // fail to start.
            self.limits.unavailable = 0;
            self.is_restoring = true;
        }
        self.set_desired(self.desired);
    }

    /// Returns the instances of the releases that the goal replaces.
    pub(super) fn leaving_instances(&self, state: &'a ClusterState) -> impl Iterator<Item = &'a Instance> {
        let instances = state.instances_of(self.environment.id, self.process);
        instances
            .filter(|i| i.occupies_node() && !self.is_target(i) && Some(i.release) != self.upcoming_release)
    }

    /// Whether an old instance should be replaced by an instance of `refill_release`. This applies if the
    /// instance is unhealthy, or if it runs a different release that has a bad verdict.
    pub(super) fn should_replace(&self, state: &ClusterState, instance: &Instance) -> bool {
        instance.is_unhealthy()
            || Some(instance.release) != self.refill_release && state.verdict(instance.release).is_bad()
    }

    /// Whether the goal involves no old release. Always true outside a rollout.
    pub(super) fn is_steady(&self) -> bool {
        self.keep_old == 0 && self.refill_release.is_none()
    }

    /// Returns the minimum number of serving instances. During a scale-up, this can be below the final count.
    pub(super) fn min_serving(&self, limits: Limits) -> u32 {
        self.desired.min(self.ready_count.saturating_add(self.keep_old)).saturating_sub(limits.unavailable)
    }

    pub(super) fn is_target(&self, instance: &Instance) -> bool {
        Some(instance.release) == self.release
    }
}

/// Whether an instance still occupies one of the desired slots.
pub(super) fn occupies_slot(instance: &Instance) -> bool {
    instance.is_active()
        && instance.desired == DesiredState::Run
        && instance.observed != ObservedState::Unready
}
