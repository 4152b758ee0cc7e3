//! Streams a deployment's build log from its current or most recent build node.
//!
//! If that node is lost during the build, another node restarts the build. A client that follows the log then
//! receives the new node's log.

use std::time::Duration;

use futures_util::stream::{BoxStream, StreamExt};
use temps_core::model::{
    ClusterState, Deployment, DeploymentId, EventGroup, EventId, EventKind, NodeId, NodeStatus, Phase,
};
use temps_ledger::LedgerError;
use temps_wire::proto::{BuildLinesRequest, BuildLogRequest, InstanceLogLine, LogLine};
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Code, Status};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments;
use crate::refusal::ledger_status;
use crate::result::{ApiResult, ApiStream};

/// Delay before retrying a node that returned no log or whose stream broke.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// Maximum number of attempts to fetch the rest of the log after the build has finished.
const MAX_ATTEMPTS: u32 = 6;
/// How long to wait for a node to start responding.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// Number of lines buffered for a slow client.
const MAX_BUFFERED_LINES: usize = 256;

pub(crate) async fn build_log(
    context: &ApiContext,
    caller: Caller,
    request: BuildLogRequest,
) -> ApiResult<ApiStream<LogLine>> {
    let id = DeploymentId(request.deployment);
    // A deployment that another node just accepted may not have been replicated here yet.
    let mut state = context.ledger.state();
    if !state.deployments.contains_key(&id) {
        state = context.read_fresh().await?;
    }
    let deployment = deployments::find(&state, id)?;
    if request.follow && is_build_pending(&state, deployment) {
        return context.followers.admit(&caller, || {
            let (tx, rx) = mpsc::channel(MAX_BUFFERED_LINES);
            let follower = BuildFollower { context: context.clone(), id, tx, tail: request.tail };
            tokio::spawn(follower.follow());
            context.stream_while_authorized(&caller, ReceiverStream::new(rx).boxed())
        });
    }
    let Some(BuildNode { node, .. }) = current_build_node(&state, deployment) else {
        return Err(Status::not_found(no_build_node_reason(&state, deployment)));
    };
    match open_log(context, &state, id, node, false, request.tail).await {
        Ok(lines) => Ok(tokio_stream::StreamExt::map_while(lines, Result::ok).map(Ok).boxed()),
        Err(error) => {
            Err(Status::not_found(error.message(&state, node, is_build_pending(&state, deployment))))
        }
    }
}

/// The current or most recent build node.
#[derive(Clone, Copy, PartialEq, Eq)]
struct BuildNode {
    node: NodeId,
    /// The event that assigned the build to the node, or `None` if that event has been pruned.
    assigned_by: Option<EventId>,
}

fn current_build_node(state: &ClusterState, deployment: &Deployment) -> Option<BuildNode> {
    let events = state.events.in_group(EventGroup::ByDeployment(deployment.id)).rev();
    let mut assignments = events.filter_map(|event| match &event.kind {
        EventKind::Building { node } => Some((*node, event.id)),
        _ => None,
    });
    match (deployment.builder, assignments.next()) {
        (Some(node), latest_assignment) => Some(BuildNode {
            node,
            assigned_by: latest_assignment.filter(|(assignee, _)| *assignee == node).map(|(_, id)| id),
        }),
        (None, Some((node, id))) => Some(BuildNode { node, assigned_by: Some(id) }),
        (None, None) => None,
    }
}

/// Returns whether the build is queued or running, in which case more log lines may follow.
fn is_build_pending(state: &ClusterState, deployment: &Deployment) -> bool {
    let is_built = state.releases.get(&deployment.to).is_none_or(|release| release.artifact.is_some());
    !is_built && matches!(deployment.phase, Phase::Queued | Phase::Building)
}

/// Explains why the deployment has no build node.
fn no_build_node_reason(state: &ClusterState, deployment: &Deployment) -> String {
    let id = deployment.id;
    if is_build_pending(state, deployment) {
        return format!(
            "the build of deployment {id} has not begun yet; to wait for its output, stream the log (`--follow`)"
        );
    }
    match state.releases.get(&deployment.to).map(|release| (&release.source, &release.artifact)) {
        Some((source, _)) if source.runnable_artifact().is_some() => {
            format!("deployment {id} runs an uploaded bundle; nothing was built")
        }
        Some((_, None)) => format!("deployment {id} ended before its build began"),
        Some((_, Some(_))) => format!("nothing was built for deployment {id}: the image already existed"),
        None => format!("the release of deployment {id} has been pruned, along with its build log"),
    }
}

