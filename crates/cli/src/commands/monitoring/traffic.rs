//! `temps metrics --all`: shows the last hour's requests by environment and by node.

use serde_json::{Value, json};
use temps_wire::proto::{
    GetNodeUsageRequest, GetTrafficRequest, GetTrafficResponse, HistoryMissing, HistoryTraffic, TrafficMinute,
};
use temps_wire::wording::responses::total_failed;

use super::usage;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::time;
use crate::screen::{Table, escape};

pub(super) async fn run(console: &mut Console) -> Result<Code, Failure> {
    let client = console.client()?;
    let response = client.call(|mut api| async move { api.get_traffic(GetTrafficRequest {}).await }).await?;
    let request = GetNodeUsageRequest::default();
    // Ignore errors: callers with only project-level access are not allowed to read node usage.
    let node_usage =
        client.call(|mut api| async move { api.get_node_usage(request).await }).await.unwrap_or_default();
    if console.screen.is_json() {
        let mut value = to_json(&response);
        value["usage"] = usage::to_json(&node_usage);
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    if response.environments.is_empty() {
        console.screen.note("no requests in the last hour");
    } else {
        console.screen.print(&format_traffic(&response))?;
    }
    let usage_table = usage::format_table(&node_usage);
    if !usage_table.is_empty() {
        console.screen.print(&format!("\n{usage_table}"))?;
    }
    warn_missing_metrics(console, &response.missing);
    Ok(Code::Success)
}

fn format_traffic(response: &GetTrafficResponse) -> String {
    let seconds = response.to_ms.saturating_sub(response.from_ms) / 1_000;
    let mut environment_table = Table::new(["PROJECT", "ENVIRONMENT", "REQUESTS", "PER SECOND", "FAILED"]);
    for environment in &response.environments {
        let [requests, rate, failed] = traffic_cells(environment.total, seconds);
        environment_table.add_row([
            environment.project.clone(),
            environment.environment.clone(),
            requests,
            rate,
            failed,
        ]);
    }
    let mut node_table = Table::new(["NODE", "REQUESTS", "PER SECOND", "FAILED"]);
    for node in &response.nodes {
        let [requests, rate, failed] = traffic_cells(node.total, seconds);
        node_table.add_row([node.node.clone(), requests, rate, failed]);
    }
    let mut text = format!("Requests in the last hour\n\n{}", environment_table.render());
    if !response.nodes.is_empty() {
        text.push_str("\n\n");
        text.push_str(&node_table.render());
    }
    text
}

fn traffic_cells(total: Option<HistoryTraffic>, seconds: u64) -> [String; 3] {
    let total = total.unwrap_or_default();
    let rate_tenths = total.requests.saturating_mul(10) / seconds.max(1);
    [total.requests.to_string(), format_tenths(rate_tenths), total_failed(&total).to_string()]
}

fn to_json(response: &GetTrafficResponse) -> Value {
    let minutes_json = |minutes: &[TrafficMinute]| -> Value {
        let minute_json = |m: &TrafficMinute| json!({ "time": time(Some(m.at_ms)), "requests": m.requests, "failed": m.failed });
        minutes.iter().map(minute_json).collect()
    };
    let environments = response.environments.iter().map(|environment| {
        let mut value = traffic_json(&environment.total.unwrap_or_default());
        value["project"] = json!(environment.project);
        value["environment"] = json!(environment.environment);
        value["minutes"] = minutes_json(&environment.minutes);
        value
    });
    let nodes = response.nodes.iter().map(|node| {
        let mut value = traffic_json(&node.total.unwrap_or_default());
        value["node"] = json!(node.node);
        value["minutes"] = minutes_json(&node.minutes);
        value
    });
    json!({
        "from": time(Some(response.from_ms)),
        "to": time(Some(response.to_ms)),
        "environments": environments.collect::<Vec<_>>(),
        "nodes": nodes.collect::<Vec<_>>(),
        "missing": missing_nodes_json(&response.missing),
    })
}

/// Warns about each node whose metrics are missing.
pub(super) fn warn_missing_metrics(console: &mut Console, missing: &[HistoryMissing]) {
    for entry in missing {
        let (node, reason) = (escape(&entry.node), escape(&entry.why));
        console.screen.warn(&format!("metrics from {node} are missing: {reason}"));
    }
}

pub(super) fn missing_nodes_json(entries: &[HistoryMissing]) -> Value {
    entries.iter().map(|m| json!({ "node": m.node, "why": m.why })).collect()
}

pub(super) fn traffic_json(t: &HistoryTraffic) -> Value {
    json!({
        "requests": t.requests,
        "failed": total_failed(t),
        "app_errors": t.app_errors,
        "refused": t.refused,
        "reset": t.reset,
        "cut": t.cut,
        "shed": t.shed,
        "unanswered": t.unanswered,
        "overloaded": t.overloaded,
        "platform_caused": t.platform_caused,
    })
}

pub(super) fn format_tenths(n: u64) -> String {
    format!("{}.{}", n / 10, n % 10)
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{
        GetTrafficResponse, HistoryTraffic, TrafficMinute, TrafficOfEnvironment, TrafficOfNode,
    };

    use super::{format_traffic, to_json};

    #[test]
    fn formats_requests_by_environment_and_node() {
        let total = Some(HistoryTraffic { requests: 7_200, app_errors: 3, ..HistoryTraffic::default() });
        let minutes = vec![TrafficMinute { at_ms: 60_000, requests: 120, failed: 3 }];
        let response = GetTrafficResponse {
            to_ms: 3_600_000,
            environments: vec![TrafficOfEnvironment {
                project: "shop".to_owned(),
                environment: "production".to_owned(),
                total,
                minutes: minutes.clone(),
            }],
            nodes: vec![TrafficOfNode { node: "n1".to_owned(), total, minutes }],
            ..GetTrafficResponse::default()
        };
        assert_eq!(
            format_traffic(&response),
            "\
Requests in the last hour

PROJECT  ENVIRONMENT  REQUESTS  PER SECOND  FAILED
shop     production   7200      2.0         3

NODE  REQUESTS  PER SECOND  FAILED
n1    7200      2.0         3"
        );
        let json = to_json(&response);
        assert_eq!(json["environments"][0]["minutes"][0]["requests"], 120);
        assert_eq!((&json["nodes"][0]["node"], &json["nodes"][0]["failed"]), (&"n1".into(), &3.into()));
    }
}
