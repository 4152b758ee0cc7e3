//! Reads the end of instances' logs from their runtimes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, StreamExt};
use temps_core::model::{ClusterState, InstanceId, NodeId};
use temps_ledger::wall_clock;
use temps_wire::proto::{InstanceLogLine, InstanceLogsRequest, LogLine};
use temps_wire::states::LogStream;
use tracing::debug;

use super::{MAX_LINES, notice};
use crate::context::ApiContext;

/// How long to wait for a node to return its existing log lines.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

/// Returns the last `limit` lines of each instance, merged by time.
pub(super) async fn fetch_merged_logs(
    context: &ApiContext,
    state: &ClusterState,
    nodes: BTreeMap<NodeId, Vec<InstanceId>>,
    limit: u32,
) -> Vec<LogLine> {
    let mut fetches = Vec::new();
    for (node, instances) in nodes {
        fetches.push(fetch_from_node(context, state, node, instances, limit));
    }
    let mut lines: Vec<_> = join_all(fetches).await.into_iter().flatten().collect();
    lines.sort_by_key(|line| line.wall_ms);
    lines
}

/// Fetches the existing log lines from one node. If that fails, returns the lines received so far, followed
/// by a line for each instance that says its log cannot be read.
async fn fetch_from_node(
    context: &ApiContext,
    state: &ClusterState,
    node: NodeId,
    instances: Vec<InstanceId>,
    limit: u32,
) -> Vec<LogLine> {
    // Split the line limit evenly, so that noisy instances do not crowd out quiet ones.
    let tail = limit.min(MAX_LINES / u32::try_from(instances.len()).unwrap_or(u32::MAX).clamp(1, MAX_LINES));
    let query = NodeQuery { instances: instances.clone(), follow: false, tail };
    let mut lines = Vec::new();
    let fetch = async {
        let mut source = open_logs(context, state, node, query).await.take(2 * MAX_LINES as usize);
        while let Some(line) = source.next().await {
            lines.push(line?);
        }
        Ok::<_, Disconnected>(())
    };
    if !matches!(tokio::time::timeout(FETCH_TIMEOUT, fetch).await, Ok(Ok(()))) {
        let node = state.node_name(node);
        let text = format!("cannot read the log: node {node} does not respond");
        lines.extend(instances.iter().map(|id| notice(wall_clock(), Some(*id), &node, &text)));
    }
    if tail < limit {
        let is_cut = |id: &InstanceId| {
            let name = id.to_string();
            let mut own = lines
                .iter()
                .filter(|line| line.instance == name && line.stream != LogStream::Notice.as_str());
            let first = own.next()?.wall_ms;
            (own.count() + 1 >= tail as usize).then_some((*id, first))
        };
        let text = format!("these are the last {tail} lines; to read earlier ones, use --since or --until");
        let cut = Vec::from_iter(instances.iter().filter_map(is_cut));
        lines
            .splice(..0, cut.into_iter().map(|(id, at)| notice(at, Some(id), &state.node_name(node), &text)));
    }
    lines
}

pub(super) struct NodeQuery {
    pub(super) instances: Vec<InstanceId>,
    pub(super) follow: bool,
    pub(super) tail: u32,
}

/// The log stream broke because the node or the connection to it failed.
#[derive(Debug)]
pub(super) struct Disconnected;

pub(super) async fn open_logs(
    context: &ApiContext,
    state: &ClusterState,
    node: NodeId,
    query: NodeQuery,
) -> BoxStream<'static, Result<LogLine, Disconnected>> {
    let name = state.node_name(node);
    let to_log_line = move |line: InstanceLogLine| LogLine {
        wall_ms: line.wall_ms,
        instance: InstanceId(line.instance).to_string(),
        node: name.clone(),
        stream: line.stream,
        text: line.text,
        ..LogLine::default()
    };
    if node == context.ledger.node() {
        let lines = context.logs.lines(query.instances, query.follow, query.tail);
        return lines.map(move |line| Ok(to_log_line(line))).boxed();
    }
    let Some(address) = state.nodes.get(&node).map(|n| n.control_addr.clone()) else {
        return stream::empty().boxed();
    };
    let request = InstanceLogsRequest {
        instances: query.instances.iter().map(|i| i.0).collect(),
        follow: query.follow,
        tail: query.tail,
    };
    let mut client = match query.follow {
        true => context.peers.follow_client(node, &address),
        false => context.peers.bulk_client(node, &address),
    };
    match client.instance_logs(request).await {
        Ok(response) => {
            response.into_inner().map(move |line| line.map(&to_log_line).map_err(|_| Disconnected)).boxed()
        }
        Err(status) => {
            debug!(%node, status = status.message(), "failed to fetch logs from node");
            stream::once(async { Err(Disconnected) }).boxed()
        }
    }
}
