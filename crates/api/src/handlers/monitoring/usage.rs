//! Resource usage of instances and nodes over time, merged from each node's local history.

use std::collections::BTreeMap;

use temps_core::history::{Point, Resolution, Span, Usage};
use temps_core::model::{ClusterState, EnvironmentId, InstanceId, Node, NodeId};
use temps_ledger::wall_clock;
use temps_wire::proto::{
    GetNodeUsageRequest, GetUsageRequest, NodeUsageOfInstance, NodeUsageRequest, NodeUsageResponse,
    UsageHistory, UsageOf, UsagePoint,
};

use super::history::{self, NodeResults, await_peer_response};
use crate::auth::caller::Caller;
use crate::backends::UsageByInstance;
use crate::context::ApiContext;
use crate::handlers::projects::environments;
use crate::limits;
use crate::result::ApiResult;

/// Approximate number of points returned by default.
const DEFAULT_POINTS: u64 = 120;
const MAX_POINTS: u64 = 4_000;
/// Time range returned by default.
const DEFAULT_RANGE_SECS: u64 = 3_600;
/// Pseudo-environment under which the usage of the whole machine is recorded.
const MACHINE_ENVIRONMENT: EnvironmentId = EnvironmentId(0);

pub(crate) async fn get_usage(
    context: &ApiContext,
    _: Caller,
    request: GetUsageRequest,
) -> ApiResult<UsageHistory> {
    limits::check_environment(&request.project, &request.environment)?;
    let state = context.read_best_effort().await.state;
    let environment = environments::find(&state, &request.project, &request.environment)?.id;
    let span = resolve_span(request.since_ms, request.step_ms, wall_clock() / 1_000);
    Ok(collect_usage(context, &state, environment, span).await)
}

pub(crate) async fn get_node_usage(
    context: &ApiContext,
    _: Caller,
    request: GetNodeUsageRequest,
) -> ApiResult<UsageHistory> {
    let state = context.read_best_effort().await.state;
    let span = resolve_span(request.since_ms, request.step_ms, wall_clock() / 1_000);
    Ok(collect_usage(context, &state, MACHINE_ENVIRONMENT, span).await)
}

/// Returns the time span to read, including its storage resolution, and the number of seconds per returned
/// point.
fn resolve_span(since_ms: u64, step_ms: u64, now: u64) -> (Span, u64) {
    let range_secs = if since_ms > 0 { since_ms.div_ceil(1_000) } else { DEFAULT_RANGE_SECS };
    let range_secs = range_secs.clamp(1, Resolution::FiveMinutes.retention());
    let resolution = Resolution::finest_for(range_secs, Resolution::TenSeconds.seconds());
    let requested_step = if step_ms > 0 { step_ms.div_ceil(1_000) } else { range_secs / DEFAULT_POINTS };
    let step = requested_step.clamp(range_secs.div_ceil(MAX_POINTS), range_secs.max(resolution.seconds()));
    let step = step.max(1).next_multiple_of(resolution.seconds());
    let from = now.saturating_sub(range_secs);
    (Span { from: from - from % step, to: now + 1, step: resolution }, step)
}

async fn collect_usage(
    context: &ApiContext,
    state: &ClusterState,
    environment: EnvironmentId,
    (span, step): (Span, u64),
) -> UsageHistory {
    let NodeResults { by_node, missing_nodes } =
        history::query_nodes(state, |node| query_node(context, node, environment, span)).await;
    let node_series = |(node, usage): (&NodeId, &UsageByInstance)| {
        let to_proto = |(id, points): (&InstanceId, &Vec<Point<Usage>>)| {
            let instance = state.instances.get(id);
            UsageOf {
                node: state.node_name(*node),
                instance: if id.0 == 0 { String::new() } else { id.to_string() },
                process: instance.map(|i| i.process.clone()).unwrap_or_default(),
                release: instance.map(|i| i.release.0),
                points: aggregate(points, step),
            }
        };
        usage.iter().map(to_proto).collect::<Vec<_>>()
    };
    UsageHistory {
        from_ms: span.from * 1_000,
        to_ms: span.to * 1_000,
        step_ms: step * 1_000,
        used: by_node.iter().flat_map(node_series).filter(|series| !series.points.is_empty()).collect(),
        missing: missing_nodes,
    }
}

