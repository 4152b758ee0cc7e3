//! Completes the summary of a failed deployment with the failed instance's log.

use std::time::Duration;

use futures_util::TryStreamExt;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{DeploymentDetail, LogLine, LogsRequest};
use temps_wire::wording::failure::Failure;

/// Timeout for reading the log. It is longer than the server's timeout for reaching the node that stores the
/// log, so that the user sees the server's error, which names the unreachable node.
const LOG_TIMEOUT: Duration = Duration::from_secs(15);

/// Returns the failure summary, or `None` if the deployment has not failed. If the log cannot be read, the
/// summary says so.
pub async fn fetch(client: &Client, detail: &DeploymentDetail) -> Option<Failure> {
    let mut failure = Failure::from_detail(detail)?;
    if let Some(request) = failure.log_request.clone() {
        failure.add_log(match tokio::time::timeout(LOG_TIMEOUT, read_log(client, &request)).await {
            Ok(lines) => lines.map_err(|error| error.to_string()),
            Err(_) => Err("the cluster did not respond in time".to_owned()),
        });
    }
    Some(failure)
}

async fn read_log(client: &Client, request: &LogsRequest) -> Result<Vec<LogLine>, ClientError> {
    Ok(client.send(request, Api::logs).await?.try_collect().await?)
}
