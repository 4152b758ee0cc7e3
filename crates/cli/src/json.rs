//! Converts API messages to `--json` output. The field names are stable.

use serde_json::{Value, json};
use temps_wire::proto::{
    EnvironmentStatus, InstanceStory, LeftOnNode, Node, NodeDetail, ProcessStatus, StoryLine,
};

use crate::waits;

pub(crate) use temps_deploy::json::{
    build_log_line, deployment, deployment_detail, event, instance, setting_overrides, text_or_null, time,
};

pub(crate) fn node(n: &Node) -> Value {
    json!({
        "id": n.id,
        "waiting": waits::to_json(&n.waiting),
        "name": n.name,
        "status": n.status,
        "leader": n.leader,
        "cordoned": n.cordoned,
        "draining": n.draining,
        "drained": n.drained,
        "control": n.control,
        "edge_http": n.edge_http,
        "version": n.version,
        "instances": n.instances,
        "runtime": text_or_null(&n.runtime),
        "processors": text_or_null(&n.processors),
        "labels": n.labels,
        "free_bytes": n.free_bytes,
        "trouble": text_or_null(&n.trouble),
        "rebooting": n.rebooting,
        "overdue": n.overdue,
        "memory_bytes": n.memory_bytes,
        "reserved_bytes": n.reserved_bytes,
    })
}

/// Serializes an item that remains on a node, such as an instance that blocks a drain.
pub(crate) fn remaining_item(item: &LeftOnNode) -> Value {
    json!({
        "instance": text_or_null(&item.instance),
        "project": text_or_null(&item.project),
        "environment": text_or_null(&item.environment),
        "process": text_or_null(&item.process),
        "state": item.state,
        "why": item.why,
        "stuck": item.stuck,
    })
}

/// Converts a node to JSON, including its events and whatever still runs on it.
pub(crate) fn node_detail(d: &NodeDetail) -> Value {
    let mut value = node(&d.node.clone().unwrap_or_default());
    value["left"] = d.left.iter().map(remaining_item).collect();
    value["events"] = d.events.iter().map(event).collect();
    value
}

pub(crate) fn instance_history(history: &InstanceStory) -> Value {
    let line_json = |l: &StoryLine| json!({ "time": time(Some(l.wall_ms)), "kind": l.kind, "text": l.text });
    let mut value = instance(&history.instance.clone().unwrap_or_default());
    value["waiting"] = waits::to_json(&history.waiting);
    value["story"] = history.lines.iter().map(line_json).collect();
    value
}

pub(crate) fn environment(e: &EnvironmentStatus) -> Value {
    let process_json = |p: &ProcessStatus| json!({ "name": p.name, "wanted": p.wanted, "serving": p.serving, "file": p.file });
    json!({
        "project": e.project,
        "environment": e.environment,
        "release": e.release,
        "live_deployment": e.live.as_ref().map(deployment),
        "last_deployment": e.last.as_ref().map(deployment),
        "hosts": e.hosts,
        "private": e.private,
        "commit": e.commit.as_ref().map(temps_deploy::json::commit),
        "standing": text_or_null(&e.standing),
        "pause": e.pause,
        "waiting": waits::to_json(&e.waiting),
        "outage": e.outage,
        "risks": e.risks,
        "maintenance": e.maintenance.as_ref().map(|m| json!({
            "message": text_or_null(&m.message),
            "retry_after_s": m.retry_after_s,
        })),
        "processes": e.processes.iter().map(process_json).collect::<Vec<_>>(),
        "names": e.names.iter().map(|n| json!({
            "name": n.name,
            "project": text_or_null(&n.project),
            "process": text_or_null(&n.process),
            "ports": n.ports,
            "problem": text_or_null(&n.problem),
        })).collect::<Vec<_>>(),
        "instances": e.instances.iter().map(instance).collect::<Vec<_>>(),
    })
}