#[derive(Debug)]
enum OpenError {
    /// The build node was removed from the cluster.
    Removed,
    /// The node responded but has no log for this build.
    NoLog,
    /// The node did not respond. Contains the error message.
    Unreachable(String),
}

impl OpenError {
    fn message(&self, state: &ClusterState, node: NodeId, is_pending: bool) -> String {
        let name = state.node_name(node);
        let is_lost = state.nodes.get(&node).is_some_and(|n| n.status == NodeStatus::Lost);
        match self {
            Self::Removed => {
                format!("the build log was on node {name}, which was removed from the cluster")
            }
            Self::NoLog if is_pending => {
                format!(
                    "the build on {name} has not begun yet; to wait for its output, stream the log (`--follow`)"
                )
            }
            Self::NoLog => format!("build node {name} no longer has the build log"),
            Self::Unreachable(_) if is_lost => {
                format!("node {name} has the build log but is lost; try again once the node is back")
            }
            Self::Unreachable(reason) => {
                format!("node {name} has the build log but is not responding: {reason}; try again later")
            }
        }
    }
}

/// The connection to the node broke before the end of the log.
#[derive(Debug)]
struct Disconnected;

type LineStream = BoxStream<'static, Result<LogLine, Disconnected>>;

async fn open_log(
    context: &ApiContext,
    state: &ClusterState,
    id: DeploymentId,
    node: NodeId,
    follow: bool,
    tail: u32,
) -> Result<LineStream, OpenError> {
    let name = state.node_name(node);
    let to_log_line = move |line: InstanceLogLine| LogLine {
        wall_ms: line.wall_ms,
        instance: String::new(),
        node: name.clone(),
        stream: line.stream,
        text: line.text,
        ..LogLine::default()
    };
    if node == context.ledger.node() {
        let lines = context.build_logs.lines(id, follow, tail).ok_or(OpenError::NoLog)?;
        return Ok(lines.map(move |line| Ok(to_log_line(line))).boxed());
    }
    let address = state.nodes.get(&node).map(|n| n.control_addr.clone()).ok_or(OpenError::Removed)?;
    let request = BuildLinesRequest { deployment: id.0, follow, tail };
    let mut client = context.peers.follow_client(node, &address);
    match tokio::time::timeout(RESPONSE_TIMEOUT, client.build_lines(request)).await {
        Ok(Ok(response)) => {
            let lines = response.into_inner();
            Ok(lines.map(move |line| line.map(&to_log_line).map_err(|_| Disconnected)).boxed())
        }
        Ok(Err(status)) if status.code() == Code::NotFound => Err(OpenError::NoLog),
        Ok(Err(status)) => Err(OpenError::Unreachable(status.message().to_owned())),
        Err(_) => Err(OpenError::Unreachable(format!("no response within {} s", RESPONSE_TIMEOUT.as_secs()))),
    }
}

/// Follows a build's log, switching nodes when the build moves.
struct BuildFollower {
    context: ApiContext,
    id: DeploymentId,
    tx: mpsc::Sender<ApiResult<LogLine>>,
    /// Number of past lines to request. After the first line is forwarded, this becomes 0 (all lines), so
    /// that a reconnect skips no lines.
    tail: u32,
}

/// Tracks how much of one build node's log has been read.
struct LogCursor {
    builder: BuildNode,
    position: LogPosition,
    /// Whether the log was read to its end.
    is_complete: bool,
}

/// Position of the last line forwarded from a node's log. Used to skip duplicates, because each request
/// replays the log from the start.
#[derive(Clone, Copy, Default)]
struct LogPosition {
    /// Timestamp of the newest forwarded line.
    wall_ms: u64,
    /// Number of forwarded lines with that timestamp.
    lines_at_timestamp: usize,
}

impl LogPosition {
    fn advance(&mut self, line: &LogLine) {
        if line.wall_ms == self.wall_ms {
            self.lines_at_timestamp += 1;
        } else if line.wall_ms > self.wall_ms {
            *self = Self { wall_ms: line.wall_ms, lines_at_timestamp: 1 };
        }
    }
}

