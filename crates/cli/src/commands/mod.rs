//! The commands, with one file for each.

mod addresses;
mod assets;
mod audit;
mod authority;
mod backups;
mod cluster;
mod config;
mod context;
mod deploy;
mod deployments;
mod doctor;
mod domains;
mod env;
mod exec;
mod git_remote;
mod grant;
mod import;
mod known_nodes;
mod lifecycle;
mod login;
mod logs;
mod maintenance;
mod man;
mod metrics;
mod nodes;
mod notifications;
mod other_tools;
mod people;
mod port;
mod previews;
mod project_argument;
mod projects;
mod recovery_key;
mod registries;
mod repositories;
mod scale;
mod secrets;
mod status;
#[cfg(test)]
mod tests;
mod tokens;
mod traffic;
mod usage;
mod why;

use std::cell::OnceCell;
use std::path::PathBuf;
use std::process::ExitCode;

use jiff::tz::TimeZone;
use temps_core::written::duration;
use temps_project::{Directory, file, names};
use temps_wire::client::Client;

use crate::exit::{Code, Failure};
use crate::reach;
use crate::screen::{Form, Look, Screen, Tone};
use crate::settings::{Globals, Settings, Target, Variables};

pub use deploy::{Deployer, Pushed, Submitted};

/// What a user can ask a cluster for.
#[derive(Clone, Debug, clap::Subcommand)]
pub enum Commands {
    /// Log in to a cluster
    Login(login::Login),
    /// Log out of a cluster
    Logout(login::Logout),
    /// Show the current user, and the node that answers
    Whoami,
    /// List the clusters that you are logged in to, and switch between them
    #[command(subcommand)]
    Context(context::Context),
    /// Write a temps.toml from a Compose file, or from that of Kamal, Fly or Heroku
    Import(import::Import),
    /// Deploy a directory or an image without downtime
    Deploy(deploy::Deploy),
    /// List, show, watch, cancel and roll back deployments
    #[command(subcommand, visible_alias = "deployment")]
    Deployments(deployments::Deployments),
    /// Create, list and remove projects, and set how they are deployed
    #[command(subcommand, visible_alias = "project")]
    Projects(projects::Projects),
    /// Show what runs and where
    Status(project_argument::Named<status::Status>),
    /// Check ports between nodes, clocks, disks, engines, DNS and certificates, and say how to fix what is wrong
    #[command(after_help = "Exits with 9 if there is a problem, and with 0 if there are at most warnings.")]
    Doctor,
    /// Show the logs of an application
    Logs(project_argument::Named<logs::Logs>),
    /// Show requests, errors and response times over time
    Metrics(project_argument::Named<metrics::Metrics>),
    /// Change the number of instances
    Scale(scale::Scale),
    /// Stop an application until it is started or deployed again
    Stop(project_argument::Named<lifecycle::Stop>),
    /// Start an application that was stopped
    Start(project_argument::Named<lifecycle::Start>),
    /// Replace all instances with new ones, without a failed request
    Restart(project_argument::Named<lifecycle::Restart>),
    /// Run a command with the release and the variables of an application
    Run(exec::Run),
    /// Run a command beside a running instance
    Exec(exec::Exec),
    /// Set, list and remove environment variables
    #[command(subcommand)]
    Env(env::Env),
    /// Set, list and remove secrets, which nobody can read back
    #[command(subcommand, visible_alias = "secret")]
    Secrets(secrets::Secrets),
    /// Log the cluster in at registries of images
    #[command(subcommand, visible_alias = "registry")]
    Registries(registries::Registries),
    /// List, open and remove previews of branches and pull requests
    #[command(subcommand, visible_alias = "preview")]
    Previews(previews::Previews),
    /// Deploy what is pushed to GitHub, GitLab, Forgejo, Bitbucket or any git server
    #[command(subcommand, visible_alias = "repository")]
    Repositories(repositories::Repositories),
    /// Turn maintenance mode on or off
    #[command(subcommand)]
    Maintenance(maintenance::Maintenance),
    /// List and purge the scripts, styles and images that are kept from recent releases
    #[command(subcommand)]
    Assets(assets::Assets),
    /// Manage domains and their certificates
    #[command(subcommand, visible_alias = "domain")]
    Domains(domains::Domains),
    /// Manage notification channels: mail, Slack and webhooks
    #[command(subcommand, visible_alias = "notification")]
    Notifications(notifications::Notifications),
    /// List, drain, reboot and remove the machines of the cluster
    #[command(subcommand, visible_alias = "node")]
    Nodes(nodes::Nodes),
    /// Show the cluster, and create tokens with which machines join
    #[command(subcommand)]
    Cluster(cluster::Cluster),
    /// Save backups of the cluster, and check them
    #[command(subcommand, visible_alias = "backup")]
    Backups(backups::Backups),
    /// Create, list and revoke tokens for people and programs
    #[command(subcommand, visible_alias = "token")]
    Tokens(tokens::Tokens),
    /// Manage people who sign in with a password, and their roles
    #[command(subcommand, visible_alias = "person")]
    People(people::People),
    /// Show the audit log: who changed what
    Audit(audit::Audit),
    /// Show the settings that this command uses
    #[command(subcommand)]
    Config(config::Config),
    /// Print completions for a shell
    #[command(
        after_help = "Example:\n  temps completions bash > ~/.local/share/bash-completion/completions/temps"
    )]
    Completions {
        /// Which shell
        shell: clap_complete::Shell,
    },
    /// Print the manual page, or write one for each command
    Man(man::Man),
    /// What git starts for a push to temps://PROJECT
    #[command(hide = true)]
    GitRemote(git_remote::GitRemote),
    /// What other tools call it
    #[command(flatten)]
    OtherTools(other_tools::OtherTools),
}

