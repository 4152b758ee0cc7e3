//! The node list and the node detail page, with their form handlers.

use std::collections::BTreeMap;

use askama::Template;
use axum::extract::{Path, State};
use axum::response::{IntoResponse, Redirect};
use temps_core::model::NodeId;
use temps_core::nodes::removal;
use temps_core::routing::acknowledged::lagging_nodes;
use temps_core::text::parse::duration;
use temps_ledger::wall_clock;
use temps_wire::proto::{
    CordonNodeRequest, CreateJoinTokenRequest, DrainNodeRequest, GetNodeRequest, GetNodeUsageRequest,
    GetTrafficRequest, GetTrafficResponse, Instance, ListNodesRequest, Node, NodeDetail, RebootNodeRequest,
    RemoveNodeRequest, StatusRequest, UncordonNodeRequest, UsageHistory,
};
use temps_wire::states::NodeState;
use temps_wire::wording::machine;
use tonic::Status;

use super::canvas::{self, Canvas};
use super::error_page::PageError;
use super::form::FormFields;
use super::layout::Layout;
use super::lists::SecretPage;
use super::plot::Span;
use super::session::{PostedForm, Session};
use super::sparkline::Sparkline;
use super::{PageResult, format, render, usage_lanes};
use crate::context::ApiContext;
use crate::operations::Operations;
use crate::refusal::rejection_status;

/// Time range of a node's usage charts, in milliseconds.
const CHART_RANGE_MS: u64 = 3_600_000;
const DEFAULT_JOIN_TTL: &str = "1h";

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
        let is_shown = |name: &&str| !matches!(*name, "Number" | "Status" | "Instances" | "Problem");
        let load = self.load.iter().map(|load| ("Load", load.clone()));
        load.chain(machine::facts(&self.node).into_iter().filter(|(name, _)| is_shown(name))).collect()
    }
}

#[derive(Template)]
#[template(path = "node.html")]
struct NodePage {
    layout: Layout,
    node: Node,
    detail: NodeDetail,
    /// Resource usage over the last hour.
    canvas: Canvas,
    instances: Vec<Instance>,
    /// The consequences of removing the node. Set only for admins, and only if the node is drained or lost.
    removal: Option<RemovalDialog>,
}

impl NodePage {}

/// The consequences of removing a node.
struct RemovalDialog {
    prompt: String,
    /// The reason why removal without force is refused, or empty if it is allowed.
    refusal: String,
    /// Whether the removal can be forced. A forced removal loses data.
    can_force: bool,
}

impl RemovalDialog {
    async fn for_node(context: &ApiContext, node: &Node) -> Self {
        let state = context.read_best_effort().await.state;
        let id = NodeId(node.id);
        let refusal = removal::check(&state, id, false).err();
        Self {
            prompt: machine::removal_prompt(node),
            can_force: refusal.is_some() && removal::check(&state, id, true).is_ok(),
            refusal: refusal
                .map(|refusal| rejection_status(&refusal).message().to_owned())
                .unwrap_or_default(),
        }
    }
}

