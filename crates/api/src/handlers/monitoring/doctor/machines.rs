//! Probes of the nodes: ports, clocks and container engines.

use std::time::Duration;

use futures_util::future::join_all;
use temps_core::model::{ClusterState, Node, NodeStatus};
use temps_core::problems::Area;
use temps_core::text;
use temps_ledger::wall_clock;
use temps_wire::proto::{CheckNodeRequest, CheckNodeResponse, Diagnosis};

use super::CheckFindings;
use crate::context::ApiContext;
use crate::peer::ports;

const CHECK_TIMEOUT: Duration = Duration::from_secs(4);
/// Clock skew thresholds. At the warning level, logs and metrics become confusing. At the problem level, TLS
/// and signed requests fail.
const SKEW_WARNING_MS: u64 = 1_000;
const SKEW_ERROR_MS: u64 = 60_000;

/// The result of one node's self-check, or the error if the request to that node failed.
pub(super) struct NodeReport<'a> {
    pub(super) node: &'a Node,
    pub(super) response: Result<CheckNodeResponse, tonic::Code>,
    /// Lower bound on the difference between the reporting node's clock and the local clock, in milliseconds.
    skew_ms: u64,
}

pub(super) async fn collect_reports<'a>(
    context: &ApiContext,
    state: &'a ClusterState,
) -> Vec<NodeReport<'a>> {
    let requests: Vec<_> = state.nodes.values().map(|node| request_report(context, node)).collect();
    join_all(requests).await
}

async fn request_report<'a>(context: &ApiContext, node: &'a Node) -> NodeReport<'a> {
    let sent_at = wall_clock();
    let response = if node.id == context.ledger.node() {
        Ok(ports::check_peers(context).await)
    } else {
        let mut peer = context.peers.client(node.id, &node.control_addr);
        match tokio::time::timeout(CHECK_TIMEOUT, peer.check_node(CheckNodeRequest {})).await {
            Ok(response) => response.map(tonic::Response::into_inner).map_err(|status| status.code()),
            Err(_) => Err(tonic::Code::DeadlineExceeded),
        }
    };
    // The node read its clock at some point between `sent_at` and `latest_read_at`.
    let skew_ms = response.as_ref().map_or(0, |response| {
        let latest_read_at = wall_clock().saturating_sub(response.took_ms);
        sent_at.saturating_sub(response.wall_ms).max(response.wall_ms.saturating_sub(latest_read_at))
    });
    NodeReport { node, response, skew_ms }
}

/// Checks that the nodes can reach each other's ports. `local_name` is the node that requested the reports.
pub(super) fn check_ports(reports: &[NodeReport<'_>], local_name: &str) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Ports);
    for NodeReport { node, response, .. } in
        reports.iter().filter(|report| report.node.status == NodeStatus::Up)
    {
        let name = &node.name;
        let mut is_blocked = false;
        for (address, purpose) in [(&node.control_addr, "the API and Raft"), (&node.edge_peer, "edges")] {
            let failures = reports.iter().filter_map(|r| {
                Some((r.node.name.as_str(), r.response.as_ref().ok()?.unreachable.get(address)?))
            });
            let (reporters, errors): (Vec<_>, Vec<_>) = failures.unzip();
            let Some(error) = errors.first() else { continue };
            is_blocked = true;
            let port = address.rsplit(':').next().unwrap_or_default();
            check.add_problem(
                format!("{} cannot connect to {name} at {address} (the port for {purpose}): {error}", reporters.join(" and ")),
                format!("if {name} is running, configure the firewalls to allow TCP port {port} between all nodes, and check `advertise` in that node's server.toml"),
            );
        }
        if !is_blocked && response.is_err() {
            check.add_problem(
                format!("{name} does not respond to requests from {local_name}"),
                "see `journalctl -u temps` on that node",
            );
        }
    }
    check.findings
}

pub(super) fn check_clocks(reports: &[NodeReport<'_>]) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Clocks);
    for NodeReport { node, skew_ms, .. } in reports.iter().filter(|report| report.skew_ms > SKEW_WARNING_MS) {
        let text = format!(
            "the clock of {} is off by {}, compared with the node that ran this check",
            node.name,
            text::duration(*skew_ms)
        );
        let fix = "run `timedatectl set-ntp true` on all machines";
        if *skew_ms > SKEW_ERROR_MS { check.add_problem(text, fix) } else { check.add_warning(text, fix) }
    }
    check.findings_or_ok(format!(
        "the clocks of the nodes that responded agree within {}",
        text::duration(SKEW_WARNING_MS)
    ))
}

pub(super) fn check_engines(reports: &[NodeReport<'_>]) -> Vec<Diagnosis> {
    let mut check = CheckFindings::new(Area::Engines);
    for NodeReport { node, response, .. } in reports {
        for warning in response.iter().flat_map(|response| &response.engine_warnings) {
            check.add_warning(format!("{}: {}", node.name, warning.text), &warning.fix);
        }
    }
    check.findings
}
