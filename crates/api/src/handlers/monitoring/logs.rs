//! Collects an environment's logs from the nodes, including the logs that nodes retain for exited instances.
//!
//! Lines of one instance stay in order. Without `follow`, all lines are merged by time. With `follow`, the
//! merged lines of exited instances come first, then live lines as they arrive. A lost node is skipped until
//! it returns. This module does not know how long nodes retain the logs of exited instances.

pub(crate) mod filter;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use futures_util::future::join_all;
use futures_util::stream::{self, BoxStream, SelectAll, StreamExt};
use temps_core::model::{
    ClusterState, DeploymentId, Environment, EnvironmentId, Instance, InstanceGroup, InstanceId, NodeId,
    NodeStatus, ObservedState, Role,
};
use temps_ledger::LedgerError;
use temps_wire::proto::{InstanceLogLine, InstanceLogsRequest, LogLine, LogsRequest};
use temps_wire::states::LogStream;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;
use tracing::debug;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::handlers::projects::environments::find;
use crate::limits;
use crate::refusal::ledger_status;
use crate::result::{ApiResult, ApiStream};
use filter::LogFilter;

/// Maximum number of lines per node in one response. Also the number of past lines requested from an instance
/// that starts while a client is following the log.
const MAX_LINES: u32 = 10_000;
/// How long to wait for a node to return its existing log lines.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);
/// Delay before reconnecting to a node whose stream broke.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Number of lines buffered for a slow client.
const MAX_BUFFERED_LINES: usize = 256;
/// Number of recently crashed instances whose logs are included by default.
const MAX_CRASHED_INSTANCES: usize = 5;

pub(crate) async fn logs(
    context: &ApiContext,
    caller: Caller,
    request: LogsRequest,
) -> ApiResult<ApiStream<LogLine>> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    if temps_core::databases::find(&state, &request.project).is_some() {
        // Require the deployer role for a database's logs, because PostgreSQL logs failed statements with their
        // values.
        context.authorize(
            &caller,
            Role::Deployer,
            Scope::Project(&request.project),
            "reading a database's logs",
        )?;
    }
    let environment = find(&state, &request.project, &request.environment)?;
    let selector = InstanceSelector::from_request(&state, environment, &request)?;
    let mut filter = LogFilter::from_request(&request)?;
    let query =
        LogQuery { environment: environment.id, process: request.process, selector, tail: request.tail };
    if request.follow {
        context.followers.admit(&caller, || {
            let (tx, rx) = mpsc::channel(MAX_BUFFERED_LINES);
            tokio::spawn(follow(context.clone(), query, tx));
            let lines = ReceiverStream::new(rx)
                .filter_map(move |line| std::future::ready(line.map(|line| filter.apply(line)).transpose()));
            context.stream_while_authorized(&caller, lines.boxed())
        })
    } else {
        let nodes = group_by_node(query.running_instances(&state).chain(query.exited_instances(&state)));
        // When filtering, fetch as many lines as possible, because matches may be far from the end of the
        // log.
        let tail = if filter.matches_all() { query.tail } else { MAX_LINES };
        let mut lines = fetch_merged_logs(context, &state, nodes, tail).await;
        if let InstanceSelector::Instance(id) = selector
            && lines.iter().all(|line| line.stream == LogStream::Notice.as_str())
        {
            lines.extend(stored_run_output(&state, id, tail).unwrap_or_default());
        }
        // The lines can add up to hundreds of megabytes.
        let lines = tokio::task::spawn_blocking(move || filter.last_matches(lines, query.tail)).await;
        let lines = lines.map_err(|error| Status::internal(format!("cannot filter the log: {error}")))?;
        Ok(stream::iter(lines.into_iter().map(Ok)).boxed())
    }
}

/// Returns up to `limit` of a job run's last output lines, as saved in the cluster state. This is the
/// fallback once the node has deleted the run's log to make space for later runs.
fn stored_run_output(state: &ClusterState, id: InstanceId, limit: u32) -> Option<Vec<LogLine>> {
    let instance = state.instances.get(&id)?;
    let job = state.environments.get(&instance.environment)?.jobs.get(instance.job()?)?;
    let wall_ms = job.run_of(id)?.end.as_ref()?.wall_time;
    let stored = &instance.exit.as_ref()?.log_tail;
    let stored = &stored[stored.len().saturating_sub(limit as usize)..];
    let note = stored.first().map(|_| "temps: the full log is unavailable; these were its last lines");
    let lines = note.into_iter().chain(stored.iter().map(String::as_str)).map(|text| LogLine {
        wall_ms,
        instance: id.to_string(),
        node: state.node_name(instance.node),
        stream: "err".to_owned(),
        text: text.to_owned().into(),
        level: String::new(),
    });
    Some(lines.collect())
}

