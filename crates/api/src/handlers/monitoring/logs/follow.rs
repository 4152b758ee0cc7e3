//! Streams a log: first its past, then the lines of running instances and of the edges as they arrive.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use temps_core::model::{InstanceId, Millis, NodeId};
use temps_ledger::{LedgerError, wall_clock};
use temps_logs::{Hit, NANOS_PER_MS, Query, Scope};
use temps_wire::proto::LogLine;
use temps_wire::states::LogStream;
use tokio::sync::mpsc;

use super::filter::LogFilter;
use super::search::{self, line_view};
use super::selection::{LogQuery, group_by_node};
use super::tail::{Disconnected, NodeQuery, fetch_merged_logs, open_logs};
use super::{MAX_LINES, notice};
use crate::context::ApiContext;
use crate::handlers::monitoring::archives::ask;
use crate::refusal::ledger_status;
use crate::result::ApiResult;

/// Delay before reconnecting to a node whose stream broke, and between two questions for an edge's lines.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// How late an edge's line may be stored, including the difference between two clocks.
const REQUEST_DELAY: Millis = 10_000;

enum FollowEvent {
    Line(LogLine),
    /// The log stream of these instances on this node broke, and can be reopened.
    Retry(NodeId, Vec<InstanceId>),
}

pub(super) struct Follower {
    pub(super) context: ApiContext,
    pub(super) query: LogQuery,
    /// The same request, as the archives take it.
    pub(super) archived: Query,
    pub(super) is_search: bool,
    pub(super) tx: mpsc::Sender<ApiResult<LogLine>>,
}

impl Follower {
    /// Returns `None` once the client has left.
    pub(super) async fn run(self) -> Option<()> {
        let Self { context, query, tx, .. } = &self;
        let mut changes = context.ledger.changes();
        let mut filter = LogFilter::new(&self.archived);
        let started_at = wall_clock();
        // A reconnecting client requests a tail of 0 to avoid duplicate lines.
        let past = if query.tail == 0 { Vec::new() } else { self.past(&mut filter).await };
        let mut edges =
            EdgeLines::after(&past, if query.tail == 0 { started_at } else { started_at - REQUEST_DELAY });
        for line in past {
            tx.send(Ok(line)).await.ok()?;
        }
        let instances = self.follow_instances(&mut changes, filter);
        let requests = async {
            loop {
                tokio::time::sleep(RETRY_DELAY).await;
                for line in edges.next(&self).await {
                    tx.send(Ok(line)).await.ok()?;
                }
            }
        };
        tokio::select! {
            () = tx.closed() => None,
            result = instances => result,
            result = requests => result,
        }
    }

    /// Returns the lines that come before those of the running instances.
    async fn past(&self, filter: &mut LogFilter) -> Vec<LogLine> {
        let (context, state) = (&self.context, self.context.ledger.state());
        if self.is_search {
            let lines = search::search(context, &state, &self.archived).await;
            filter.skip_past(&lines);
            return lines;
        }
        let exited = group_by_node(self.query.exited_instances(&state));
        let exited = fetch_merged_logs(context, &state, exited, self.query.tail);
        let (exited, requests) =
            tokio::join!(exited, search::recent_requests(context, &state, &self.archived));
        search::merge(exited.into_iter().flat_map(|line| filter.apply(line)).collect(), requests)
    }

    async fn follow_instances<T>(
        &self,
        changes: &mut tokio::sync::watch::Receiver<T>,
        mut filter: LogFilter,
    ) -> Option<()> {
        let Self { context, query, tx, .. } = self;
        let mut sources = SelectAll::<BoxStream<'static, FollowEvent>>::new();
        let (mut followed_ids, mut seen_ids, mut silent_nodes) =
            (BTreeSet::new(), BTreeSet::new(), BTreeSet::new());
        // Lines may have been written during a search. The filter leaves out those that it has returned.
        let mut tail = if self.is_search && query.tail > 0 { MAX_LINES } else { query.tail };
        loop {
            changes.mark_unchanged();
            let state = context.ledger.state();
            for (node, instances) in query.unfollowed_instances(&state, &followed_ids) {
                followed_ids.extend(instances.iter().copied());
                // If an instance's log was followed before, its earlier lines have already been sent.
                let (resumed_ids, new_ids): (Vec<_>, Vec<_>) =
                    instances.into_iter().partition(|i| seen_ids.contains(i));
                seen_ids.extend(new_ids.iter().copied());
                for (instances, tail) in [(new_ids, tail), (resumed_ids, 0)] {
                    if !instances.is_empty() {
                        sources.push(follow_node(
                            context.clone(),
                            node,
                            NodeQuery { instances, follow: true, tail },
                        ));
                    }
                }
            }
            tail = MAX_LINES;
            tokio::select! {
                changed = changes.changed() => if changed.is_err() {
                    return tx.send(Err(ledger_status(&LedgerError::ShuttingDown))).await.ok();
                },
                Some(event) = sources.next() => match event {
                    FollowEvent::Line(line) => {
                        silent_nodes.remove(&line.node);
                        for line in filter.apply(line) {
                            tx.send(Ok(line)).await.ok()?;
                        }
                    }
                    FollowEvent::Retry(node, instances) => {
                        followed_ids.retain(|i| !instances.contains(i));
                        let node = state.node_name(node);
                        if silent_nodes.insert(node.clone()) {
                            let text = format!("node {node} does not respond; to read the lines that are missing here, use --since later");
                            tx.send(Ok(notice(wall_clock(), None, &node, &text))).await.ok()?;
                        }
                    }
                },
            }
        }
    }
}

