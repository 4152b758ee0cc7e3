//! How log formats 21 and 22 excuse the requests that fail during a database's failover.

use crate::apply::ApplyContext;
use crate::databases::failover;
use crate::model::{ClusterState, Deployment, EnvironmentId, Evidence, Phase};

impl ApplyContext<'_> {
    /// Discards all evidence against an environment's release if a linked database is failing.
    pub(crate) fn discard_excused_evidence(&mut self, id: EnvironmentId) -> Option<()> {
        if !self.format.excuses_failovers() || !failover::affects_requests(self.state, id, self.state.clock) {
            return None;
        }
        if self.state.active_deployment(id).is_some_and(|d| !has_control_group(self.state, d)) {
            self.state.active_deployment_mut(id)?.evidence = Evidence::tolerating_blips();
        }
        self.extend_probation(id)?;
        self.state.environments.get_mut(&id)?.probation.as_mut()?.evidence = Evidence::tolerating_blips();
        Some(())
    }
}

/// Whether the rollout is holding at a canary step. The previous release then serves alongside the new one,
/// as a control group.
pub(crate) fn has_control_group(state: &ClusterState, deployment: &Deployment) -> bool {
    let mut instances = state.instances_in(deployment.environment);
    deployment.phase == Phase::Stepping
        && deployment.progress.values().any(|progress| progress.hold_until.is_some())
        && instances.any(|i| i.is_serving() && Some(i.release) == deployment.from)
}
