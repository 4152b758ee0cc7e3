//! `temps deployments metrics`: requests, errors and response times of a deployment.

use serde_json::{Value, json};
use temps_core::model::format_percent;
use temps_core::text;
use temps_wire::proto::{DeploymentMetrics, GetMetricsRequest, MetricsReceipt, ReleaseMetrics};
use temps_wire::wording::receipt;
use temps_wire::wording::responses::{describe_failures, failed_share};
use temps_wire::wording::timings::format_stages;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::screen::{Table, escape};
use crate::{json, summary};

pub(super) async fn show(console: &mut Console, number: u64) -> Result<Code, Failure> {
    let request = GetMetricsRequest { number };
    let metrics = console.client()?.call(|mut api| async move { api.get_metrics(request).await }).await?;
    if console.screen.is_json() {
        console.screen.print_json(&to_json(&metrics))?;
    } else {
        console.screen.print(&render(&metrics))?;
    }
    Ok(Code::Success)
}

fn to_json(m: &DeploymentMetrics) -> Value {
    let mut metrics_json = json!({
        "build_ms": m.build_ms,
        "time_to_healthy_ms": m.time_to_healthy_ms,
        "drain_ms": m.drain_ms,
        "before_span_ms": m.before_span_ms,
        "before": m.before.iter().map(release_json).collect::<Vec<_>>(),
        "during": m.during.iter().map(release_json).collect::<Vec<_>>(),
        "after": m.after.iter().map(release_json).collect::<Vec<_>>(),
        "receipt": m.receipt.as_ref().map(receipt_json),
    });
    let deployment = m.deployment.as_ref().map(json::deployment);
    if let Some(Value::Object(deployment)) = deployment {
        for (key, value) in deployment {
            metrics_json[key] = value;
        }
    }
    metrics_json
}

pub(in crate::commands) fn release_json(r: &ReleaseMetrics) -> Value {
    let failures = failed_share(r);
    let mut counts_json = json!({
        "release": r.release,
        "requests": r.requests,
        "failed": failures.count,
        "error_rate_percent": format_percent(failures.rate()),
        "app_errors": r.app_errors,
        "refused": r.refused,
        "reset": r.reset,
        "aborted_by_client": r.aborted,
        "p50_ms": r.p50_ms,
        "p95_ms": r.p95_ms,
        "p99_ms": r.p99_ms,
    });
    // `client_errors` is absent in the output of `temps metrics`.
    if let Some(count) = r.client_errors {
        counts_json["client_errors"] = count.into();
    }
    if let Some(count) = r.unanswered {
        counts_json["unanswered"] = count.into();
    }
    counts_json
}

fn receipt_json(r: &MetricsReceipt) -> Value {
    let served_json = |s: &temps_wire::proto::Served| json!({ "release": s.release, "node": s.node, "requests": s.requests });
    json!({
        "requests": r.requests,
        "served": r.served.iter().map(served_json).collect::<Vec<_>>(),
        "app_errors": r.app_errors,
        "refused": r.refused,
        "reset": r.reset,
        "cut": r.cut,
        "shed": r.shed,
        "unanswered": r.unanswered,
        "overloaded": r.overloaded,
        "cancelled": r.cancelled,
        "platform_caused": r.platform_caused,
        "assets_recovered": r.assets_recovered,
        "assets_missed": r.assets_missed,
        "pages_missed": r.pages_missed,
        "sockets_closed": r.sockets_closed,
        "errors": r.errors,
    })
}

fn render(m: &DeploymentMetrics) -> String {
    let deployment = m.deployment.clone().unwrap_or_default();
    let mut lines = vec![summary::headline(&deployment), String::new()];
    let durations = [
        ("Duration", Some(deployment.duration_ms)),
        ("Live after", deployment.live_after_ms),
        ("Build time", m.build_ms),
        ("Time to healthy", m.time_to_healthy_ms),
        ("Drain time", m.drain_ms),
    ];
    let known_durations = durations.iter().filter_map(|(name, time)| Some((name, (*time)?)));
    lines.extend(known_durations.map(|(name, time)| format!("  {name:<16} {}", text::duration(time))));
    lines.extend(format_stages(&deployment).map(|stages| format!("  {:<16} {stages}", "Stages")));
    lines.push(String::new());
    lines.push(render_table(m));
    lines.push(String::new());
    match &m.receipt {
        None => lines.push("No node has reported request metrics yet.".to_owned()),
        Some(receipt) => lines.extend(render_receipt(receipt)),
    }
    lines.join("\n")
}

