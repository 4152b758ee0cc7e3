//! Flags that several commands share.

use crate::screen::ColourChoice;

/// Flags that every command accepts.
#[derive(Clone, Debug, Default, clap::Args)]
#[command(next_help_heading = "Global options")]
pub struct GlobalArgs {
    /// Cluster context to use, even if TEMPS_ENDPOINTS and TEMPS_TOKEN are set; see `temps context list`
    /// [env: TEMPS_CONTEXT]
    #[arg(long, global = true, value_name = "NAME")]
    pub context: Option<String>,
    /// Node to connect to instead of the context's nodes. If you give several, they are tried in order
    /// [env: TEMPS_ENDPOINTS]
    #[arg(long = "endpoint", global = true, value_name = "HOST:PORT", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Print the result as JSON: one object, or one event per line while watching
    #[arg(long, global = true)]
    pub json: bool,
    /// When to use colours [default: auto]
    #[arg(long, global = true, value_enum, value_name = "WHEN")]
    pub color: Option<ColourChoice>,
    /// Show times in UTC instead of local time [env: TEMPS_UTC]
    #[arg(long, global = true)]
    pub utc: bool,
}

/// Flags that select a project and environment.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Target {
    /// Project name; defaults to the one in ./temps.toml [env: TEMPS_PROJECT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Environment name [default: production] [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

/// Like [`Target`], for commands that act on several services together.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct Targets {
    /// Project name, or several in their order, separated by commas; defaults to the one in ./temps.toml
    /// [env: TEMPS_PROJECT]
    #[arg(short, long, value_name = "NAME", value_delimiter = ',')]
    pub(crate) project: Vec<String>,
    /// Environment name [default: production] [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

impl Targets {
    pub(crate) fn first(&self) -> Target {
        Target { project: self.project.first().cloned(), environment: self.environment.clone() }
    }
}

/// The flag that selects a project, for commands that apply to all of its environments.
#[derive(Clone, Debug, Default, clap::Args)]
pub struct ProjectArg {
    /// Project name; defaults to the one in ./temps.toml [env: TEMPS_PROJECT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) project: Option<String>,
}

impl From<ProjectArg> for Target {
    fn from(ProjectArg { project }: ProjectArg) -> Self {
        Self { project, environment: None }
    }
}

/// Flags that narrow a list. What nothing selects is listed whole.
#[derive(Clone, Debug, clap::Args)]
pub struct Filter {
    #[command(flatten)]
    pub(crate) project: ProjectFilter,
    /// Only this environment [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

#[derive(Clone, Debug, clap::Args)]
pub struct ProjectFilter {
    /// Only this project; defaults to the one in ./temps.toml [env: TEMPS_PROJECT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// Do not narrow the list by ./temps.toml, variables or your configuration
    #[arg(long)]
    pub(crate) all: bool,
}

/// Flags of a command whose argument, such as a deployment's number, already implies the target.
#[derive(Clone, Debug, clap::Args)]
pub struct Owner {
    /// The project to which it must belong; defaults to the one in ./temps.toml [env: TEMPS_PROJECT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) project: Option<String>,
    /// The environment to which it must belong [env: TEMPS_ENVIRONMENT]
    #[arg(short, long, value_name = "NAME")]
    pub(crate) environment: Option<String>,
}

/// The flag that skips confirmation prompts.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub struct ConfirmArgs {
    /// Do not ask for confirmation [env: TEMPS_YES=1]
    #[arg(short, long)]
    pub(crate) yes: bool,
}

impl ConfirmArgs {
    /// Returns a hidden `--yes` flag that has no effect. Removal commands that never ask for confirmation
    /// accept it, so that scripts can pass `--yes` to every removal command.
    pub(crate) fn ignored() -> clap::Arg {
        clap::Arg::new("yes").short('y').long("yes").action(clap::ArgAction::SetTrue).hide(true)
    }
}