/// Selects the instances whose logs are returned.
#[derive(Clone, Copy)]
enum InstanceSelector {
    /// Running instances, plus exited ones whose logs may explain a failure.
    Relevant,
    /// The instances that a deployment started, and any instances that replaced them.
    Deployment(DeploymentId),
    Instance(InstanceId),
}

impl InstanceSelector {
    fn from_request(
        state: &ClusterState,
        environment: &Environment,
        request: &LogsRequest,
    ) -> ApiResult<Self> {
        let target = format!("{} ({})", request.project, request.environment);
        if let Some(id) = request.instance.map(InstanceId) {
            let instance = state.instances.get(&id).filter(|i| i.environment == environment.id);
            let instance = instance.ok_or_else(|| {
                Status::not_found(format!("there is no instance {id} of {target}, or its logs have expired"))
            })?;
            if is_node_unavailable(state, instance) {
                let node = state.node_name(instance.node);
                return Err(Status::failed_precondition(format!(
                    "the log of {id} is on node {node}, which is currently unavailable"
                )));
            }
            return Ok(Self::Instance(id));
        }
        let Some(id) = request.deployment.map(DeploymentId) else { return Ok(Self::Relevant) };
        let deployment = state.deployments.get(&id).filter(|d| d.environment == environment.id);
        deployment.ok_or_else(|| {
            Status::not_found(format!("there is no deployment {id} of {target}, or its logs have expired"))
        })?;
        Ok(Self::Deployment(id))
    }
}

fn is_node_unavailable(state: &ClusterState, instance: &Instance) -> bool {
    state.nodes.get(&instance.node).is_none_or(|node| node.status == NodeStatus::Lost)
}

/// Returns the deployment that an instance belongs to. A replacement instance has no recorded deployment. It
/// is attributed to the latest deployment of its release that started before the instance was created.
fn deployment_of(state: &ClusterState, instance: &Instance) -> Option<DeploymentId> {
    instance.deployment.or_else(|| {
        let mut earlier_deployments = state
            .deployments_of(instance.environment)
            .filter(|d| d.to == instance.release && d.started_at.is_some_and(|at| at <= instance.created_at));
        earlier_deployments.next().map(|d| d.id)
    })
}

struct LogQuery {
    environment: EnvironmentId,
    /// The process to read logs from, or empty for all processes.
    process: String,
    selector: InstanceSelector,
    tail: u32,
}

impl LogQuery {
    /// Returns whether the query selects `instance`, which must belong to the environment.
    fn includes(&self, state: &ClusterState, instance: &Instance) -> bool {
        !instance.lost
            && (self.process.is_empty() || instance.process == self.process)
            && match self.selector {
                InstanceSelector::Relevant => true,
                InstanceSelector::Deployment(id) => deployment_of(state, instance) == Some(id),
                InstanceSelector::Instance(id) => instance.id == id,
            }
    }

    fn running_instances<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = &'a Instance> {
        state.instances_in(self.environment).filter(|i| i.occupies_node() && self.includes(state, i))
    }

    /// Returns the selected instances that have exited. The default selection covers instances whose logs may
    /// explain a failure: recently crashed instances and the instances of the newest deployment.
    fn exited_instances<'a>(&'a self, state: &'a ClusterState) -> impl Iterator<Item = &'a Instance> {
        let candidates = || {
            let instances = state.instances.in_group(InstanceGroup::ByEnvironment(self.environment));
            let stopped_instances = instances.filter(|i| !i.occupies_node() && self.includes(state, i));
            stopped_instances.filter(|i| !is_node_unavailable(state, i))
        };
        let newest_deployment = state.deployments_of(self.environment).next().map(|d| d.id);
        let mut crashed_ids: Vec<_> = candidates()
            .filter(|i| i.exit.as_ref().is_some_and(|exit| !exit.requested))
            // The runs of a frequent job would displace the crashes.
            .filter(|i| i.job().is_none() || !self.process.is_empty())
            .map(|i| i.id)
            .collect();
        crashed_ids.sort_unstable_by_key(|id| Reverse(*id));
        crashed_ids.truncate(MAX_CRASHED_INSTANCES);
        candidates().filter(move |i| match self.selector {
            InstanceSelector::Relevant => {
                (newest_deployment.is_some() && i.deployment == newest_deployment)
                    || crashed_ids.contains(&i.id)
            }
            InstanceSelector::Deployment(_) | InstanceSelector::Instance(_) => true,
        })
    }

    /// Returns the running instances whose logs are not being followed yet, grouped by node. Skips pending
    /// instances, which have no log yet.
    fn unfollowed_instances(
        &self,
        state: &ClusterState,
        followed_ids: &BTreeSet<InstanceId>,
    ) -> BTreeMap<NodeId, Vec<InstanceId>> {
        group_by_node(
            self.running_instances(state)
                .filter(|i| i.observed != ObservedState::Pending && !followed_ids.contains(&i.id)),
        )
    }
}

