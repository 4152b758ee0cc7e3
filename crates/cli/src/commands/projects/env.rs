//! `temps env`: manages environment variables. Command-line values are used verbatim; `.env` files are parsed
//! the way other tools parse them.

use std::collections::BTreeMap;
use std::path::PathBuf;

use serde_json::json;
use temps_deploy::connection::or_empty;
use temps_project::{import, names, text_file};
use temps_wire::client::Api;
use temps_wire::proto::{
    ListSecretsRequest, ListVariablesRequest, NewSecret, SetSecretsRequest, SetVariablesRequest,
};

use super::secrets;
use crate::commands::{Console, SecretArg, port};
use crate::dotenv;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{ConfirmArgs, Target};

/// Linux's limit for `NAME=VALUE` and the final NUL byte. It is higher only with memory pages above 4 KiB.
const MAX_VARIABLE_BYTES: usize = 128 << 10;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum EnvCommand {
    /// Set variables for the next deployment
    #[command(
        after_help = "Examples:\n  temps env set LOG_LEVEL=debug GREETING='say \"$HOME\"'\n  temps env set TLS_KEY=- < key.pem\n\n\
        Values are used verbatim: no expansion, no unquoting, no trimming.\n\
        `KEY=-` reads all of stdin, including any trailing newline.\n\
        A literal `-` value can only be set from a file, with `temps env import`."
    )]
    Set {
        /// The variables to set
        #[arg(required = true, value_name = "KEY=VALUE")]
        pairs: Vec<SecretArg>,
        #[command(flatten)]
        target: Target,
    },
    /// List variable names
    #[command(visible_alias = "ls")]
    List {
        /// The project (same as -p NAME)
        #[arg(value_name = "PROJECT", conflicts_with = "project")]
        name: Option<String>,
        /// Show the values too
        #[arg(long)]
        show: bool,
        #[command(flatten)]
        target: Target,
    },
    /// Remove variables for the next deployment
    #[command(visible_alias = "unset")]
    #[command(arg = ConfirmArgs::ignored())]
    Rm {
        /// The variables to remove
        #[arg(required = true, value_name = "KEY")]
        keys: Vec<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Set the variables of a .env file, and store its keys and passwords as secrets; asks before it overwrites
    #[command(
        after_help = "The file may use any syntax that dotenv, Docker Compose and the shell all interpret the same way:\n\n  \
        # a comment\n  LEVEL=debug               # and another\n  export NAME='Jo Doe'      # quotes are not part of the value\n  \
        KEY=\"-----BEGIN KEY-----\n  MIIB\n  -----END KEY-----\"\n\n\
        Outside single quotes, `${NAME}`, `$NAME` and `${NAME:-default}` refer to a variable of an earlier line.\n\n\
        If these tools disagree about a line (for example, one with an unquoted `;`), nothing is set. The error shows\n\
        the line number and a fix. `temps env set KEY=- < FILE` sets any value verbatim."
    )]
    Import {
        /// The file, or - for stdin
        file: PathBuf,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
}

pub(in crate::commands) async fn run(console: &mut Console, command: EnvCommand) -> Result<Code, Failure> {
    match command {
        EnvCommand::Set { pairs, target } => {
            let variables = parse_pairs(console, pairs)?;
            update(console, &target, Changes { set: variables, ..Changes::default() }).await
        }
        EnvCommand::List { name, show, target } => {
            console.settings.positional_project = name;
            list(console, &target, show).await
        }
        EnvCommand::Rm { keys, target } => {
            for key in &keys {
                names::check_variable_name(key).map_err(Failure::usage)?;
            }
            update(console, &target, Changes { remove: keys, ..Changes::default() }).await
        }
        EnvCommand::Import { file, target, consent } => {
            let bytes = secrets::read_secret_bytes(console, Some(&file))?;
            let variables =
                parse_env_file(bytes).map_err(|e| Failure::usage(format!("{}{e}", file.display())))?;
            import(console, &target, variables, consent).await
        }
    }
}

