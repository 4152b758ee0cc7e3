//! Asks a database's primary for its current activity, such as its slowest SQL statements. The result is
//! never written to the replicated log.

use std::time::Duration;

use futures_util::stream::{self, StreamExt, TryStreamExt};
use temps_core::databases::{DatabaseView, PROGRAM};
use temps_core::model::{DatabasePart, Role};
use temps_wire::proto::{CommandInput, DatabaseActivity, DatabaseName, StartCommand};
use tonic::Status;

use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::handlers::deployments::commands;
use crate::result::ApiResult;

pub(super) const OPERATION: &str = "activity";
/// The port on which a database container reports its activity as JSON. A client must first authenticate by
/// sending that container's token.
pub(super) const PORT: u16 = 8009;

const TIMEOUT: Duration = Duration::from_secs(2);
const MAX_RESPONSE_BYTES: usize = 256 << 10;

pub(crate) async fn get(
    context: &ApiContext,
    caller: Caller,
    request: DatabaseName,
) -> ApiResult<DatabaseActivity> {
    let state = context.read_best_effort().await.state;
    let view = super::find(&state, &request.database)?;
    let unavailable =
        |reason: &str| DatabaseActivity { unavailable: reason.to_owned(), ..DatabaseActivity::default() };
    let mut activity = match tokio::time::timeout(TIMEOUT, ask_primary(context, view)).await {
        Ok(result) => result.unwrap_or_else(|status| unavailable(status.message())),
        Err(_) => unavailable("the primary did not respond within 2s"),
    };
    // Hide SQL statements from viewers, because they may contain sensitive data. PostgreSQL does not remove
    // literal values from all statements, and never removes comments.
    if caller.grant.project_role(&request.database) < Some(Role::Deployer) {
        activity.slowest_statements.iter_mut().for_each(|entry| entry.statement.clear());
        // A key can contain a session's ID or an email address.
        activity.longest_queues.iter_mut().for_each(|queue| queue.name.clear());
        if let Some(transaction) = &mut activity.oldest_transaction {
            transaction.statement.clear();
        }
    }
    Ok(activity)
}

async fn ask_primary(context: &ApiContext, view: DatabaseView<'_>) -> ApiResult<DatabaseActivity> {
    let primary = view.database.primary().and_then(|copy| {
        let part = DatabasePart::Copy(copy);
        Some((part, view.instance(part)?, view.node(copy)?))
    });
    let (part, instance, node) = primary.ok_or_else(|| Status::unavailable("there is no primary"))?;
    if !view.speaks_protocol(part) {
        return Err(Status::unavailable("the primary's image does not report it"));
    }
    let words = vec![PROGRAM.to_owned(), OPERATION.to_owned()];
    let start = StartCommand { instance: Some(instance.id.0), words, ..StartCommand::default() };
    let token =
        CommandInput { typed: format!("{}\n", view.database.token(part)).into(), ..CommandInput::default() };
    let mut output = commands::start_on(context, node, start, stream::iter([token]).boxed()).await?;
    let mut response = Vec::new();
    while let Some(message) = output.try_next().await?.filter(|_| response.len() < MAX_RESPONSE_BYTES) {
        response.extend_from_slice(&message.text);
    }
    serde_json::from_slice(&response).map_err(|_| Status::unavailable("the primary's response is not valid"))
}

#[cfg(test)]
mod tests {
    use serde_json::Value;

    use super::DatabaseActivity;

    #[test]
    fn activity_matches_the_example_of_the_contract() {
        let reports: Value =
            serde_json::from_str(include_str!("../../../../databases/contract/reports.json")).unwrap();
        let example = &reports["Activity"][0];
        let activity: DatabaseActivity = serde_json::from_value(example.clone()).unwrap();
        assert_eq!(serde_json::to_value(activity).unwrap(), *example);
    }
}