impl BuildFollower {
    async fn follow(mut self) {
        let tx = self.tx.clone();
        tokio::select! {
            () = tx.closed() => {}
            result = self.follow_build_nodes() => if let Err(status) = result {
                // The client may have disconnected too, so ignore send errors.
                let _ = tx.send(Err(status)).await;
            },
        }
    }

    /// Reads from each build node in turn until the build has finished and its log is complete.
    async fn follow_build_nodes(&mut self) -> ApiResult<()> {
        let mut changes = self.context.ledger.changes();
        let mut cursor: Option<LogCursor> = None;
        let mut attempts = 0;
        loop {
            changes.borrow_and_update();
            let state = self.context.ledger.state();
            let Some(deployment) = state.deployments.get(&self.id) else { return Ok(()) };
            let is_pending = is_build_pending(&state, deployment);
            let latest_build_node = current_build_node(&state, deployment);
            if latest_build_node != cursor.as_ref().map(|cursor| cursor.builder) {
                cursor = latest_build_node.map(|builder| {
                    let same_node_cursor =
                        cursor.take().filter(|previous| previous.builder.node == builder.node);
                    let position = same_node_cursor.map(|previous| previous.position).unwrap_or_default();
                    LogCursor { builder, position, is_complete: false }
                });
                attempts = 0;
            }
            let delay = match &mut cursor {
                Some(active_cursor) if !active_cursor.is_complete => {
                    self.forward_lines(&state, active_cursor).await;
                    if active_cursor.is_complete {
                        continue;
                    }
                    attempts += u32::from(!is_pending);
                    if attempts == MAX_ATTEMPTS {
                        return Err(incomplete_log_error(&state, active_cursor));
                    }
                    RETRY_DELAY
                }
                _ if !is_pending => return Ok(()),
                // There is nothing to do until the cluster state changes.
                _ => Duration::MAX,
            };
            tokio::select! {
                () = tokio::time::sleep(delay) => {}
                changed = changes.changed() => if changed.is_err() {
                    return Err(ledger_status(&LedgerError::ShuttingDown));
                },
            }
        }
    }

    /// Forwards new lines from one build node until the log ends or the build moves to another node.
    async fn forward_lines(&mut self, state: &ClusterState, cursor: &mut LogCursor) {
        let node = cursor.builder.node;
        let Ok(mut lines) = open_log(&self.context, state, self.id, node, true, self.tail).await else {
            return;
        };
        let resume_position = cursor.position;
        let mut lines_at_timestamp = 0;
        let mut changes = self.context.ledger.changes();
        loop {
            let line = tokio::select! {
                line = lines.next() => line,
                changed = changes.changed() => {
                    if changed.is_err() || self.is_superseded(cursor.builder) {
                        return;
                    }
                    continue;
                }
            };
            match line {
                None => {
                    cursor.is_complete = true;
                    return;
                }
                Some(Err(Disconnected)) => return,
                Some(Ok(line)) => {
                    lines_at_timestamp += usize::from(line.wall_ms == resume_position.wall_ms);
                    let is_duplicate = line.wall_ms < resume_position.wall_ms
                        || (line.wall_ms == resume_position.wall_ms
                            && lines_at_timestamp <= resume_position.lines_at_timestamp);
                    if is_duplicate {
                        continue;
                    }
                    cursor.position.advance(&line);
                    self.tail = 0;
                    if self.tx.send(Ok(line)).await.is_err() {
                        return;
                    }
                }
            }
        }
    }

    /// Returns whether the build has been reassigned or the deployment no longer exists.
    fn is_superseded(&self, builder: BuildNode) -> bool {
        let state = self.context.ledger.state();
        state
            .deployments
            .get(&self.id)
            .is_none_or(|d| current_build_node(&state, d).is_some_and(|current| current != builder))
    }
}

fn incomplete_log_error(state: &ClusterState, cursor: &LogCursor) -> Status {
    let name = state.node_name(cursor.builder.node);
    Status::not_found(if cursor.position.lines_at_timestamp == 0 {
        format!("build node {name} returned no build log")
    } else {
        format!("{name} stopped responding; try again later for the rest of the log")
    })
}
