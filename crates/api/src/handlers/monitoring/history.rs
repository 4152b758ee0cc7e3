//! Metrics history of client traffic and releases, merged from the time series that each node records.
//!
//! Nodes are queried concurrently. A node that does not respond in time is listed as missing, and the
//! response contains the data from the other nodes.

use std::collections::BTreeMap;
use std::time::Duration;

use futures_util::future::join_all;
use temps_core::history::{
    Columns, MergedPoint, NodeSeries, Point, Resolution, Span, counts_by_node, merge_series,
};
use temps_core::model::{
    ClusterState, EnvironmentId, Event, EventGroup, EventKind, EventSubject, Node, NodeId, NodeStatus,
    ReleaseCounts, ReleaseId, Traffic,
};
use temps_core::text;
use temps_ledger::wall_clock;
use temps_wire::proto::{
    GetHistoryRequest, GetHistoryResponse, HistoryInFlight, HistoryMarker, HistoryMissing, HistoryOfNode,
    HistoryPoint, HistoryTraffic, NodeHistoryOfRelease, NodeHistoryPoint, NodeHistoryRequest,
    NodeHistoryResponse,
};
use tonic::{Response, Status};

use super::metrics;
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::projects::environments;
use crate::refusal::truncate_message;
use crate::result::ApiResult;
use crate::{limits, views};

/// How long to wait for a node to return its time series.
const NODE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum number of points per response.
const MAX_POINTS: u64 = 4_000;
/// Default time range, used if the request does not specify one.
const DEFAULT_RANGE_SECS: u64 = 3_600;

pub(crate) async fn get_history(
    context: &ApiContext,
    _: Caller,
    request: GetHistoryRequest,
) -> ApiResult<GetHistoryResponse> {
    limits::check_environment(&request.project, &request.environment)?;
    let now = wall_clock() / 1_000;
    let HistoryQuery { span, step } = parse_query(&request, now)?;
    let state = context.read_best_effort().await.state;
    let environment = environments::find(&state, &request.project, &request.environment)?.id;
    let NodeResults { by_node: series_by_node, missing_nodes } =
        query_nodes(&state, |node| fetch_series(context, node, environment, span)).await;
    let merged_points = merge_series(&series_by_node, step);
    let (mut total, mut releases) = (Traffic::default(), BTreeMap::<ReleaseId, ReleaseCounts>::new());
    for sample in merged_points.values() {
        total.add(sample.traffic);
        sample.releases.iter().for_each(|(id, counts)| releases.entry(*id).or_default().add(counts));
    }
    let mut points: Vec<_> =
        merged_points.iter().map(|(at, sample)| point_view(&state, *at, sample)).collect();
    if request.by_node {
        add_releases(&state, &mut points, counts_by_node(&series_by_node, step));
    }
    Ok(GetHistoryResponse {
        from_ms: span.from.saturating_mul(1_000),
        to_ms: span.to.saturating_mul(1_000),
        step_ms: step.saturating_mul(1_000),
        points,
        total: Some(traffic_view(total)),
        releases: releases.iter().map(|(id, counts)| metrics::release_view(*id, counts)).collect(),
        markers: markers(&state, environment, span),
        missing: missing_nodes,
    })
}

/// A validated history query. `span` selects the time range and the storage resolution to read. `step` is the
/// number of seconds per returned point.
#[derive(Debug, PartialEq, Eq)]
struct HistoryQuery {
    span: Span,
    step: u64,
}

