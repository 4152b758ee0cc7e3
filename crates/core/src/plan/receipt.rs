//! Delays the end of a deployment until every edge has reported its request counts, so that the deployment's
//! summary includes the last failures.

use super::Plan;
use crate::command::Action;
use crate::model::{ClusterState, Deployment, Millis, REPORT_TIMEOUT};
use crate::routing::acknowledged::is_served_by_all_edges;

/// Maximum age of the edges' final reports. If the deployment has not ended by then, the edges are asked for
/// new reports.
const MAX_REPORT_AGE: Millis = 3 * REPORT_TIMEOUT;

/// Returns whether the deployment may end now. If not, asks the edges for their counts or waits for them.
pub(super) fn collect(state: &ClusterState, deployment: &Deployment, now: Millis, plan: &mut Plan) -> bool {
    if !deployment.traffic.has_reports() {
        return true;
    }
    let request = deployment.final_reports.filter(|request| now < request.at.saturating_add(MAX_REPORT_AGE));
    let Some(request) = request else {
        plan.actions.push(Action::RequestFinalReports { deployment: deployment.id });
        return false;
    };
    is_served_by_all_edges(state, request.index)
        || plan.check_due(now, request.at.saturating_add(REPORT_TIMEOUT))
}
