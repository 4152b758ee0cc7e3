//! Warns after a deployment if the application is unavailable, or at risk of becoming so.

use std::time::Duration;

use temps_core::problems::ProblemKind;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{Condition, StatusRequest, StatusResponse};
use temps_wire::states::Standing;

use crate::screen::{Screen, escape};

/// Kept short because the deployment has already finished.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// Prints warnings about three things: the problems and risks of the environment and its repository, the
/// problems of its databases, and the upcoming expiry of the caller's token. The rest of the cluster's status
/// is omitted, because it concerns only the cluster's operator.
pub async fn warn_about_risks(screen: &mut Screen, client: &Client, project: &str, environment: &str) {
    let Some(status) = fetch_status(client, project, environment).await else { return };
    let is_relevant = |c: &&Condition| {
        c.project == project
            || c.is_problem() && !c.project.is_empty()
            || c.kind() == Some(ProblemKind::TokenExpiring)
    };
    for text in status.conditions.iter().filter(is_relevant).map(|c| &c.text) {
        screen.warn(&escape(text));
    }
}

/// Warns if the environment is stopped and no deployment is about to start it. Returns whether that is so.
pub async fn warn_if_stopped(screen: &mut Screen, client: &Client, project: &str, environment: &str) -> bool {
    let status =
        fetch_status(client, project, environment).await.and_then(|mut status| status.environments.pop());
    let is_stopped =
        status.is_some_and(|status| status.standing() == Some(Standing::Stopped) && status.live.is_none());
    if is_stopped {
        screen.warn(&format!(
            "{project} ({environment}) is still stopped, so visitors get 503; start it with  temps start -p {project} -e {environment}"
        ));
    }
    is_stopped
}

async fn fetch_status(client: &Client, project: &str, environment: &str) -> Option<StatusResponse> {
    let request = StatusRequest { project: project.to_owned(), environment: environment.to_owned() };
    let response = tokio::time::timeout(STATUS_TIMEOUT, client.send(&request, Api::status)).await;
    response.ok()?.ok()
}
