//! Prints the application's URLs at the end of a deployment.

use temps_wire::client::Client;

use crate::job::DeployJob;
use crate::screen::{Screen, escape};
use crate::watch::Site;

/// Prints the application's URLs if it serves HTTP, and notes which URLs have no certificate yet.
/// `availability` is the phrase to print: "is available" or "will be available".
pub(crate) async fn print_urls(screen: &mut Screen, client: &Client, job: &DeployJob, availability: &str) {
    let Some(site) = site(job).filter(|_| !screen.is_json()) else { return };
    let Some(addresses) = site.addresses(client).await else { return };
    for sentence in &addresses.pending_certificates {
        screen.note(&escape(sentence));
    }
    screen.note(&format!("{} {availability} at {}", job.project, escape(&addresses.urls)));
}

/// Returns the project, environment and path prefix that determine the application's URLs, or `None` if no
/// process serves HTTP.
pub(crate) fn site(job: &DeployJob) -> Option<Site<'_>> {
    let spec = &job.file.spec;
    let site =
        Site { project: &job.project, environment: &job.environment, path_prefix: &spec.routes.path_prefix };
    spec.processes.values().any(|process| process.http).then_some(site)
}
