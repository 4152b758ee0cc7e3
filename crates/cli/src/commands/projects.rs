//! `temps projects`: creates, lists, configures and removes projects.
//!
//! The submodules also hold the commands that set up and configure a project, such as `temps init` and `temps env`.

pub(super) mod declared;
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
use temps_wire::proto::{CreateEnvironmentRequest, CreateProjectRequest, ListProjectsRequest};

use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ProjectsCommand {
    /// Create a project or an environment before its first deployment, or with a name that looks like a typo
    Create {
        /// The project name: lowercase letters, digits and inner dashes
        name: String,
        /// Create this environment too [env: TEMPS_ENVIRONMENT]
        #[arg(short, long, value_name = "NAME")]
        environment: Option<String>,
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
        ProjectsCommand::Create { name, environment } => create(console, name, environment).await,
        ProjectsCommand::List => list(console).await,
        ProjectsCommand::Show(args) => settings::show(console, args).await,
        ProjectsCommand::Rm(args) => lifecycle::remove(console, args).await,
        ProjectsCommand::Set(args) => settings::set(console, args).await,
    }
}

async fn create(console: &mut Console, name: String, environment: Option<String>) -> Result<Code, Failure> {
    names::check("project", &name).map_err(Failure::usage)?;
    let environment = console.selected_environment(environment.as_deref())?.map(|setting| setting.value);
    let client = console.client()?;
    let (no_change, subject, flag) = match environment.clone() {
        Some(environment) => {
            let (subject, flag) =
                (format!("Environment {name} ({environment})"), format!(" -e {environment}"));
            let request = CreateEnvironmentRequest { project: name.clone(), environment, declared: None };
            (client.send(&request, Api::create_environment).await?.no_change, subject, flag)
        }
        None => {
            let request = CreateProjectRequest { name: name.clone() };
            (
                client.send(&request, Api::create_project).await?.no_change,
                format!("Project {name}"),
                String::new(),
            )
        }
    };
    let mut result = json!({ "project": name, "no_change": no_change });
    if let Some(environment) = environment {
        result["environment"] = json!(environment);
    }
    let text = match no_change {
        true => format!("{subject} already exists; nothing was changed."),
        false => format!("{subject} created. Deploy to it with  temps deploy -p {name}{flag}"),
    };
    console.print_result(&result, &console.screen.complete_suggestions(&text))
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let names = console.client()?.send(&ListProjectsRequest {}, Api::list_projects).await?.names;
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
