//! `temps run` and `temps exec`: run a one-off command, either standalone or inside a running instance.
//!
//! If the CLI runs in a terminal, the remote command also gets a terminal and receives every keystroke. The
//! CLI exits with the remote command's exit code.

use std::io::{BufRead, Read};

use parking_lot::Mutex;
use serde_json::json;
use temps_wire::client::{Api, Client, ClientError};
use temps_wire::proto::{CommandInput, CommandOutput, ExplainInstanceRequest, StartCommand, TerminalSize};
use temps_wire::reference::Reference;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::{Response, Status, Streaming};

use super::why::parse_instance_id;
use crate::commands::Console;
use crate::exit::{Code, Failure};
use crate::program::block_on;
use crate::screen::{RawModeGuard, ResizeEvents, Screen, escape, leave_raw_mode, terminal_size};
use crate::settings::{Owner, Target};
use crate::watch::wait_for_interrupt;

const READ_BUFFER_BYTES: usize = 16 * 1024;
/// Number of input messages buffered for a slow connection.
pub(super) const INPUT_QUEUE_LEN: usize = 16;

/// Arguments shared by `run` and `exec`.
#[derive(Clone, Debug, clap::Args)]
struct CommonArgs {
    /// Do not allocate a terminal
    #[arg(short = 'T', long)]
    no_terminal: bool,
    #[command(flatten)]
    target: Target,
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "The command runs with the live release and its variables, volumes and limits, but without a port. The command is \
                  stopped when `temps run` exits.\n\nWith --deployment, or if nothing is live, it uses a release that is not live, such as one that failed. \
                  It then has the volumes only while nothing else uses them.\n\nExamples:\n  temps run -p my-app -- ./manage.py shell\n  temps run -p my-app 'rake db:seed && echo done'\n  \
                  temps run -p my-app -- psql < dump.sql\n  temps run -p my-app --deployment 42 -- sh"
)]
pub struct RunArgs {
    /// The program and its arguments, or a whole command line as a single string
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<String>,
    /// Use the release of this deployment or commit, even if it failed. Defaults to the live release, or to the newest
    /// release if none is live
    #[arg(long, value_name = "ID")]
    deployment: Option<Reference>,
    /// Use this process's settings; defaults to `web`
    #[arg(long, value_name = "NAME")]
    process: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

#[derive(Clone, Debug, clap::Args)]
#[command(
    after_help = "Examples:\n  temps exec i7 -- sh                 # `temps status` lists instances\n  temps exec -p my-app -- ps aux      # \
                  uses any serving instance"
)]
pub struct ExecArgs {
    /// The program and its arguments, optionally preceded by an instance ID such as i7
    #[arg(value_name = "COMMAND", required = true, trailing_var_arg = true)]
    command: Vec<String>,
    /// Use an instance of this process; defaults to `web`
    #[arg(long, value_name = "NAME")]
    process: Option<String>,
    #[command(flatten)]
    common: CommonArgs,
}

pub(in crate::commands) async fn run(console: &mut Console, args: RunArgs) -> Result<Code, Failure> {
    let RunArgs { command, deployment, process, common } = args;
    let (project, environment) = console.announce(&common.target)?;
    let owner = Owner { project: Some(project.clone()), environment: Some(environment.clone()) };
    let deployment = match &deployment {
        Some(reference) => Some(console.deployment_number(reference, &owner).await?),
        None => None,
    };
    let start_command = StartCommand {
        project,
        environment,
        process: process.unwrap_or_default(),
        words: strip_separator(command),
        deployment,
        notes: true,
        ..StartCommand::default()
    };
    attach(console, start_command, common.no_terminal).await
}

pub(in crate::commands) async fn exec(console: &mut Console, args: ExecArgs) -> Result<Code, Failure> {
    let ExecArgs { mut command, process, common } = args;
    let instance = command.first().and_then(|first| parse_instance_id(first).ok());
    let (project, environment) = match instance {
        Some(instance) => {
            command.remove(0);
            let explanation =
                console.client()?.send(&ExplainInstanceRequest { instance }, Api::explain_instance).await?;
            let owner = explanation.instance.unwrap_or_default();
            let Target { project, environment } = common.target;
            console.check_owner(
                &owner.id,
                (&owner.project, &owner.environment),
                &Owner { project, environment },
            )?;
            (String::new(), String::new())
        }
        None => console.announce(&common.target)?,
    };
    let argv = strip_separator(command);
    if argv.is_empty() {
        return Err(Failure::usage("no command specified").help("for example:  temps exec i7 -- sh"));
    }
    let start_command = StartCommand {
        project,
        environment,
        instance,
        process: process.unwrap_or_default(),
        beside: true,
        words: argv,
        ..StartCommand::default()
    };
    attach(console, start_command, common.no_terminal).await
}

/// Removes a leading `--` from the command.
fn strip_separator(mut command: Vec<String>) -> Vec<String> {
    if command.first().is_some_and(|first| first == "--") {
        command.remove(0);
    }
    command
}

