//! `temps secrets`: manages values that are passed to an application and cannot be read back.

mod shared;

use std::path::{Path, PathBuf};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde_json::json;
use temps_project::{names, text_file};
use temps_wire::client::Api;
use temps_wire::proto::{ListSecretsRequest, NewSecret, RestartRequest, SetSecretsRequest};

use super::env;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::json::time;
use crate::screen::{Table, escape};
use crate::settings::{ConfirmArgs, Target, Targets};
use crate::timeline;

#[derive(Clone, Debug, clap::Subcommand)]
pub enum SecretsCommand {
    /// Set a secret for the next deployment
    #[command(
        after_help = "The value is read from a file or stdin, never from the command line, where other users could see it.\n\
        A byte-order mark is removed, and so is the newline after a value of one line. A value of several lines keeps it.\n\
        With --as-file, the file is stored byte for byte, and may be binary.\n\n\
        Examples:\n  temps secrets set DB_PASSWORD < password.txt\n  \
        temps secrets set tls.key --as-file --file server.key\n  \
        temps secrets set SIGNING_KEY -p api,web --restart < key.txt"
    )]
    Set {
        /// Name of the environment variable, or of the file in /run/secrets
        name: String,
        /// File containing the value; defaults to stdin
        #[arg(long, value_name = "FILE")]
        file: Option<PathBuf>,
        /// Provide the secret as the file /run/secrets/NAME instead of an environment variable. It stays a
        /// file until you remove it
        #[arg(long)]
        as_file: bool,
        /// Accept an empty value
        #[arg(long)]
        allow_empty: bool,
        /// Apply the secret now: restart each project that runs with another value
        #[arg(long)]
        restart: bool,
        #[command(flatten)]
        target: Targets,
    },
    /// List secret names and who set them
    #[command(visible_alias = "ls")]
    List {
        #[command(flatten)]
        target: Target,
    },
    /// Remove secrets, starting with the next deployment
    #[command(
        visible_alias = "remove",
        after_help = "Until the next deployment, `temps secrets withdraw` brings back the value that the live release has. Any other\n\
        value is lost at once, so the command asks first."
    )]
    Rm {
        /// Names of the secrets
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        target: Target,
        #[command(flatten)]
        consent: ConfirmArgs,
    },
    /// Undo a change or the removal of a secret that has not been deployed yet
    #[command(
        after_help = "The secret gets the value with which the live release runs, or is removed if that release has none. Use this\n\
        when a deployment has failed because the new value is wrong, or after `temps secrets rm` of the wrong secret."
    )]
    #[command(arg = ConfirmArgs::ignored())]
    Withdraw {
        /// Names of the secrets
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        target: Target,
    },
    /// Erase old, revoked values of secrets from all releases
    #[command(
        after_help = "Each release keeps the secret values it was deployed with, and a rollback can restore them. This command gives all\n\
        releases the latest value instead. Running instances keep the values they were started with.\n\n\
        Example:\n  temps secrets set DB_PASSWORD < new.txt\n  temps restart\n  temps secrets retire DB_PASSWORD"
    )]
    Retire {
        /// Names of the secrets
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        #[command(flatten)]
        target: Target,
    },
}

pub(in crate::commands) async fn run(
    console: &mut Console,
    subcommand: SecretsCommand,
) -> Result<Code, Failure> {
    match subcommand {
        SecretsCommand::Set { name, file, as_file, allow_empty, restart, target } => {
            let summary = format!("Set {}", escape(&name));
            let secret = match as_file {
                true => read_file_secret(console, name, file.as_deref())?,
                false => read_variable_secret(console, name, file.as_deref())?,
            };
            // Empty input usually means that the command that was piped into `temps` has failed.
            if secret.value.is_empty() && !allow_empty {
                return Err(Failure::usage("the value is empty, so the secret was not changed").help(
                    "pass the value on stdin or with --file; if it should be empty, add --allow-empty",
                ));
            }
            if restart || target.project.len() > 1 {
                return shared::set(console, &target, secret, restart).await;
            }
            let changes = SetSecretsRequest { set: vec![secret], ..Default::default() };
            update(console, &target.first(), changes, &summary).await
        }
        SecretsCommand::List { target } => list(console, &target).await,
        SecretsCommand::Rm { names, target, consent } => {
            confirm_loss(console, &target, &names, consent).await?;
            let summary = format!("Removed {}", escape(&names.join(", ")));
            update(console, &target, SetSecretsRequest { remove: names, ..Default::default() }, &summary)
                .await
        }
        SecretsCommand::Withdraw { names, target } => withdraw_secrets(console, &target, names).await,
        SecretsCommand::Retire { names, target } => retire_secrets(console, &target, names).await,
    }
}

