//! Converts deployments and their events to `--json` output. The field names are stable.

use serde_json::{Value, json};
use temps_wire::proto::{Commit, CoveredSetting, Deployment, DeploymentDetail, Event, Instance, LogLine};
use temps_wire::wording::failure::Failure;

use crate::timeline::timestamp;
use crate::waits;

/// Converts Unix milliseconds to an RFC 3339 time in UTC, or null if there is no valid time.
pub fn time(wall_ms: Option<u64>) -> Value {
    wall_ms.and_then(timestamp).map_or(Value::Null, |time| json!(time.to_string()))
}

pub fn text_or_null(text: &str) -> Value {
    if text.is_empty() { Value::Null } else { json!(text) }
}

pub fn event(e: &Event) -> Value {
    let id = e.id.unwrap_or_default();
    json!({
        "id": { "index": id.index, "place": id.place },
        "time": time(Some(e.wall_ms)),
        "kind": e.kind,
        "text": e.text,
        "instance": text_or_null(&e.instance),
        "node": text_or_null(&e.node),
        "deployment": e.deployment,
    })
}

pub fn commit(commit: &Commit) -> Value {
    json!({
        "hash": commit.hash,
        "subject": commit.subject,
        "author": commit.author,
        "reference": text_or_null(&commit.reference),
        "changed": commit.changed,
    })
}

pub fn deployment(d: &Deployment) -> Value {
    json!({
        "deployment": d.number,
        "project": d.project,
        "environment": d.environment,
        "kind": d.kind,
        "release": d.release,
        "from_release": d.from_release,
        "phase": d.phase,
        "ended": d.ended,
        "by": d.by,
        "created_at": time(Some(d.created_ms)),
        "ended_at": time(d.ended_ms),
        "duration_ms": d.duration_ms,
        "live_after_ms": d.live_after_ms,
        "stages": d.stages,
        "reason": text_or_null(&d.reason),
        "log_tail": d.log_tail,
        "requests": d.requests,
        "app_errors": d.app_errors,
        "platform_errors": d.platform_errors,
        "platform_caused": d.platform_caused,
        "assets_missed": d.assets_missed,
        "pages_missed": d.pages_missed,
        "killed_workers": d.killed_workers,
        "caveats": d.caveats,
        "sockets_closed": d.sockets_closed,
        "rollback_target": d.rollback_target,
        "promotable": d.promotable,
        "serves_again": d.serves_again,
        "source": text_or_null(&d.source),
        "image": text_or_null(&d.image),
        "paused": text_or_null(&d.paused),
        "taken_over_by": d.taken_over_by,
        "waits": text_or_null(&d.waits),
        "waiting": waits::to_json(&d.waiting),
        "verdict": text_or_null(&d.verdict),
        "covered": setting_overrides(&d.covered),
        "commit": d.commit.as_ref().map(commit),
    })
}

/// Serializes the cluster settings that override `temps.toml`.
pub fn setting_overrides(overrides: &[CoveredSetting]) -> Value {
    overrides.iter().map(|s| json!({ "key": s.key, "value": s.value, "file": s.file })).collect()
}

pub fn instance(i: &Instance) -> Value {
    json!({
        "id": i.id,
        "project": i.project,
        "environment": i.environment,
        "process": i.process,
        "slot": i.slot,
        "node": i.node,
        "release": i.release,
        "state": i.state,
        "attempts": i.attempts,
        "last_check": text_or_null(&i.last_check),
        "exit": text_or_null(&i.exit),
        "deployment": i.deployment,
    })
}

/// Converts a deployment to JSON, including its instances, its events, and the result of [`crate::failure::fetch`].
pub fn deployment_detail(d: &DeploymentDetail, failure: Option<&Failure>) -> Value {
    let mut value = deployment(&d.deployment.clone().unwrap_or_default());
    value["instances"] = d.instances.iter().map(instance).collect();
    value["events"] = d.events.iter().map(event).collect();
    value["comparison"] = json!(d.comparison);
    value["check_urls"] = json!(d.check_urls);
    value["failure"] = json!(failure.map(|failure| json!({
        "response": failure.response.as_ref().map(|r| json!({ "heading": r.heading, "body": r.body })),
        "earlier_errors": failure.earlier_errors,
        "log": failure.log,
        "log_note": failure.log_note,
    })));
    value
}

/// Converts a build log line to JSON. The `kind` field distinguishes log lines from events.
pub fn build_log_line(number: u64, line: &LogLine) -> Value {
    json!({
        "kind": "build_log",
        "deployment": number,
        "time": time(Some(line.wall_ms)),
        "node": text_or_null(&line.node),
        "stream": text_or_null(&line.stream),
        "text": String::from_utf8_lossy(&line.text),
    })
}