/// Asks before a file replaces values, because the file may have been meant for another environment.
async fn import(
    console: &mut Console,
    target: &Target,
    values: BTreeMap<String, String>,
    consent: ConfirmArgs,
) -> Result<Code, Failure> {
    let (project, environment) = console.target(target)?;
    let subject = format!("{project} ({environment})");
    let request = ListSecretsRequest { project: project.clone(), environment: environment.clone() };
    let client = console.client()?;
    let stored_secrets = or_empty(client.send(&request, Api::list_secrets).await)?.secrets;
    let stored_secrets: BTreeMap<_, _> = stored_secrets.into_iter().map(|s| (s.name, s.file)).collect();
    let request = ListVariablesRequest { project, environment, values: true };
    let existing = or_empty(client.send(&request, Api::list_variables).await)?.variables;
    // The value of a secret cannot be compared.
    let differing: Vec<_> = values
        .iter()
        .filter(|(name, value)| {
            stored_secrets.contains_key(*name) || existing.get(*name).is_some_and(|old| old != *value)
        })
        .map(|(name, _)| name.as_str())
        .collect();
    if !differing.is_empty() {
        let question = format!("Overwrite {} in {subject} with the file's values?", differing.join(", "));
        console.confirm(&question, consent)?;
    }
    let mut changes = Changes::default();
    for (name, value) in values {
        match stored_secrets.get(&name) {
            Some(_) if value.is_empty() => {
                return Err(Failure::usage(escape(&format!(
                    "the file has no value for the secret {name}, so nothing was changed"
                )))
                .help("remove that line, or remove the secret with `temps secrets rm`"));
            }
            None if !import::holds_secret(&name, &value) => _ = changes.set.insert(name, value),
            is_file => {
                changes.secrets.push(NewSecret { name, value, file: is_file == Some(&true), base64: false })
            }
        }
    }
    update(console, target, changes).await
}

/// Parses `KEY=VALUE` arguments. The value `-` is replaced by the contents of stdin.
fn parse_pairs(console: &mut Console, pairs: Vec<SecretArg>) -> Result<BTreeMap<String, String>, Failure> {
    let mut variables = BTreeMap::new();
    let mut stdin_consumed = false;
    for SecretArg(text) in pairs {
        let (key, value) = text.split_once('=').ok_or_else(|| {
            Failure::usage("each variable must have the form KEY=VALUE")
                .help("for example:  temps env set -p my-app LOG_LEVEL=debug")
        })?;
        let mut value = value.to_owned();
        if value == "-" {
            if std::mem::replace(&mut stdin_consumed, true) {
                return Err(Failure::usage("only one variable can be read from stdin"));
            }
            value = String::from_utf8(console.screen.read_input()?)
                .map_err(|_| Failure::usage(format!("the value of {} is not valid UTF-8", escape(key))))?;
        }
        validate_variable(key, &value).map_err(Failure::usage)?;
        if variables.insert(key.to_owned(), value).is_some() {
            return Err(Failure::usage(format!("{key} is specified twice")));
        }
    }
    Ok(variables)
}

/// Validates a variable's name and value. The error never includes the value.
fn validate_variable(key: &str, value: &str) -> Result<(), String> {
    names::check_variable_name(key).map_err(|error| escape(&error))?;
    if value.contains('\0') {
        return Err(format!("the value of {key} contains a NUL byte, which is not allowed"));
    }
    Ok(())
}

/// Parses a `.env` file. Errors include the line number but never a value.
fn parse_env_file(bytes: Vec<u8>) -> Result<BTreeMap<String, String>, String> {
    let text = text_file::decode(bytes).map_err(|error| format!(": {error}"))?;
    let variables = dotenv::parse(&text).map_err(|error| format!(":{error}"))?;
    if variables.is_empty() { Err(" has no variables".to_owned()) } else { Ok(variables) }
}

#[derive(Default)]
struct Changes {
    set: BTreeMap<String, String>,
    remove: Vec<String>,
    secrets: Vec<NewSecret>,
}