/// Aggregates points into buckets of `step` seconds, averaging the rates and keeping the peak memory.
fn aggregate(points: &[Point<Usage>], step: u64) -> Vec<UsagePoint> {
    let mut buckets = BTreeMap::<u64, (u64, Usage)>::new();
    for point in points {
        let (seconds, usage) = buckets.entry(point.at - point.at % step).or_default();
        *seconds += point.seconds;
        let memory_kib = usage.memory_kib.max(point.value.memory_kib);
        usage.add(point.value);
        usage.memory_kib = memory_kib;
    }
    let to_point = |(at, (seconds, usage)): (&u64, &(u64, Usage))| {
        let bytes_per_second = |kib: u64| kib.saturating_mul(1_024) / (*seconds).max(1);
        UsagePoint {
            at_ms: at * 1_000,
            processor: usage.cpu_ms / (*seconds).max(1),
            memory: usage.memory_kib.saturating_mul(1_024),
            disk_read: bytes_per_second(usage.read_kib),
            disk_written: bytes_per_second(usage.written_kib),
            received: bytes_per_second(usage.received_kib),
            sent: bytes_per_second(usage.sent_kib),
        }
    };
    buckets.iter().map(to_point).collect()
}

async fn query_node(
    context: &ApiContext,
    node: &Node,
    environment: EnvironmentId,
    span: Span,
) -> Result<UsageByInstance, String> {
    if node.id == context.ledger.node() {
        return Ok(context.history.usage(environment, span).await);
    }
    let request = NodeUsageRequest {
        environment: environment.0,
        from_s: span.from,
        to_s: span.to,
        step_s: span.step.seconds(),
        with_volumes: false,
    };
    let mut client = context.peers.bulk_client(node.id, &node.control_addr);
    let response = await_peer_response(node, client.node_usage(request)).await?;
    let decode_series = |series: NodeUsageOfInstance| {
        (InstanceId(series.instance), history::decode_points(series.points, span))
    };
    Ok(response.instances.into_iter().map(decode_series).collect())
}

/// Returns this node's recorded usage in response to a peer's request.
pub(crate) async fn local_usage(
    context: &ApiContext,
    request: NodeUsageRequest,
) -> ApiResult<NodeUsageResponse> {
    let NodeUsageRequest { environment, from_s, to_s, step_s, with_volumes } = request;
    let span = history::decode_span(from_s, to_s, step_s)?;
    let usage = context.history.usage(EnvironmentId(environment), span).await;
    let encode = |(instance, points): (&InstanceId, &Vec<Point<Usage>>)| NodeUsageOfInstance {
        instance: instance.0,
        points: points.iter().map(history::encode_point).collect(),
    };
    let volumes = if with_volumes { context.volumes.list(EnvironmentId(environment)).await } else { None };
    Ok(NodeUsageResponse {
        instances: usage.iter().map(encode).collect(),
        volumes_listed: volumes.is_some(),
        volumes: volumes.unwrap_or_default(),
    })
}

#[cfg(test)]
mod tests {
    use temps_core::history::{Point, Resolution, Usage};

    use super::{aggregate, resolve_span};

    #[test]
    fn aggregates_rates_and_peak_memory() {
        let point = |at, cpu_ms, memory_kib| Point {
            at,
            seconds: 10,
            value: Usage { cpu_ms, memory_kib, sent_kib: 10, ..Usage::default() },
        };
        let points = aggregate(&[point(60, 5_000, 30), point(70, 15_000, 20), point(90, 0, 1)], 30);
        let rows: Vec<_> = points.iter().map(|p| (p.at_ms, p.processor, p.memory, p.sent)).collect();
        assert_eq!(rows, [(60_000, 1_000, 30_720, 1_024), (90_000, 0, 1_024, 1_024)]);
    }

    #[test]
    fn step_is_multiple_of_stored_resolution() {
        let resolve = |since, step| {
            let (span, step) = resolve_span(since * 1_000, step * 1_000, 1_000_000);
            assert!(
                span.from.is_multiple_of(step) && (span.to - span.from) / step <= 4_001,
                "{since} {step}"
            );
            (span.step, step)
        };
        assert_eq!(resolve(0, 0), (Resolution::TenSeconds, 30));
        assert_eq!(resolve(60, 1), (Resolution::TenSeconds, 10));
        assert_eq!(resolve(86_400, 0), (Resolution::TenSeconds, 720));
        assert_eq!(resolve(86_400 * 30, 0), (Resolution::FiveMinutes, 21_600));
        assert_eq!(resolve(86_400 * 30, 1), (Resolution::FiveMinutes, 900));
        for extreme_value in [u64::MAX / 1_000, 1] {
            resolve(extreme_value, extreme_value);
        }
    }
}
