//! What the full program and the client-only program share: parsing the command line and running a command.

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use clap::Parser;
use clap::error::ErrorKind;

use crate::help::with_grouped_help;

/// The executable name under which git invokes the program as a remote helper.
const GIT_REMOTE_HELPER: &str = "git-remote-temps";

/// Returns the command-line arguments, rewritten to `temps git-remote` if git ran the program for a
/// `temps://` URL.
#[must_use]
pub fn command_line() -> Vec<OsString> {
    let mut args: Vec<OsString> = std::env::args_os().collect();
    if args
        .first()
        .and_then(|program| Path::new(program).file_stem())
        .is_some_and(|name| name == GIT_REMOTE_HELPER)
    {
        args.splice(..1, ["temps".into(), "git-remote".into()]);
    }
    args
}

/// Parses a command line. Builds the help text with its command groups only if help will be printed.
///
/// # Errors
/// The command line is invalid, or asks for the help or the version.
pub fn parse_args<Arguments: Parser>(args: &[OsString]) -> Result<Arguments, clap::Error> {
    Arguments::try_parse_from(args).map_err(|error| match error.kind() {
        ErrorKind::DisplayHelp | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            with_grouped_help(Arguments::command()).try_get_matches_from(args).err().unwrap_or(error)
        }
        _ => error,
    })
}

/// Runs a command on a single-threaded runtime.
pub fn block_on(command: impl Future<Output = ExitCode>) -> ExitCode {
    match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime.block_on(command),
        Err(error) => {
            let _ = writeln!(std::io::stderr(), "temps: cannot start: {error}");
            ExitCode::FAILURE
        }
    }
}