pub(super) async fn list_page(session: Session) -> PageResult {
    let (context, caller) = (&session.context, || session.caller.clone());
    let nodes = Operations::list_nodes(context, caller(), ListNodesRequest {}).await?.nodes;
    let layout = Layout::new(&session, "/nodes").await;
    let mut environments = Vec::new();
    let mut traffic = GetTrafficResponse::default();
    if layout.has_global_role() {
        environments = Operations::status(context, caller(), StatusRequest::default()).await?.environments;
        traffic = Operations::get_traffic(context, caller(), GetTrafficRequest {}).await?;
    }
    let mut usage = UsageHistory::default();
    if layout.has_global_role() {
        usage = Operations::get_node_usage(context, caller(), GetNodeUsageRequest::default()).await?;
    }
    let lagging_node_ids = lagging_nodes(&context.ledger.state());
    let to_row = |node: Node| {
        let node_traffic = traffic.nodes.iter().find(|series| series.node == node.name);
        let mut instance_counts = BTreeMap::<_, usize>::new();
        for i in environments.iter().flat_map(|e| &e.instances).filter(|i| i.node == node.name) {
            *instance_counts.entry((i.project.clone(), i.environment.clone())).or_default() += 1;
        }
        NodeRow {
            has_stale_routes: layout.has_global_role() && lagging_node_ids.contains(&NodeId(node.id)),
            sparkline: node_traffic
                .map(|series| Sparkline::new(&series.minutes, traffic.from_ms, traffic.to_ms, wall_clock())),
            instance_counts,
            load: usage_lanes::current_usage(&usage, |series| series.node == node.name),
            node,
        }
    };
    let (heading, subheading) = headline(&nodes);
    let nodes = nodes.into_iter().map(to_row).collect();
    render(&NodesPage { layout, heading, subheading, nodes })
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
    let context = &session.context;
    let caller = || session.caller.clone();
    let detail = Operations::get_node(context, caller(), GetNodeRequest { node }).await?;
    let node = detail.node.clone().ok_or_else(|| Status::internal("the response contains no node"))?;
    let status = Operations::status(context, caller(), StatusRequest::default()).await?;
    let all_instances = status.environments.into_iter().flat_map(|e| e.instances);
    let instances = all_instances.filter(|i| i.node == node.name).collect();
    let request = GetNodeUsageRequest::default();
    let usage = Operations::get_node_usage(context, caller(), request).await?;
    let now = wall_clock();
    let axis = canvas::TimeAxis {
        span: Span { from: now.saturating_sub(CHART_RANGE_MS), to: now, now },
        markers: Vec::new(),
    };
    let mut canvas = Canvas {
        lanes: usage_lanes::lanes(&axis, &usage, |series| series.node == node.name),
        ..Canvas::default()
    };
    if !canvas.lanes.is_empty() {
        canvas.tables.extend(usage_lanes::table(
            &usage,
            |series| series.node == node.name,
            |at| format::ago(at, now),
        ));
        canvas.lanes.push(axis.tick_label_lane(format::relative_time_ticks(CHART_RANGE_MS, now)));
    }
    let layout = Layout::new(&session, "/nodes").await;
    let is_removable = node.drained || node.status() == Some(NodeState::Lost);
    let removal = if layout.is_admin() && is_removable {
        Some(RemovalDialog::for_node(context, &node).await)
    } else {
        None
    };
    render(&NodePage { layout, node, detail, canvas, instances, removal })
}

/// Creates a join token and shows the command for joining the cluster with it.
pub(super) async fn create_join_token(State(context): State<ApiContext>, form: PostedForm) -> PageResult {
    let request = parse_join_token_form(&form.fields)?;
    let response = Operations::create_join_token(&context, form.session.caller.clone(), request).await?;
    let local_addr =
        context.ledger.state().nodes.get(&context.ledger.node()).map(|node| node.control_addr.clone());
    let join_command =
        format!("temps server --join {} --token {}", local_addr.unwrap_or_default(), response.token);
    let instruction = if request.uses == 1 { "On the new machine" } else { "On each new machine" };
    let summary = machine::join_token_summary(request.ttl_ms, request.uses);
    let title = format!(
        "{summary}. {instruction}, add your --data-dir and --config options to this command and run it:"
    );
    let layout = Layout::new(&form.session, "/nodes").await;
    render(&SecretPage { layout, title: &title, secret: &join_command, back_path: "/nodes" })
}

fn parse_join_token_form(fields: &FormFields) -> Result<CreateJoinTokenRequest, Status> {
    let field_or_default = |name: &str, default: &'static str| match fields.get(name) {
        "" => default.to_owned(),
        text => text.to_owned(),
    };
    let ttl_ms = duration::parse(&field_or_default("ttl", DEFAULT_JOIN_TTL))
        .map_err(|error| Status::invalid_argument(format!("invalid token lifetime: {error}")))?;
    let uses_text = field_or_default("uses", "1");
    let uses = uses_text
        .parse()
        .map_err(|_| Status::invalid_argument(format!("{uses_text:?} is not a valid number of machines")))?;
    // The API would treat zero as unset.
    if ttl_ms == 0 || uses == 0 {
        let message = "both the token lifetime and the number of machines must be greater than zero";
        return Err(Status::invalid_argument(message));
    }
    Ok(CreateJoinTokenRequest { ttl_ms, uses })
}

pub(super) async fn handle_action(
    State(context): State<ApiContext>,
    Path((node, action)): Path<(u64, String)>,
    form: PostedForm,
) -> PageResult {
    let caller = form.session.caller;
    match action.as_str() {
        "cordon" => drop(Operations::cordon_node(&context, caller, CordonNodeRequest { node }).await?),
        "uncordon" => drop(Operations::uncordon_node(&context, caller, UncordonNodeRequest { node }).await?),
        "drain" => drop(Operations::drain_node(&context, caller, DrainNodeRequest { node }).await?),
        "reboot" => {
            Operations::reboot_node(&context, caller, RebootNodeRequest { node, force: false }).await?;
        }
        "remove" => {
            let force = form.fields.is_set("force");
            Operations::remove_node(&context, caller, RemoveNodeRequest { node, force }).await?;
            return Ok(Redirect::to("/nodes").into_response());
        }
        other => return Err(PageError(Status::not_found(format!("unknown action {other:?}")))),
    }
    Ok(Redirect::to(&format!("/nodes/{node}")).into_response())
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
