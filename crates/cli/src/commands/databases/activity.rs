//! `temps databases show`: prints a database's status and the current activity on its primary.

use serde_json::json;
use temps_core::text;
use temps_wire::client::Api;
use temps_wire::proto::{Database, DatabaseActivity, DatabaseName};
use temps_wire::wording::databases as wording;

use super::{Console, fetch, view};
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::Table;

/// Maximum number of SQL statements in the text output. The JSON output has more statements, and longer
/// excerpts of them.
const MAX_STATEMENTS: usize = 5;
const MAX_STATEMENT_CHARS: usize = 80;

pub(super) async fn show(console: &mut Console, database: String) -> Result<Code, Failure> {
    let client = console.client()?;
    let name = DatabaseName { database };
    let (database, activity) =
        tokio::join!(fetch(&client, &name.database), client.send(&name, Api::get_database_activity));
    let database = database?;
    // Show the database's status even if the activity request fails.
    let activity = activity.unwrap_or_else(|error| DatabaseActivity {
        unavailable: Failure::from(error).message,
        ..DatabaseActivity::default()
    });
    let mut value = view::to_json(&database);
    value["activity"] = json!(activity.unavailable.is_empty().then_some(&activity));
    value["activity_failure"] = json!(text_or_null(&activity.unavailable));
    if let Some(fields) = value["activity"].as_object_mut() {
        fields.remove("unavailable");
    }
    let text = view::describe(&database, sections(&database, &activity), &console.screen.options.zone);
    console.print_result(&value, &text)
}

fn sections(database: &Database, activity: &DatabaseActivity) -> Vec<String> {
    if !activity.unavailable.is_empty() {
        return vec![view::render_facts(vec![("Activity", format!("unknown: {}", activity.unavailable))])];
    }
    let [used, limit] =
        [activity.memory_bytes, activity.memory_limit_bytes].map(|bytes| wording::memory(&Some(bytes)));
    let connections = format!("{} of {}", activity.connections, activity.connection_limit);
    let mut facts = vec![("Memory in use", format!("{used} of {limit}"))];
    if wording::is_postgres(database) {
        let backlog = text::bytes(activity.archive_backlog_bytes);
        facts.push(("Connections", format!("{connections} ({})", wording::connection_states(activity))));
        facts.push(("Archive", format!("{} ({backlog} waiting)", wording::archive_delay(activity))));
    } else {
        facts.push(("Connections", connections));
    }
    if let Some(oldest) = &activity.oldest_transaction {
        let age = text::duration(oldest.age_ms);
        let session = wording::session(oldest);
        facts.push(("Transactions", format!("the oldest began {age} ago ({session})")));
        facts.push(("", shorten(&oldest.statement)));
    }
    let mut sections = vec![view::render_facts(facts)];
    if !activity.slowest_statements.is_empty() {
        let mut table = Table::new(["TOTAL", "CALLS", "MEAN", "LONGEST", "SLOWEST STATEMENTS"]);
        for entry in activity.slowest_statements.iter().take(MAX_STATEMENTS) {
            let [total, mean, max] =
                [&entry.total_us, &entry.mean_us, &entry.max_us].map(wording::statement_time);
            table.add_row([
                total,
                entry.calls.to_string(),
                mean,
                max,
                shorten(wording::statement(&entry.statement)),
            ]);
        }
        sections.push(table.render());
    }
    if !activity.longest_queues.is_empty() {
        let mut table = Table::new(["LENGTH", "TYPE", "LONGEST QUEUES"]);
        for queue in &activity.longest_queues {
            table.add_row([queue.length.to_string(), queue.kind.clone(), shorten(&wording::queue(queue))]);
        }
        sections.push(table.render());
    }
    sections.extend(activity.has_unread_keys.then(|| wording::UNREAD_KEYS.to_owned()));
    sections
}

fn shorten(statement: &str) -> String {
    match statement.char_indices().nth(MAX_STATEMENT_CHARS) {
        Some((end, _)) => format!("{}...", &statement[..end]),
        None => statement.to_owned(),
    }
}
