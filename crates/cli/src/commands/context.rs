//! `temps context`: lists and switches between the clusters that the user has logged in to.

use serde_json::json;

use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::Table;
use crate::settings::Credentials;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum ContextCommand {
    /// Switch to another cluster
    Use {
        /// The context name
        name: String,
    },
    /// List the clusters
    #[command(visible_alias = "ls")]
    List,
}

pub(super) fn run(console: &mut Console, command: ContextCommand) -> Result<Code, Failure> {
    match command {
        ContextCommand::Use { name } => switch_context(console, name),
        ContextCommand::List => list(console),
    }
}

fn switch_context(console: &mut Console, name: String) -> Result<Code, Failure> {
    console.settings.require_context(&name)?;
    let user_config = &mut console.settings.user_file;
    user_config.context = Some(name.clone());
    user_config.store(&console.settings.paths.config)?;
    if console.screen.is_json() {
        console.screen.print_json(&json!({ "context": name }))?;
    } else {
        console.screen.print(&format!("Switched to context {name}."))?;
    }
    warn_if_overridden(console, &name);
    Ok(Code::Success)
}

/// Warns if variables keep the next command from using the context `name`.
pub(super) fn warn_if_overridden(console: &mut Console, name: &str) {
    for variable in ["TEMPS_CONTEXT", "TEMPS_ENDPOINTS", "TEMPS_TOKEN"] {
        if console.settings.env_vars.get(variable).is_some_and(|value| value != name) {
            console.screen.warn(&format!("{variable} overrides the context {name}; unset it"));
        }
    }
}

fn list(console: &mut Console) -> Result<Code, Failure> {
    let current_name = console.settings.context().value;
    let tokens = Credentials::load(&console.settings.paths.credentials)?.tokens;
    let contexts = &console.settings.user_file.contexts;
    if console.screen.is_json() {
        let entries: Vec<_> = contexts
            .iter()
            .map(|(name, context)| {
                json!({
                    "name": name,
                    "current": *name == current_name,
                    "logged_in": tokens.contains_key(name),
                    "endpoints": context.endpoints,
                })
            })
            .collect();
        console.screen.print_json(&json!({ "contexts": entries }))?;
        return Ok(Code::Success);
    }
    let mut table = Table::new(["CONTEXT", "CURRENT", "LOGGED IN", "ENDPOINTS"]);
    for (name, context) in contexts {
        let current_cell = if *name == current_name { "yes" } else { "" };
        let logged_in_cell = if tokens.contains_key(name) { "yes" } else { "no" };
        table.add_row([
            name.clone(),
            current_cell.to_owned(),
            logged_in_cell.to_owned(),
            context.endpoints.join(", "),
        ]);
    }
    console.screen.print(&table.render())?;
    Ok(Code::Success)
}

/// Returns the first unused name in the sequence `base`, `base-2`, `base-3` and so on.
pub(super) fn first_free(base: &str, is_free: impl Fn(&str) -> bool) -> String {
    let mut names =
        std::iter::once(base.to_owned()).chain((2..u32::MAX).map(|number| format!("{base}-{number}")));
    names.find(|name| is_free(name)).unwrap_or_default()
}
