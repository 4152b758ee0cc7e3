//! Hidden commands that users may know from other deployment tools. Each one runs or suggests the Temps
//! equivalent.

use super::Console;
use super::monitoring::status;
use super::project_argument::WithProject;
use crate::exit::{Code, Failure};
use crate::screen::escape;

/// Command names from other tools. `ps` is an alias; the rest fail with a hint naming the right command.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum CompatCommand {
    /// Alias for `temps status`
    #[command(hide = true)]
    Ps(WithProject<status::StatusArgs>),
    /// Use `temps deploy` instead
    #[command(hide = true, aliases = ["push", "launch"])]
    Up(TrailingArgs),
    /// Use `temps projects list` instead
    #[command(hide = true, aliases = ["ls", "apps"])]
    List(TrailingArgs),
    /// Use `temps deployments list` instead
    #[command(hide = true, aliases = ["history"])]
    Releases(TrailingArgs),
    /// Use `temps projects rm` instead
    #[command(hide = true, aliases = ["delete", "remove", "rm"])]
    Destroy(TrailingArgs),
    /// Use `temps env` instead
    #[command(hide = true, aliases = ["variables"])]
    Vars(TrailingArgs),
    /// Use `temps status` instead
    #[command(hide = true, aliases = ["open", "describe"])]
    Info(TrailingArgs),
    /// Use `temps run` instead
    #[command(hide = true, aliases = ["shell", "console"])]
    Ssh(TrailingArgs),
}

/// All remaining arguments, unparsed.
#[derive(Clone, Debug, clap::Args)]
pub struct TrailingArgs {
    #[arg(trailing_var_arg = true, allow_hyphen_values = true, hide = true)]
    words: Vec<String>,
}

impl TrailingArgs {
    /// Guesses the project name from the arguments, falling back to the placeholder `NAME`.
    fn project_name(&self) -> String {
        let project_flag_args =
            self.words.iter().skip_while(|arg| !matches!(arg.as_str(), "-p" | "--project" | "-a" | "--app"));
        let positional_name = self.words.first().filter(|arg| self.words.len() == 1 && !arg.starts_with('-'));
        project_flag_args
            .into_iter()
            .nth(1)
            .or(positional_name)
            .map_or_else(|| "NAME".to_owned(), |name| escape(name))
    }
}

pub(super) async fn run(console: &mut Console, command: CompatCommand) -> Result<Code, Failure> {
    let suggestion = match command {
        CompatCommand::Ps(args) => {
            let args = args.apply(console);
            return status::run(console, args).await;
        }
        CompatCommand::Up(rest) => format!("temps deploy {}", rest.project_name()),
        CompatCommand::List(_) => "temps projects list".to_owned(),
        CompatCommand::Releases(rest) => format!("temps deployments list {}", rest.project_name()),
        CompatCommand::Destroy(rest) => format!("temps projects rm {}", rest.project_name()),
        CompatCommand::Vars(rest) => format!("temps env set KEY=VALUE -p {}", rest.project_name()),
        CompatCommand::Info(rest) => format!("temps status {}", rest.project_name()),
        CompatCommand::Ssh(rest) => format!("temps run -p {} -- sh", rest.project_name()),
    };
    Err(Failure::usage("this command has a different name in Temps").help(format!("use  {suggestion}")))
}
