//! The layout shared by all pages: navigation and cluster status.

use temps_core::model::{ClusterState, Grant, Node, NodeStatus, Role};
use temps_core::problems::{Announcement, Problem, ProblemKind};
use temps_wire::wording::machine;

use super::format;
use super::forms::{FormContext, Notice};
use super::session::Session;
use crate::context::ApiContext;
use crate::problems::Observed;
use crate::views;

/// Main navigation: path, label, and the global role required to see the page, if any.
const NAV_PAGES: [(&str, &str, Option<Role>); 7] = [
    ("/", "Projects", None),
    ("/deployments", "Deployments", None),
    ("/previews", "Previews", None),
    ("/databases", "Databases", None),
    ("/domains", "Domains", None),
    ("/nodes", "Nodes", None),
    (ADMIN_PAGES[0].0, "Admin", ADMIN_PAGES[0].2),
];
/// The admin pages, in the same format as [`NAV_PAGES`]. They share one entry in the main navigation.
const ADMIN_PAGES: [(&str, &str, Option<Role>); 4] = [
    ("/notifications", "Notifications", Some(Role::Viewer)),
    ("/access", "People and tokens", Some(Role::Admin)),
    ("/audit", "Audit log", Some(Role::Admin)),
    ("/cluster", "Backups and registries", Some(Role::Admin)),
];

/// Data for the header and status banner of a page.
pub(super) struct Layout {
    current_path: &'static str,
    grant: Grant,
    pub(super) user_name: String,
    pub(super) forms: FormContext,
    pub(super) notice: Option<Notice>,
    pub(super) nodes: Vec<NodeBadge>,
    pub(super) has_quorum: bool,
    /// Whether one more node failure would break the quorum.
    pub(super) quorum_at_risk: bool,
    /// The page reflects all changes up to this log index.
    pub(super) log_index: u64,
    /// The problems and warnings that the user may see. Warnings come last.
    pub(super) problems: Vec<Problem>,
    /// Name and dashboard origin (base URL) of every other node.
    pub(super) peers: Vec<(String, String)>,
    /// The origins of the other nodes as a JSON array, for the page's JavaScript.
    pub(super) peer_origins_json: String,
    /// HTTP port of this node's edge.
    edge_port: u16,
}

/// A node's status in the header.
pub(super) struct NodeBadge {
    pub(super) name: String,
    /// Always `false` without a quorum, when the stored status says nothing about the present.
    pub(super) is_up: bool,
    /// Status flags, or empty if the node operates normally.
    pub(super) flags: String,
    pub(super) tone: &'static str,
}

impl AsRef<FormContext> for Layout {
    fn as_ref(&self) -> &FormContext {
        &self.forms
    }
}

impl Layout {
    /// Creates the layout. `current_path` selects the navigation entry to highlight; it is the path of the
    /// page or of its parent page.
    pub(super) async fn new(session: &Session, current_path: &'static str) -> Self {
        let context = &session.context;
        let observed = Observed::read(context).await;
        let problems = observed.all_problems(&session.caller);
        let snapshot = observed.snapshot;
        let state = snapshot.state;
        let grant = session.caller.grant.clone();
        let has_global_role = grant.global_role().is_some();
        let to_badge = |node: &Node| {
            let badge = NodeBadge::from_node(node);
            let badge = if has_global_role { badge } else { badge.redacted() };
            if snapshot.is_fresh { badge } else { NodeBadge { is_up: false, flags: String::new(), ..badge } }
        };
        let nodes = state.nodes.values().map(to_badge).collect();
        let peers: Vec<_> =
            peer_nodes(context, &state).map(|node| (node.name.clone(), dashboard_origin(node))).collect();
        let origins: Vec<&str> = peers.iter().map(|(_, origin)| origin.as_str()).collect();
        Self {
            current_path,
            user_name: session.caller.name.clone(),
            forms: session.forms.clone(),
            notice: session.notice.clone(),
            nodes,
            has_quorum: snapshot.is_fresh,
            quorum_at_risk: state.nodes.len() > 2 && state.up_nodes().count() == state.nodes.len() / 2 + 1,
            log_index: session.log_index,
            problems,
            peer_origins_json: serde_json::to_string(&origins).unwrap_or_default(),
            edge_port: local_edge_port(context, &state),
            peers,
            grant,
        }
    }

    /// Whether the page is shown because one of its forms was refused.
    pub(super) fn is_refusal(&self) -> bool {
        self.forms.refused.is_some() || self.notice.as_ref().is_some_and(|notice| notice.is_refusal)
    }

    fn visible_pages(
        &self,
        pages: &[(&'static str, &'static str, Option<Role>)],
    ) -> impl Iterator<Item = (&'static str, &'static str)> {
        let visible = pages.iter().filter(|(.., min_role)| self.grant.global_role() >= *min_role);
        visible.map(|(path, name, _)| (*path, *name))
    }

    pub(super) fn nav_pages(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        self.visible_pages(&NAV_PAGES)
    }

    /// Returns the admin tabs. Empty unless an admin page is shown.
    pub(super) fn admin_tabs(&self) -> impl Iterator<Item = (&'static str, &'static str)> {
        let on_admin_page = self.is_admin_page();
        self.visible_pages(&ADMIN_PAGES).filter(move |_| on_admin_page)
    }

