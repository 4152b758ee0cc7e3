//! The client-only program. Instead of running a node, it explains how to get one.

use std::ffi::OsString;
use std::io::Write;
use std::process::ExitCode;

use clap::{Args, CommandFactory, Parser, Subcommand};

use crate::exit::{Code, Failure};
use crate::program::{block_on, command_line, parse_args};
use crate::screen::leave_raw_mode;
use crate::{Commands, GlobalArgs};

/// Windows gives the main thread only 1 MB.
const STACK_BYTES: usize = 8 << 20;

/// Zero-downtime deployments on your own machines.
#[derive(Debug, Parser)]
#[command(name = "temps", bin_name = "temps", version, propagate_version = true, infer_subcommands = false)]
struct Arguments {
    #[command(flatten)]
    globals: GlobalArgs,
    #[command(subcommand)]
    subcommand: TopCommand,
}

#[derive(Debug, Subcommand)]
enum TopCommand {
    /// Start a temporary cluster (needs the full program for Linux)
    Dev(IgnoredArgs),
    /// Run a cluster node (needs the full program for Linux)
    Server(IgnoredArgs),
    /// Recover a lost cluster on this machine (needs the full program for Linux)
    Recover(IgnoredArgs),
    /// Assign the cluster's virtual IPs to this machine (needs the full program for Linux)
    #[command(hide = true)]
    AddressHelper(IgnoredArgs),
    #[command(flatten)]
    Cli(Box<Commands>),
}

#[derive(Debug, Args)]
#[command(disable_help_flag = true, after_help = full_program_help())]
struct IgnoredArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    words: Vec<OsString>,
}

/// The entry point of the client-only program.
pub fn client_main() -> ExitCode {
    if cfg!(panic = "abort") {
        exit_on_panic();
    }
    match std::thread::Builder::new().stack_size(STACK_BYTES).spawn(run) {
        Ok(thread) => thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)),
        Err(error) => report(&Failure::other(format!("cannot start: {error}"))),
    }
}

/// After a panic, restores the terminal and exits with Rust's usual code. An abort could write secrets to a
/// core dump.
fn exit_on_panic() {
    let print_message = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        leave_raw_mode();
        print_message(panic);
        std::process::exit(101);
    }));
}

fn run() -> ExitCode {
    let Arguments { globals, subcommand } = parse_args(&command_line()).unwrap_or_else(|error| error.exit());
    match subcommand {
        TopCommand::Cli(command) => block_on(crate::run(*command, globals, Arguments::command())),
        TopCommand::Dev(_)
        | TopCommand::Server(_)
        | TopCommand::Recover(_)
        | TopCommand::AddressHelper(_) => {
            let message = "this is the client-only program, which cannot run a cluster node";
            report(&full_program_help().lines().fold(Failure::new(Code::Usage, message), Failure::help))
        }
    }
}

fn report(failure: &Failure) -> ExitCode {
    // If stderr is closed, there is nowhere to report the error.
    let _ = writeln!(std::io::stderr(), "error: {failure}");
    failure.code.into()
}

fn full_program_help() -> String {
    let version = env!("CARGO_PKG_VERSION");
    format!(
        "\
The full program runs on Linux with glibc. Get it from the files of release {version}:
  sh install.sh URL-OR-DIRECTORY
or build it in a checkout of Temps:
  cargo install --locked --path crates/temps
To try a cluster on any system with Docker, run in that checkout:
  docker compose -f docker-compose.cluster.yml up -d --build
  docker compose -f docker-compose.cluster.yml cp node1:/var/lib/temps/admin-token .
  temps login 127.0.0.1:7401 --token-file admin-token"
    )
}

#[cfg(test)]
mod tests {
    use super::{Arguments, parse_args};
    use crate::COMMAND_GROUPS;

    #[test]
    fn help_lists_every_command_once() {
        let help =
            parse_args::<Arguments>(&["temps".into(), "--help".into()]).unwrap_err().render().to_string();
        for name in COMMAND_GROUPS.iter().flat_map(|(_, names)| *names) {
            assert_eq!(help.matches(&format!("\n  {name} ")).count(), 1, "{name} in {help}");
        }
    }
}
