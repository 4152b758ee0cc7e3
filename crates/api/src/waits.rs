//! Builds the API messages that explain what an environment or a node is waiting for.

use temps_core::model::{ClusterState, Environment, Millis, NodeId, WaitSubject};
use temps_core::waits::{self, Wait, WayOut};
use temps_wire::proto;

pub(crate) fn of_environment(
    state: &ClusterState,
    environment: &Environment,
    now: Millis,
) -> Vec<proto::Wait> {
    waits::of_environment(state, environment, now).iter().map(|wait| to_proto(state, wait, now)).collect()
}

pub(crate) fn of_node(state: &ClusterState, node: NodeId, now: Millis) -> Vec<proto::Wait> {
    let all = waits::of_nodes(state, now);
    all.iter()
        .filter(|wait| wait.subject == WaitSubject::Node(node))
        .map(|w| to_proto(state, w, now))
        .collect()
}

fn to_proto(state: &ClusterState, wait: &Wait, now: Millis) -> proto::Wait {
    proto::Wait {
        subject: waits::describe_subject(state, &wait.subject),
        blocker: wait.blocker.clone(),
        waited_ms: wait.since.map(|since| now.saturating_sub(since)),
        remaining_ms: wait.deadline.map(|deadline| deadline.saturating_sub(now)),
        on_expiry: wait.on_expiry.clone(),
        command: wait.way_out.command(state),
        command_ends_wait: wait.way_out.ends_wait(),
        problem: wait.is_problem,
        lines: wait.lines(state, now),
        keep_command: wait.keep.map(|id| WayOut::Keep(id).command(state)).unwrap_or_default(),
    }
}
