//! Converts the planner's waits to API messages, and selects those that are problems.

use temps_core::model::{ClusterState, Environment, Millis, NodeId, WaitSubject};
use temps_core::nodes::drain::display_name;
use temps_core::waits::{self, Wait};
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

/// Returns the description and the advice of each problem of the environments. Outages have their own messages.
pub(crate) fn environment_problems<'a>(
    state: &'a ClusterState,
    environments: impl Iterator<Item = &'a Environment>,
    now: Millis,
) -> impl Iterator<Item = (String, String)> {
    let applications = environments.filter(|e| state.reports_problems_of(e));
    applications.flat_map(move |environment| {
        let down = crate::views::process_in_outage(state, environment);
        let mut waits = waits::of_environment(state, environment, now);
        waits.retain(
            |wait| !matches!(&wait.subject, WaitSubject::Process(_, name) if Some(name.as_str()) == down),
        );
        let name = display_name(state, Some(environment));
        problems(state, waits, now).map(move |(text, advice)| (format!("{name}: {text}"), advice))
    })
}

pub(crate) fn node_problems(state: &ClusterState, now: Millis) -> impl Iterator<Item = (String, String)> {
    problems(state, waits::of_nodes(state, now), now)
}

fn problems(state: &ClusterState, waits: Vec<Wait>, now: Millis) -> impl Iterator<Item = (String, String)> {
    let lines = waits.into_iter().filter(|wait| wait.is_problem).map(move |wait| wait.lines(state, now));
    lines.map(|[summary, next, advice]| (format!("{summary}. {next}"), advice))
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
        lines: wait.lines(state, now).into(),
    }
}
