//! Runs a user's interactive command, in an instance's container or in a one-off container.

use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bollard::container::{AttachContainerResults, LogOutput};
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::{ContainerCreateBody, ContainerSummary, ExecConfig};
use bollard::query_parameters::{
    AttachContainerOptionsBuilder, ResizeContainerTTYOptionsBuilder, ResizeExecOptionsBuilder,
    StopContainerOptionsBuilder,
};
use futures_util::stream::{BoxStream, StreamExt};
use nix::sys::signal::Signal;
use temps_core::model::{ArtifactKind, InstanceId};
use tokio::io::{AsyncWrite, AsyncWriteExt};
use tokio::sync::mpsc;

use super::{check, start};
use crate::runtime::InstanceJob;
use crate::runtime::docker::container::command_line::to_argv;
use crate::runtime::docker::container::entrypoint::resolve_invocation;
use crate::runtime::docker::container::{
    COMMAND_LABEL, Container, INSTANCE_LABEL, State, create, injected_files,
};
use crate::runtime::docker::engine::{Engine, EngineError, QUICK_TIMEOUT, SLOW_TIMEOUT};
use crate::runtime::docker::{DockerRuntime, network};
use crate::runtime::exec::{Exec, Input, Output, Terminal, WindowSize};

/// Grace period between the stop signal and SIGKILL for a command whose client has disconnected.
const KILL_GRACE_SECS: i32 = 5;
/// Maximum number of times to poll for a container's exit code after its output has closed.
const EXIT_CODE_ATTEMPTS: u32 = 100;
const POLL_INTERVAL: Duration = Duration::from_millis(50);

/// Returns the argv to pass to the engine. A single string that contains whitespace is parsed as a command
/// line.
fn split_argv(argv: Vec<String>) -> Vec<String> {
    match argv.as_slice() {
        [line] if line.trim().contains(char::is_whitespace) => to_argv(line).unwrap_or(argv),
        _ => argv,
    }
}

fn term_env_var(terminal: &Terminal) -> String {
    format!("TERM={}", terminal.kind)
}

pub(super) fn describe_error(error: EngineError) -> String {
    match error {
        EngineError::NotFound(_) => "the instance's container no longer exists".to_owned(),
        EngineError::Conflict(_) => "the instance is not running".to_owned(),
        error => error.to_string(),
    }
}

/// Runs the command in an instance's container.
pub(in crate::runtime::docker) async fn run_in_instance(
    runtime: &DockerRuntime,
    instance: InstanceId,
    exec: Exec,
) -> Result<(), String> {
    let Exec { argv, variables, terminal, input, output } = exec;
    let engine = runtime.engine.as_ref();
    let size = terminal.as_ref().map(|terminal| terminal.size);
    let variables = variables.iter().map(|(name, value)| format!("{name}={value}"));
    let config = ExecConfig {
        cmd: Some(split_argv(argv)),
        attach_stdin: Some(true),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        tty: Some(terminal.is_some()),
        console_size: size.map(|size| vec![size.rows.into(), size.columns.into()]),
        env: Some(variables.chain(terminal.as_ref().map(term_env_var)).collect()),
        ..ExecConfig::default()
    };
    let container_name = runtime.owner.container_name(instance);
    let id = &engine.create_exec(&container_name, config).await.map_err(describe_error)?;
    let options = StartExecOptions { tty: terminal.is_some(), ..StartExecOptions::default() };
    let start_request =
        engine.call(QUICK_TIMEOUT, |docker| async move { docker.start_exec(id, Some(options)).await });
    let StartExecResults::Attached { output: command_output, input: command_input } =
        start_request.await.map_err(describe_error)?
    else {
        return Err("the container engine did not attach to the command's output".to_owned());
    };
    if relay_streams((command_output, command_input), input, &output, (engine, TtyOwner::Exec(id))).await {
        let code = check::exit_code(engine, id).await.map_err(describe_error)?;
        let code =
            code.ok_or("the command's output has ended, but the container engine reports no exit code")?;
        let _ = output.send(Output::from_code(i32::try_from(code).unwrap_or(i32::MAX))).await;
        return Ok(());
    }
    check::signal_exec(engine, id, Signal::SIGHUP).await;
    tokio::time::sleep(Duration::from_secs(KILL_GRACE_SECS.unsigned_abs().into())).await;
    check::signal_exec(engine, id, Signal::SIGKILL).await;
    Ok(())
}