fn parse_query(request: &GetHistoryRequest, now: u64) -> ApiResult<HistoryQuery> {
    let invalid_argument = |message: String| Err(Status::invalid_argument(message));
    let to_secs = request.to_ms.map_or(now, |to_secs| to_secs.div_ceil(1_000));
    let range_secs = if request.since_ms > 0 { request.since_ms.div_ceil(1_000) } else { DEFAULT_RANGE_SECS };
    let from = request.from_ms.map_or(to_secs.saturating_sub(range_secs), |from| from / 1_000);
    if from >= to_secs {
        return invalid_argument("the requested time range ends before it begins".to_owned());
    }
    if !request.step_ms.is_multiple_of(1_000) {
        return invalid_argument(format!(
            "the step must be a whole number of seconds, not {} ms",
            request.step_ms
        ));
    }
    // Clamp the start to the retention period.
    let from = from.max(now.saturating_sub(Resolution::FiveMinutes.retention()));
    let (to, age) = (to_secs.max(from + 1), now.saturating_sub(from));
    let (resolution, step) = match request.step_ms / 1_000 {
        0 => {
            let resolution = Resolution::finest_for(age, 0);
            // Allow one point fewer than the limit, because both ends of the range are rounded outward.
            (resolution, resolution.seconds() * (to - from).div_ceil(resolution.seconds() * (MAX_POINTS - 1)))
        }
        requested_step => {
            let is_suitable =
                |step: &Resolution| step.retention() >= age && requested_step.is_multiple_of(step.seconds());
            let resolution = Resolution::ALL
                .into_iter()
                .rev()
                .find(is_suitable)
                .unwrap_or_else(|| Resolution::finest_for(age, 0));
            (resolution, requested_step.div_ceil(resolution.seconds()).saturating_mul(resolution.seconds()))
        }
    };
    let from = from - from % step;
    let Some(to_secs) = to.checked_next_multiple_of(step) else {
        return invalid_argument("the requested time is out of range".to_owned());
    };
    if (to_secs - from) / step > MAX_POINTS {
        return invalid_argument(format!(
            "a range of {} in steps of {} has {} points, but the limit is {MAX_POINTS}; use a larger step or a shorter range",
            text::duration((to_secs - from).saturating_mul(1_000)),
            text::duration(step.saturating_mul(1_000)),
            (to_secs - from) / step,
        ));
    }
    Ok(HistoryQuery { span: Span { from, to: to_secs, step: resolution }, step })
}

/// The results from the nodes that responded, and the list of nodes that did not.
pub(crate) struct NodeResults<T> {
    pub(crate) by_node: BTreeMap<NodeId, T>,
    pub(crate) missing_nodes: Vec<HistoryMissing>,
}

/// Queries all nodes concurrently.
pub(crate) async fn query_nodes<'a, T, F: Future<Output = Result<T, String>>>(
    state: &'a ClusterState,
    query: impl Fn(&'a Node) -> F,
) -> NodeResults<T> {
    let query = &query;
    let queries = state.nodes.values().map(|node| async move { (node, query(node).await) });
    let mut results = BTreeMap::new();
    let mut missing_nodes = Vec::new();
    for (node, result) in join_all(queries).await {
        match result {
            Ok(value) => drop(results.insert(node.id, value)),
            Err(reason) => missing_nodes.push(HistoryMissing { node: node.name.clone(), why: reason }),
        }
    }
    NodeResults { by_node: results, missing_nodes }
}

/// Awaits a peer's response with a timeout. The error is a user-facing message.
pub(crate) async fn await_peer_response<T>(
    node: &Node,
    request: impl Future<Output = Result<Response<T>, Status>>,
) -> Result<T, String> {
    if node.status == NodeStatus::Lost {
        return Err("the node is lost".to_owned());
    }
    match tokio::time::timeout(NODE_TIMEOUT, request).await {
        Err(_) => Err(format!("no response within {} s", NODE_TIMEOUT.as_secs())),
        Ok(Ok(response)) => Ok(response.into_inner()),
        Ok(Err(status)) => Err(truncate_message(format!("the node is not responding: {}", status.message()))),
    }
}

/// Fetches the time series that one node recorded. The error is a user-facing message.
async fn fetch_series(
    context: &ApiContext,
    node: &Node,
    environment: EnvironmentId,
    span: Span,
) -> Result<NodeSeries, String> {
    if node.id == context.ledger.node() {
        return Ok(context.history.series(environment, span).await);
    }
    let request = NodeHistoryRequest {
        environment: environment.0,
        from_s: span.from,
        to_s: span.to,
        step_s: span.step.seconds(),
    };
    let mut client = context.peers.bulk_client(node.id, &node.control_addr);
    await_peer_response(node, client.node_history(request))
        .await
        .map(|response| decode_series(response, span))
}

/// Returns this node's time series in response to a peer's request.
pub(crate) async fn local_history(
    context: &ApiContext,
    request: NodeHistoryRequest,
) -> ApiResult<NodeHistoryResponse> {
    let NodeHistoryRequest { environment, from_s, to_s, step_s } = request;
    let span = decode_span(from_s, to_s, step_s)?;
    let series = context.history.series(EnvironmentId(environment), span).await;
    Ok(NodeHistoryResponse {
        traffic: series.traffic.iter().map(encode_point).collect(),
        in_flight: encode_releases(&series.in_flight, |_| true),
        // Omit points at which the release received no requests.
        releases: encode_releases(&series.releases, |counts| *counts != ReleaseCounts::default()),
    })
}

