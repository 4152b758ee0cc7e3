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
            let text = format!("All nodes will now use these credentials for {}.", escape(&request.host));
            console.print_result(&json!({ "host": request.host, "logged_in": true }), &text)
        }
        RegistriesCommand::List => list(console).await,
        RegistriesCommand::Rm { host } => {
            let request = RemoveRegistryRequest { host };
            console.client()?.send(&request, Api::remove_registry).await?;
            let text = format!("Removed the credentials for {}.", escape(&request.host));
            console.print_result(&json!({ "host": request.host, "logged_in": false }), &text)
        }
    }
}

async fn list(console: &mut Console) -> Result<Code, Failure> {
    let registries =
        console.client()?.send(&ListRegistriesRequest {}, Api::list_registries).await?.registries;
    let (mut items, mut table) = (Vec::new(), Table::new(["REGISTRY", "USER", "SET", "BY"]));
    for r in registries {
        items.push(json!({ "host": r.host, "user": r.user, "set_at": time(Some(r.set_ms)), "by": r.by }));
        let set_at = timeline::format_date(r.set_ms, &console.screen.options.zone);
        table.add_row([r.host, r.user, set_at, r.by]);
    }
    let text =
        if items.is_empty() { "No registry credentials are stored.".to_owned() } else { table.render() };
    console.print_result(&json!({ "registries": items }), &text)
}
