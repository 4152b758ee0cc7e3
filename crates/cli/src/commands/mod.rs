//! Defines and dispatches the CLI commands. Submodules group the commands by subject, and shared code is at
//! the top level.

mod access;
mod backups;
mod compat;
mod config;
mod context;
mod databases;
mod deployments;
mod man;
mod monitoring;
mod nodes;
mod project_argument;
mod projects;
mod routing;
mod target;
pub mod testing;
#[cfg(test)]
mod tests;
mod volumes;

use std::cell::OnceCell;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use jiff::tz::TimeZone;
use serde_json::Value;
use temps_core::text::parse::duration;
use temps_deploy::{needs, port};
use temps_wire::client::Client;

use crate::connection;
use crate::exit::{Code, Failure, finish};
use crate::screen::{OutputFormat, OutputOptions, Screen, detect_options, escape};
use crate::settings::{ConfirmArgs, EnvVars, GlobalArgs, Settings};
use target::no_project_error;

pub use backups::{BackupSearch, Destination, FoundBackup, RecoverArgs, RecoveryRequest, recover};

/// The top-level client commands.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Commands {
    /// Log in to a cluster
    Login(access::login::LoginArgs),
    /// Log out of a cluster
    Logout(access::login::LogoutArgs),
    /// Show the current user and the connected node
    Whoami,
    /// List clusters you are logged in to and switch between them
    #[command(subcommand)]
    Context(context::ContextCommand),
    /// Write a temps.toml for the project in a directory
    Init(projects::init::InitArgs),
    /// Generate a temps.toml from a Compose, Kamal, Fly or Heroku config file
    Import(projects::import::ImportArgs),
    /// Deploy a directory, an image or staging's build without downtime
    Deploy(deployments::deploy::DeployArgs),
    /// Roll back to the previous release, or to the release of an earlier deployment
    #[command(
        after_help = "Examples:\n  temps rollback -p my-app\n  temps rollback -p my-app --to r12 -y\n  temps rollback -p api,web --to 1a2b3c4\n\n\
        A rollback is a new deployment of a stored release: nothing is rebuilt or uploaded.\n\
        It goes back in code and settings. Passwords, allowlists, volumes, domains and rotated secrets stay as they are.\n\n\
        Name several services in the order in which you deploy them. The last goes back first."
    )]
    Rollback(project_argument::WithProject<deployments::RollbackArgs>),
    /// List, show, watch and cancel deployments
    #[command(subcommand, visible_alias = "deployment")]
    Deployments(deployments::DeploymentsCommand),
    /// Create, list, configure and remove projects
    #[command(subcommand, visible_alias = "project")]
    Projects(projects::ProjectsCommand),
    /// Show running applications and their instances
    Status(project_argument::WithProject<monitoring::status::StatusArgs>),
    /// Check node connectivity, clocks, disks, container engines, DNS and certificates, and suggest fixes
    #[command(
        after_help = "Exits with code 9 if a problem is found, and 0 otherwise. Warnings do not affect the exit code."
    )]
    Doctor,
    /// Show the logs of an application
    Logs(project_argument::WithProject<monitoring::logs::LogsArgs>),
    /// Show requests, errors and response times over time
    Metrics(project_argument::WithProject<monitoring::metrics::MetricsArgs>),
    /// Change the number of instances
    Scale(projects::scale::ScaleArgs),
    /// Stop an application until it is started or deployed again
    Stop(project_argument::WithProject<projects::lifecycle::StopArgs>),
    /// Start a stopped application
    Start(project_argument::WithProject<projects::lifecycle::StartArgs>),
    /// Restart all instances without downtime
    Restart(project_argument::WithProject<deployments::RestartArgs>),
    /// Run a one-off command with an application's release and variables
    Run(deployments::exec::RunArgs),
    /// Run a command inside a running instance
    Exec(deployments::exec::ExecArgs),
    /// List, run and pause scheduled jobs
    #[command(subcommand, visible_alias = "job")]
    Jobs(projects::jobs::JobsCommand),
    /// List, back up, restore and move volumes
    #[command(subcommand, visible_alias = "volume")]
    Volumes(volumes::VolumesCommand),
    /// Create, connect to and restore PostgreSQL and Valkey databases
    #[command(subcommand, visible_aliases = ["database", "db"])]
    Databases(databases::DatabasesCommand),
    /// Set, list and remove environment variables
    #[command(subcommand)]
    Env(projects::env::EnvCommand),
    /// Set, list and remove secrets (values cannot be read back)
    #[command(subcommand, visible_alias = "secret")]
    Secrets(projects::secrets::SecretsCommand),
    /// Manage the cluster's credentials for image registries
    #[command(subcommand, visible_alias = "registry")]
    Registries(projects::registries::RegistriesCommand),
    /// List, open and remove previews of branches and pull requests
    #[command(subcommand, visible_alias = "preview")]
    Previews(projects::previews::PreviewsCommand),
    /// Deploy automatically from GitHub, GitLab, Forgejo, Bitbucket or any git server
    #[command(subcommand, visible_alias = "repository")]
    Repositories(projects::repositories::RepositoriesCommand),
    /// Turn maintenance mode on or off
    #[command(subcommand)]
    Maintenance(routing::maintenance::MaintenanceCommand),
    /// List and purge scripts, styles and images archived from recent releases
    #[command(subcommand)]
    Assets(routing::assets::AssetsCommand),
    /// Manage domains and their certificates
    #[command(subcommand, visible_alias = "domain")]
    Domains(routing::domains::DomainsCommand),
    /// Manage notification channels: email, Slack and webhooks
    #[command(subcommand, visible_alias = "notification")]
    Notifications(monitoring::notifications::NotificationsCommand),
    /// List, add, upgrade, drain, reboot and remove nodes
    #[command(subcommand, visible_alias = "node")]
    Nodes(nodes::NodesCommand),
    /// Create a cluster, show its status and configure it
    #[command(subcommand)]
    Cluster(nodes::cluster::ClusterCommand),
    /// Save, schedule and check cluster backups
    #[command(visible_alias = "backup")]
    Backups(backups::BackupsArgs),
    /// Create, list and revoke API tokens
    #[command(subcommand, visible_alias = "token")]
    Tokens(access::tokens::TokensCommand),
    /// Manage user accounts and their roles
    #[command(subcommand, visible_alias = "person")]
    People(access::people::PeopleCommand),
    /// Show the audit log: who changed what
    Audit(access::audit::AuditArgs),
    /// Show the CLI configuration
    #[command(subcommand)]
    Config(config::ConfigCommand),
    /// Print a shell completion script
    #[command(
        after_help = "Example:\n  temps completions bash > ~/.local/share/bash-completion/completions/temps"
    )]
    Completions {
        /// The shell to generate completions for
        shell: clap_complete::Shell,
    },
    /// Print the man page, or write one per command to a directory
    #[command(hide = true)]
    Man(man::ManArgs),
    /// Remote helper that git runs for a push to temps://PROJECT
    #[command(hide = true)]
    GitRemote(projects::git_remote::GitRemoteArgs),
    /// Command names used by other deployment tools
    #[command(flatten)]
    OtherTools(compat::CompatCommand),
}

