//! Lists the volumes that removed containers have left on the nodes.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_wire::proto::KeptVolume;
use temps_wire::wording::volumes as wording;

use crate::json;
use crate::screen::Table;
use crate::timeline::format_date;

/// Formats the list of volumes left by removed containers, which is printed after the volume table. Returns
/// an empty string if there are none.
pub(super) fn section(volumes: &[KeptVolume], zone: &TimeZone) -> String {
    if volumes.is_empty() {
        return String::new();
    }
    let mut table =
        Table::new(["ID", "PROJECT", "ENVIRONMENT", "PATH", "FROM", "NODE", "SIZE", "STATE", "KEPT UNTIL"]);
    for kept in volumes {
        table.add_row([
            format!("v{}", kept.id),
            kept.project.clone(),
            kept.environment.clone(),
            kept.path.clone(),
            wording::origin(kept),
            kept.node.clone(),
            wording::kept_size(kept),
            kept.state.clone(),
            format_date(kept.expires_ms, zone),
        ]);
    }
    format!("\n\nKept from removed containers, for `temps volumes adopt ID`:\n{}", table.render())
}

pub(super) fn to_json(kept: &KeptVolume) -> Value {
    json!({
        "id": format!("v{}", kept.id),
        "project": kept.project,
        "environment": kept.environment,
        "path": kept.path,
        "node": kept.node,
        "bytes": kept.bytes,
        "state": kept.state,
        "process": json::text_or_null(&kept.process),
        "release": kept.release,
        "run_time_ms": kept.run_time_ms,
        "expires_at": json::time(Some(kept.expires_ms)),
        "docker_volume": kept.docker_volume,
    })
}
