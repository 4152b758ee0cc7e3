//! Keeps a database from being removed while it follows another server. Its replication slot would stay there, and
//! make that server keep WAL until its disk is full.

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::Value;
use temps_core::databases;
use temps_core::model::ClusterState;
use temps_wire::proto::{CommandInput, RemoveDatabaseRequest, StartCommand};
use tonic::Status;

use crate::context::ApiContext;
use crate::handlers::deployments::commands;
use crate::result::ApiResult;

/// Longer than the primary waits for a source that is unreachable.
const TIMEOUT: Duration = Duration::from_secs(20);
const MAX_RESPONSE_BYTES: usize = 256 << 10;
/// The states of an import whose slot is in use. In a later state, the import has dropped its slot, or has printed
/// how to drop it. So abandoning an import is the way out even if the source is unreachable.
const FOLLOWING_STATES: [&str; 3] = ["loading", "following", "cutting-over"];

/// Only the primary has the record of an import. A database whose primary is down can be removed without this check,
/// because nothing else could get rid of it.
pub(super) async fn refuse_removal(
    context: &ApiContext,
    state: &ClusterState,
    request: &RemoveDatabaseRequest,
) -> ApiResult<()> {
    check_status(request, import_status(context, state, &request.database)).await
}

async fn check_status(
    RemoveDatabaseRequest { database: name, force }: &RemoveDatabaseRequest,
    status: impl Future<Output = Option<Value>>,
) -> ApiResult<()> {
    let abandon = format!("run `temps databases import {name} --abandon` first");
    let status = match tokio::time::timeout(TIMEOUT, status).await {
        Ok(status) => status,
        Err(_) if *force => None,
        Err(_) => {
            return Err(Status::failed_precondition(format!(
                "{name} has not said in time whether it follows another server; try again, or run \
                 `temps databases rm {name} --force` and, if it does follow one, drop its replication slot there"
            )));
        }
    };
    match status.filter(|status| FOLLOWING_STATES.iter().any(|state| status["state"] == *state)) {
        Some(status) => Err(Status::failed_precondition(format!(
            "{name} follows {}, where its replication slot would keep WAL until the disk is full; {abandon}",
            status["source"].as_str().unwrap_or("another server")
        ))),
        None => Ok(()),
    }
}

/// Returns the result of the operation `import-status`, or `None` if the database cannot perform it.
async fn import_status(context: &ApiContext, state: &ClusterState, name: &str) -> Option<Value> {
    let view = databases::find(state, name)?;
    let node = view.node(view.database.primary()?)?;
    let (project, database_operation) = (name.to_owned(), "import-status".to_owned());
    let request = StartCommand { project, database_operation, ..StartCommand::default() };
    let start = super::operation_command(state, &request).ok()?;
    // The input stays open, because closing it interrupts the operation.
    let options = CommandInput { typed: "{}\n".into(), ..CommandInput::default() };
    let input = stream::iter([options]).chain(stream::pending()).boxed();
    let mut output = commands::start_on(context, node, start, input).await.ok()?;
    let mut response = Vec::new();
    while let Some(message) = output.try_next().await.ok()?.filter(|_| response.len() < MAX_RESPONSE_BYTES) {
        if message.exit_code.is_some() {
            break;
        }
        if message.stream == "out" {
            response.extend_from_slice(&message.text);
        }
    }
    serde_json::from_slice::<Value>(&response).ok()?.get_mut("result").map(Value::take)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use serde_json::json;

    use super::{RemoveDatabaseRequest, check_status};

    #[tokio::test(start_paused = true)]
    async fn force_overrides_only_a_primary_that_does_not_respond() {
        let request = |force| RemoveDatabaseRequest { database: "db".to_owned(), force };
        let refusal = check_status(&request(false), pending()).await.unwrap_err();
        assert!(refusal.message().contains("rm db --force"), "{refusal}");
        check_status(&request(true), pending()).await.unwrap();
        let following = ready(Some(json!({ "state": "following" })));
        assert!(check_status(&request(true), following).await.unwrap_err().message().contains("--abandon"));
    }
}
