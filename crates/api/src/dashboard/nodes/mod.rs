//! The pages of the cluster's machines: the list, each node, the public addresses and the checks.

mod actions;
mod addresses;

use std::collections::BTreeMap;

use askama::Template;
use axum::Router;
use axum::extract::Path;
use temps_core::model::NodeId;
use temps_core::routing::acknowledged::lagging_nodes;
use temps_ledger::wall_clock;
use temps_wire::proto::{
    DiagnoseRequest, Diagnosis, GetNodeRequest, GetNodeUsageRequest, GetTrafficRequest, GetTrafficResponse,
    Instance, ListNodesRequest, Node, NodeDetail, StatusRequest, UsageHistory, UsageOf,
};
use temps_wire::states::{NodeState, Severity};
use temps_wire::wording::machine;
use tonic::Status;

use super::canvas::{self, Canvas};
use super::format::StatusLabel;
use super::forms::FormRoutes;
use super::layout::Layout;
use super::plot::Span;
use super::session::Session;
use super::sparkline::Sparkline;
use super::{PageResult, format, render, usage_lanes};
use crate::context::ApiContext;
use crate::operations::Operations;
use actions::{CordonNode, CreateJoinToken, DrainNode, RebootNode, Removal, RemoveNode, UncordonNode};
pub(super) use addresses::addresses_page;

const NODES_PATH: &str = "/nodes";
const NO_QUORUM_ADVICE: &str = "It cannot reach a majority of the nodes, so it shows only what it last knew of them. \
                                Bring the others back online.";
/// Time range of a node's usage charts, in milliseconds.
const CHART_RANGE_MS: u64 = 3_600_000;

pub(super) fn actions() -> Router<ApiContext> {
    Router::new()
        .form::<CreateJoinToken>()
        .form::<CordonNode>()
        .form::<UncordonNode>()
        .form::<DrainNode>()
        .form::<RebootNode>()
        .form::<RemoveNode>()
        .form::<addresses::AddAddress>()
        .form::<addresses::RemoveAddress>()
}

#[derive(Template)]
#[template(path = "nodes.html")]
struct NodesPage {
    layout: Layout,
    heading: String,
    subheading: String,
    nodes: Vec<NodeRow>,
}

/// A node in the list, with its workloads and traffic.
struct NodeRow {
    node: Node,
    status: StatusLabel,
    /// Whether a deployment or certificate order is waiting for the node's edge to apply new routes.
    has_stale_routes: bool,
    sparkline: Option<Sparkline>,
    /// Current CPU and memory usage.
    load: Option<String>,
    /// Instance count per project and environment.
    instance_counts: BTreeMap<(String, String), usize>,
}

impl NodeRow {
    fn facts(&self) -> Vec<(&'static str, String)> {
        let is_shown = |name: &&str| !matches!(*name, "Number" | "Status" | "Role" | "Instances" | "Problem");
        let load = self.load.iter().map(|load| ("Load", load.clone()));
        load.chain(machine::facts(&self.node).into_iter().filter(|(name, _)| is_shown(name))).collect()
    }
}

#[derive(Template)]
#[template(path = "node.html")]
struct NodePage {
    layout: Layout,
    node: Node,
    status: StatusLabel,
    detail: NodeDetail,
    /// Resource usage over the last hour.
    canvas: Canvas,
    instances: Vec<Instance>,
    /// Set only for admins, and only if the node is drained or lost.
    removal: Option<Removal>,
}

impl NodePage {
    fn facts(&self) -> impl Iterator<Item = (&'static str, String)> {
        let is_known = |name: &str| self.layout.has_quorum || !matches!(name, "Status" | "Role");
        machine::facts(&self.node).into_iter().filter(move |(name, _)| is_known(name))
    }
}

#[derive(Template)]
#[template(path = "doctor.html")]
struct DoctorPage {
    layout: Layout,
    findings: Vec<Diagnosis>,
}

pub(super) async fn list_page(session: Session) -> PageResult {
    let nodes = session.call(Operations::list_nodes, ListNodesRequest {}).await?.nodes;
    let layout = Layout::new(&session, NODES_PATH).await;
    let mut environments = Vec::new();
    let mut traffic = GetTrafficResponse::default();
    let mut usage = UsageHistory::default();
    if layout.has_global_role() {
        environments = session.call(Operations::status, StatusRequest::default()).await?.environments;
        traffic = session.call(Operations::get_traffic, GetTrafficRequest {}).await?;
        usage = session.call(Operations::get_node_usage, GetNodeUsageRequest::default()).await?;
    }
    let lagging_node_ids = lagging_nodes(&session.context.ledger.state());
    let to_row = |node: Node| {
        let node_traffic = traffic.nodes.iter().find(|series| series.node == node.name);
        let mut instance_counts = BTreeMap::<_, usize>::new();
        for i in environments.iter().flat_map(|e| &e.instances).filter(|i| i.node == node.name) {
            *instance_counts.entry((i.project.clone(), i.environment.clone())).or_default() += 1;
        }
        NodeRow {
            status: status_label(&session, &layout, &node),
            has_stale_routes: layout.has_global_role() && lagging_node_ids.contains(&NodeId(node.id)),
            sparkline: node_traffic
                .map(|series| Sparkline::new(&series.minutes, traffic.from_ms, traffic.to_ms, wall_clock())),
            instance_counts,
            load: usage_lanes::current_usage(&usage, |series| series.node == node.name),
            node,
        }
    };
    let (heading, subheading) = match layout.has_quorum {
        true => headline(&nodes),
        false => ("This node has no quorum".to_owned(), NO_QUORUM_ADVICE.to_owned()),
    };
    let nodes = nodes.into_iter().map(to_row).collect();
    render(&NodesPage { layout, heading, subheading, nodes })
}