/// Finds the edges' new lines. Each question overlaps with the previous one, because lines are stored out of order.
struct EdgeLines {
    start: Millis,
    /// For each node that has answered, the time from which it is asked.
    asked_from: BTreeMap<NodeId, Millis>,
    sent: BTreeSet<(Millis, String, Vec<u8>)>,
}

impl EdgeLines {
    /// Continues after `past`, but not before `start`.
    fn after(past: &[LogLine], start: Millis) -> Self {
        let requests = || past.iter().filter(|line| line.stream == LogStream::Request.as_str());
        // The limit of `past` may have left earlier lines out.
        let start = requests().map(|line| line.wall_ms).min().unwrap_or_default().max(start);
        let mut lines = Self { start, asked_from: BTreeMap::new(), sent: BTreeSet::new() };
        past.iter().for_each(|line| _ = lines.is_new(line));
        lines
    }

    fn is_new(&mut self, line: &LogLine) -> bool {
        self.sent.insert((line.wall_ms, line.node.clone(), line.text.to_vec()))
    }

    async fn next(&mut self, Follower { context, query, archived, .. }: &Follower) -> Vec<LogLine> {
        let (state, now) = (context.ledger.state(), wall_clock());
        let instances = query.archived_instances(&state);
        let questions = state.nodes.values().map(|node| {
            let from = self.asked_from.get(&node.id).copied().unwrap_or(self.start);
            let period = archived.period.start.max(from * NANOS_PER_MS)..archived.period.end;
            let (scope, limit, instances) = (Scope::Requests, MAX_LINES as usize, instances.clone());
            let query = Query { scope, instances, period, context: 0, limit, ..archived.clone() };
            async move { (node, from, ask(context, node, &query).await) }
        });
        let (mut hits, mut answered) = (Vec::new(), BTreeSet::new());
        for (node, from, page) in futures_util::future::join_all(Vec::from_iter(questions)).await {
            let Ok(mut page) = page else { continue };
            answered.insert(node.id);
            self.asked_from.insert(node.id, from.max(now - REQUEST_DELAY));
            // A lasting gap is said once in each period of that length.
            page.notices.retain(|_| now / REQUEST_DELAY != (from + REQUEST_DELAY) / REQUEST_DELAY);
            hits.extend(page.hits.into_iter().chain(page.notices).map(|hit| Hit { node: node.id, ..hit }));
        }
        let view = |hit: &Hit| {
            Vec::from_iter(
                hit.lines.iter().map(|line| line_view(&state.node_name(hit.node), &hit.origin, line)),
            )
        };
        hits.retain(|hit| view(hit).first().is_some_and(|line| self.is_new(line)));
        // The errors that contain the text arrive from their instance.
        let (text, mut errors) = (
            archived.text.to_lowercase(),
            search::errors_during(context, &state, archived, &hits, &answered).await,
        );
        errors.retain(|hit| {
            hit.lines.iter().all(|line| !String::from_utf8_lossy(&line.text).to_lowercase().contains(&text))
        });
        errors.retain(|hit| view(hit).first().is_some_and(|line| self.is_new(line)));
        hits.extend(errors);
        hits.sort_by_key(|hit| hit.at);
        let asked_from =
            |node: &str| state.nodes.values().find(|n| n.name == node).map(|n| self.asked_from.get(&n.id));
        self.sent
            .retain(|(at, node, _)| asked_from(node).is_some_and(|from| from.is_none_or(|from| at >= from)));
        hits.iter().flat_map(view).collect()
    }
}

/// Streams the log lines of the queried instances on one node. If the connection is lost, yields `Retry`
/// after a delay.
fn follow_node(context: ApiContext, node: NodeId, query: NodeQuery) -> BoxStream<'static, FollowEvent> {
    let instances = query.instances.clone();
    let open_stream = async move {
        let state = context.ledger.state();
        open_logs(&context, &state, node, query).await
    };
    stream::once(open_stream)
        .flatten()
        .then(move |line| {
            let instances = instances.clone();
            async move {
                match line {
                    Ok(line) => FollowEvent::Line(line),
                    Err(Disconnected) => {
                        tokio::time::sleep(RETRY_DELAY).await;
                        FollowEvent::Retry(node, instances)
                    }
                }
            }
        })
        .boxed()
}