/// Runs `command` and returns its exit code. `root` is the complete clap definition, including the binary's
/// own subcommands; completions and man pages are generated from it.
pub async fn run(command: Commands, globals: GlobalArgs, root: clap::Command) -> ExitCode {
    with_console(globals, async |console| console.execute(command, root).await).await
}

async fn with_console(
    globals: GlobalArgs,
    work: impl AsyncFnOnce(&mut Console) -> Result<Code, Failure>,
) -> ExitCode {
    let (mut screen, result) = match open_console(globals) {
        Ok(mut console) => {
            let result = work(&mut console).await;
            (console.screen, result)
        }
        Err(failure) => (Screen::from_stdio(OutputOptions::default()), Err(failure)),
    };
    finish(&mut screen, result).into()
}

fn open_console(globals: GlobalArgs) -> Result<Console, Failure> {
    let settings = Settings::load(globals, EnvVars::from_env())?;
    let zone = if settings.utc().value { TimeZone::UTC } else { TimeZone::system() };
    let format = if settings.globals.json { OutputFormat::Json } else { OutputFormat::Text };
    let options = detect_options(settings.color().value, format, zone, |name| settings.env_vars.get(name));
    Ok(Console::new(settings, Screen::from_stdio(options), PathBuf::new()))
}

/// State shared by all commands: settings, terminal I/O and the API client.
pub(crate) struct Console {
    pub(crate) settings: Settings,
    pub(crate) screen: Screen,
    /// The working directory. Empty means the process's current directory.
    pub(crate) cwd: PathBuf,
    /// The API client, created on first use.
    client: OnceCell<Client>,
}

