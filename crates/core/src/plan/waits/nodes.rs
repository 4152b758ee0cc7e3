//! Explains why a drain or a reboot has not finished.

use super::{OVERDUE, wait};
use crate::model::{ClusterState, Millis, Node, NodeStatus, WaitSubject};
use crate::nodes::drain::{self, RemainingItem, WaitReason};
use crate::plan::Plan;
use crate::plan::alerts::REBOOT_ALERT_DELAY;
use crate::waits::{Wait, WayOut};

pub(super) fn add_waits(state: &ClusterState, now: Millis, plan: &mut Plan) {
    let nodes = state.nodes.values().filter(|n| n.rebooting.is_some() || n.draining && !n.drained);
    plan.waits.extend(nodes.filter_map(|node| find(state, node, now)));
}

fn find(state: &ClusterState, node: &Node, now: Millis) -> Option<Wait> {
    let (subject, way_out) = (WaitSubject::Node(node.id), WayOut::Uncordon(node.id));
    let is_ready = || node.status == NodeStatus::Lost || drain::may_power_off(state, node.id);
    if let Some(reboot) = node.rebooting.filter(|_| is_ready()) {
        let deadline = Some(reboot.since.saturating_add(REBOOT_ALERT_DELAY));
        return Some(wait(subject, "its machine to restart", (deadline, OVERDUE), way_out));
    }
    let items = drain::remaining_items(state, node.id);
    let item = items.iter().min_by_key(|item| (!is_failing(state, node, item), !has_own_limit(item)))?;
    let instance = if let RemainingItem::Instance(id, _) = item { state.instances.get(id) } else { None };
    let what = instance.map_or_else(
        || "its drain".to_owned(),
        |i| {
            format!(
                "{} of {} to leave",
                i.id,
                drain::display_name(state, state.environments.get(&i.environment))
            )
        },
    );
    let is_problem = is_failing(state, node, item);
    let since = state.waits.get(&subject).map_or(now, |record| record.since);
    let expiry = match (is_problem, has_own_limit(item)) {
        (true, _) => (None, "the node keeps what cannot leave, and the attempts continue"),
        (false, true) => (None, "the drain continues when that has finished or timed out"),
        (false, false) => (Some(since.saturating_add(REBOOT_ALERT_DELAY)), OVERDUE),
    };
    let blocker = format!("{what}: {}", item.describe(state, &node.name));
    Some(Wait { is_problem, ..wait(subject, blocker, expiry, way_out) })
}

fn is_failing(state: &ClusterState, node: &Node, item: &RemainingItem) -> bool {
    match item {
        // During a reboot, an instance that cannot move is not a problem, because the operator has chosen to
        // reboot without moving it.
        RemainingItem::Instance(_, WaitReason::Stuck(_)) => node.rebooting.is_none(),
        RemainingItem::Instance(id, _) => state.instances.get(id).is_some_and(|i| {
            let record = state.waits.get(&WaitSubject::Process(i.environment, i.process.clone()));
            record.is_some_and(|record| record.is_problem)
        }),
        RemainingItem::Volumes(id) => state.volumes.get(id).is_some_and(|set| set.move_failures.is_some()),
        RemainingItem::Build(_) | RemainingItem::OnlyCopy(_) | RemainingItem::Address(_) => false,
    }
}

/// Whether an item that delays a drain needs no deadline from the drain. Such an item is expected to be slow,
/// and either has its own timeout or is reported separately.
fn has_own_limit(item: &RemainingItem) -> bool {
    !matches!(
        item,
        RemainingItem::Instance(
            _,
            WaitReason::Queued | WaitReason::DatabaseCopy | WaitReason::DatabaseSupport
        ) | RemainingItem::OnlyCopy(_)
            | RemainingItem::Address(_)
    )
}
