//! Searches the archives of all nodes, and merges their pages into one log.

use std::collections::BTreeSet;

use bytes::Bytes;
use temps_core::model::{ClusterState, EventKind, HOUR, Node, NodeId};
use temps_core::text::log_level::LogLevel;
use temps_ledger::wall_clock;
use temps_logs::requests::RequestLine;
use temps_logs::{Hit, Line, NANOS_PER_MS, Origin, Page, Query, Scope};
use temps_schedule::period::format_nanos;
use temps_wire::proto::LogLine;
use temps_wire::states::LogStream;

use super::notice;
use crate::context::ApiContext;
use crate::handlers::monitoring::archives::{OLD_VERSION, ask};
use crate::handlers::monitoring::history::{NodeResults, query_nodes};

/// The number of failed requests in a result for which the application's errors are looked up.
const MAX_EXPLAINED_REQUESTS: usize = 100;
/// The number of errors that a node adds for each of them, on average.
const ERRORS_PER_REQUEST: usize = 20;

/// Returns the newest matches, oldest first, with a notice wherever lines are missing.
pub(super) async fn search(context: &ApiContext, state: &ClusterState, query: &Query) -> Vec<LogLine> {
    let NodeResults { by_node, missing_nodes } = query_nodes(state, |node| ask(context, node, query)).await;
    let answered = BTreeSet::from_iter(by_node.keys().copied());
    let mut page = Page::default();
    by_node.into_iter().for_each(|(node, other)| page.merge(node, other));
    page.keep_newest(query.limit);

    page.hits.extend(errors_during(context, state, query, &page.hits, &answered).await);

    let earlier = page.start.map(|start| LogLine {
        earlier: format_nanos(start),
        ..notice(start / NANOS_PER_MS, None, "", "earlier lines match too")
    });
    let start = page.start.unwrap_or(query.period.start) / NANOS_PER_MS;
    let end = wall_clock().min(query.period.end / NANOS_PER_MS);
    let removals = state.events.values().filter(|event| event.wall_time >= start).filter_map(|event| {
        let EventKind::NodeRemoved { name, .. } = &event.kind else { return None };
        Some(notice(
            event.wall_time.min(end),
            None,
            name,
            &format!("node {name} was removed, and its logs with it"),
        ))
    });
    let missing = missing_nodes.iter().map(|missing| unanswered(end, &missing.node, &missing.why));
    let mut lines = Vec::from_iter(earlier.into_iter().chain(page_view(state, page)));
    for removal in removals {
        let place = lines.iter().position(|line| line.earlier.is_empty() && line.wall_ms > removal.wall_ms);
        lines.insert(place.unwrap_or(lines.len()), removal);
    }
    lines.extend(missing);
    lines
}

/// Returns the errors that instances on `nodes` have logged during the failed requests among `hits`. A traceback seldom
/// names the path or the ID of its request, so a search for that text would miss it.
pub(super) async fn errors_during(
    context: &ApiContext,
    state: &ClusterState,
    query: &Query,
    hits: &[Hit],
    nodes: &BTreeSet<NodeId>,
) -> Vec<Hit> {
    let windows = Vec::from_iter(hits.iter().filter_map(RequestLine::window).take(MAX_EXPLAINED_REQUESTS));
    if query.text.is_empty() || windows.is_empty() {
        return Vec::new();
    }
    let (limit, scope) = (ERRORS_PER_REQUEST * windows.len(), Scope::During(windows));
    let errors = Query { scope, min_level: LogLevel::Error, ..Query::new(query.environment, limit) };
    let errors = &Query { process: query.process.clone(), context: query.context, ..errors };
    let ask_again = move |node| async move {
        let node: &Node = node;
        if nodes.contains(&node.id) { ask(context, node, errors).await } else { Ok(Page::default()) }
    };
    let mut page = Page::default();
    query_nodes(state, ask_again).await.by_node.into_iter().for_each(|(node, other)| page.merge(node, other));
    page.hits.extend(page.notices);
    page.hits
}

/// Returns the edges' lines of the last hour, and a notice for each node that does not answer.
pub(super) async fn recent_requests(
    context: &ApiContext,
    state: &ClusterState,
    query: &Query,
) -> Vec<LogLine> {
    let period = wall_clock().saturating_sub(HOUR) * NANOS_PER_MS..query.period.end;
    let query = Query { scope: Scope::Requests, period, ..query.clone() };
    let NodeResults { by_node, missing_nodes } = query_nodes(state, |node| ask(context, node, &query)).await;
    let mut page = Page::default();
    by_node.into_iter().for_each(|(node, other)| page.merge(node, other));
    page.keep_newest(query.limit);
    let missing = missing_nodes.iter().filter(|missing| missing.why != OLD_VERSION);
    let mut lines = page_view(state, page);
    lines.extend(missing.map(|missing| unanswered(wall_clock(), &missing.node, &missing.why)));
    lines
}

/// Merges the instances' lines with those of [`recent_requests`]. A node that does not answer is named once.
pub(super) fn merge(mut lines: Vec<LogLine>, mut requests: Vec<LogLine>) -> Vec<LogLine> {
    let is_unanswered = |line: &LogLine| {
        line.stream == LogStream::Notice.as_str() && line.text.starts_with(b"temps: cannot read")
    };
    let named = BTreeSet::from_iter(lines.iter().filter(|line| is_unanswered(line)).map(|line| &line.node));
    requests.retain(|line| !is_unanswered(line) || !named.contains(&line.node));
    lines.extend(requests);
    lines.sort_by_key(|line| line.wall_ms);
    lines
}

fn unanswered(wall_ms: u64, node: &str, why: &str) -> LogLine {
    notice(wall_ms, None, node, &format!("cannot read the logs on node {node}: {why}"))
}

/// Keeps the lines of each hit together. A line that belongs to the context of two hits is shown once.
fn page_view(state: &ClusterState, Page { mut hits, notices, start }: Page) -> Vec<LogLine> {
    hits.extend(notices.into_iter().filter(|notice| notice.at >= start.unwrap_or_default()));
    hits.sort_by_key(|hit| hit.at);
    let (mut lines, mut shown) = (Vec::new(), BTreeSet::new());
    for Hit { node, origin, lines: own, .. } in &hits {
        let is_new = |line: &&Line| {
            line.stream == LogStream::Notice || shown.insert((node, origin, line.at, line.stream.as_str()))
        };
        let name = state.node_name(*node);
        lines.extend(own.iter().filter(is_new).map(|line| line_view(&name, origin, line)));
    }
    lines
}

pub(super) fn line_view(node: &str, origin: &Origin, line: &Line) -> LogLine {
    LogLine {
        wall_ms: line.at / NANOS_PER_MS,
        // An edge's line names its instance, which may run on another node.
        instance: origin
            .instance
            .filter(|_| line.stream != LogStream::Request)
            .map(|id| id.to_string())
            .unwrap_or_default(),
        node: node.to_owned(),
        stream: line.stream.into(),
        text: Bytes::copy_from_slice(&line.text),
        level: line.level.as_str().to_owned(),
        release: origin.release.map(|id| id.0),
        earlier: String::new(),
    }
}
