//! The last line of a deployment: the URLs of the application.

use temps_wire::client::Client;

use super::{Console, Job};
use crate::screen::escape;
use crate::watch::Site;

/// Prints the URLs at which the application `answers` or will answer, if it answers HTTP.
pub(super) async fn tell(console: &mut Console, client: &Client, job: &Job, answers: &str) {
    let Some(site) = site(job).filter(|_| !console.screen.is_json()) else { return };
    if let Some(urls) = site.urls(client).await {
        console.screen.note(&format!("{} {answers} at {}", job.project, escape(&urls)));
    }
}

/// `None` if no process serves HTTP.
pub(super) fn site(job: &Job) -> Option<Site<'_>> {
    let spec = &job.file.spec;
    let site =
        Site { project: &job.project, environment: &job.environment, path_prefix: &spec.routes.path_prefix };
    spec.processes.values().any(|process| process.http).then_some(site)
}
