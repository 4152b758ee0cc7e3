//! Formats databases as text and JSON.

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_core::text;
use temps_wire::proto::Database;
use temps_wire::states::DatabaseState;
use temps_wire::wording::databases as wording;

use crate::json::{text_or_null, time};
use crate::screen::{Table, escape};
use crate::timeline::format_date;

pub(super) fn table(databases: &[Database]) -> String {
    if databases.is_empty() {
        return "No databases were found. Create one with  temps databases create NAME --for PROJECT"
            .to_owned();
    }
    let mut table = Table::new(["DATABASE", "STATE", "PRIMARY", "COPIES", "SIZE", "LINKED TO", "ENGINE"]);
    for database in databases {
        table.add_row([
            database.name.clone(),
            database.state.clone(),
            wording::primary_node(database).to_owned(),
            wording::healthy_copies(database),
            wording::size(&database.bytes),
            wording::applications(database),
            wording::kind(database),
        ]);
    }
    table.render()
}

/// Formats a database's status as text. The `activity` sections are inserted before the problems and
/// warnings, so that those are printed last.
pub(super) fn describe(database: &Database, activity: Vec<String>, zone: &TimeZone) -> String {
    let has_detail = !database.detail.is_empty() && database.state() != Some(DatabaseState::Failed);
    let detail = if has_detail { format!(" ({})", database.detail) } else { String::new() };
    let mut sections = vec![escape(&format!("{}: {}{detail}", database.name, database.state))];
    if !database.copies.is_empty() {
        let mut table = Table::new(["COPY", "NODE", "ROLE", "LAG", "POSITION", "VERSION", "FREE SPACE"]);
        for copy in database.copies.iter().cloned() {
            let [lag, free] = [&copy.lag_bytes, &copy.free_bytes].map(wording::size);
            table.add_row([copy.name, copy.node, copy.role, lag, copy.position, copy.version, free]);
        }
        sections.push(table.render());
    }
    sections.push(render_facts(facts(database, zone)));
    sections.extend(activity);
    sections.extend(database.problems.iter().map(|text| format!("Problem: {}", escape(text))));
    sections.extend(database.warnings.iter().map(|text| format!("Warning: {}", escape(text))));
    sections.join("\n\n")
}

pub(super) fn render_facts(facts: Vec<(&str, String)>) -> String {
    let facts = facts.into_iter().filter(|(_, text)| !text.is_empty());
    facts.map(|(label, text)| format!("{label:<14}{}", escape(&text))).collect::<Vec<_>>().join("\n")
}

fn facts(database: &Database, zone: &TimeZone) -> Vec<(&'static str, String)> {
    let options = database.options.clone().unwrap_or_default();
    let backups = database.backups.clone().unwrap_or_default();
    let date = |millis| format_date(millis, zone);
    let span = backups.restorable_from_ms.zip(backups.restorable_until_ms);
    let tested = backups.tested_ms.map(|millis| format!(" at {}", date(millis))).unwrap_or_default();
    let settings: Vec<_> = options.settings.iter().map(|(name, value)| format!("{name}={value}")).collect();
    let mut facts = vec![
        ("Engine", wording::kind(database)),
        ("Version", wording::platform(database).unwrap_or_default()),
        ("Size", wording::size(&database.bytes)),
        ("Memory", format!("{} per copy", wording::memory(&options.memory_bytes))),
        ("Extensions", options.extensions.join(", ")),
        ("Settings", settings.join(", ")),
    ];
    let backup_facts = [
        (
            "Backups",
            format!(
                "{} in {}, kept for {} days",
                text::bytes(backups.bytes),
                backups.place,
                options.keep_days()
            ),
        ),
        (
            "Restorable",
            span.map_or_else(
                || "not yet".to_owned(),
                |(from, until)| format!("{} to {}", date(from), date(until)),
            ),
        ),
        ("Restore test", format!("{}{tested}", wording::test_result(&backups))),
    ];
    facts.extend(backup_facts.into_iter().filter(|_| !database.cache));
    facts.extend([
        ("Rotation", database.rotation.clone()),
        ("Failed switch", database.switch_failure.clone()),
    ]);
    facts.extend(
        database
            .restored_to_ms
            .map(|millis| ("Restored from", format!("{} as of {}", database.restored_from, date(millis)))),
    );
    facts.extend(database.links.iter().map(|link| {
        let secret = if link.variable.is_empty() {
            ", whose secret no longer leads here".to_owned()
        } else {
            format!(" as {}, {}", link.variable, wording::connection(link))
        };
        ("Linked to", wording::application(link) + &secret)
    }));
    facts
}

pub(super) fn to_json(database: &Database) -> Value {
    let backups = database.backups.clone().unwrap_or_default();
    json!({
        "name": database.name,
        "engine": wording::engine(database).name(),
        "major_version": database.major_version,
        "base_image": text_or_null(&database.base_image),
        "cache": database.cache,
        "state": database.state,
        "detail": text_or_null(&database.detail),
        "options": database.options,
        "copies": database.copies,
        "links": database.links,
        "rotation": text_or_null(&database.rotation),
        "bytes": database.bytes,
        "backups": {
            "place": backups.place,
            "restorable_from": time(backups.restorable_from_ms),
            "restorable_until": time(backups.restorable_until_ms),
            "newest_at": time(backups.newest_ms),
            "bytes": backups.bytes,
            "failure": text_or_null(&backups.failure),
            "tested_at": time(backups.tested_ms),
            "test_failure": text_or_null(&backups.test_failure),
        },
        "needs_update": database.needs_update,
        "problems": database.problems,
        "warnings": database.warnings,
        "switch_failure": text_or_null(&database.switch_failure),
        "restored_from": text_or_null(&database.restored_from),
        "restored_to": time(database.restored_to_ms),
    })
}
