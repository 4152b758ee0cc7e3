//! Text about managed databases.

use std::collections::BTreeMap;

use temps_core::databases::parameters::NEED_RESTART;
use temps_core::model::DatabaseEngine;
use temps_core::text;

use crate::proto::{
    Database, DatabaseActivity, DatabaseBackups, DatabaseCopy, DatabaseLink, DatabaseOptions, DatabaseQueue,
    DatabaseTransaction,
};
use crate::states::CopyRole;

/// What a forced promotion of a copy loses.
pub const PROMOTION_LOSS: &str = "Confirmed writes that it lacks are lost for good.";
/// What happens if a rotation revokes the old passwords at once.
pub const REVOCATION_RISK: &str = "Its applications fail until they have restarted.";

/// Returns the database's engine.
#[must_use]
pub fn engine(database: &Database) -> DatabaseEngine {
    DatabaseEngine::parse(&database.engine).unwrap_or_default()
}

#[must_use]
pub fn is_postgres(database: &Database) -> bool {
    engine(database) == DatabaseEngine::Postgres
}

/// Returns the name of the database's engine, followed by `cache` if the database is a cache. For example,
/// `Valkey cache`.
#[must_use]
pub fn kind(database: &Database) -> String {
    format!("{}{}", engine(database).title(), if database.cache { " cache" } else { "" })
}

/// Formats the database's major version and base image, such as `17 on debian:13-slim`. Returns `None` if the
/// node is older than 0.17 and does not report them.
#[must_use]
pub fn platform(database: &Database) -> Option<String> {
    database.major_version.map(|major| format!("{major} on {}", database.base_image))
}

#[must_use]
pub fn size(bytes: &Option<u64>) -> String {
    bytes.map_or_else(|| "-".to_owned(), text::bytes)
}

#[must_use]
pub fn primary(database: &Database) -> Option<&DatabaseCopy> {
    database.copies.iter().find(|copy| copy.role() == Some(CopyRole::Primary))
}

#[must_use]
pub fn primary_node(database: &Database) -> &str {
    primary(database).map_or("-", |copy| &copy.node)
}

/// Returns a text such as `2 of 3`.
#[must_use]
pub fn healthy_copies(database: &Database) -> String {
    let healthy = database.copies.iter().filter(|copy| copy.is_healthy());
    format!(
        "{} of {}",
        healthy.count(),
        database.options.as_ref().and_then(|options| options.copies).unwrap_or_default()
    )
}

#[must_use]
pub fn application(link: &DatabaseLink) -> String {
    format!("{} ({})", link.project, link.environment)
}

#[must_use]
pub fn applications(database: &Database) -> String {
    let mut names: Vec<_> = database.links.iter().map(application).collect();
    names.dedup();
    names.join(", ")
}

/// Describes how a linked application connects to the database (directly or through the pool), and with which
/// privileges.
#[must_use]
pub fn connection(link: &DatabaseLink) -> String {
    let route = match link.direct_variable.as_str() {
        _ if !link.pool => "direct".to_owned(),
        "" => "through the pool".to_owned(),
        name => format!("through the pool (direct as {name})"),
    };
    match link.role.as_str() {
        "" if link.read_only => format!("{route}, read-only"),
        "" => route,
        role => format!("{route}, with the role {role}"),
    }
}

#[must_use]
pub fn test_result(backups: &DatabaseBackups) -> &'static str {
    match backups.tested_ms {
        None => "not run yet",
        Some(_) if backups.test_failure.is_empty() => "passed",
        Some(_) => "failed",
    }
}

#[must_use]
pub fn connection_states(activity: &DatabaseActivity) -> String {
    format!("{} active, {} idle in a transaction", activity.active_connections, activity.idle_in_transaction)
}

#[must_use]
pub fn archive_delay(activity: &DatabaseActivity) -> String {
    match activity.archive_backlog_bytes {
        0 => "up to date".to_owned(),
        _ => format!("{} behind", text::duration(activity.archive_delay_ms)),
    }
}

#[must_use]
pub fn session(transaction: &DatabaseTransaction) -> String {
    format!("pid {} of {}, {}", transaction.pid, transaction.role, transaction.state)
}

#[must_use]
pub fn statement(text: &str) -> &str {
    if text.is_empty() { "(only deployers see statements)" } else { text }
}

pub const UNREAD_KEYS: &str = "There are too many keys to look at all of them, so a longer queue may exist.";

#[must_use]
pub fn queue(DatabaseQueue { name, database, .. }: &DatabaseQueue) -> String {
    let name = if name.is_empty() { "(only deployers see names)" } else { name };
    if *database == 0 { name.to_owned() } else { format!("{name} (database {database})") }
}

#[must_use]
pub fn statement_time(micros: &u64) -> String {
    match micros / 1_000 {
        millis @ 0..10 => format!("{millis}.{:02}ms", micros % 1_000 / 10),
        millis => text::duration(millis),
    }
}

