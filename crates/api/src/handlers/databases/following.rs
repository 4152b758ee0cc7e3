//! Keeps a database from being removed while it follows another server. Its replication slot would stay there, and
//! make that server keep WAL until its disk is full.

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use serde_json::Value;
use temps_core::databases;
use temps_core::model::ClusterState;
use temps_wire::proto::{CommandInput, StartCommand};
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
pub(super) async fn refuse_removal(context: &ApiContext, state: &ClusterState, name: &str) -> ApiResult<()> {
    let abandon = format!("run `temps databases import {name} --abandon` first");
    let status = tokio::time::timeout(TIMEOUT, import_status(context, state, name)).await.map_err(|_| {
        Status::failed_precondition(format!(
            "{name} has not said in time whether it follows another server; if it does, {abandon}, and otherwise try again"
        ))
    })?;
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
