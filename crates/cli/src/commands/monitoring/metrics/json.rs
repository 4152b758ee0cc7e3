//! The time series of `temps metrics --json`.

use serde_json::{Value, json};
use temps_wire::proto::{GetHistoryResponse, HistoryInFlight, HistoryMarker, HistoryOfNode, HistoryPoint};

use crate::commands::deployments::metrics;
use crate::commands::monitoring::traffic::{missing_nodes_json, traffic_json};
use crate::json::time;

pub(super) fn to_json(project: &str, environment: &str, history: &GetHistoryResponse) -> Value {
    let marker_json = |m: &HistoryMarker| {
        json!({
            "time": time(Some(m.at_ms)),
            "deployment": m.deployment,
            "kind": m.kind,
            "text": m.text,
        })
    };
    json!({
        "project": project,
        "environment": environment,
        "from": time(Some(history.from_ms)),
        "to": time(Some(history.to_ms)),
        "step_ms": history.step_ms,
        "points": history.points.iter().map(point_json).collect::<Vec<_>>(),
        "total": traffic_json(&history.total.unwrap_or_default()),
        "releases": history.releases.iter().map(metrics::release_json).collect::<Vec<_>>(),
        "markers": history.markers.iter().map(marker_json).collect::<Vec<_>>(),
        "missing": missing_nodes_json(&history.missing),
    })
}

fn point_json(p: &HistoryPoint) -> Value {
    let node_json = |entry: &HistoryOfNode| {
        let mut value = traffic_json(&entry.traffic.unwrap_or_default());
        value["node"] = json!(entry.node);
        value
    };
    let in_flight_json = |entry: &HistoryInFlight| json!({ "release": entry.release, "most": entry.most });
    let mut value = traffic_json(&p.traffic.unwrap_or_default());
    if let (None, Value::Object(fields)) = (&p.traffic, &mut value) {
        fields.values_mut().for_each(|number| *number = Value::Null);
    }
    value["time"] = time(Some(p.at_ms));
    value["seconds"] = json!(p.seconds);
    value["nodes"] = p.nodes.iter().map(node_json).collect();
    value["releases"] = p.releases.iter().map(metrics::release_json).collect();
    value["in_flight"] = p.in_flight.iter().map(in_flight_json).collect();
    value
}