/// Does what was asked. `root` is the whole command line with the subcommands of the binary, for completions and
/// manual pages.
pub async fn run(command: Commands, globals: Globals, root: clap::Command) -> ExitCode {
    let (mut screen, result) = match open(globals) {
        Ok(mut console) => {
            let result = console.answer(command, root).await;
            (console.screen, result)
        }
        Err(failure) => (Screen::of_process(Look::default()), Err(failure)),
    };
    finish(&mut screen, result).into()
}

/// Says why a command failed, if it did.
fn finish(screen: &mut Screen, result: Result<Code, Failure>) -> Code {
    match result {
        Ok(code) => code,
        Err(failure) => {
            if !failure.message.is_empty() {
                let word = match failure.code {
                    Code::Interrupted | Code::TimedOut => String::new(),
                    _ => format!("{} ", screen.look.err.tone(Tone::Bad, "error:")),
                };
                screen.note(&format!("{word}{failure}"));
            }
            failure.code
        }
    }
}

fn open(globals: Globals) -> Result<Console, Failure> {
    let settings = Settings::load(globals, Variables::of_process())?;
    let zone = if settings.utc().value { TimeZone::UTC } else { TimeZone::system() };
    let form = if settings.globals.json { Form::Json } else { Form::Text };
    let look = Look::of_process(settings.color().value, form, zone, |name| settings.variables.get(name));
    Ok(Console::new(settings, Screen::of_process(look), PathBuf::new()))
}

/// What every command works with.
pub(crate) struct Console {
    pub(crate) settings: Settings,
    pub(crate) screen: Screen,
    /// The working directory; empty for that of the process.
    pub(crate) here: PathBuf,
    /// The way into the cluster, once it was needed.
    client: OnceCell<Client>,
}

impl Console {
    pub(crate) fn new(settings: Settings, screen: Screen, here: PathBuf) -> Self {
        Self { settings, screen, here, client: OnceCell::new() }
    }

    pub(crate) async fn answer(&mut self, command: Commands, root: clap::Command) -> Result<Code, Failure> {
        let stays_here = matches!(
            command,
            Commands::Login(_)
                | Commands::Logout(_)
                | Commands::Context(_)
                | Commands::Config(_)
                | Commands::Completions { .. }
                | Commands::Man(_)
                | Commands::Import(_)
        );
        let code = self.act(command, root).await?;
        if !stays_here {
            known_nodes::go_on(self).await;
            authority::follow(self)?;
        }
        Ok(code)
    }

