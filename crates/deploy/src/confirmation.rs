//! Warnings and the confirmation prompt that guard against deploying to the wrong project.

use temps_wire::client::{Api, Client};
use temps_wire::proto::ListProjectsRequest;

use crate::connection::affects_all_requests;
use crate::exit::Failure;
use crate::job::DeployJob;
use crate::screen::{ConfirmMode, Screen, escape};

/// Warns if the target project may be wrong. Returns whether the project is new.
pub(crate) async fn check_target(
    screen: &mut Screen,
    client: &Client,
    job: &DeployJob,
    confirm_mode: ConfirmMode,
) -> Result<bool, Failure> {
    if confirm_mode == ConfirmMode::Prompt && !screen.options.is_tty.stdin {
        // There is no terminal to prompt on, so fail before contacting the cluster.
        screen.confirm(&confirmation_prompt(job), confirm_mode)?;
    }
    warn_about_project_file(screen, job);
    is_new(client, &job.project).await
}

pub(crate) fn confirmation_prompt(job: &DeployJob) -> String {
    let source = escape(&job.image.clone().unwrap_or_else(|| job.directory.path().display().to_string()));
    let name_note =
        conflicting_name(job).map(|name| format!(" (its temps.toml names project {})", escape(name)));
    format!("Deploy {source}{} to {} (production)?", name_note.unwrap_or_default(), job.project)
}

/// Warns if the project in `temps.toml` differs from the project on the command line.
pub fn warn_about_project_file(screen: &mut Screen, job: &DeployJob) {
    if let Some(other_name) = conflicting_name(job) {
        let other_name = escape(other_name);
        screen.warn(&format!(
            "deploying to project {}, but temps.toml names project {other_name}",
            job.project
        ));
    }
}

/// Returns the project named in `temps.toml` if it differs from the target project.
fn conflicting_name(job: &DeployJob) -> Option<&str> {
    job.file.project.as_deref().filter(|name| *name != job.project)
}

async fn is_new(client: &Client, project: &str) -> Result<bool, Failure> {
    match client.send(&ListProjectsRequest {}, Api::list_projects).await {
        Ok(response) => Ok(!response.names.iter().any(|name| name == project)),
        // The deployment would hit the same error later, so fail now.
        Err(error) if affects_all_requests(&error) => Err(error.into()),
        Err(_) => Ok(false),
    }
}
