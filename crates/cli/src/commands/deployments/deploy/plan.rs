//! Renders the rollout plan for a dry run.

use serde_json::{Value, json};
use temps_core::text;
use temps_wire::proto::{DeploymentPreview, PreviewStep, ProcessPreview};

use crate::json;
use crate::screen::escape;

pub(super) fn to_json(plan: &DeploymentPreview) -> Value {
    let step_json = |s: &PreviewStep| json!({ "ready": s.ready, "keep_old": s.keep_old, "weight": s.weight, "hold_ms": s.hold_ms });
    let process_json = |p: &ProcessPreview| {
        json!({
            "name": p.name,
            "steps": p.steps.iter().map(step_json).collect::<Vec<_>>(),
            "after": p.after,
            "nodes": p.nodes,
            "peak_instances": p.peak,
            "least_serving": p.least_serving,
            "critical_nodes": p.critical_nodes,
        })
    };
    json!({
        "no_change": plan.no_change,
        "after": plan.after,
        "release_command_last": plan.contracts,
        "processes": plan.processes.iter().map(process_json).collect::<Vec<_>>(),
        "covered": json::setting_overrides(&plan.covered),
        "partial": plan.partial,
        "stuck": (!plan.stuck.is_empty()).then_some(&plan.stuck),
    })
}

pub(super) fn render(plan: &DeploymentPreview) -> String {
    if plan.no_change {
        return "The environment already runs this release: nothing would change.".to_owned();
    }
    let mut lines = Vec::new();
    if let Some(blocking_deployment) = plan.after {
        lines.push(format!("The deployment would be queued behind deployment #{blocking_deployment}."));
    }
    for process in &plan.processes {
        lines.push(format!("{}:", escape(&process.name)));
        if !process.after.is_empty() {
            lines.push(format!("  Order     after {}", escape(&process.after.join(" and "))));
        }
        let steps: Vec<String> = process.steps.iter().map(render_step).collect();
        lines.push(format!("  Steps     {}", steps.join(", then ")));
        lines.push(format!("  Nodes     {}", escape(&process.nodes.join(", "))));
        lines.push(format!(
            "  Capacity  at most {} instances at once, at least {} serving",
            process.peak, process.least_serving
        ));
        let critical_nodes = escape(&process.critical_nodes.join(" or "));
        lines.push(match process.critical_nodes.is_empty() {
            true => "  Failure   if any one node fails, other instances keep serving".to_owned(),
            false => format!("  Failure   if {critical_nodes} fails, there may be no instance left"),
        });
    }
    if plan.partial {
        lines.push("The rollout is too long to simulate: the figures cover only its first steps.".to_owned());
    }
    if plan.contracts {
        lines.push(
            "The release command runs last, after all instances of the previous release have exited."
                .to_owned(),
        );
    }
    if !plan.stuck.is_empty() {
        lines.push(format!("The deployment would get stuck: {}.", escape(&plan.stuck)));
    }
    lines.join("\n")
}

/// Formats a step, such as `2 new beside 1 old (25% of requests for 2m)`.
fn render_step(step: &PreviewStep) -> String {
    let old_instances_text =
        if step.keep_old == 0 { String::new() } else { format!(" beside {} old", step.keep_old) };
    let hold_text =
        if step.hold_ms == 0 { String::new() } else { format!(" for {}", text::duration(step.hold_ms)) };
    let traffic_text =
        step.weight.map(|weight| format!(" ({weight}% of requests{hold_text})")).unwrap_or_default();
    format!("{} new{old_instances_text}{traffic_text}", step.ready)
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{DeploymentPreview, PreviewStep, ProcessPreview};

    use super::render;

    #[test]
    fn renders_plan_as_text() {
        let step = |ready, keep_old, weight, hold_ms| PreviewStep { ready, keep_old, weight, hold_ms };
        let web_process = ProcessPreview {
            name: "web".to_owned(),
            steps: vec![step(1, 3, Some(5), 120_000), step(3, 0, None, 0)],
            nodes: vec!["n1".to_owned(), "n2".to_owned(), "n3".to_owned()],
            peak: 4,
            after: vec!["worker".to_owned()],
            least_serving: 3,
            critical_nodes: Vec::new(),
        };
        let worker_process = ProcessPreview {
            name: "worker".to_owned(),
            critical_nodes: vec!["n1".to_owned(), "n2".to_owned()],
            after: Vec::new(),
            ..web_process.clone()
        };
        let preview = DeploymentPreview {
            after: Some(41),
            processes: vec![web_process, worker_process],
            stuck: "deployment #41, which is paused".to_owned(),
            ..DeploymentPreview::default()
        };
        assert_eq!(
            render(&preview),
            "\
The deployment would be queued behind deployment #41.
web:
  Order     after worker
  Steps     1 new beside 3 old (5% of requests for 2m), then 3 new
  Nodes     n1, n2, n3
  Capacity  at most 4 instances at once, at least 3 serving
  Failure   if any one node fails, other instances keep serving
worker:
  Steps     1 new beside 3 old (5% of requests for 2m), then 3 new
  Nodes     n1, n2, n3
  Capacity  at most 4 instances at once, at least 3 serving
  Failure   if n1 or n2 fails, there may be no instance left
The deployment would get stuck: deployment #41, which is paused."
        );
    }
}