    async fn act(&mut self, command: Commands, root: clap::Command) -> Result<Code, Failure> {
        match command {
            Commands::Login(args) => login::login(self, args).await,
            Commands::Logout(args) => login::logout(self, args),
            Commands::Whoami => login::whoami(self).await,
            Commands::Context(args) => context::run(self, args),
            Commands::Deploy(args) => deploy::run(self, args).await,
            Commands::Import(args) => import::run(self, &args),
            Commands::GitRemote(args) => git_remote::run(self, args).await,
            Commands::Deployments(args) => deployments::run(self, args).await,
            Commands::Projects(args) => projects::run(self, args).await,
            Commands::Status(args) => {
                let args = args.take(self);
                status::run(self, args).await
            }
            Commands::Doctor => doctor::run(self).await,
            Commands::Logs(args) => {
                let args = args.take(self);
                logs::run(self, args).await
            }
            Commands::Metrics(args) => {
                let args = args.take(self);
                metrics::run(self, args).await
            }
            Commands::Scale(args) => scale::run(self, args).await,
            Commands::Stop(args) => {
                let args = args.take(self);
                lifecycle::stop(self, args).await
            }
            Commands::Start(args) => {
                let args = args.take(self);
                lifecycle::start(self, args).await
            }
            Commands::Restart(args) => {
                let args = args.take(self);
                lifecycle::restart(self, args).await
            }
            Commands::Run(args) => exec::run(self, args).await,
            Commands::Exec(args) => exec::exec(self, args).await,
            Commands::Env(args) => env::run(self, args).await,
            Commands::Secrets(args) => secrets::run(self, args).await,
            Commands::Registries(args) => registries::run(self, args).await,
            Commands::Previews(args) => previews::run(self, args).await,
            Commands::Repositories(args) => repositories::run(self, args).await,
            Commands::Maintenance(args) => maintenance::run(self, args).await,
            Commands::Assets(args) => assets::run(self, args).await,
            Commands::Domains(args) => domains::run(self, args).await,
            Commands::Notifications(args) => notifications::run(self, args).await,
            Commands::Nodes(args) => nodes::run(self, args).await,
            Commands::Cluster(args) => cluster::run(self, args).await,
            Commands::Backups(args) => backups::run(self, args).await,
            Commands::Tokens(args) => tokens::run(self, args).await,
            Commands::People(args) => people::run(self, args).await,
            Commands::Audit(args) => audit::run(self, args).await,
            Commands::Config(args) => config::run(self, args),
            Commands::Completions { shell } => self.completions(shell, root),
            Commands::Man(args) => man::run(self, &args, root),
            Commands::OtherTools(word) => other_tools::run(self, word).await,
        }
    }

    fn client(&self) -> Result<Client, Failure> {
        match self.client.get() {
            Some(client) => Ok(client.clone()),
            None => {
                let client = reach::client(&self.settings)?;
                Ok(self.client.get_or_init(|| client).clone())
            }
        }
    }

    /// The project that is meant, where one is.
    fn project_if_any(&self, target: &Target) -> Result<Option<String>, Failure> {
        let path = self.here.join(file::NAME);
        let named = file::project_name(&Directory::local(&self.here)).map(|name| (name, path));
        let project = self.settings.project(target.project.as_deref(), named).map(|project| project.value);
        if let Some(name) = &project {
            names::check("project", name).map_err(Failure::usage)?;
        }
        Ok(project)
    }

    fn project(&self, target: &Target) -> Result<String, Failure> {
        self.project_if_any(target)?.ok_or_else(no_project)
    }

    fn environment(&self, target: &Target) -> Result<String, Failure> {
        let name = self.settings.environment(target.environment.as_deref()).value;
        names::check("environment", &name).map_err(Failure::usage)?;
        Ok(name)
    }

    fn completions(&mut self, shell: clap_complete::Shell, mut root: clap::Command) -> Result<Code, Failure> {
        let name = root.get_name().to_owned();
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut root, name, &mut script);
        self.screen.raw(&script)?;
        Ok(Code::Live)
    }
}

fn no_project() -> Failure {
    Failure::usage("which project?")
        .help("name it with -p NAME, or run this in a directory with a temps.toml")
}

/// Text from the command line that may be a secret. It is never printed, not even by the parser of the
/// command line, as every text is valid.
#[derive(Clone)]
pub struct Typed(String);

impl std::fmt::Debug for Typed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("***")
    }
}

impl From<String> for Typed {
    fn from(text: String) -> Self {
        Self(text)
    }
}

/// A number of a deployment as it is typed: `42` or `#42`.
fn deployment_number(text: &str) -> Result<u64, String> {
    text.strip_prefix('#')
        .unwrap_or(text)
        .parse()
        .map_err(|_| "write the number of a deployment, such as 42".to_owned())
}

/// A duration as it is typed.
fn duration(text: &str) -> Result<std::time::Duration, String> {
    duration::parse(text).map(std::time::Duration::from_millis).map_err(|e| e.to_string())
}
