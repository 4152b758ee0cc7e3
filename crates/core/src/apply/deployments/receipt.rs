//! Records whether the request counts in a deployment's final summary (its receipt) include every edge.

use crate::apply::ApplyContext;
use crate::model::{DeploymentId, NodeStatus, ReportRequest};

impl ApplyContext<'_> {
    pub(in crate::apply) fn request_final_reports(&mut self, id: DeploymentId) {
        if let Some(deployment) = self.state.deployments.get_mut(&id).filter(|d| d.phase.is_active()) {
            deployment.final_reports = Some(ReportRequest { index: self.index, at: self.state.clock });
        }
    }

    /// Records why a deployment's request counts may be incomplete: some nodes have not reported, or most
    /// clients disconnected before the response. A node that has not reported may still have served requests,
    /// because its edge keeps running while its Temps server is down.
    pub(in crate::apply) fn close_receipt(&mut self, id: DeploymentId) -> Option<()> {
        let deployment = self.state.deployments.get_mut(&id).filter(|_| self.format.has_final_reports())?;
        let index = deployment.final_reports.take().map_or(0, |request| request.index);
        let silent_nodes =
            self.state.nodes.values().filter(|n| n.status == NodeStatus::Lost || n.applied_index < index);
        if deployment.traffic.has_reports() {
            deployment.uncounted_nodes.extend(silent_nodes.map(|node| node.id));
        }
        deployment.incidents.lacks_counts = !deployment.uncounted_nodes.is_empty();
        let counts = deployment.traffic.release_counts(deployment.to);
        let min_requests = self.state.releases.get(&deployment.to)?.spec.rollback.min_requests;
        deployment.incidents.was_abandoned =
            counts.aborted >= min_requests && counts.aborted > counts.requests;
        Some(())
    }
}