fn group_by_node<'a>(instances: impl Iterator<Item = &'a Instance>) -> BTreeMap<NodeId, Vec<InstanceId>> {
    let mut nodes = BTreeMap::<_, Vec<_>>::new();
    for instance in instances {
        nodes.entry(instance.node).or_default().push(instance.id);
    }
    nodes
}

/// Returns the last `limit` lines of each instance, merged by time.
async fn fetch_merged_logs(
    context: &ApiContext,
    state: &ClusterState,
    nodes: BTreeMap<NodeId, Vec<InstanceId>>,
    limit: u32,
) -> Vec<LogLine> {
    let mut fetches = Vec::new();
    for (node, instances) in nodes {
        // Split the line limit evenly, so that noisy instances do not crowd out quiet ones.
        let lines_per_instance =
            MAX_LINES / u32::try_from(instances.len()).unwrap_or(u32::MAX).clamp(1, MAX_LINES);
        let tail = limit.min(lines_per_instance);
        fetches.push(fetch_from_node(context, state, node, NodeQuery { instances, follow: false, tail }));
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
    query: NodeQuery,
) -> Vec<LogLine> {
    let instances = query.instances.clone();
    let mut lines = Vec::new();
    let fetch = async {
        let mut source = open_logs(context, state, node, query).await.take(MAX_LINES as usize);
        while let Some(line) = source.next().await {
            lines.push(line?);
        }
        Ok::<_, Disconnected>(())
    };
    if !matches!(tokio::time::timeout(FETCH_TIMEOUT, fetch).await, Ok(Ok(()))) {
        let node = state.node_name(node);
        lines.extend(instances.into_iter().map(|id| LogLine {
            wall_ms: temps_ledger::wall_clock(),
            instance: id.to_string(),
            node: node.clone(),
            stream: LogStream::Notice.into(),
            text: format!("temps: cannot read the log: node {node} does not respond").into(),
            level: String::new(),
        }));
    }
    lines
}

struct NodeQuery {
    instances: Vec<InstanceId>,
    follow: bool,
    tail: u32,
}

/// The log stream broke because the node or the connection to it failed.
#[derive(Debug)]
struct Disconnected;

async fn open_logs(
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
        level: String::new(),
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

enum FollowEvent {
    Line(LogLine),
    /// The log stream of these instances broke and can be reopened.
    Retry(Vec<InstanceId>),
}

async fn follow(context: ApiContext, query: LogQuery, tx: mpsc::Sender<ApiResult<LogLine>>) {
    let mut changes = context.ledger.changes();
    let mut sources = SelectAll::<BoxStream<'static, FollowEvent>>::new();
    let mut followed_ids = BTreeSet::new();
    let mut seen_ids = BTreeSet::new();
    let mut tail = query.tail;
    let state = context.ledger.state();
    // A reconnecting client requests a tail of 0 to avoid duplicate lines.
    if tail > 0 {
        for line in
            fetch_merged_logs(&context, &state, group_by_node(query.exited_instances(&state)), tail).await
        {
            if tx.send(Ok(line)).await.is_err() {
                return;
            }
        }
    }
    loop {
        changes.borrow_and_update();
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
            () = tx.closed() => return,
            changed = changes.changed() => if changed.is_err() {
                // The client may have disconnected too, so ignore send errors.
                let _ = tx.send(Err(ledger_status(&LedgerError::ShuttingDown))).await;
                return;
            },
            Some(event) = sources.next() => match event {
                FollowEvent::Line(line) => if tx.send(Ok(line)).await.is_err() {
                    return;
                },
                FollowEvent::Retry(instances) => followed_ids.retain(|i| !instances.contains(i)),
            },
        }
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
                        FollowEvent::Retry(instances)
                    }
                }
            }
        })
        .boxed()
}
