//! Request counts for the last hour, by environment and by receiving node.

use std::collections::BTreeMap;

use temps_core::history::{Point, Resolution, Span};
use temps_core::model::{ClusterState, EnvironmentId, Node, Traffic};
use temps_ledger::wall_clock;
use temps_wire::proto::{
    GetTrafficRequest, GetTrafficResponse, NodeTrafficOfEnvironment, NodeTrafficRequest, NodeTrafficResponse,
    TrafficMinute, TrafficOfEnvironment, TrafficOfNode,
};

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::monitoring::history::{self, NodeResults, await_peer_response};
use crate::result::ApiResult;
use crate::views;

/// Length of the reported time window, including the current minute.
const WINDOW_MINUTES: u64 = 60;

/// The traffic that one node received, by environment.
type NodeTraffic = BTreeMap<EnvironmentId, Vec<Point<Traffic>>>;

pub(crate) async fn get_traffic(
    context: &ApiContext,
    caller: Caller,
    _: GetTrafficRequest,
) -> ApiResult<GetTrafficResponse> {
    let to = (wall_clock() / 60_000 + 1) * 60;
    let from = to - WINDOW_MINUTES * 60;
    let state = context.read_best_effort().await.state;
    let NodeResults { by_node, missing_nodes } =
        history::query_nodes(&state, |node| query_node(context, node, from, to)).await;
    let mut traffic_by_environment = BTreeMap::<EnvironmentId, TrafficByMinute>::new();
    let mut nodes = Vec::new();
    for (node, traffic) in &by_node {
        let mut node_traffic = TrafficByMinute::default();
        for (environment, points) in traffic {
            node_traffic.add(points);
            traffic_by_environment.entry(*environment).or_default().add(points);
        }
        nodes.push(TrafficOfNode {
            node: state.node_name(*node),
            total: Some(history::traffic_view(node_traffic.total())),
            minutes: node_traffic.to_proto(),
        });
    }
    if caller.grant.global_role().is_none() {
        nodes.clear();
    }
    let environments = traffic_by_environment
        .iter()
        .filter_map(|(id, minutes)| environment_traffic(&state, &caller, *id, minutes));
    Ok(GetTrafficResponse {
        from_ms: from * 1_000,
        to_ms: to * 1_000,
        environments: environments.collect(),
        nodes,
        missing: missing_nodes,
    })
}

/// Returns an environment's traffic, or `None` if the caller may not view it.
fn environment_traffic(
    state: &ClusterState,
    caller: &Caller,
    id: EnvironmentId,
    minutes: &TrafficByMinute,
) -> Option<TrafficOfEnvironment> {
    let (project, environment) = views::project_and_environment(state, Some(state.environments.get(&id)?));
    caller.can_view(&project).then(|| TrafficOfEnvironment {
        project,
        environment,
        total: Some(history::traffic_view(minutes.total())),
        minutes: minutes.to_proto(),
    })
}

/// Traffic per minute, keyed by the start of the minute in Unix seconds.
#[derive(Default)]
struct TrafficByMinute(BTreeMap<u64, Traffic>);

impl TrafficByMinute {
    fn add(&mut self, points: &[Point<Traffic>]) {
        for point in points {
            self.0.entry(point.at).or_default().add(point.value);
        }
    }

    fn total(&self) -> Traffic {
        let mut total = Traffic::default();
        self.0.values().for_each(|traffic| total.add(*traffic));
        total
    }

    fn to_proto(&self) -> Vec<TrafficMinute> {
        let to_minute = |(at, t): (&u64, &Traffic)| TrafficMinute {
            at_ms: at * 1_000,
            requests: t.requests,
            failed: t.app_errors.saturating_add(t.failed()),
        };
        self.0.iter().map(to_minute).collect()
    }
}

async fn query_node(
    context: &ApiContext,
    node: &Node,
    from_s: u64,
    to_s: u64,
) -> Result<NodeTraffic, String> {
    if node.id == context.ledger.node() {
        return Ok(context.history.traffic(from_s, to_s).await);
    }
    let mut client = context.peers.bulk_client(node.id, &node.control_addr);
    let response =
        await_peer_response(node, client.node_traffic(NodeTrafficRequest { from_s, to_s })).await?;
    let span = Span { from: from_s, to: to_s, step: Resolution::TenSeconds };
    let decode = |entry: NodeTrafficOfEnvironment| {
        let aligned_points = entry.minutes.into_iter().filter(|p| p.at_s % 60 == 0);
        (EnvironmentId(entry.environment), history::decode_points(aligned_points, span))
    };
    Ok(response.environments.into_iter().map(decode).collect())
}

/// Returns this node's traffic in response to a peer's request.
pub(crate) async fn local_traffic(context: &ApiContext, request: NodeTrafficRequest) -> NodeTrafficResponse {
    let traffic = context.history.traffic(request.from_s, request.to_s).await;
    let encode = |(id, points): (&EnvironmentId, &Vec<Point<Traffic>>)| NodeTrafficOfEnvironment {
        environment: id.0,
        minutes: points.iter().map(history::encode_point).collect(),
    };
    NodeTrafficResponse { environments: traffic.iter().map(encode).collect() }
}
