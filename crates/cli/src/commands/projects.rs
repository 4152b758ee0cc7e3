//! `temps projects`: creates, lists, configures and removes projects.
//!
//! The submodules also hold the commands that set up and configure a project, such as `temps init` and `temps env`.

pub(super) mod env;
pub(super) mod git_remote;
pub(super) mod import;
pub(super) mod init;
pub(super) mod jobs;
pub(super) mod lifecycle;
pub(super) mod previews;
pub(super) mod registries;
pub(super) mod repositories;
pub(super) mod scale;
pub(super) mod secrets;
mod settings;

use serde_json::json;
use temps_project::names;
use temps_wire::client::Api;
use temps_wire::proto::{CreateProjectRequest, ListProjectsRequest};

use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ProjectsCommand {
    /// Create a project; `temps deploy` also creates projects
    Create {
        /// The project name: lowercase letters, digits and inner dashes
        name: String,
    },
    /// List projects
    #[command(visible_alias = "ls")]
    List,
    /// Show an environment's release, hosts, instances, variable names and settings
    Show(settings::ShowArgs),
    /// Remove a project or one of its environments, with everything that belongs to it
    #[command(visible_alias = "remove")]
    Rm(lifecycle::RemoveArgs),
    /// Override the health check, deployment and rollback settings of temps.toml
    Set(settings::SetArgs),
}

pub(super) async fn run(console: &mut Console, command: ProjectsCommand) -> Result<Code, Failure> {
    match command {
        ProjectsCommand::Create { name } => create(console, name).await,
        ProjectsCommand::List => list(console).await,
        ProjectsCommand::Show(args) => settings::show(console, args).await,
        ProjectsCommand::Rm(args) => lifecycle::remove(console, args).await,
        ProjectsCommand::Set(args) => settings::set(console, args).await,
    }
}

async fn create(console: &mut Console, name: String) -> Result<Code, Failure> {
    names::check("project", &name).map_err(Failure::usage)?;
    let request = CreateProjectRequest { name: name.clone() };
    let no_change = console.client()?.send(&request, Api::create_project).await?.no_change;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "project": name, "no_change": no_change }))?;
    } else if no_change {
        console.screen.print(&format!("Project {name} already exists; nothing was changed."))?;
    } else {
        console
            .screen
            .print(&format!("Project {name} created. Deploy to it with  temps deploy -p {name}"))?;
    }
    Ok(Code::Success)
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let names = console
        .client()?
        .call(|mut api| async move { api.list_projects(ListProjectsRequest {}).await })
        .await?
        .names;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "projects": names }))?;
    } else if names.is_empty() {
        console.screen.note("no projects yet; `temps deploy` creates one");
    } else {
        for name in &names {
            console.screen.print(&escape(name))?;
        }
    }
    Ok(Code::Success)
}