/// Runs the command in a one-off container, which is removed afterwards.
pub(in crate::runtime::docker) async fn run_one_off(
    runtime: &DockerRuntime,
    job: &InstanceJob,
    exec: Exec,
) -> Result<(), String> {
    let Exec { argv, variables: _, terminal, input, output } = exec;
    let command_number = runtime.command_count.fetch_add(1, Ordering::Relaxed);
    let secrets_name = format!("command-{}-{command_number}", runtime.run_id);
    let create_result =
        create_container(runtime, job, split_argv(argv), terminal.as_ref(), &secrets_name).await;
    let result = match &create_result {
        Ok(id) => {
            run_and_remove(runtime, job, id, terminal.map(|terminal| terminal.size), input, &output).await
        }
        Err(error) => Err(error.clone()),
    };
    // If this fails, the files are removed at the next server start.
    let _ = runtime.secrets.remove(&secrets_name);
    result
}

/// Runs a command's container until it exits or the client disconnects, then removes it.
async fn run_and_remove(
    runtime: &DockerRuntime,
    job: &InstanceJob,
    id: &str,
    size: Option<WindowSize>,
    input: BoxStream<'static, Input>,
    output: &mpsc::Sender<Output>,
) -> Result<(), String> {
    let engine = runtime.engine.as_ref();
    let _loan = match job.task.borrows_volumes() {
        true => Some(runtime.volumes.pauses.borrow(job.task.instance.environment).await),
        false => None,
    };
    // Do not start the user's command if it was cancelled while its image was loading. An instance may have
    // started since the cancellation, and the command must not use the volumes at the same time as that
    // instance.
    let result = match output.is_closed() {
        true => Ok(false),
        false => attach_and_run(engine, id, (size, input), output).await,
    };
    let has_finished = matches!(result, Ok(true));
    if has_finished && let Some(code) = exit_code(runtime, id).await {
        let _ = output.send(Output::from_code(code)).await;
    } else {
        let options = StopContainerOptionsBuilder::new().t(KILL_GRACE_SECS).build();
        let stop_request =
            engine.call(SLOW_TIMEOUT, |docker| async move { docker.stop_container(id, Some(options)).await });
        // If stopping fails, the forced removal kills the container.
        let _ = stop_request.await;
    }
    remove_container(runtime, id).await;
    result.map(drop).map_err(describe_error)
}

async fn create_container(
    runtime: &DockerRuntime,
    job: &InstanceJob,
    argv: Vec<String>,
    terminal: Option<&Terminal>,
    secrets_name: &str,
) -> Result<String, String> {
    let engine = runtime.engine.as_ref();
    if !matches!(job.task.artifact.kind, ArtifactKind::Image { .. }) {
        return Err("the artifact is not a container image, and this node runs containers".to_owned());
    }
    runtime.check_capabilities(&job.task.process.container)?;
    let image = &runtime.images.ensure(&job.task.artifact).await.map_err(|error| error.to_string())?;
    let config = start::image_config(runtime, image).await.map_err(|error| error.to_string())?;
    let _pause_guard = runtime.volumes.await_use(&job.task).await.map_err(|error| error.to_string())?;
    // Hold the lock so that the network is not removed as unused before this container joins it.
    let _network_guard = runtime.network_use_lock.read().await;
    let shared_resources =
        network::ensure_resources(runtime, job).await.map_err(|error| error.to_string())?;
    let files = shared_resources.network.injected_files(&job.task);
    let secrets = runtime.secrets.write(secrets_name, &job.task.files).map_err(|error| error.to_string())?;
    let instance_config =
        create::container_request(&runtime.owner, job, image, shared_resources, &config, secrets);
    let mut labels = instance_config.labels.unwrap_or_default();
    labels.remove(INSTANCE_LABEL);
    labels.insert(COMMAND_LABEL.to_owned(), runtime.run_id.clone());
    let mut env = instance_config.env.unwrap_or_default();
    env.extend(terminal.map(term_env_var));
    let invocation = resolve_invocation(&config, &job.task.process.container, Some(argv));
    let body = ContainerCreateBody {
        entrypoint: invocation.entrypoint,
        cmd: invocation.cmd,
        labels: Some(labels),
        env: Some(env),
        tty: Some(terminal.is_some()),
        open_stdin: Some(true),
        stdin_once: Some(true),
        attach_stdin: Some(true),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        ..instance_config
    };
    let id = engine.create_container(None, body).await.map_err(describe_error)?;
    injected_files::upload(engine, &id, &files).await.map_err(describe_error)?;
    Ok(id)
}