/// Encodes the wanted points of each release that has some.
fn encode_releases<T: Columns>(
    releases: &BTreeMap<ReleaseId, Vec<Point<T>>>,
    is_wanted: fn(&T) -> bool,
) -> Vec<NodeHistoryOfRelease> {
    let encoded = releases.iter().map(|(id, points)| NodeHistoryOfRelease {
        release: id.0,
        points: points.iter().filter(|point| is_wanted(&point.value)).map(encode_point).collect(),
    });
    encoded.filter(|series| !series.points.is_empty()).collect()
}

/// Returns the span that another node has asked for, in seconds.
pub(crate) fn decode_span(from: u64, to: u64, step: u64) -> ApiResult<Span> {
    let unknown = || Status::invalid_argument(format!("no history is stored at a resolution of {step} s"));
    Ok(Span { from, to, step: Resolution::from_seconds(step).ok_or_else(unknown)? })
}

pub(crate) fn encode_point<T: Columns>(point: &Point<T>) -> NodeHistoryPoint {
    NodeHistoryPoint { at_s: point.at, seconds: point.seconds, counted: point.value.to_columns() }
}

/// Decodes a peer's points, dropping any outside the span.
pub(crate) fn decode_points<T: Columns>(
    encoded: impl IntoIterator<Item = NodeHistoryPoint>,
    Span { from, to, .. }: Span,
) -> Vec<Point<T>> {
    let points_in_span = encoded.into_iter().filter(|point| (from..to).contains(&point.at_s));
    let decode = |NodeHistoryPoint { at_s, seconds, counted }| Point {
        at: at_s,
        seconds,
        value: T::from_columns(&counted),
    };
    points_in_span.map(decode).collect()
}

fn decode_series(response: NodeHistoryResponse, span: Span) -> NodeSeries {
    fn decode_releases<T: Columns>(
        encoded: Vec<NodeHistoryOfRelease>,
        span: Span,
    ) -> BTreeMap<ReleaseId, Vec<Point<T>>> {
        encoded
            .into_iter()
            .map(|series| (ReleaseId(series.release), decode_points(series.points, span)))
            .collect()
    }
    NodeSeries {
        traffic: decode_points(response.traffic, span),
        releases: decode_releases(response.releases, span),
        in_flight: decode_releases(response.in_flight, span),
    }
}

fn point_view(state: &ClusterState, at: u64, sample: &MergedPoint) -> HistoryPoint {
    let node_view = |(node, counts): (&NodeId, &Traffic)| HistoryOfNode {
        node: state.node_name(*node),
        traffic: Some(traffic_view(*counts)),
        releases: Vec::new(),
    };
    let in_flight_view =
        |(release, peak): (&ReleaseId, &u64)| HistoryInFlight { release: release.0, most: *peak };
    HistoryPoint {
        at_ms: at.saturating_mul(1_000),
        seconds: sample.seconds,
        traffic: (!sample.nodes.is_empty()).then(|| traffic_view(sample.traffic)),
        nodes: sample.nodes.iter().map(node_view).collect(),
        releases: sample.releases.iter().map(|(id, counts)| metrics::release_view(*id, counts)).collect(),
        in_flight: sample.in_flight.iter().map(in_flight_view).collect(),
    }
}

/// Adds per-node release metrics to each point.
fn add_releases(
    state: &ClusterState,
    points: &mut [HistoryPoint],
    release_counts: BTreeMap<(u64, NodeId), BTreeMap<ReleaseId, ReleaseCounts>>,
) {
    for ((at, node), counts) in release_counts {
        let at_ms = at.saturating_mul(1_000);
        let Ok(point_index) = points.binary_search_by_key(&at_ms, |point| point.at_ms) else { continue };
        let (nodes, name) = (&mut points[point_index].nodes, state.node_name(node));
        let node_index = nodes.iter().position(|entry| entry.node == name).unwrap_or_else(|| {
            nodes.push(HistoryOfNode { node: name, ..HistoryOfNode::default() });
            nodes.len() - 1
        });
        nodes[node_index].releases =
            counts.iter().map(|(id, counts)| metrics::release_view(*id, counts)).collect();
    }
}

pub(crate) fn traffic_view(t: Traffic) -> HistoryTraffic {
    HistoryTraffic {
        requests: t.requests,
        app_errors: t.app_errors,
        refused: t.refused,
        reset: t.reset,
        cut: t.cut,
        shed: t.shed,
        unanswered: t.unanswered,
        overloaded: t.overloaded,
        platform_caused: t.platform_failures(),
    }
}