fn render_table(m: &DeploymentMetrics) -> String {
    let mut table =
        Table::new(["", "RELEASE", "REQUESTS", "FAILED", "ERROR RATE", "4XX", "P50", "P95", "P99"]);
    let before_label = match m.before_span_ms {
        0 => "before".to_owned(),
        span => format!("{} before", text::duration(span)),
    };
    for (period, releases) in [(before_label.as_str(), &m.before), ("during", &m.during), ("after", &m.after)]
    {
        for (i, r) in releases.iter().enumerate() {
            let failures = failed_share(r);
            let time = |time: Option<u64>| time.map(text::duration).unwrap_or_default();
            let period = if i == 0 { period } else { "" };
            table.add_row([
                period.to_owned(),
                format!("r{}", r.release),
                r.requests.to_string(),
                failures.count.to_string(),
                format_percent(failures.rate()),
                r.client_errors.map(|count| count.to_string()).unwrap_or_default(),
                time(r.p50_ms),
                time(r.p95_ms),
                time(r.p99_ms),
            ]);
        }
        if releases.is_empty() {
            let empty_cell = String::new;
            table.add_row([
                period.to_owned(),
                "-".to_owned(),
                empty_cell(),
                empty_cell(),
                empty_cell(),
                empty_cell(),
                empty_cell(),
                empty_cell(),
                empty_cell(),
            ]);
        }
    }
    table.render()
}

fn render_receipt(r: &MetricsReceipt) -> Vec<String> {
    let mut lines = vec![format!("Receipt: {} requests", r.requests)];
    lines.push(format!("  handled by instances: {}", receipt::handled(r)));
    for served in &r.served {
        lines.push(format!("    r{} on {}: {}", served.release, escape(&served.node), served.requests));
    }
    lines.push(format!(
        "  failed: {}",
        describe_failures([r.app_errors, r.reset, r.refused, r.cut, r.shed, r.unanswered, r.overloaded])
    ));
    lines.push(format!("  caused by the platform: {}", r.platform_caused));
    lines.push(format!(
        "  assets: {} served from other releases, {} not found",
        r.assets_recovered, r.assets_missed
    ));
    lines.push(format!("  404 responses for pages that the previous release served: {}", r.pages_missed));
    lines.push(format!("  event streams and WebSockets closed: {}", r.sockets_closed));
    lines.extend(receipt::difference(r).map(|sentence| format!("{sentence}.")));
    lines
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Deployment, DeploymentMetrics, MetricsReceipt, ReleaseMetrics, Served};

    use super::{render, to_json};

    fn sample_metrics() -> DeploymentMetrics {
        let release = |release, requests, app_errors| ReleaseMetrics {
            release,
            requests,
            app_errors,
            client_errors: Some(release * 2),
            p50_ms: Some(5),
            p95_ms: Some(30),
            p99_ms: Some(1_500),
            ..ReleaseMetrics::default()
        };
        DeploymentMetrics {
            deployment: Some(Deployment {
                number: 42,
                project: "my-app".to_owned(),
                environment: "production".to_owned(),
                phase: "succeeded".to_owned(),
                release: 4,
                duration_ms: 78_000,
                ..Deployment::default()
            }),
            time_to_healthy_ms: Some(14_000),
            drain_ms: Some(15_000),
            before_span_ms: 300_000,
            before: vec![release(3, 4_011, 12)],
            during: vec![release(3, 200, 1), release(4, 90, 0)],
            receipt: Some(MetricsReceipt {
                requests: 290,
                app_errors: 1,
                assets_recovered: 9,
                assets_missed: 2,
                pages_missed: 3,
                sockets_closed: 4,
                served: vec![Served { release: 3, node: "n\x1b1".to_owned(), requests: 200 }],
                ..MetricsReceipt::default()
            }),
            ..DeploymentMetrics::default()
        }
    }

    #[test]
    fn renders_text() {
        assert_eq!(
            render(&sample_metrics()),
            "\
Deployment #42 of my-app (production) succeeded.

  Duration         1m18s
  Time to healthy  14s
  Drain time       15s

           RELEASE  REQUESTS  FAILED  ERROR RATE  4XX  P50  P95   P99
5m before  r3       4011      12      0.2%        6    5ms  30ms  1.5s
during     r3       200       1       0.5%        6    5ms  30ms  1.5s
           r4       90        0       0%          8    5ms  30ms  1.5s
after      -

Receipt: 290 requests
  handled by instances: 200
    r3 on n\\x1b1: 200
  failed: 1 5xx from the application, 0 reset by the application, 0 refused, 0 cut off, 0 with no instance available
  caused by the platform: 0
  assets: 9 served from other releases, 2 not found
  404 responses for pages that the previous release served: 3
  event streams and WebSockets closed: 4
The totals differ because a request that reaches no instance, or that is cut off, is not handled, or because the nodes began counting at different moments."
        );
    }

    #[test]
    fn renders_json() {
        let metrics_json = to_json(&sample_metrics());
        assert_eq!(metrics_json["deployment"], 42);
        assert_eq!(metrics_json["receipt"]["platform_caused"], 0);
        assert_eq!(metrics_json["during"][1]["requests"], 90);
        assert_eq!(metrics_json["during"][1]["client_errors"], 8);
        assert_eq!(metrics_json["receipt"]["assets_recovered"], 9);
        assert_eq!(metrics_json["before"][0]["p99_ms"], 1_500);
    }
}
