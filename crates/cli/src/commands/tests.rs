//! Runs full command lines against a fake cluster over real TLS.

mod access;
mod assets;
mod authority;
mod backups;
mod building;
mod commands;
mod deploy_warnings;
mod deploying;
mod domains;
mod fake_cluster;
mod import;
mod left_out;
mod lifecycle;
mod live;
mod metrics;
mod misc;
mod needs;
mod nodes;
mod notifications;
mod other_tools;
mod repositories;
mod secrets;
mod settings;
mod targets;
mod variable_values;

use std::fs;
use std::path::Path;

use clap::{CommandFactory, Parser};
use parking_lot::MutexGuard;
use temps_core::model::{EventKind, InstanceId, NodeId, Phase};
use temps_wire::proto::{Deployment, DeploymentDetail, Event, EventId};

use super::{Commands, Console, finish};
use crate::exit::Failure;
use crate::screen::testing::{CapturedOutput, screen};
use crate::screen::{OutputFormat, OutputOptions, TtyFlags};
use crate::settings::{EnvVars, GlobalArgs, Settings};
use fake_cluster::{ClusterHandle, FakeCluster};

/// Top-level parser for tests: the global flags and this crate's subcommands.
#[derive(Debug, Parser)]
#[command(name = "temps")]
struct Cli {
    #[command(flatten)]
    globals: GlobalArgs,
    #[command(subcommand)]
    words: Commands,
}

#[derive(Debug, PartialEq, Eq)]
struct CliOutput {
    code: u8,
    stdout: String,
    stderr: String,
}

/// A test user with a home directory (also the working directory) and a fake cluster to log in to.
struct TestUser {
    home: tempfile::TempDir,
    cluster_handle: ClusterHandle,
    /// Whether stdin, stdout and stderr are terminals.
    is_terminal: bool,
    stdin: String,
    logged_in: bool,
    /// How long a command retries a failed call.
    patience: &'static str,
}

impl TestUser {
    async fn new() -> Self {
        Self::with_cluster(fake_cluster::start(1).await)
    }

    fn with_cluster(cluster_handle: ClusterHandle) -> Self {
        let home = tempfile::tempdir().unwrap();
        Self {
            home,
            cluster_handle,
            is_terminal: false,
            stdin: String::new(),
            logged_in: true,
            patience: "2s",
        }
    }

    fn dir(&self) -> &Path {
        self.home.path()
    }

    fn write_file(&self, name: &str, text: &str) {
        let path = self.dir().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn cluster(&self) -> MutexGuard<'_, FakeCluster> {
        self.cluster_handle.state.lock()
    }

    async fn run(&self, line: &str) -> CliOutput {
        self.run_args(&line.split_whitespace().collect::<Vec<_>>()).await
    }

    /// Runs a command whose arguments may contain spaces.
    async fn run_args(&self, args: &[&str]) -> CliOutput {
        self.run_beside(args, async |_| {}).await
    }

    /// Runs a command together with `observer`, which receives the command's stderr.
    async fn run_beside(&self, args: &[&str], observer: impl AsyncFnOnce(CapturedOutput)) -> CliOutput {
        let args = std::iter::once("temps").chain(args.iter().copied());
        let cli = Cli::try_parse_from(args).unwrap();
        let config_path = self.dir().join("config/config.toml").display().to_string();
        let endpoints = self.cluster_handle.endpoints.join(",");
        let variables = match self.logged_in {
            true => EnvVars::from_pairs([
                ("TEMPS_CONFIG", config_path.as_str()),
                ("TEMPS_ENDPOINTS", &endpoints),
                ("TEMPS_TOKEN", &self.cluster_handle.token),
                ("TEMPS_PATIENCE", self.patience),
            ]),
            false => EnvVars::from_pairs([
                ("TEMPS_CONFIG", config_path.as_str()),
                ("TEMPS_PATIENCE", self.patience),
            ]),
        };
        let is_tty = TtyFlags { stdin: self.is_terminal, stdout: self.is_terminal, stderr: self.is_terminal };
        let format = if cli.globals.json { OutputFormat::Json } else { OutputFormat::Text };
        let (screen, stdout, stderr) =
            screen(&self.stdin, OutputOptions { is_tty, format, ..OutputOptions::default() });
        let settings = Settings::load(cli.globals, variables).unwrap();
        let mut console = Console::new(settings, screen, self.dir().to_owned());
        let command = Box::pin(console.execute(cli.words, Cli::command()));
        let (result, ()): (Result<_, Failure>, ()) = tokio::join!(command, observer(stderr.clone()));
        let code = finish(&mut console.screen, result).number();
        CliOutput { code, stdout: stdout.text(), stderr: stderr.text() }
    }
}

/// Returns a socket that refuses connections, and keeps other tests from listening on its port.
fn closed_port() -> tokio::net::TcpSocket {
    let socket = tokio::net::TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

/// Builds an event whose timestamp is 14:31:00 plus `index` seconds.
fn event(index: u64, kind: &str, event_kind: &EventKind) -> Event {
    let location = event_kind.instance();
    Event {
        id: Some(EventId { index, place: 0 }),
        wall_ms: 52_260_000 + index * 1_000,
        kind: kind.to_owned(),
        text: event_kind.describe(),
        instance: location.map_or(String::new(), |(instance, _)| instance.to_string()),
        node: location.map_or(String::new(), |(_, node)| node.to_string()),
        deployment: Some(42),
        ..Event::default()
    }
}

fn success_events() -> Vec<Event> {
    let (old_instance, new_instance, node) = (InstanceId(3), InstanceId(7), NodeId(2));
    vec![
        event(1, "starting", &EventKind::Starting { instance: new_instance, node }),
        event(2, "healthy", &EventKind::Healthy { instance: new_instance, node, attempts: 3 }),
        event(3, "admitted", &EventKind::Admitted { instance: new_instance, node }),
        event(
            4,
            "draining",
            &EventKind::Draining { instance: old_instance, node, in_flight: 12, is_new: false },
        ),
        event(5, "drained", &EventKind::Drained { instance: old_instance, node }),
        event(
            6,
            "removed",
            &EventKind::Removed { instance: old_instance, node, killed: false, is_new: false },
        ),
        event(
            7,
            "ended",
            &EventKind::Ended { phase: Phase::Succeeded, errors: Some(0), incidents: Default::default() },
        ),
    ]
}

const SUCCESS_TIMELINE: &str = "\
14:31:01  New container starting  i7 on n2
14:31:02  Health check passed (attempt 3)  i7 on n2
14:31:03  Traffic shifting to new container  i7 on n2
14:31:04  Old container draining (12 active connections)  i3 on n2
14:31:05  All connections drained  i3 on n2
14:31:06  Old container removed  i3 on n2
14:31:07  Deployment complete. Zero errors.
";

fn detail(phase: &str) -> DeploymentDetail {
    let deployment = Deployment {
        number: 42,
        project: "my-app".to_owned(),
        environment: "production".to_owned(),
        kind: "deploy".to_owned(),
        release: 7,
        from_release: Some(6),
        phase: phase.to_owned(),
        ended: true,
        duration_ms: 6_000,
        ..Deployment::default()
    };
    DeploymentDetail { deployment: Some(deployment), ..DeploymentDetail::default() }
}

#[test]
fn cli_definition_is_valid() {
    Cli::command().debug_assert();
}