    fn is_admin_page(&self) -> bool {
        ADMIN_PAGES.iter().any(|(path, ..)| *path == self.current_path)
    }

    /// Whether the current page belongs to the navigation section at `path`.
    pub(super) fn is_in_section(&self, path: &str) -> bool {
        self.current_path == path || (path == ADMIN_PAGES[0].0 && self.is_admin_page())
    }

    pub(super) fn is_current(&self, path: &str) -> bool {
        self.current_path == path
    }

    pub(super) fn up_count(&self) -> usize {
        self.nodes.iter().filter(|node| node.is_up).count()
    }

    /// Summarizes node status: `3 nodes up`, `2 of 3 nodes up`, `No quorum`.
    pub(super) fn cluster_summary(&self) -> String {
        match (self.up_count(), self.nodes.len()) {
            _ if !self.has_quorum => "No quorum".to_owned(),
            (1, 1) => "1 node up".to_owned(),
            (up, total) if up == total => format!("{total} nodes up"),
            (up, total) => format!("{up} of {total} nodes up"),
        }
    }

    /// Returns the problem that says why this node's state may be out of date, if there is one.
    pub(super) fn staleness(&self) -> Option<&Problem> {
        self.problems.iter().find(|p| matches!(p.kind, ProblemKind::NoQuorum | ProblemKind::NodeStarting))
    }

    /// Returns an application's URL, using the port of this node's edge.
    pub(super) fn app_url(&self, host: &str) -> String {
        match self.edge_port {
            80 => format!("http://{host}/"),
            port => format!("http://{host}:{port}/"),
        }
    }

    /// Returns the nodes that are not operating normally.
    pub(super) fn flagged_nodes(&self) -> impl Iterator<Item = &NodeBadge> {
        self.nodes.iter().filter(|node| !node.flags.is_empty())
    }

    /// Returns the style and text of the banner that links to the problems page. Ignores warnings that send
    /// no notification, because they may describe a deliberate, permanent setup.
    pub(super) fn problem_summary(&self) -> Option<(&'static str, String)> {
        let is_announced =
            |p: &Problem| matches!(p.kind.announcement(), Announcement::Notice | Announcement::Event(_));
        match self.problems.iter().filter(|problem| !problem.is_warning()).count() {
            0 => self
                .problems
                .iter()
                .any(is_announced)
                .then(|| ("warn", format::pluralize(self.problems.len(), "warning"))),
            count => Some(("bad", format::pluralize(count, "problem"))),
        }
    }

    /// Whether the status banner has anything to show.
    pub(super) fn has_warnings(&self) -> bool {
        !self.has_quorum
            || self.quorum_at_risk
            || self.problem_summary().is_some()
            || self.flagged_nodes().next().is_some()
    }

    /// Whether the user may see cluster-wide resources.
    pub(super) fn has_global_role(&self) -> bool {
        self.grant.global_role().is_some()
    }

    /// Whether the user may change cluster-wide resources.
    pub(super) fn is_admin(&self) -> bool {
        self.grant.global_role() >= Some(Role::Admin)
    }

    /// Whether the user may deploy to at least one project.
    pub(super) fn can_deploy_any(&self) -> bool {
        self.grant.highest_role() >= Some(Role::Deployer)
    }

    /// Whether the user may deploy to `project`.
    pub(super) fn can_deploy(&self, project: &str) -> bool {
        self.grant.project_role(project) >= Some(Role::Deployer)
    }

    /// Whether the user may remove `project` or parts of it.
    pub(super) fn is_project_admin(&self, project: &str) -> bool {
        self.grant.project_role(project) >= Some(Role::Admin)
    }
}

impl NodeBadge {
    pub(super) fn icon(&self) -> &'static str {
        if self.tone.is_empty() { "stop" } else { "warn" }
    }

    fn from_node(node: &Node) -> Self {
        let view = views::node_summary(node);
        let lost_label = match node.status {
            NodeStatus::Lost => Some("lost"),
            NodeStatus::Up => None,
        };
        Self {
            flags: lost_label.into_iter().chain(machine::status_flags(&view)).collect::<Vec<_>>().join(", "),
            tone: format::node_tone(&view),
            is_up: lost_label.is_none(),
            name: view.name,
        }
    }

    /// Hides all node details except whether the node is lost. Used for users without a cluster-wide role.
    fn redacted(self) -> Self {
        let flags = if self.is_up { String::new() } else { "lost".to_owned() };
        Self { flags, ..self }
    }
}

/// Returns the plain HTTP port of this node's edge.
fn local_edge_port(context: &ApiContext, state: &ClusterState) -> u16 {
    let local_node = state.nodes.get(&context.ledger.node());
    local_node.and_then(|node| node.edge_http.rsplit(':').next()?.parse().ok()).unwrap_or(80)
}

fn peer_nodes<'a>(context: &ApiContext, state: &'a ClusterState) -> impl Iterator<Item = &'a Node> {
    let local_id = context.ledger.node();
    state.nodes.values().filter(move |node| node.id != local_id)
}

fn dashboard_origin(node: &Node) -> String {
    format!("https://{}", node.control_addr)
}

/// Returns the dashboard origins of the other nodes.
pub(super) fn peer_origins(context: &ApiContext) -> Vec<String> {
    peer_nodes(context, &context.ledger.state()).map(dashboard_origin).collect()
}
