//! `GET /metrics` for Prometheus: reports this node's edge counters and instances. Label values are limited
//! to releases, fixed keywords, and the names of projects, environments and processes. Client input never
//! becomes a label.

use std::collections::BTreeMap;
use std::fmt::{Display, Write as _};

use axum::extract::State;
use axum::response::IntoResponse;
use http::StatusCode;
use http::header::CONTENT_TYPE;
use http::request::Parts;
use temps_core::backups::status::{self, BackupSubject};
use temps_core::model::{
    ClusterState, EnvironmentId, LATENCY_BUCKETS, NodeId, NodeStatus, ReleaseCounts, Role, Traffic,
};
use temps_core::problems::Owner;
use temps_core::routing::table::EdgeReport;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::http::extract;
use crate::problems::Observed;
use crate::views;

/// Content type of the Prometheus text format.
const METRICS_CONTENT_TYPE: &str = "text/plain; version=0.0.4; charset=utf-8";

pub(crate) async fn scrape(State(context): State<ApiContext>, head: Parts) -> impl IntoResponse {
    let auth_result = extract::authenticate(&context, &head, Role::Viewer).await.and_then(|caller| {
        context.authorize(&caller, Role::Viewer, Scope::Cluster, "reading the metrics of a node")?;
        Ok(caller)
    });
    let caller = match auth_result {
        Ok(caller) => caller,
        Err(status) => {
            let code = match status.code() {
                tonic::Code::Unauthenticated => StatusCode::UNAUTHORIZED,
                tonic::Code::PermissionDenied => StatusCode::FORBIDDEN,
                _ => StatusCode::SERVICE_UNAVAILABLE,
            };
            return (code, [(CONTENT_TYPE, METRICS_CONTENT_TYPE)], format!("{}\n", status.message()));
        }
    };
    let observed = Observed::read(&context).await;
    let leadership = *context.ledger.leadership().borrow();
    let (state, node) = (context.ledger.state(), context.ledger.node());
    let mut writer = MetricsWriter::default();
    write_request_metrics(&mut writer, &state, &context.edge.borrow());
    write_disruption_metrics(&mut writer, &state, &context.edge.borrow());
    write_in_flight_metrics(&mut writer, &state, &context.edge.borrow());
    write_instance_metrics(&mut writer, &state, node);
    write_certificate_metrics(&mut writer, &state);
    write_problem_metrics(&mut writer, &observed, &caller);
    write_backup_metrics(&mut writer, &observed);
    writer.write_header("temps_api_refusals_total", "counter", "Requests that this node's API refused.");
    for (kind, count) in context.refusals.totals() {
        writer.write_sample("temps_api_refusals_total", &[("kind", kind)], count);
    }
    writer.write_header("temps_node_up", "gauge", "Whether the leader receives heartbeats from a node.");
    for member in state.nodes.values() {
        let up = u64::from(member.status == NodeStatus::Up);
        writer.write_sample("temps_node_up", &[("node", &member.name)], up);
    }
    for (name, help, value) in [
        ("temps_leads", "Whether this node is the leader.", u64::from(leadership.leader == Some(node))),
        ("temps_raft_term", "The current Raft term on this node.", leadership.term),
        ("temps_raft_applied_index", "The newest log index that this node has applied.", state.index),
    ] {
        writer.write_header(name, "gauge", help);
        writer.write_sample(name, &[], value);
    }
    (StatusCode::OK, [(CONTENT_TYPE, METRICS_CONTENT_TYPE)], writer.0)
}