impl Console {
    pub(crate) fn new(settings: Settings, screen: Screen, cwd: PathBuf) -> Self {
        Self { settings, screen, cwd, client: OnceCell::new() }
    }

    /// Ends a successful command: prints `value` with `--json`, and otherwise `text`, which the caller has escaped.
    fn print_result(&mut self, value: &Value, text: &str) -> Result<Code, Failure> {
        if self.screen.is_json() {
            self.screen.print_json(value)?;
        } else {
            self.screen.print(text)?;
        }
        Ok(Code::Success)
    }

    /// Like [`Self::print_result`], and follows the text with `hint` on stderr.
    fn print_with_hint(&mut self, value: &Value, text: &str, hint: &str) -> Result<Code, Failure> {
        self.print_result(value, text)?;
        if !self.screen.is_json() {
            self.screen.note(hint);
        }
        Ok(Code::Success)
    }

    /// Fails unless the user answers yes, or has skipped the question with `consent` or `TEMPS_YES`.
    fn confirm(&mut self, question: &str, consent: ConfirmArgs) -> Result<(), Failure> {
        self.screen.confirm(&escape(question), self.settings.confirm_mode(consent))
    }

    /// Reads a file that the command line names.
    fn read_file(&self, path: &Path) -> Result<Vec<u8>, Failure> {
        std::fs::read(self.cwd.join(path))
            .map_err(|error| Failure::usage(escape(&format!("cannot read {}: {error}", path.display()))))
    }

    pub(crate) async fn execute(&mut self, command: Commands, root: clap::Command) -> Result<Code, Failure> {
        let uses_cluster = match &command {
            Commands::Login(_)
            | Commands::Logout(_)
            | Commands::Context(_)
            | Commands::Config(_)
            | Commands::Completions { .. }
            | Commands::Man(_)
            | Commands::Import(_)
            | Commands::Cluster(nodes::cluster::ClusterCommand::Create(_)) => false,
            Commands::Init(args) => args.provisions(),
            Commands::Backups(args) => args.uses_cluster(),
            _ => true,
        };
        let uses_ssh =
            matches!(command, Commands::Nodes(nodes::NodesCommand::Add(_) | nodes::NodesCommand::Upgrade(_)));
        if let Commands::GitRemote(args) = &command {
            self.settings.globals.context = args.context().or(self.settings.globals.context.take());
        }
        if uses_cluster {
            self.name_cluster()?;
        }
        let code = self.dispatch(command, root).await?;
        if uses_cluster && !uses_ssh {
            nodes::known_nodes::refresh_if_stale(self).await;
            nodes::authority::pin_next_ca(self)?;
        }
        Ok(code)
    }

    /// Makes every question name the cluster. Somebody who has several is told at once which one is used.
    fn name_cluster(&mut self) -> Result<(), Failure> {
        self.settings.check_cluster()?;
        let name = self.settings.cluster_name();
        if self.settings.has_several_clusters() {
            self.screen.note(&format!("Using the {name}."));
        }
        self.screen.cluster = Some(name);
        self.screen.named_context = self.settings.globals.context.clone();
        Ok(())
    }