/// Returns a node's status. Without a quorum, nobody records that a node is lost, so the stored status is not
/// shown.
fn status_label(session: &Session, layout: &Layout, node: &Node) -> StatusLabel {
    if !layout.has_quorum {
        return match NodeId(node.id) == session.context.ledger.node() {
            true => StatusLabel::new("warn", "bad", "this node, no quorum"),
            false => StatusLabel::new("none", "", "unknown"),
        };
    }
    let role = if node.leader { ", leader" } else { "" };
    StatusLabel::new(format::node_icon(node), format::node_tone(node), machine::status(node) + role)
}

/// Returns the page's heading and subheading. The heading says whether all nodes are up, and the subheading
/// describes fault tolerance.
fn headline(nodes: &[Node]) -> (String, String) {
    let lost_nodes: Vec<_> =
        nodes.iter().filter(|n| n.status() == Some(NodeState::Lost)).map(|n| n.name.as_str()).collect();
    let (total, up_count) = (nodes.len(), nodes.len() - lost_nodes.len());
    let heading = match (&lost_nodes[..], total) {
        ([], 1) => "The node is up".to_owned(),
        ([], total) => format!("All {total} nodes are up"),
        ([name], _) => format!("{name} is lost"),
        (lost_nodes, _) => format!("{} of {total} nodes are lost", lost_nodes.len()),
    };
    // Changes require a majority of the nodes.
    let tolerated_failures = up_count.saturating_sub(total / 2 + 1);
    let subheading = match (total, tolerated_failures) {
        (1, _) => "Applications stop if this node fails: add two more nodes.",
        (2, _) => "The cluster loses its quorum if either node fails: add a third node.",
        (_, 0) => "The cluster loses its quorum if one more node fails.",
        (_, 1) => "The cluster tolerates the failure of any one node.",
        (_, _) => "The cluster tolerates the failure of any two nodes.",
    };
    (heading, subheading.to_owned())
}

pub(super) async fn detail_page(Path(node): Path<u64>, session: Session) -> PageResult {
    let detail = session.call(Operations::get_node, GetNodeRequest { node }).await?;
    let node = detail.node.clone().ok_or_else(|| Status::internal("the response contains no node"))?;
    let status = session.call(Operations::status, StatusRequest::default()).await?;
    let all_instances = status.environments.into_iter().flat_map(|e| e.instances);
    let instances = all_instances.filter(|i| i.node == node.name).collect();
    let usage = session.call(Operations::get_node_usage, GetNodeUsageRequest::default()).await?;
    let now = wall_clock();
    let axis = canvas::TimeAxis {
        span: Span { from: now.saturating_sub(CHART_RANGE_MS), to: now, now },
        markers: Vec::new(),
    };
    let is_own = |series: &UsageOf| series.node == node.name;
    let mut canvas = Canvas { lanes: usage_lanes::lanes(&axis, &usage, is_own), ..Canvas::default() };
    if !canvas.lanes.is_empty() {
        canvas.tables.extend(usage_lanes::table(&usage, is_own, |at| format::ago(at, now)));
        canvas.lanes.push(axis.tick_label_lane(format::relative_time_ticks(CHART_RANGE_MS, now)));
    }
    let layout = Layout::new(&session, NODES_PATH).await;
    let is_removable = node.drained || node.status() == Some(NodeState::Lost);
    let removal = (layout.is_admin() && is_removable).then(|| Removal::of(&session, node.id));
    let status = status_label(&session, &layout, &node);
    render(&NodePage { layout, node, status, detail, canvas, instances, removal })
}

pub(super) async fn doctor_page(session: Session) -> PageResult {
    let findings = session.call(Operations::diagnose, DiagnoseRequest {}).await?.findings;
    render(&DoctorPage { layout: Layout::new(&session, NODES_PATH).await, findings })
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::Node;

    use super::headline;

    #[test]
    fn headline_reports_fault_tolerance() {
        let summarize = |up_count: usize, lost_count: usize| {
            let node =
                |status: &str| Node { name: "n9".to_owned(), status: status.to_owned(), ..Node::default() };
            let nodes = [vec![node("up"); up_count], vec![node("lost"); lost_count]].concat();
            let (heading, subheading) = headline(&nodes);
            format!("{heading}: {subheading}")
        };
        assert_eq!(summarize(3, 0), "All 3 nodes are up: The cluster tolerates the failure of any one node.");
        assert_eq!(summarize(2, 1), "n9 is lost: The cluster loses its quorum if one more node fails.");
        assert_eq!(
            summarize(5, 0),
            "All 5 nodes are up: The cluster tolerates the failure of any two nodes."
        );
        assert_eq!(
            summarize(3, 2),
            "2 of 5 nodes are lost: The cluster loses its quorum if one more node fails."
        );
        assert!(summarize(1, 0).starts_with("The node is up: Applications stop"));
    }
}
