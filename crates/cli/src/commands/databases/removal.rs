//! Removes a database, and lists the removed ones that can still be restored.

use std::time::Duration;

use jiff::tz::TimeZone;
use serde_json::{Value, json};
use temps_wire::client::{Api, Client};
use temps_wire::proto::{
    Database, DatabaseChanged, ListDatabasesRequest, ListDatabasesResponse, RemoveDatabaseRequest,
    RemovedDatabase,
};
use temps_wire::states::DatabaseState;
use temps_wire::wording::databases as wording;

use super::wait::POLL_INTERVAL;
use super::{Console, fetch};
use crate::commands::projects::lifecycle::describe_revoked;
use crate::exit::{Code, Failure};
use crate::json::time;
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;
use crate::timeline::format_date;
use crate::watch::wait_for_interrupt;

/// Longer than the cluster waits for a database's last backup.
const TIMEOUT: Duration = Duration::from_secs(15 * 60);

pub(super) async fn run(
    console: &mut Console,
    request: RemoveDatabaseRequest,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let (client, mode) = (console.client()?, console.settings.confirm_mode(consent));
    let name = request.database.clone();
    let result = json!({ "removed": name });
    if list(&client).await?.removed.iter().any(|removed| removed.id == name) {
        let question = format!("Delete the keys of {name}? Its backups can then never be restored.");
        console.screen.confirm_by_name(&escape(&question), &name, mode)?;
        client.send(&request, Api::remove_database).await?;
        return console.print_result(&result, &escape(&format!("Deleted the keys of {name}.")));
    }
    let database = fetch(&client, &name).await?;
    let question = format!("Remove {name}? {}.", wording::removal_effect(&database));
    console.screen.confirm_by_name(&escape(&question), &name, mode)?;
    let DatabaseChanged { revoked, removed_id, .. } = client.send(&request, Api::remove_database).await?;
    let result = json!({ "removed": name, "revoked": revoked });
    let mut text = format!("Removed {name}.");
    if !removed_id.is_empty() {
        console.screen.note("saving the last writes");
        let listed =
            await_removal(&client, &name).await?.into_iter().find(|removed| removed.id == removed_id);
        text += &describe_restore(&database, &removed_id, listed, &console.screen.options.zone);
    }
    if !revoked.is_empty() {
        text += &format!(" {}", describe_revoked(&name, &revoked));
    }
    let volumes = format!("Its volumes are kept until you delete them; see  temps volumes list -p {name}");
    console.print_result(&result, &format!("{}\n{}", escape(&text), escape(&volumes)))
}

/// Formats the list that is printed after the table of databases. Returns an empty string if there are none.
pub(super) fn section(databases: &[RemovedDatabase], zone: &TimeZone) -> String {
    if databases.is_empty() {
        return String::new();
    }
    let date =
        |millis: Option<u64>| millis.map_or_else(|| "-".to_owned(), |millis| format_date(millis, zone));
    let mut table = Table::new(["ID", "ENGINE", "BACKUPS IN", "RESTORABLE FROM", "TO", "KEPT UNTIL"]);
    for removed in databases.iter().cloned() {
        let [from, to, expiry] =
            [removed.restorable_from_ms, removed.restorable_until_ms, Some(removed.expires_ms)].map(date);
        table.add_row([removed.id, removed.engine, removed.place, from, to, expiry]);
    }
    format!("\n\nRemoved, for `temps databases restore ID --as NAME`:\n{}", table.render())
}

pub(super) fn to_json(removed: &RemovedDatabase) -> Value {
    json!({
        "id": removed.id,
        "name": removed.name,
        "engine": removed.engine,
        "place": removed.place,
        "restorable_from": time(removed.restorable_from_ms),
        "restorable_until": time(removed.restorable_until_ms),
        "removed_at": time(Some(removed.removed_ms)),
        "expires_at": time(Some(removed.expires_ms)),
    })
}

pub(super) async fn list(client: &Client) -> Result<ListDatabasesResponse, Failure> {
    Ok(client.send(&ListDatabasesRequest {}, Api::list_databases).await?)
}

/// Waits until the database is gone, and returns all removed databases.
pub(super) async fn await_removal(client: &Client, name: &str) -> Result<Vec<RemovedDatabase>, Failure> {
    let waiting = async {
        loop {
            let ListDatabasesResponse { databases, removed } = list(client).await?;
            if !databases.iter().any(|d| d.name == name && d.state() == Some(DatabaseState::Removing)) {
                return Ok(removed);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    };
    let stopped = |code, reason| {
        Failure::new(code, reason).help("the removal continues; follow it with  temps databases list")
    };
    tokio::select! {
        () = wait_for_interrupt() => Err(stopped(Code::Interrupted, "interrupted")),
        result = tokio::time::timeout(TIMEOUT, waiting) => result.map_err(|_| stopped(Code::TimedOut, "timed out"))?,
    }
}

/// The database is not `listed` for a caller whose role in it has ended with the removal.
fn describe_restore(
    database: &Database,
    id: &str,
    listed: Option<RemovedDatabase>,
    zone: &TimeZone,
) -> String {
    let command = format!("temps databases restore {id} --as {}", database.name);
    let had_backup = database.backups.as_ref().is_some_and(|backups| backups.restorable_until_ms.is_some());
    match listed.and_then(|removed| Some((removed.expires_ms, removed.restorable_until_ms?))) {
        Some((expiry, moment)) => format!(
            " Until {}, its data as of {} can be restored with  {command}",
            format_date(expiry, zone),
            format_date(moment, zone)
        ),
        None if had_backup => format!(" An admin of the cluster can restore it with  {command}"),
        None => format!(" It had no finished backup, but an admin of the cluster can try  {command}"),
    }
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::DatabaseBackups;

    use super::{Database, TimeZone, describe_restore};

    #[test]
    fn caller_who_lost_the_role_learns_who_can_restore() {
        let backups = Some(DatabaseBackups { restorable_until_ms: Some(1), ..DatabaseBackups::default() });
        let database = Database { name: "db".to_owned(), backups, ..Database::default() };
        assert_eq!(
            describe_restore(&database, "db@7", None, &TimeZone::UTC),
            " An admin of the cluster can restore it with  temps databases restore db@7 --as db"
        );
    }
}
