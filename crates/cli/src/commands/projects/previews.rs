//! `temps previews`: manages the preview environments of branches and pull requests.

use serde_json::json;
use temps_core::access::format_time_left;
use temps_core::model::short_hash;
use temps_core::previews::stored_branch;
use temps_core::text;
use temps_deploy::previews::existing_previews;
use temps_wire::client::Api;
use temps_wire::proto::{
    ApprovePreviewRequest, ListDeploymentsRequest, ListPreviewsRequest, ListPreviewsResponse, Preview,
    RemovePreviewRequest, RenewPreviewPasswordRequest,
};
use temps_wire::wording::responses::url_with_login;

use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::text_or_null;
use crate::screen::{Table, escape};
use crate::settings::{ConfirmArgs, ProjectArg, ProjectFilter, Target};

#[derive(Clone, Debug, clap::Subcommand)]
pub enum PreviewsCommand {
    /// List previews and their URLs
    #[command(visible_alias = "ls")]
    List(ProjectFilter),
    /// Print a preview's URL, including its password, for a browser or a test
    #[command(after_help = "Examples:\n  temps previews open pr-42\n  curl \"$(temps previews open pr-42)\"")]
    Open {
        /// The preview's name, such as pr-42, or its branch name
        name: String,
        #[command(flatten)]
        project: ProjectArg,
    },
    /// Remove a preview and its volumes
    #[command(visible_alias = "remove")]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// The preview's name, such as pr-42, or its branch name
        name: String,
        #[command(flatten)]
        project: ProjectArg,
    },
    /// Approve and build the current commit of a pull request from a fork
    #[command(
        after_help = "Approving lets the author run arbitrary code in your cluster: review the changes first."
    )]
    Approve {
        /// The pull request number
        number: u64,
        /// Full hash of the commit you reviewed; if omitted, the newest hash is shown and nothing is built
        commit: Option<String>,
        #[command(flatten)]
        project: ProjectArg,
    },
    /// Generate a new password for all of a project's previews
    Password {
        #[command(flatten)]
        project: ProjectArg,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    command: PreviewsCommand,
) -> Result<Code, Failure> {
    match command {
        PreviewsCommand::List(filter) => list(console, &filter).await,
        PreviewsCommand::Open { name, project } => {
            let project = console.project(&project.into())?;
            let preview = find_preview(console, &project, &name).await?;
            let url = url_with_login(&preview);
            let value = json!({ "url": url, "user": "preview", "password": preview.password });
            console.print_result(&value, &escape(&url))
        }
        PreviewsCommand::Rm { name, project } => {
            let project = console.project(&project.into())?;
            let environment = find_preview(console, &project, &name).await?.environment;
            let request = RemovePreviewRequest { project, environment };
            console.client()?.send(&request, Api::remove_preview).await?;
            let RemovePreviewRequest { project, environment } = &request;
            let text = format!("The preview {environment} of {project} was removed.");
            console.print_result(&json!({ "removed": environment }), &escape(&text))
        }
        PreviewsCommand::Approve { number, commit, project } => {
            approve(console, number, commit, &project.into()).await
        }
        PreviewsCommand::Password { project } => {
            let project = console.project(&project.into())?;
            let request = RenewPreviewPasswordRequest { project };
            console.client()?.send(&request, Api::renew_preview_password).await?;
            let message = format!(
                "Previews of {} have a new password; run `temps previews open` to see it.",
                request.project
            );
            console.print_result(&json!({ "project": request.project }), &message)
        }
    }
}

async fn fetch_previews(console: &Console, project: &str) -> Result<ListPreviewsResponse, Failure> {
    let request = ListPreviewsRequest { project: project.to_owned() };
    Ok(console.client()?.send(&request, Api::list_previews).await?)
}

/// Returns the environment that `-e` names: an environment, or else the branch of a preview.
pub(in crate::commands) async fn environment_or_branch(
    console: &Console,
    project: &str,
    target: &Target,
) -> Result<String, Failure> {
    let environment = console.environment(target);
    let Some(name) = &target.environment else { return environment };
    // Errors are left to the request that follows.
    let Ok(client) = console.client() else { return environment };
    let previews = existing_previews(&client, project).await.unwrap_or_default();
    let Some(preview) = select(previews, name) else { return environment };
    // A pull request from the branch `staging` must not hide the environment `staging`.
    let request = ListDeploymentsRequest { project: project.to_owned(), environment: name.clone(), limit: 1 };
    let response = client.send(&request, Api::list_deployments).await;
    if response.is_ok_and(|response| !response.deployments.is_empty()) {
        environment
    } else {
        Ok(preview.environment)
    }
}