fn read_variable_secret(
    console: &mut Console,
    name: String,
    file: Option<&Path>,
) -> Result<NewSecret, Failure> {
    if let Some((name, _)) = name.split_once('=') {
        return Err(Failure::usage(
            "a secret's value does not belong on the command line, where other users could see it",
        )
        .help(format!("pass it on standard input:  temps secrets set {} < FILE", escape(name))));
    }
    names::check_variable_name(&name).map_err(|error| {
        Failure::usage(escape(&error))
            .help("to use this name, store the secret as a file with --as-file (containers only)")
    })?;
    let value = text_file::decode_value(read_secret_bytes(console, file)?).map_err(|_| {
        Failure::usage("the value is not text, so it cannot be an environment variable")
            .help("for a container, store it as a file with --as-file")
            .help(format!(
                "for a local process, encode it, and decode it in the application:  base64 < FILE | temps secrets set {name}"
            ))
    })?;
    env::warn_if_too_large(console, &name, &value);
    Ok(NewSecret { name, value, file: false, base64: false })
}

fn read_file_secret(console: &mut Console, name: String, file: Option<&Path>) -> Result<NewSecret, Failure> {
    Ok(match String::from_utf8(read_secret_bytes(console, file)?) {
        Ok(value) => NewSecret { name, value, file: true, base64: false },
        Err(error) => NewSecret { name, value: STANDARD.encode(error.as_bytes()), file: true, base64: true },
    })
}

/// Reads a password or key from a text file or stdin, by the rule of [`text_file::decode_value`].
pub(in crate::commands) fn read_secret(
    console: &mut Console,
    file: Option<&Path>,
) -> Result<String, Failure> {
    text_file::decode_value(read_secret_bytes(console, file)?).map_err(Failure::usage)
}

/// Reads `file`, or stdin if `file` is `-` or `None`.
pub(in crate::commands) fn read_secret_bytes(
    console: &mut Console,
    file: Option<&Path>,
) -> Result<Vec<u8>, Failure> {
    match file.filter(|file| *file != Path::new("-")) {
        None => console.screen.read_input(),
        Some(file) => console.read_file(file),
    }
}

async fn update(
    console: &mut Console,
    target: &Target,
    changes: SetSecretsRequest,
    summary: &str,
) -> Result<Code, Failure> {
    let (request, no_change) = send_changes(console, target, changes).await?;
    let secret_names: Vec<_> = request.set.iter().map(|secret| &secret.name).collect();
    let value = json!({ "set": secret_names, "removed": request.remove, "no_change": no_change });
    if no_change {
        return console.print_result(&value, &format!("Nothing changed in {}.", subject(&request)));
    }
    let SetSecretsRequest { project, environment, .. } = request;
    console.print_with_hint(
        &value,
        &format!("{summary} in {project} ({environment}). The change takes effect with the next deployment."),
        &format!("To apply the change now:  temps restart -p {project} -e {environment}"),
    )
}

/// Applies `changes` to the target environment. Returns the request that was sent and whether it was a no-op.
pub(super) async fn send_changes(
    console: &Console,
    target: &Target,
    changes: SetSecretsRequest,
) -> Result<(SetSecretsRequest, bool), Failure> {
    let (project, environment) = console.target(target)?;
    let request = SetSecretsRequest { project, environment, ..changes };
    let response = if request.set.is_empty() {
        console.client()?.send(&request, Api::set_secrets).await?
    } else {
        console.send_to_declared((&request.project, &request.environment), &request, Api::set_secrets).await?
    };
    Ok((request, response.no_change))
}

