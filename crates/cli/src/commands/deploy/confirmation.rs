//! Warnings and the question before anything is sent: which project is deployed to.

use temps_wire::client::{Client, ClientError};
use temps_wire::proto::ListProjectsRequest;

use super::{Console, Job};
use crate::exit::Failure;
use crate::screen::{Agreed, escape};
use crate::settings::PRODUCTION;
use temps_project::file::nearest;

/// Common wrong names for `temps.toml`; some systems hide the last ending.
const NEAR_NAMES: [&str; 4] = ["temps.toml.txt", "Temps.toml", "temps.tml", ".temps.toml"];

/// Warns if the directory may go to the wrong project, and asks before a deployment to production.
pub(super) async fn agree(
    console: &mut Console,
    client: &Client,
    job: &Job,
    agreed: Agreed,
) -> Result<(), Failure> {
    let asks = job.environment == PRODUCTION;
    if asks && agreed == Agreed::Ask && !console.screen.look.terminals.stdin {
        // Refused before anything is asked of the cluster.
        return console.screen.confirm(&question(job), agreed);
    }
    warn(console, job);
    if let Some(known) = unknown(client, &job.project).await? {
        let near = nearest(&job.project, known.iter().map(String::as_str));
        // Short names are too often similar by chance.
        let near = near.filter(|_| job.project.len() > 3);
        let near = near.map_or(String::new(), |near| format!("; there is one called {}", escape(near)));
        console.screen.note(&format!("This creates project {}{near}", job.project));
    }
    if asks { console.screen.confirm(&question(job), agreed) } else { Ok(()) }
}

fn question(job: &Job) -> String {
    let what = escape(&job.image.clone().unwrap_or_else(|| job.directory.path().display().to_string()));
    let other = other_name(job).map(|other| format!(" (its temps.toml names project {})", escape(other)));
    format!("Deploy {what}{} to {} (production)?", other.unwrap_or_default(), job.project)
}

/// Warns if temps.toml names another project than the command line, or if a file
/// with a similar name is not read.
pub(super) fn warn(console: &mut Console, job: &Job) {
    let near = NEAR_NAMES.iter().find(|name| job.directory.has_file(name));
    if let (Some(near), Some(path)) = (near, &job.missing) {
        let path = escape(&path.display().to_string());
        console.screen.warn(&format!("{near} is not read: rename it to {path}"));
    }
    if let Some(other) = other_name(job) {
        let other = escape(other);
        console
            .screen
            .warn(&format!("this deploys to project {}, but temps.toml names project {other}", job.project));
    }
}

/// The project that temps.toml names, if it is not the one that is deployed to.
fn other_name(job: &Job) -> Option<&str> {
    job.file.project.as_deref().filter(|name| *name != job.project)
}

/// The names of all projects, if this one does not exist yet.
async fn unknown(client: &Client, project: &str) -> Result<Option<Vec<String>>, Failure> {
    let asked = client.call(|mut api| async move { api.list_projects(ListProjectsRequest {}).await }).await;
    match asked {
        Ok(answer) => Ok(Some(answer.names).filter(|names| !names.iter().any(|name| name == project))),
        // Deploying would fail in the same way, only later.
        Err(
            error @ (ClientError::Unreachable { .. }
            | ClientError::NoQuorum { .. }
            | ClientError::Unauthenticated { .. }),
        ) => Err(error.into()),
        Err(_) => Ok(None),
    }
}
