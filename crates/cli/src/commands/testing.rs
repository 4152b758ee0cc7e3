//! Lets the API's tests run the client against real handlers. The programs do not use this module.

use std::cell::RefCell;
use std::collections::BTreeMap;
use std::path::Path;

use clap::error::ErrorKind;
use clap::{CommandFactory, FromArgMatches, Parser};
use temps_wire::client::Client;

use super::nodes::servers::upgrade::health;
use super::{Commands, Console};
use crate::exit::Failure;
use crate::screen::testing::screen;
use crate::screen::{OutputFormat, OutputOptions};
use crate::settings::{EnvVars, GlobalArgs, Settings};

#[derive(Debug, Parser)]
struct Arguments {
    #[command(flatten)]
    globals: GlobalArgs,
    #[command(subcommand)]
    command: Commands,
}

/// Runs a command line in `home`. Returns its exit code, and its stdout followed by its stderr.
pub async fn run(line: &str, home: &Path, endpoint: &str, token: &str) -> Result<(u8, String), Failure> {
    let Arguments { globals, command } = parse(line).map_err(|error| Failure::other(error.to_string()))?;
    let config = home.join("config.toml").display().to_string();
    let variables =
        [("TEMPS_CONFIG", config.as_str()), ("TEMPS_ENDPOINTS", endpoint), ("TEMPS_TOKEN", token)];
    let format = if globals.json { OutputFormat::Json } else { OutputFormat::Text };
    let (screen, stdout, stderr) = screen("", OutputOptions { format, ..OutputOptions::default() });
    let mut console =
        Console::new(Settings::load(globals, EnvVars::from_pairs(variables))?, screen, home.to_owned());
    let code = Box::pin(console.dispatch(command, clap::Command::new("temps"))).await?;
    Ok((code.number(), stdout.text() + &stderr.text()))
}

#[must_use]
pub fn usage_error(line: &str) -> Option<String> {
    parse(line).err().filter(|error| error.kind() != ErrorKind::DisplayHelp).map(|error| error.to_string())
}

/// Returns the warnings at the end of a deployment.
pub async fn deployment_warnings(client: &Client, project: &str, environment: &str) -> String {
    let (mut screen, _, stderr) = screen("", OutputOptions::default());
    temps_deploy::risks::warn_about_risks(&mut screen, client, project, environment).await;
    stderr.text()
}

/// Returns what `temps nodes upgrade` waits for, by subject.
pub async fn upgrade_faults(client: &Client) -> Result<BTreeMap<String, String>, Failure> {
    health::faults(client).await
}

fn parse(line: &str) -> Result<Arguments, clap::Error> {
    // Cache the definition, because building it takes longer than running a command.
    thread_local!(static DEFINITION: RefCell<clap::Command> = RefCell::new(Arguments::command()));
    let words = shlex::split(line).unwrap_or_default();
    Arguments::from_arg_matches(
        &DEFINITION.with_borrow_mut(|command| command.try_get_matches_from_mut(words))?,
    )
}