fn write_request_metrics(writer: &mut MetricsWriter, state: &ClusterState, edge: &EdgeReport) {
    let environments: Vec<_> =
        edge.traffic.iter().filter_map(|(id, m)| Some((project_and_environment(state, *id)?, m))).collect();
    writer.write_header("temps_requests_total", "counter", "Client requests to this node's edge.");
    for &((project, environment), metrics) in &environments {
        let labels = [("project", project), ("environment", environment)];
        writer.write_sample("temps_requests_total", &labels, metrics.traffic.requests);
    }
    writer.write_header(
        "temps_failed_requests_total",
        "counter",
        "Failed client requests to this node's edge, by cause.",
    );
    for &((project, environment), metrics) in &environments {
        let traffic = metrics.traffic;
        for (cause, n) in [
            ("app_5xx", traffic.app_errors),
            ("reset", traffic.reset),
            ("refused", traffic.refused),
            ("cut", traffic.cut),
            ("shed", traffic.shed),
            ("unanswered", traffic.unanswered),
            ("overloaded", traffic.overloaded),
        ] {
            let labels = [("project", project), ("environment", environment), ("cause", cause)];
            writer.write_sample("temps_failed_requests_total", &labels, n);
        }
    }
    let name = "temps_response_seconds";
    let help_text = "Time to first byte of responses from instances on this node; the sum is estimated from bucket midpoints.";
    writer.write_header(name, "histogram", help_text);
    for &((project, environment), metrics) in &environments {
        let mut totals = ReleaseCounts::default();
        metrics.releases.values().for_each(|counts| totals.add(counts));
        let mut cumulative_count = 0;
        for (bucket, bound) in (0_u8..).zip(LATENCY_BUCKETS) {
            cumulative_count += totals.latency.0.get(&bucket).copied().unwrap_or_default();
            let upper_bound = format!("{}.{:03}", bound / 1_000, bound % 1_000);
            let labels = [("project", project), ("environment", environment), ("le", &upper_bound)];
            writer.write_sample(&format!("{name}_bucket"), &labels, cumulative_count);
        }
        let labels = [("project", project), ("environment", environment), ("le", "+Inf")];
        writer.write_sample(&format!("{name}_bucket"), &labels, totals.latency.count());
        let estimated_sum = totals.latency.estimated_sum();
        let estimated_sum = format!("{}.{:03}", estimated_sum / 1_000, estimated_sum % 1_000);
        writer.write_sample(&format!("{name}_sum"), &labels[..2], estimated_sum);
        writer.write_sample(&format!("{name}_count"), &labels[..2], totals.latency.count());
    }
}

/// Writes the asset, page, 4xx and WebSocket counters. They are separate metric families, so that they do not
/// inflate sums over `temps_failed_requests_total`.
fn write_disruption_metrics(writer: &mut MetricsWriter, state: &ClusterState, edge: &EdgeReport) {
    type Counter<T> = (&'static str, &'static str, fn(&T) -> u64);
    let environment_counters: [Counter<Traffic>; 5] = [
        ("temps_accepted_requests_total", "Requests that this node's edge set out to forward.", |t| {
            t.accepted
        }),
        ("temps_cancelled_requests_total", "Requests that their client gave up early.", |t| t.cancelled),
        ("temps_assets_recovered_total", "Assets served from an archive or by another release.", |t| {
            t.assets_recovered
        }),
        ("temps_assets_missed_total", "Requested assets that were not found in any release.", |t| {
            t.assets_missed
        }),
        ("temps_pages_missed_total", "404 responses for pages that the previous release served.", |t| {
            t.pages_missed
        }),
    ];
    let release_counters: [Counter<ReleaseCounts>; 2] = [
        ("temps_client_errors_total", "4xx responses from instances on this node.", |c| c.client_errors),
        (
            "temps_websockets_closed_total",
            "WebSockets and event streams closed because their instance was draining.",
            |c| c.sockets_closed,
        ),
    ];
    let environments: Vec<_> =
        edge.traffic.iter().filter_map(|(id, m)| Some((project_and_environment(state, *id)?, m))).collect();
    for (name, help, value) in environment_counters {
        writer.write_header(name, "counter", help);
        for &((project, environment), metrics) in &environments {
            let labels = [("project", project), ("environment", environment)];
            writer.write_sample(name, &labels, value(&metrics.traffic));
        }
    }
    for (name, help, value) in release_counters {
        writer.write_header(name, "counter", help);
        for &((project, environment), metrics) in &environments {
            for (release, counts) in &metrics.releases {
                let release = release.to_string();
                let labels = [("project", project), ("environment", environment), ("release", &release)];
                writer.write_sample(name, &labels, value(counts));
            }
        }
    }
}

fn write_in_flight_metrics(writer: &mut MetricsWriter, state: &ClusterState, edge: &EdgeReport) {
    let name = "temps_in_flight_requests";
    writer.write_header(
        name,
        "gauge",
        "Requests and streams in flight to instances on this node, by release.",
    );
    for (id, releases) in &edge.in_flight_by_release {
        let Some((project, environment)) = project_and_environment(state, *id) else { continue };
        for (release, n) in releases {
            let release = release.to_string();
            let labels = [("project", project), ("environment", environment), ("release", &release)];
            writer.write_sample(name, &labels, *n);
        }
    }
}

