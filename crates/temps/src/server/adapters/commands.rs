//! Runs the one-off commands that users submit through the API on this node.

use std::sync::Arc;

use futures_util::StreamExt;
use futures_util::stream::{self, BoxStream};
use temps_agent::runtime::exec::{Exec, Input, Output, Terminal, WindowSize};
use temps_api::backends::Commands;
use temps_core::model::{DeploymentId, InstanceId};
use temps_core::nodes::assignment::{InstanceTask, StandaloneTask, standalone_task, volume_user};
use temps_ledger::Ledger;
use temps_wire::proto::{CommandInput, CommandOutput, StartCommand, TerminalSize};
use tokio::sync::mpsc;

/// Number of output chunks buffered for a slow reader.
const OUTPUT_QUEUE_LEN: usize = 16;

/// Exposes the agent's command execution to the API.
pub(crate) struct CommandAdapter {
    pub(crate) commands: temps_agent::CommandRunner,
    pub(crate) ledger: Arc<dyn Ledger>,
}

impl Commands for CommandAdapter {
    fn run(
        &self,
        start: StartCommand,
        input: BoxStream<'static, CommandInput>,
    ) -> BoxStream<'static, Result<CommandOutput, String>> {
        let (output, rx) = mpsc::channel(OUTPUT_QUEUE_LEN);
        let exec = Exec {
            argv: start.words,
            variables: Vec::new(),
            terminal: start
                .terminal
                .map(|window| Terminal { kind: start.terminal_kind, size: size_from_proto(window) }),
            input: input.map(input_from_proto).boxed(),
            output,
        };
        let commands = self.commands.clone();
        let ledger = Arc::clone(&self.ledger);
        let standalone = match start.instance {
            Some(_) => None,
            None => {
                let (state, deployment) = (ledger.state(), start.deployment.map(DeploymentId));
                let environment = state.environment(&start.project, &start.environment);
                environment
                    .and_then(|e| standalone_task(&state, e.id, deployment, &start.process, ledger.node()))
            }
        };
        let (task, notes) = standalone.map(|StandaloneTask { task, notes }| (task, notes)).unzip();
        let notes =
            notes.filter(|_| start.notes).into_iter().flatten().map(|note| {
                Ok(CommandOutput { stream: "note".to_owned(), text: note.into(), exit_code: None })
            });
        // The spawned task keeps running briefly after the output stream is dropped, so that the command can
        // exit cleanly.
        let handle = tokio::spawn(async move {
            match (start.instance, task) {
                (Some(instance), _) => commands.exec_in_instance(InstanceId(instance), exec).await,
                (None, Some(task)) if task.borrows_volumes() => {
                    run_with_borrowed_volumes(&commands, &*ledger, task, exec).await
                }
                (None, Some(task)) => commands.exec_standalone(task, exec).await,
                (None, None) => Err("this node has not received the release yet; try again".to_owned()),
            }
        });
        let chunks = stream::unfold(rx, async |mut chunks| Some((chunks.recv().await?, chunks)));
        let outcome = stream::once(handle).filter_map(|outcome| async {
            match outcome {
                Ok(Ok(())) => None,
                Ok(Err(error)) => Some(Err(error)),
                Err(error) => Some(Err(error.to_string())),
            }
        });
        stream::iter(notes).chain(chunks.map(|output| Ok(output_to_proto(output)))).chain(outcome).boxed()
    }
}

/// Runs a `temps run` command that mounts an environment's volumes. Stops the command as soon as the cluster
/// needs those volumes back, even if the client is not reading the output.
async fn run_with_borrowed_volumes(
    commands: &temps_agent::CommandRunner,
    ledger: &dyn Ledger,
    task: InstanceTask,
    mut exec: Exec,
) -> Result<(), String> {
    let environment = task.instance.environment;
    let (output, mut chunks) = mpsc::channel(1);
    let client = std::mem::replace(&mut exec.output, output);
    let await_user = async {
        let mut changes = ledger.changes();
        loop {
            if let Some(user) = volume_user(&ledger.state(), environment) {
                return format!("the command was stopped, because {user} needs the volumes");
            }
            if temps_core::volumes::is_held(&ledger.state(), environment) {
                return "the command was stopped, because the volumes are being replaced".to_owned();
            }
            if changes.changed().await.is_err() {
                return "the command was stopped, because the server is shutting down".to_owned();
            }
        }
    };
    // Dropping `chunks` stops the command.
    let relay = async move {
        let forward = async {
            while let Some(chunk) = chunks.recv().await {
                let is_last = matches!(chunk, Output::Exited(_));
                if client.send(chunk).await.is_err() || is_last {
                    break;
                }
            }
        };
        tokio::select! {
            () = forward => Ok(()),
            () = client.closed() => Ok(()),
            reason = await_user => Err(reason),
        }
    };
    let (relay_result, command_result) = tokio::join!(relay, commands.exec_standalone(task, exec));
    relay_result.and(command_result)
}

fn size_from_proto(size: TerminalSize) -> WindowSize {
    let clamp = |n: u32| u16::try_from(n).unwrap_or(u16::MAX).max(1);
    WindowSize { columns: clamp(size.columns), rows: clamp(size.rows) }
}

fn input_from_proto(input: CommandInput) -> Input {
    match input.resized {
        Some(new_size) => Input::Resized(size_from_proto(new_size)),
        None => Input::Stdin(input.typed),
    }
}

fn output_to_proto(output: Output) -> CommandOutput {
    let (stream, text) = match output {
        Output::Stdout(text) => ("out", text),
        Output::Stderr(text) => ("err", text),
        Output::Exited(code) => {
            return CommandOutput { exit_code: Some(code.into()), ..CommandOutput::default() };
        }
    };
    CommandOutput { stream: stream.to_owned(), text, exit_code: None }
}