    async fn dispatch(&mut self, command: Commands, root: clap::Command) -> Result<Code, Failure> {
        match command {
            Commands::Login(args) => access::login::login(self, args).await,
            Commands::Logout(args) => access::login::logout(self, args).await,
            Commands::Whoami => access::login::whoami(self).await,
            Commands::Context(args) => context::run(self, args),
            Commands::Deploy(args) => deployments::deploy::run(self, args).await,
            Commands::Rollback(args) => {
                let args = args.apply(self);
                deployments::rollback(self, args).await
            }
            Commands::Init(args) => projects::init::run(self, &args).await,
            Commands::Import(args) => projects::import::run(self, &args),
            Commands::GitRemote(args) => projects::git_remote::run(self, args).await,
            Commands::Deployments(args) => deployments::run(self, args).await,
            Commands::Projects(args) => projects::run(self, args).await,
            Commands::Status(args) => {
                let args = args.apply(self);
                monitoring::status::run(self, args).await
            }
            Commands::Doctor => monitoring::doctor::run(self).await,
            Commands::Logs(args) => {
                let args = args.apply(self);
                monitoring::logs::run(self, args).await
            }
            Commands::Metrics(args) => {
                let args = args.apply(self);
                monitoring::metrics::run(self, args).await
            }
            Commands::Scale(args) => projects::scale::run(self, args).await,
            Commands::Stop(args) => {
                let args = args.apply(self);
                projects::lifecycle::stop(self, args).await
            }
            Commands::Start(args) => {
                let args = args.apply(self);
                projects::lifecycle::start(self, args).await
            }
            Commands::Restart(args) => {
                let args = args.apply(self);
                deployments::restart(self, args).await
            }
            Commands::Run(args) => deployments::exec::run(self, args).await,
            Commands::Exec(args) => deployments::exec::exec(self, args).await,
            Commands::Env(args) => projects::env::run(self, args).await,
            Commands::Secrets(args) => projects::secrets::run(self, args).await,
            Commands::Registries(args) => projects::registries::run(self, args).await,
            Commands::Previews(args) => projects::previews::run(self, args).await,
            Commands::Repositories(args) => projects::repositories::run(self, args).await,
            Commands::Maintenance(args) => routing::maintenance::run(self, args).await,
            Commands::Assets(args) => routing::assets::run(self, args).await,
            Commands::Jobs(args) => projects::jobs::run(self, args).await,
            Commands::Volumes(args) => volumes::run(self, args).await,
            Commands::Databases(args) => databases::run(self, args).await,
            Commands::Domains(args) => routing::domains::run(self, args).await,
            Commands::Notifications(args) => monitoring::notifications::run(self, args).await,
            Commands::Nodes(args) => nodes::run(self, args).await,
            Commands::Cluster(args) => nodes::cluster::run(self, args).await,
            Commands::Backups(args) => backups::run(self, args).await,
            Commands::Tokens(args) => access::tokens::run(self, args).await,
            Commands::People(args) => access::people::run(self, args).await,
            Commands::Audit(args) => access::audit::run(self, args).await,
            Commands::Config(args) => config::run(self, args),
            Commands::Completions { shell } => self.print_completions(shell, root),
            Commands::Man(args) => man::run(self, &args, root),
            Commands::OtherTools(args) => compat::run(self, args).await,
        }
    }

    fn client(&self) -> Result<Client, Failure> {
        if let Some(client) = self.client.get() {
            return Ok(client.clone());
        }
        let client = connection::client_from_settings(&self.settings)?;
        Ok(self.client.get_or_init(|| client).clone())
    }

    /// Uses `client` instead of the current context's client for the rest of the command.
    fn use_client(&mut self, client: Client) {
        self.client = OnceCell::from(client);
    }

    fn print_completions(
        &mut self,
        shell: clap_complete::Shell,
        mut root: clap::Command,
    ) -> Result<Code, Failure> {
        let name = root.get_name().to_owned();
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut root, name, &mut script);
        self.screen.write_stdout(&script)?;
        Ok(Code::Success)
    }
}

/// A command-line argument that may contain a secret and is never printed. `Debug` redacts the value. Parsing
/// always succeeds, so clap never echoes the value in an error.
#[derive(Clone)]
pub struct SecretArg(String);

impl std::fmt::Debug for SecretArg {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

impl From<String> for SecretArg {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// Returns a flag's value as it is written on the command line.
fn value_name(value: impl clap::ValueEnum) -> String {
    value.to_possible_value().expect("no value is skipped").get_name().to_owned()
}

fn parse_duration(text: &str) -> Result<std::time::Duration, String> {
    duration::parse(text).map(std::time::Duration::from_millis).map_err(|e| e.to_string())
}