fn write_instance_metrics(writer: &mut MetricsWriter, state: &ClusterState, node: NodeId) {
    let mut counts = BTreeMap::<_, u64>::new();
    for instance in state.instances_on(node).filter(|i| i.occupies_node()) {
        let Some((project, environment)) = project_and_environment(state, instance.environment) else {
            continue;
        };
        let key = (project, environment, instance.process.as_str(), views::instance_state(instance).as_str());
        *counts.entry(key).or_default() += 1;
    }
    writer.write_header("temps_instances", "gauge", "Instances on this node.");
    for ((project, environment, process, status), n) in counts {
        let labels =
            [("project", project), ("environment", environment), ("process", process), ("state", status)];
        writer.write_sample("temps_instances", &labels, n);
    }
}

fn write_problem_metrics(writer: &mut MetricsWriter, observed: &Observed, caller: &Caller) {
    let mut counts = BTreeMap::<_, u64>::new();
    for problem in observed.all_problems(caller) {
        let names = problem.owner.names(&observed.snapshot.state);
        *counts.entry((problem.severity.as_str(), problem.kind.as_str(), names)).or_default() += 1;
    }
    writer.write_header("temps_problems", "gauge", "Problems and warnings of the whole cluster.");
    for ((severity, kind, (project, environment)), count) in counts {
        let labels =
            [("severity", severity), ("kind", kind), ("project", project), ("environment", environment)];
        writer.write_sample("temps_problems", &labels, count);
    }
}

fn write_backup_metrics(writer: &mut MetricsWriter, observed: &Observed) {
    let (state, name) = (&*observed.snapshot.state, "temps_backup_last_success_seconds");
    writer.write_header(name, "gauge", "Time of the last successful backup in Unix seconds, or 0.");
    for backup in status::all(state, &observed.clocks) {
        let (subject, environment) = match &backup.subject {
            BackupSubject::Cluster(destination) | BackupSubject::Images(destination) => {
                (destination.as_str(), "")
            }
            BackupSubject::Volumes(id) => Owner::Environment(*id).names(state),
            BackupSubject::Postgres(id) | BackupSubject::Valkey(id) => Owner::Database(*id).names(state),
        };
        let labels = [("kind", backup.subject.kind()), ("name", subject), ("environment", environment)];
        writer.write_sample(name, &labels, backup.last_success.unwrap_or_default() / 1_000);
    }
}

fn write_certificate_metrics(writer: &mut MetricsWriter, state: &ClusterState) {
    let mut expiries = BTreeMap::<&str, u64>::new();
    for certificate in state.tls.certificates.values() {
        for name in &certificate.names {
            let expiry = expiries.entry(name).or_default();
            *expiry = (*expiry).max(certificate.not_after / 1_000);
        }
    }
    let name = "temps_certificate_not_after_seconds";
    writer.write_header(name, "gauge", "Expiry time of a domain's certificate, in Unix seconds.");
    for (domain, expiry) in expiries {
        writer.write_sample(name, &[("name", domain)], expiry);
    }
}

fn project_and_environment(state: &ClusterState, id: EnvironmentId) -> Option<(&str, &str)> {
    Some((state.project_of_environment(id)?, &state.environments.get(&id)?.name))
}

/// Writes metrics in the Prometheus text format.
#[derive(Default)]
struct MetricsWriter(String);

impl MetricsWriter {
    fn write_header(&mut self, name: &str, kind: &str, help: &str) {
        // Writing to a `String` cannot fail.
        let _ = writeln!(self.0, "# HELP {name} {help}\n# TYPE {name} {kind}");
    }

    fn write_sample(&mut self, name: &str, labels: &[(&str, &str)], value: impl Display) {
        let pairs: Vec<String> =
            labels.iter().map(|(key, value)| format!("{key}=\"{}\"", escape_label(value))).collect();
        let labels = if pairs.is_empty() { String::new() } else { format!("{{{}}}", pairs.join(",")) };
        let _ = writeln!(self.0, "{name}{labels} {value}");
    }
}

fn escape_label(value: &str) -> String {
    value.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n")
}

#[cfg(test)]
mod tests {
    use super::MetricsWriter;

    #[test]
    fn escapes_label_values() {
        let mut writer = MetricsWriter::default();
        writer.write_sample("x", &[("a", "b\"}\n1 \\"), ("c", "d")], 7);
        assert_eq!(writer.0, "x{a=\"b\\\"}\\n1 \\\\\",c=\"d\"} 7\n");
    }
}
