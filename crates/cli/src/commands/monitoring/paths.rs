//! The tables of paths in `temps metrics`.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_core::text::duration;
use temps_wire::proto::{GetPathsResponse, LogsRequest};
use temps_wire::wording::logs::command;

use crate::screen::{Table, escape};
use crate::timeline::format_date;

/// The JSON output has more.
const MAX_ROWS: usize = 10;

/// Renders the tables that have rows. `logs` is the request for the logs of the same environment and period.
pub(super) fn render(paths: &GetPathsResponse, logs: LogsRequest, zone: &TimeZone) -> Vec<String> {
    let mut sections = Vec::new();
    if !paths.most_time.is_empty() {
        let [from, to] = [paths.from_ms, paths.to_ms].map(|time| format_date(time, zone));
        sections.push(format!("Paths, in the whole minutes from {from} to {to}"));
        let mut table = Table::new(["MOST TIME", "TOTAL", "REQUESTS", "MEAN"]);
        for row in paths.most_time.iter().take(MAX_ROWS) {
            table.add_row([
                row.path.clone(),
                duration(row.total_ms),
                row.requests.to_string(),
                duration(row.mean_ms),
            ]);
        }
        sections.push(table.render());
    }
    if !paths.most_failed.is_empty() {
        let mut table = Table::new(["MOST FAILED", "RELEASE", "FAILED", "REQUESTS"]);
        for row in paths.most_failed.iter().take(MAX_ROWS) {
            let release = row.release.map_or_else(|| "none".to_owned(), |id| format!("r{id}"));
            table.add_row([row.path.clone(), release, row.failed.to_string(), row.requests.to_string()]);
        }
        sections.push(table.render());
    }
    if let Some(first) = paths.most_failed.iter().find(|row| !row.search.is_empty()) {
        let command =
            command(&LogsRequest { search: first.search.clone(), level: "error".to_owned(), ..logs });
        sections.push(format!(
            "To see a path's failed requests with the application's errors:\n  {}",
            escape(&command)
        ));
    }
    sections
}

pub(super) fn to_json(paths: &GetPathsResponse) -> Value {
    json!({ "most_failed": paths.most_failed, "most_time": paths.most_time })
}
