//! Finds and removes the previews of branches.

use temps_core::previews::{choose_name, stored_branch};
use temps_core::pushed_refs::BRANCH_PREFIX;
use temps_wire::client::{Api, Client};
use temps_wire::proto::{ListPreviewsRequest, Preview, RemovePreviewRequest};

use crate::connection::or_empty;
use crate::exit::Failure;
use crate::screen::{Screen, escape};

/// Lists a project's previews. A project that does not exist yet has none.
pub async fn existing_previews(client: &Client, project: &str) -> Result<Vec<Preview>, Failure> {
    let request = ListPreviewsRequest { project: project.to_owned() };
    Ok(or_empty(client.send(&request, Api::list_previews).await)?.previews)
}

/// Returns the project's previews of branches, without those of pull requests.
pub async fn branch_previews(client: &Client, project: &str) -> Result<Vec<Preview>, Failure> {
    let previews = existing_previews(client, project).await?;
    Ok(previews.into_iter().filter(|preview| preview.pull_request.is_none()).collect())
}

/// Returns the name that a branch's preview has or will get.
pub async fn name_for_branch(client: &Client, project: &str, branch: &str) -> Result<String, Failure> {
    let previews = branch_previews(client, project).await?;
    let existing: Vec<_> = previews.iter().map(|p| (p.environment.as_str(), p.branch.as_str())).collect();
    Ok(choose_name(branch, &existing))
}

/// Removes the preview of a ref such as `refs/heads/fix`, if any. Regular environments are never removed.
pub async fn remove_for_ref(
    screen: &mut Screen,
    client: &Client,
    project: &str,
    reference: &str,
) -> Result<(), Failure> {
    let Some(branch) = reference.strip_prefix(BRANCH_PREFIX).map(stored_branch) else { return Ok(()) };
    let previews = branch_previews(client, project).await?;
    let Some(preview) = previews.into_iter().find(|preview| preview.branch == branch) else { return Ok(()) };
    let request = RemovePreviewRequest { project: project.to_owned(), environment: preview.environment };
    client.send(&request, Api::remove_preview).await?;
    screen.note(&format!("Removed preview {}", escape(&request.environment)));
    Ok(())
}