/// Returns chart markers for deployment events that may explain changes in the environment's metrics.
fn markers(state: &ClusterState, environment: EnvironmentId, span: Span) -> Vec<HistoryMarker> {
    let mut last_marked_deployment = None;
    let mut needs_marker = |event: &&Event| match &event.kind {
        // Mark only the first instance that is added to routing, because the new release starts receiving
        // requests at that moment.
        EventKind::Admitted { .. } => {
            last_marked_deployment.replace(event.deployment) != Some(event.deployment)
        }
        kind => kind.properties().subject == EventSubject::Rollout,
    };
    let is_in_span = |event: &&Event| (span.from..span.to).contains(&(event.wall_time / 1_000));
    let deployments: Vec<_> = state.deployments_of(environment).map(|d| d.id).collect();
    let events =
        deployments.into_iter().rev().flat_map(|id| state.events.in_group(EventGroup::ByDeployment(id)));
    let to_marker = |event: &Event| {
        let view = views::event_to_proto(state, event);
        HistoryMarker {
            at_ms: event.wall_time,
            deployment: event.deployment.map(|id| id.0).unwrap_or_default(),
            kind: view.kind,
            text: view.text,
        }
    };
    let mut markers: Vec<_> =
        events.filter(|event| needs_marker(event)).filter(is_in_span).map(to_marker).collect();
    // Sort by time, because events may come from different leaders whose clocks differ.
    markers.sort_by_key(|marker| marker.at_ms);
    markers
}

#[cfg(test)]
mod tests {
    use temps_core::history::{Resolution, Span};
    use temps_wire::proto::GetHistoryRequest;

    use super::{HistoryQuery, parse_query};

    const NOW: u64 = 1_700_000_000;

    fn query(since: u64, step: u64) -> Result<HistoryQuery, String> {
        let (since_ms, step_ms) = (since * 1_000, step * 1_000);
        let request = GetHistoryRequest { since_ms, step_ms, ..GetHistoryRequest::default() };
        parse_query(&request, NOW).map_err(|status| status.message().to_owned())
    }

    #[test]
    fn picks_finest_retained_resolution_within_point_limit() {
        let day_secs = 86_400;
        for (since, requested_step, resolution, step) in [
            (0, 0, Resolution::Second, 1),
            (3_600, 0, Resolution::Second, 1),
            (7_200, 0, Resolution::Second, 2),
            (7_300, 0, Resolution::TenSeconds, 10),
            (day_secs, 0, Resolution::TenSeconds, 30),
            (30 * day_secs, 0, Resolution::FiveMinutes, 900),
            (3_600, 10, Resolution::TenSeconds, 10),
            (3_600, 60, Resolution::TenSeconds, 60),
            (3_600, 7, Resolution::Second, 7),
            (7_300, 7, Resolution::TenSeconds, 10),
            (day_secs, 60, Resolution::TenSeconds, 60),
            (2 * day_secs, 60, Resolution::FiveMinutes, 300),
            (2 * day_secs, 3_600, Resolution::FiveMinutes, 3_600),
        ] {
            let parsed_query = query(since, requested_step).unwrap();
            assert_eq!(
                (parsed_query.span.step, parsed_query.step),
                (resolution, step),
                "{since} s in steps of {requested_step} s"
            );
            let Span { from, to, .. } = parsed_query.span;
            assert!(from.is_multiple_of(step) && to.is_multiple_of(step) && to >= NOW && to < NOW + step);
            assert!(from <= NOW - if since == 0 { 3_600 } else { since }, "{since}: {from}");
            assert!((to - from) / step <= 4_000);
        }
    }

    #[test]
    fn rejects_invalid_queries_with_reason() {
        assert_eq!(
            query(86_400, 10).unwrap_err(),
            "a range of 24h in steps of 10s has 8640 points, but the limit is 4000; use a larger step or a shorter range"
        );
        let empty_range_request =
            GetHistoryRequest { from_ms: Some(2_000), to_ms: Some(2_000), ..Default::default() };
        assert!(
            parse_query(&empty_range_request, NOW).unwrap_err().message().contains("ends before it begins")
        );
        let subsecond_request = GetHistoryRequest { step_ms: 500, ..Default::default() };
        assert!(
            parse_query(&subsecond_request, NOW).unwrap_err().message().contains("whole number of seconds")
        );
        for (from_ms, to_ms, step_ms) in [
            (None, Some(u64::MAX), 0),
            (Some(0), Some(u64::MAX), u64::MAX / 1_000 * 1_000),
            (Some(u64::MAX - 1), Some(u64::MAX), 1_000),
            (Some(0), Some(1), 0),
        ] {
            // Only checks that extreme values do not panic.
            let extreme_request = GetHistoryRequest { from_ms, to_ms, step_ms, ..Default::default() };
            let _ = parse_query(&extreme_request, NOW);
        }
    }
}