async fn attach(console: &mut Console, mut start: StartCommand, no_terminal: bool) -> Result<Code, Failure> {
    let is_tty = console.screen.options.is_tty;
    let has_terminal = is_tty.stdin && is_tty.stdout && !no_terminal && !console.screen.is_json();
    if has_terminal {
        start.terminal = Some(current_size());
        start.terminal_kind = console.settings.env_vars.get("TERM").unwrap_or_else(|| "xterm".to_owned());
        exit_on_interrupt();
    }
    let client = console.client()?;
    let rpc = |mut api: Api, input| async move { api.run_command(input).await };
    let (mut responses, input_tx) = open_stream(&client, start, rpc).await?;

    let _raw_mode = if has_terminal { Some(RawModeGuard::enter()?) } else { None };
    let mut resize_events = if has_terminal { Some(ResizeEvents::new()?) } else { None };
    let resize_tx = input_tx.downgrade();
    forward_input(console.screen.take_input(), input_tx);
    loop {
        let next_resize = async {
            match &mut resize_events {
                Some(resize_events) => resize_events.next().await,
                None => std::future::pending().await,
            }
        };
        tokio::select! {
            message = responses.message() => match message {
                Ok(Some(CommandOutput { exit_code: Some(code), .. })) => {
                    if console.screen.is_json() {
                        console.screen.print_json_line(&json!({ "exit_code": code }))?;
                    }
                    return Ok(Code::Command(u8::try_from(code).unwrap_or(u8::MAX)));
                }
                Ok(Some(output)) if output.stream == "note" => {
                    // Add a carriage return, because in raw mode a newline does not return to the first
                    // column.
                    let line_end = if has_terminal { "\r" } else { "" };
                    console.screen.note(&(escape(&String::from_utf8_lossy(&output.text)) + line_end));
                }
                Ok(Some(output)) => print_output(&mut console.screen, &output)?,
                Ok(None) => return Err(Failure::other("the connection was lost before the command exited")),
                Err(status) => return Err(ClientError::from(status).into()),
            },
            () = next_resize => if let Some(input_tx) = resize_tx.upgrade() {
                // If the queue is full, drop this resize; the next one corrects the size.
                let _ = input_tx.try_send(CommandInput { resized: Some(current_size()), ..CommandInput::default() });
            }
        }
    }
}

/// Restores the terminal and exits when a signal arrives, which would otherwise leave the terminal in raw mode.
/// This needs its own thread, because the command's thread blocks while the terminal accepts no output.
fn exit_on_interrupt() {
    std::thread::spawn(|| {
        block_on(async {
            wait_for_interrupt().await;
            leave_raw_mode();
            std::process::exit(Code::Interrupted.number().into())
        })
    });
}

/// Opens a command stream to a node. The start message is sent once, after the node has responded, so a retry
/// never runs the command twice.
pub(in crate::commands) async fn open_stream<Fut>(
    client: &Client,
    start: StartCommand,
    rpc: impl Fn(Api, ReceiverStream<CommandInput>) -> Fut,
) -> Result<(Streaming<CommandOutput>, mpsc::Sender<CommandInput>), Failure>
where
    Fut: Future<Output = Result<Response<Streaming<CommandOutput>>, Status>>,
{
    let sender_slot = Mutex::<Option<mpsc::Sender<CommandInput>>>::default();
    let call = client.call(|api| {
        let (input_tx, input) = mpsc::channel(INPUT_QUEUE_LEN);
        *sender_slot.lock() = Some(input_tx);
        rpc(api, ReceiverStream::new(input))
    });
    let responses = call.await?;
    let input_tx = sender_slot.lock().take();
    let input_tx = input_tx.ok_or_else(|| Failure::other("the connection was lost"))?;
    // If the send fails, the response stream reports the error.
    let _ = input_tx.send(CommandInput { start: Some(start), ..CommandInput::default() }).await;
    Ok((responses, input_tx))
}

fn current_size() -> TerminalSize {
    let (columns, rows) = terminal_size();
    TerminalSize { columns: columns.into(), rows: rows.into() }
}

/// Forwards `input` on a dedicated thread, because a blocking read cannot be cancelled. The process exits
/// without joining the thread.
pub(in crate::commands) fn forward_input(
    mut input: Box<dyn BufRead + Send>,
    input_tx: mpsc::Sender<CommandInput>,
) {
    std::thread::spawn(move || {
        let mut buf = vec![0; READ_BUFFER_BYTES];
        while let Ok(n @ 1..) = input.read(&mut buf) {
            let message = CommandInput { typed: buf[..n].to_vec().into(), ..CommandInput::default() };
            if input_tx.blocking_send(message).is_err() {
                return;
            }
        }
    });
}

fn print_output(screen: &mut Screen, output: &CommandOutput) -> Result<(), Failure> {
    if screen.is_json() {
        let text = String::from_utf8_lossy(&output.text);
        screen.print_json_line(&json!({ "stream": output.stream, "text": text }))?;
    } else if output.stream == "err" {
        screen.write_stderr(&output.text);
    } else {
        screen.write_stdout(&output.text)?;
    }
    Ok(())
}