fn subject(request: &SetSecretsRequest) -> String {
    format!("{} ({})", request.project, request.environment)
}

/// Splits `names` into those that are secrets of the target environment and those that are not.
async fn partition_stored(
    console: &Console,
    target: &Target,
    names: &[String],
) -> Result<(Vec<String>, Vec<String>), Failure> {
    let request =
        ListSecretsRequest { project: console.project(target)?, environment: console.environment(target)? };
    let stored = console.client()?.send(&request, Api::list_secrets).await?.secrets;
    Ok(names.iter().cloned().partition(|name| stored.iter().any(|secret| secret.name == *name)))
}

/// Asks before secrets are removed, unless the live release is known to have their values.
async fn confirm_loss(
    console: &mut Console,
    target: &Target,
    names: &[String],
    consent: ConfirmArgs,
) -> Result<(), Failure> {
    let (mut lost, _) = partition_stored(console, target, names).await?;
    let (project, environment) = console.target(target)?;
    let request = RestartRequest { project, environment, ..Default::default() };
    // A restart would change exactly the values that the live release lacks. Without a release, it is refused.
    if let Ok(comparison) = console.client()?.send(&request, Api::compare_restart).await
        && comparison.from_release.is_some()
    {
        lost.retain(|name| comparison.values.iter().any(|value| value.name == *name));
    }
    if lost.is_empty() {
        return Ok(());
    }
    let question = format!(
        "`temps secrets withdraw` cannot bring back a value that is not live. Delete {} from {} ({}) for good?",
        lost.join(", "),
        request.project,
        request.environment
    );
    console.confirm(&question, consent)
}

async fn withdraw_secrets(
    console: &mut Console,
    target: &Target,
    names: Vec<String>,
) -> Result<Code, Failure> {
    let changes = SetSecretsRequest { withdraw: names, ..Default::default() };
    let (request, no_change) = send_changes(console, target, changes).await?;
    let (restored, removed) = partition_stored(console, target, &request.withdraw).await?;
    let subject = subject(&request);
    if console.screen.is_json() {
        let value = json!({ "withdrawn": request.withdraw, "removed": removed, "no_change": no_change });
        console.screen.print_json(&value)?;
    } else if no_change {
        console.screen.print(&format!("Nothing changed: the live release of {subject} has these values."))?;
    } else {
        if !restored.is_empty() {
            console.screen.print(&format!(
                "Withdrew the change of {} in {subject}. The next deployment runs with what the live release has.",
                escape(&restored.join(", "))
            ))?;
        }
        if !removed.is_empty() {
            console.screen.print(&format!(
                "Removed {} from {subject}, because the live release has no such secret of its own.",
                escape(&removed.join(", "))
            ))?;
        }
    }
    Ok(Code::Success)
}

async fn retire_secrets(console: &mut Console, target: &Target, names: Vec<String>) -> Result<Code, Failure> {
    let changes = SetSecretsRequest { retire: names, ..Default::default() };
    let (request, no_change) = send_changes(console, target, changes).await?;
    let subject = subject(&request);
    let text = match no_change {
        true => format!("No release of {subject} has an old value of the given secrets."),
        false => format!("Erased the old values. All releases of {subject} now use the latest value."),
    };
    console.print_result(&json!({ "retired": request.retire, "no_change": no_change }), &text)
}

async fn list(console: &mut Console, target: &Target) -> Result<Code, Failure> {
    let (project, environment) = console.announce(target)?;
    let request = ListSecretsRequest { project, environment };
    let secrets = console.client()?.send(&request, Api::list_secrets).await?.secrets;
    let (mut items, mut table) = (Vec::new(), Table::new(["NAME", "TYPE", "SET", "BY"]));
    for s in secrets {
        items.push(json!({ "name": s.name, "file": s.file, "set_at": time(Some(s.set_ms)), "by": s.by }));
        let kind = if s.file { "file" } else { "variable" };
        let set_at = timeline::format_date(s.set_ms, &console.screen.options.zone);
        table.add_row([s.name, kind.to_owned(), set_at, s.by]);
    }
    let text = if items.is_empty() { "There are no secrets.".to_owned() } else { table.render() };
    console.print_result(&json!({ "secrets": items }), &text)
}
