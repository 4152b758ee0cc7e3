//! `temps registries`: manages the cluster's credentials for image registries.

use std::path::PathBuf;

use serde_json::json;
use temps_wire::client::Api;
use temps_wire::proto::{ListRegistriesRequest, RemoveRegistryRequest, SetRegistryRequest};

use super::secrets::read_secret;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::time;
use crate::screen::{Table, escape};
use crate::settings::ConfirmArgs;
use crate::timeline;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum RegistriesCommand {
    /// Log the whole cluster in to a registry
    #[command(
        visible_alias = "login",
        after_help = "Nodes use these credentials to resolve and pull images, including base images for builds. A read-only token is enough.\n\
        Credentials that the registry refuses are not stored.\n\n\
        Example:\n  temps registries add ghcr.io --user ci --password-file token.txt"
    )]
    Add {
        /// Registry host, as it appears in image names; docker.io for Docker Hub
        host: String,
        /// Registry user name
        #[arg(long, value_name = "NAME")]
        user: String,
        /// File containing the password or token; defaults to stdin
        #[arg(long, value_name = "FILE")]
        password_file: Option<PathBuf>,
    },
    /// List registries and the user name for each
    #[command(visible_alias = "ls")]
    List,
    /// Remove the credentials for a registry
    #[command(visible_aliases = ["remove", "logout"])]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// Registry host
        host: String,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    subcommand: RegistriesCommand,
) -> Result<Code, Failure> {
    match subcommand {
        RegistriesCommand::Add { host, user, password_file } => {
            let password = read_secret(console, password_file.as_deref())?;
            let password = password.trim_end_matches(['\r', '\n']).to_owned();
            let request = SetRegistryRequest { host, user, password };
            if let Some(warning) = console.client()?.send(&request, Api::set_registry).await?.warning {
                console.screen.warn(&escape(&warning));
            }
            print_result(console, &request.host, true)
        }
        RegistriesCommand::List => list(console).await,
        RegistriesCommand::Rm { host } => {
            let request = RemoveRegistryRequest { host };
            console.client()?.send(&request, Api::remove_registry).await?;
            print_result(console, &request.host, false)
        }
    }
}

fn print_result(console: &mut Console, host: &str, logged_in: bool) -> Result<Code, Failure> {
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "host": host, "logged_in": logged_in }))?;
    } else if logged_in {
        console.screen.print(&format!("All nodes will now use these credentials for {}.", escape(host)))?;
    } else {
        console.screen.print(&format!("Removed the credentials for {}.", escape(host)))?;
    }
    Ok(Code::Success)
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let call = |mut api: Api| async move { api.list_registries(ListRegistriesRequest {}).await };
    let registries = console.client()?.call(call).await?.registries;
    if console.screen.is_json() {
        let items: Vec<_> = registries
            .iter()
            .map(|r| json!({ "host": r.host, "user": r.user, "set_at": time(Some(r.set_ms)), "by": r.by }))
            .collect();
        console.screen.print_json(&json!({ "registries": items }))?;
    } else if registries.is_empty() {
        console.screen.print("No registry credentials are stored.")?;
    } else {
        let mut table = Table::new(["REGISTRY", "USER", "SET", "BY"]);
        for r in &registries {
            let set_at = timeline::format_date(r.set_ms, &console.screen.options.zone);
            table.add_row([escape(&r.host), escape(&r.user), set_at, escape(&r.by)]);
        }
        console.screen.print(&table.render())?;
    }
    Ok(Code::Success)
}
