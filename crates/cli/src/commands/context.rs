//! `temps context`: lists and switches between the clusters that the user has logged in to.

use serde_json::json;

use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::Table;
use crate::settings::{Context, Credentials};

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
    console.print_result(&json!({ "context": name }), &format!("Switched to context {name}."))?;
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
    let mut entries = Vec::new();
    let mut table = Table::new(["CONTEXT", "CURRENT", "LOGGED IN", "ENDPOINTS"]);
    for (name, Context { endpoints }) in contexts {
        let (is_current, is_logged_in) = (*name == current_name, tokens.contains_key(name));
        entries.push(
            json!({ "name": name, "current": is_current, "logged_in": is_logged_in, "endpoints": endpoints }),
        );
        let current_cell = if is_current { "yes" } else { "" };
        let logged_in_cell = if is_logged_in { "yes" } else { "no" };
        table.add_row([
            name.clone(),
            current_cell.to_owned(),
            logged_in_cell.to_owned(),
            endpoints.join(", "),
        ]);
    }
    console.print_result(&json!({ "contexts": entries }), &table.render())
}

/// Returns the first unused name in the sequence `base`, `base-2`, `base-3` and so on.
pub(super) fn first_free(base: &str, is_free: impl Fn(&str) -> bool) -> String {
    let mut names =
        std::iter::once(base.to_owned()).chain((2..u32::MAX).map(|number| format!("{base}-{number}")));
    names.find(|name| is_free(name)).unwrap_or_default()
}