async fn update(console: &mut Console, target: &Target, changes: Changes) -> Result<Code, Failure> {
    let Changes { set, remove, secrets } = changes;
    let mut names: Vec<String> = set.keys().cloned().collect();
    let secret_names: Vec<String> = secrets.iter().map(|secret| secret.name.clone()).collect();
    let (project, environment) = console.target(target)?;
    let request = SetVariablesRequest { project, environment, set, remove };
    let (removed, not_set) = partition_existing(console, &request).await?;
    let place = (request.project.as_str(), request.environment.as_str());
    let mut no_change = console.send_to_declared(place, &request, Api::set_variables).await?.no_change;
    if !secrets.is_empty() {
        let request = SetSecretsRequest { set: secrets, ..SetSecretsRequest::default() };
        no_change &= secrets::send_changes(console, target, request).await?.1;
        names.extend(secret_names.iter().cloned());
    }
    let SetVariablesRequest { project, environment, set, .. } = request;
    for (name, value) in &set {
        warn_if_too_large(console, name, value);
    }
    if let Some(value) = set.get(port::ENV_VAR) {
        console.screen.warn(&port::port_ignored_warning(Some(value), "web"));
    }
    if console.screen.is_json() {
        let value = json!({
            "project": project, "environment": environment, "set": names, "removed": removed, "not_set": not_set,
            "secrets": secret_names, "no_change": no_change,
        });
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    if no_change && !names.is_empty() {
        let names = names.join(", ");
        console.screen.print(&format!(
            "{project} ({environment}) already has this value of {names}; nothing was changed."
        ))?;
    } else if !names.is_empty() {
        console.screen.print(&format!("Set {} for {project} ({environment}).", names.join(", ")))?;
    }
    if !secret_names.is_empty() {
        console
            .screen
            .print(&format!("Stored as secrets, which cannot be read back: {}.", secret_names.join(", ")))?;
    }
    if !removed.is_empty() {
        console.screen.print(&format!("Removed {} from {project} ({environment}).", removed.join(", ")))?;
    }
    if !not_set.is_empty() {
        console
            .screen
            .print(&format!("{project} ({environment}) has no variable {}.", not_set.join(" or ")))?;
        console
            .screen
            .note("Remove a secret with `temps secrets rm`, and an entry of [env] in temps.toml itself.");
    }
    if !no_change && (!names.is_empty() || !removed.is_empty()) {
        console.screen.note("The change takes effect with the next deployment.");
        console
            .screen
            .note(&format!("To apply the change now:  temps restart -p {project} -e {environment}"));
    }
    Ok(Code::Success)
}

/// Splits the names that `request` removes into those that are set and those that are not.
async fn partition_existing(
    console: &Console,
    request: &SetVariablesRequest,
) -> Result<(Vec<String>, Vec<String>), Failure> {
    if request.remove.is_empty() {
        return Ok((Vec::new(), Vec::new()));
    }
    let (project, environment) = (request.project.clone(), request.environment.clone());
    let list = ListVariablesRequest { project, environment, values: false };
    let existing = or_empty(console.client()?.send(&list, Api::list_variables).await)?.variables;
    Ok(request.remove.iter().cloned().partition(|name| existing.contains_key(name)))
}

/// Warns if a variable is so large that programs would fail to start on most nodes.
pub(super) fn warn_if_too_large(console: &mut Console, name: &str, value: &str) {
    if name.len() + value.len() + 2 > MAX_VARIABLE_BYTES {
        console.screen.warn(&format!(
            "{name} has {} bytes, but Linux usually allows only 128 KiB for one variable, so the next deployment would \
             fail; shorten or split it, or, for a container, use `temps secrets set {name} --as-file`",
            value.len()
        ));
    }
}

async fn list(console: &mut Console, target: &Target, show_values: bool) -> Result<Code, Failure> {
    let (project, environment) = console.announce(target)?;
    let request = ListVariablesRequest { project, environment, values: show_values };
    let response = console.client()?.send(&request, Api::list_variables).await?;
    if let Some(value) = response.variables.get(port::ENV_VAR) {
        console.screen.warn(&port::port_ignored_warning(Some(value), "web"));
    }
    if console.screen.is_json() {
        let value = match show_values {
            true => json!({ "variables": response.variables }),
            false => json!({ "names": response.variables.keys().collect::<Vec<_>>() }),
        };
        console.screen.print_json(&value)?;
        return Ok(Code::Success);
    }
    for (name, value) in &response.variables {
        let line = if show_values { format!("{name}={value}") } else { name.clone() };
        let line = if console.screen.options.is_tty.stdout { escape(&line) } else { line };
        console.screen.print(&line)?;
    }
    Ok(Code::Success)
}

#[cfg(test)]
mod tests {
    use super::{parse_env_file, validate_variable};

    #[test]
    fn rejects_invalid_variables_without_leaking_values() {
        for (text, message) in [
            ("A=1\nB secret\n", ":2: write KEY=VALUE"),
            (
                "A=1\r\nB=$secret\r\n",
                ":2: the value of B contains `$` before a name that no earlier line sets; set that variable above this line, or write `B='…'` to keep the value unchanged, after replacing any reference with its value",
            ),
            ("# nothing\n\n", " has no variables"),
        ] {
            assert_eq!(parse_env_file(text.as_bytes().to_vec()).unwrap_err(), message);
        }
        let error = parse_env_file(b"B=1\nA=\xff".to_vec()).unwrap_err();
        assert_eq!(
            error,
            ": the file is not UTF-8 text: line 2 contains invalid bytes; save the file as UTF-8"
        );
        for (key, value) in [("", "x"), ("A-B", "x"), ("A\x1b", "x"), ("A", "\0")] {
            let message = validate_variable(key, value).unwrap_err();
            assert!(!message.contains(char::is_control), "{message}");
        }
    }
}