/// Parses `NAME=VALUE`.
///
/// # Errors
/// Fails if `text` has no `=`, or if the value is empty.
pub fn parse_setting(text: &str) -> Result<(String, String), String> {
    let pair = text.split_once('=').filter(|(_, value)| !value.is_empty());
    pair.map(|(name, value)| (name.to_owned(), value.to_owned()))
        .ok_or_else(|| format!("{text:?} is not NAME=VALUE, such as work_mem=16MB"))
}

/// Merges `set` and `unset` into the `settings` field of a request. A setting to unset gets an empty value.
///
/// # Errors
/// Fails if a setting is named twice.
pub fn setting_changes(
    set: Vec<(String, String)>,
    unset: Vec<String>,
) -> Result<BTreeMap<String, String>, String> {
    let mut changes = BTreeMap::new();
    for (name, value) in set.into_iter().chain(unset.into_iter().map(|name| (name, String::new()))) {
        if changes.insert(name.clone(), value).is_some() {
            return Err(format!("the setting {name:?} is named twice; set or unset it once"));
        }
    }
    Ok(changes)
}

/// Formats a memory limit as users write it.
#[must_use]
pub fn memory(bytes: &Option<u64>) -> String {
    format!("{}M", bytes.unwrap_or_default() >> 20)
}

/// Says whether a database can be restored after its removal. The sentence has no full stop.
#[must_use]
pub fn removal_effect(database: &Database) -> String {
    let days = database.options.as_ref().and_then(|options| options.keep_days).unwrap_or_default();
    match database.backups.as_ref().filter(|backups| backups.outlive_removal) {
        Some(backups) if backups.restorable_until_ms.is_some() => {
            let unit = if days == 1 { "day" } else { "days" };
            format!("An admin of the cluster can restore it from its backups for {days} {unit}")
        }
        Some(_) => "It has no backup yet, so Temps may be unable to restore it".to_owned(),
        None => "Temps cannot restore it afterwards".to_owned(),
    }
}

/// Says what an update loses or interrupts, in one sentence for each risk. `changes` has only the options
/// that the update sets.
#[must_use]
pub fn update_risks(database: &Database, changes: &DatabaseOptions, rebuild: bool) -> Vec<String> {
    let (name, old) = (&database.name, database.options.clone().unwrap_or_default());
    let mut risks = Vec::new();
    if !changes.backups_to.is_empty() && changes.backups_to != old.backups_to {
        risks.push(format!("The restorable span of {name} begins again in {}.", changes.backups_to));
    }
    if changes.copies.is_some_and(|copies| copies < old.copies())
        || changes.keep_days.is_some_and(|days| days < old.keep_days())
    {
        risks.push(format!("This deletes standbys or backups of {name}."));
    }
    let needs_restart = NEED_RESTART.iter().any(|name| changes.settings.contains_key(*name));
    if rebuild || needs_restart || changes.memory_bytes.is_some() || !changes.extensions.is_empty() {
        risks.extend(match database.copies.len() {
            1 => Some(format!("{name} has a single copy, which is down while it restarts.")),
            _ => switch_risk(database),
        });
    }
    risks
}

/// Names the applications whose connections a switchover closes, if there are any.
#[must_use]
pub fn switch_risk(database: &Database) -> Option<String> {
    let mut unpooled: Vec<_> = database.links.iter().filter(|link| !link.pool).map(application).collect();
    unpooled.dedup();
    let subject = if is_postgres(database) { "Without the pool, the" } else { "The" };
    (!unpooled.is_empty() && !database.copies.is_empty())
        .then(|| format!("{subject} switchover closes the connections of {}.", unpooled.join(", ")))
}

/// Returns the question before an application is unlinked, without its question mark.
#[must_use]
pub fn unlink_question(database: &str, project: &str, environment: &str) -> String {
    format!("Close the connections of {project} ({environment}) to {database}, and refuse new ones")
}

/// Returns the question before a rotation of the passwords, without its question mark.
#[must_use]
pub fn rotation_question(database: &str, now: bool) -> String {
    match now {
        true => format!("Revoke all URLs of {database} now"),
        false => {
            format!("Restart the applications of {database} with new URLs, and then revoke the old ones")
        }
    }
}

/// Says which secrets the requested `link` has set, and what it has kept of an earlier link. `restart` names
/// the way to restart an application.
#[must_use]
pub fn link_result(database: &Database, link: &DatabaseLink, restart: &str) -> String {
    let linked = application(link);
    let variable =
        if link.variable.is_empty() { engine(database).default_variable() } else { &link.variable };
    let recorded =
        database.links.iter().find(|other| application(other) == linked && other.variable == variable);
    let secrets = match recorded.map_or("", |link| &link.direct_variable) {
        "" => format!("secret {variable}"),
        direct => format!("secrets {variable} and {direct}"),
    };
    let kept = match recorded {
        Some(recorded) if recorded.read_only && !link.read_only => " It stays read-only.".to_owned(),
        Some(recorded) if !recorded.role.is_empty() && link.role.is_empty() => {
            format!(" It keeps the role {}.", recorded.role)
        }
        _ => String::new(),
    };
    let pool =
        if recorded.is_some_and(|recorded| recorded.pool && !link.pool) { " It keeps the pool." } else { "" };
    format!("{linked} gets the {secrets} with its next deployment or {restart}.{kept}{pool}")
}
