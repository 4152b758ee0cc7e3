//! Delays a deployment while a database that it will use is being created.

use std::collections::BTreeMap;
use std::time::Duration;

use temps_core::model::PREVIEW_ENVIRONMENT;
use temps_core::text;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{Database, DatabaseLink, ListDatabasesRequest};
use temps_wire::states::DatabaseState;
use tokio::time::{sleep, timeout};

use crate::job::DeployJob;
use crate::screen::{Screen, escape};

const POLL_INTERVAL: Duration = Duration::from_secs(1);

/// Returns the databases that the token may view, or `None` if the request fails.
pub(crate) async fn list(client: &Client) -> Option<Vec<Database>> {
    Some(client.send(&ListDatabasesRequest {}, Api::list_databases).await.ok()?.databases)
}

/// Waits until the databases that are linked to the job's environment have been created. A failure or a
/// timeout only prints a warning, because the release may work without the databases.
pub(crate) async fn wait_until_created(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    mut databases: Vec<Database>,
    limit: Duration,
) {
    let is_linked = |database: &&Database| database.links.iter().any(|link| is_used_by(link, job));
    let limit_text = text::duration(u64::try_from(limit.as_millis()).unwrap_or(u64::MAX));
    let poll = async {
        let mut printed_details = BTreeMap::new();
        while databases.iter().filter(is_linked).any(is_pending) {
            for Database { name, detail, .. } in databases.iter().filter(is_linked).filter(|d| is_pending(d))
            {
                if printed_details.insert(name.clone(), detail.clone()).as_ref() != Some(detail) {
                    screen.note(&escape(&format!(
                        "Waiting up to {limit_text} for the new database {name}: {detail}"
                    )));
                }
            }
            sleep(POLL_INTERVAL).await;
            if let Some(current) = list(client).await {
                databases = current;
            }
        }
    };
    let _ = timeout(limit, poll).await;
    for database @ Database { name, detail, .. } in databases.iter().filter(is_linked) {
        if is_pending(database) || database.state() == Some(DatabaseState::Failed) {
            screen.warn(&escape(&format!(
                "deploying although the database {name} is not ready ({detail}); see  temps databases show {name}"
            )));
        }
    }
}

fn is_used_by(link: &DatabaseLink, job: &DeployJob) -> bool {
    // All previews share the database links of the `preview` environment.
    let environment = if job.file.spec.preview.is_some() { PREVIEW_ENVIRONMENT } else { &job.environment };
    link.project == job.project && link.environment == environment
}

fn is_pending(database: &Database) -> bool {
    matches!(database.state(), Some(DatabaseState::Creating | DatabaseState::Restoring))
}