/// Attaches to the container and starts it. Returns `true` if the container's output ended, or `false` if the
/// client disconnected.
async fn attach_and_run(
    engine: &Engine,
    id: &str,
    (size, input): (Option<WindowSize>, BoxStream<'static, Input>),
    output: &mpsc::Sender<Output>,
) -> Result<bool, EngineError> {
    let options =
        AttachContainerOptionsBuilder::new().stream(true).stdin(true).stdout(true).stderr(true).build();
    let attach_request =
        engine.call(QUICK_TIMEOUT, |docker| async move { docker.attach_container(id, Some(options)).await });
    let AttachContainerResults { output: command_output, input: command_input } = attach_request.await?;
    engine.start_container(id).await?;
    let tty_owner = TtyOwner::Container(id);
    if let Some(size) = size {
        tty_owner.resize(engine, size).await;
    }
    Ok(relay_streams((command_output, command_input), input, output, (engine, tty_owner)).await)
}

/// ID of the exec session or container that owns the terminal.
#[derive(Clone, Copy)]
enum TtyOwner<'a> {
    Exec(&'a str),
    Container(&'a str),
}

impl TtyOwner<'_> {
    async fn resize(self, engine: &Engine, size: WindowSize) {
        let h = i32::from(size.rows);
        let w = i32::from(size.columns);
        let resize_request = engine.call(QUICK_TIMEOUT, |docker| async move {
            match self {
                Self::Exec(id) => {
                    docker.resize_exec(id, ResizeExecOptionsBuilder::new().h(h).w(w).build()).await
                }
                Self::Container(id) => {
                    let options = ResizeContainerTTYOptionsBuilder::new().h(h).w(w).build();
                    docker.resize_container_tty(id, options).await
                }
            }
        });
        // The command may have exited already.
        let _ = resize_request.await;
    }
}

/// Polls for the exit code of a container whose output has closed.
async fn exit_code(runtime: &DockerRuntime, id: &str) -> Option<i32> {
    for _ in 0..EXIT_CODE_ATTEMPTS {
        let container = Container::find(&runtime.engine, &runtime.owner, id, SLOW_TIMEOUT).await.ok()??;
        if container.state == State::Exited {
            return container.exit_code;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    None
}

async fn remove_container(runtime: &DockerRuntime, id: &str) {
    let result = match Container::find(&runtime.engine, &runtime.owner, id, SLOW_TIMEOUT).await {
        Ok(Some(container)) => runtime.remove_keeping_data(&container).await,
        other => other.map(drop),
    };
    if let Err(error @ (EngineError::Unavailable { .. } | EngineError::Refused(_))) = result {
        // The container is cleaned up after the next server start.
        tracing::warn!(container = id, %error, "failed to remove the container of a one-off command");
    }
}

/// Removes one-off command containers left by an earlier run of the server. Their clients have disconnected.
pub(super) async fn remove_stale_containers(runtime: &DockerRuntime, containers: &[ContainerSummary]) {
    for container in containers {
        let run_id = container.labels.as_ref().and_then(|labels| labels.get(COMMAND_LABEL));
        if let Some(id) =
            container.id.as_deref().filter(|_| run_id.is_some_and(|run_id| *run_id != runtime.run_id))
        {
            remove_container(runtime, id).await;
        }
    }
}

/// The output stream and input writer of an attached command.
type AttachedStreams =
    (BoxStream<'static, Result<LogOutput, bollard::errors::Error>>, Pin<Box<dyn AsyncWrite + Send>>);

/// Relays input and output. Returns `true` when the output ends, `false` when the client disconnects.
async fn relay_streams(
    (mut command_output, mut command_input): AttachedStreams,
    mut input: BoxStream<'static, Input>,
    output: &mpsc::Sender<Output>,
    (engine, tty_owner): (&Engine, TtyOwner<'_>),
) -> bool {
    let relay_output = async {
        while let Some(Ok(frame)) = command_output.next().await {
            let chunk = match frame {
                LogOutput::StdErr { message } => Output::Stderr(message),
                LogOutput::StdOut { message }
                | LogOutput::Console { message }
                | LogOutput::StdIn { message } => Output::Stdout(message),
            };
            if output.send(chunk).await.is_err() {
                return false;
            }
        }
        true
    };
    let relay_input = async {
        while let Some(event) = input.next().await {
            match event {
                Input::Stdin(bytes) => {
                    if command_input.write_all(&bytes).await.is_err() || command_input.flush().await.is_err()
                    {
                        break;
                    }
                }
                Input::Resized(size) => tty_owner.resize(engine, size).await,
            }
        }
        // Close the command's stdin. An error only means that the command has already exited.
        let _ = command_input.shutdown().await;
        std::future::pending::<bool>().await
    };
    tokio::select! {
        finished = relay_output => finished,
        finished = relay_input => finished,
        () = output.closed() => false,
    }
}
