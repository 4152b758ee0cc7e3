//! Reports problems only if they persist, so that brief flaps trigger no notification.

use super::Plan;
use crate::command::Action;
use crate::model::{ClusterState, Millis, NodeStatus};

/// How long a node's problem must last before it is reported. The delay gives all peers time to notice a
/// failed machine.
const DEGRADED_ALERT_DELAY: Millis = 3_000;
/// How long a node must be unreachable before this is reported. A machine that has failed completely is
/// reported as lost before the delay ends.
const UNREACHABLE_ALERT_DELAY: Millis = 15_000;
/// A node is reported as overdue if its reboot, including the drain, takes longer than this.
pub(super) const REBOOT_ALERT_DELAY: Millis = 10 * 60_000;
/// How long an application must keep serving to count as recovered. The delay makes a crash loop count as a
/// single outage.
const RECOVERED_ALERT_DELAY: Millis = 10_000;

pub(super) fn plan_alerts(state: &ClusterState, now: Millis, plan: &mut Plan) {
    for node in state.nodes.values() {
        let delay = if node.unreachable { UNREACHABLE_ALERT_DELAY } else { DEGRADED_ALERT_DELAY };
        if node.degraded.is_some_and(|d| !d.reported && plan.check_due(now, d.since.saturating_add(delay))) {
            plan.actions.push(Action::ReportDegraded { node: node.id });
        }
        let reboot = node.rebooting.filter(|reboot| node.status == NodeStatus::Lost && !reboot.overdue);
        if reboot.is_some_and(|reboot| plan.check_due(now, reboot.since.saturating_add(REBOOT_ALERT_DELAY))) {
            plan.actions.push(Action::ReportOverdue { node: node.id });
        }
    }
    for (id, outage) in &state.notifications.outages {
        let until = outage.until.or_else(|| outage.processes.values().flatten().copied().min());
        if until.is_some_and(|until| plan.check_due(now, until.saturating_add(RECOVERED_ALERT_DELAY))) {
            plan.actions.push(Action::ReportRecovered { environment: *id });
        }
    }
}