/// Selects the preview with this name, or else with this branch.
fn select(previews: Vec<Preview>, name: &str) -> Option<Preview> {
    let branch = stored_branch(name);
    let matches =
        previews.into_iter().filter(|preview| preview.environment == name || preview.branch == branch);
    matches.min_by_key(|preview| preview.environment != name)
}

/// Finds a preview by its name or branch.
async fn find_preview(console: &Console, project: &str, name: &str) -> Result<Preview, Failure> {
    let previews = fetch_previews(console, project).await?.previews;
    let names: Vec<_> = previews.iter().map(|preview| escape(&preview.environment)).collect();
    select(previews, name).ok_or_else(|| {
        let hint = if names.is_empty() {
            "the project has no previews".to_owned()
        } else {
            format!("available: {}", names.join(", "))
        };
        Failure::usage(format!("{project} has no preview `{}`; {hint}", escape(name)))
    })
}

async fn list(console: &mut Console, filter: &ProjectFilter) -> Result<Code, Failure> {
    let project = console.project_filter(filter)?;
    let ListPreviewsResponse { previews, waiting } = fetch_previews(console, &project).await?;
    if console.screen.is_json() {
        let previews: Vec<_> = previews
            .iter()
            .map(|p| {
                json!({
                    "project": p.project,
                    "environment": p.environment,
                    "branch": p.branch,
                    "pull_request": p.pull_request,
                    "url": text_or_null(&p.url),
                    "standing": p.standing,
                    "commit": p.commit.as_ref().map(|commit| &commit.hash),
                    "idle_ms": p.idle_ms,
                    "removed_in_ms": p.removed_in_ms,
                    "public": p.public,
                })
            })
            .collect();
        let pending_prs: Vec<_> = waiting
            .iter()
            .map(|w| json!({ "project": w.project, "number": w.number, "title": w.title, "author": w.author, "commit": w.commit }))
            .collect();
        console.screen.print_json(&json!({ "previews": previews, "waiting": pending_prs }))?;
        return Ok(Code::Success);
    }
    if previews.is_empty() {
        console
            .screen
            .print("There are no previews. Push a branch to create one: git push temps my-branch")?;
    } else {
        let mut table =
            Table::new(["PROJECT", "PREVIEW", "BRANCH", "STATE", "LAST USED", "REMOVED IN", "ADDRESS"]);
        for p in &previews {
            table.add_row([
                escape(&p.project),
                escape(&p.environment),
                escape(&p.branch),
                p.standing.clone(),
                format!("{} ago", text::duration(p.idle_ms)),
                p.removed_in_ms.map_or_else(|| "never".to_owned(), format_time_left),
                escape(&p.url),
            ]);
        }
        console.screen.print(&table.render())?;
    }
    for pr in &waiting {
        console.screen.note(&format!(
            "Pull request {} of {} (\"{}\", by {}) comes from outside the repository and needs approval. Review the changes, then run: temps previews approve {} {} -p {}",
            pr.number, escape(&pr.project), escape(&pr.title), escape(&pr.author), pr.number, escape(&pr.commit), escape(&pr.project)
        ));
    }
    Ok(Code::Success)
}

async fn approve(
    console: &mut Console,
    number: u64,
    commit: Option<String>,
    target: &Target,
) -> Result<Code, Failure> {
    let project = console.project(target)?;
    let pending_pr = fetch_previews(console, &project)
        .await?
        .waiting
        .into_iter()
        .find(|pending_pr| pending_pr.number == number);
    let pending_pr = pending_pr.ok_or_else(|| {
        Failure::usage(format!("pull request {number} of {project} is not waiting for approval"))
            .help("list pending pull requests with  temps previews list")
    })?;
    let short_commit = short_hash(&pending_pr.commit).to_owned();
    // Require the full hash: a malicious author could craft a commit with the same hash prefix within
    // minutes.
    if commit.as_ref() != Some(&pending_pr.commit) {
        let full_hash = escape(&pending_pr.commit);
        return Err(Failure::usage(format!("the newest commit of pull request {number} is {full_hash}")).help(
            format!(
                "review that commit, then pass its full hash:  temps previews approve {number} {full_hash} -p {project}"
            ),
        ));
    }
    let request = ApprovePreviewRequest { project, pull_request: number, commit: pending_pr.commit };
    console.client()?.send(&request, Api::approve_preview).await?;
    let text =
        format!("Pull request {number} of {} will be built from commit {short_commit}.", request.project);
    console.print_result(&json!({ "approved": request.commit }), &escape(&text))
}
