//! Runs a health check command in an instance's container.

use std::time::Duration;

use bollard::container::LogOutput;
use bollard::exec::{StartExecOptions, StartExecResults};
use bollard::models::ExecConfig;
use futures_util::StreamExt;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use temps_core::model::{InstanceId, Millis};
use temps_core::text;

use super::exec::describe_error;
use super::liveness::container_process;
use crate::logs::LastLineBuffer;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::command_line::to_argv;
use crate::runtime::docker::engine::{Engine, EngineError, QUICK_TIMEOUT};

/// Delay before retrying if the engine is unavailable.
const RETRY_DELAY: Duration = Duration::from_secs(1);
/// Maximum number of times to poll for a command's exit code after its output has closed.
const EXIT_CODE_ATTEMPTS: u32 = 20;

/// Runs the check command. While the engine is unavailable, retries instead of reporting a failure.
pub(in crate::runtime::docker) async fn check(
    runtime: &DockerRuntime,
    instance: InstanceId,
    command: &str,
    timeout: Duration,
) -> Result<(), String> {
    let Some(argv) = to_argv(command) else { return Err("the command is empty".to_owned()) };
    loop {
        match try_check(runtime, instance, argv.clone(), timeout).await {
            Ok(result) => return result,
            Err(error) if error.is_unavailable() => tokio::time::sleep(RETRY_DELAY).await,
            Err(error) => return Err(describe_error(error)),
        }
    }
}

async fn try_check(
    runtime: &DockerRuntime,
    instance: InstanceId,
    argv: Vec<String>,
    timeout: Duration,
) -> Result<Result<(), String>, EngineError> {
    let engine = &runtime.engine;
    let name = runtime.owner.container_name(instance);
    let config = ExecConfig {
        cmd: Some(argv),
        attach_stdout: Some(true),
        attach_stderr: Some(true),
        ..ExecConfig::default()
    };
    let id = &engine.create_exec(&name, config).await?;
    match tokio::time::timeout(timeout, run_exec(engine, id)).await {
        Ok(result) => result,
        Err(_) => {
            // A hung engine looks like a hung command, so first check that the engine responds.
            engine.ping().await?;
            signal_exec(engine, id, Signal::SIGKILL).await;
            let timeout = Millis::try_from(timeout.as_millis()).unwrap_or(Millis::MAX);
            Ok(Err(format!("timed out after {}", text::duration(timeout))))
        }
    }
}

async fn run_exec(engine: &Engine, id: &str) -> Result<Result<(), String>, EngineError> {
    let options = StartExecOptions::default();
    let start_result = engine
        .call(QUICK_TIMEOUT, |docker| async move { docker.start_exec(id, Some(options)).await })
        .await?;
    let mut last_line = LastLineBuffer::default();
    if let StartExecResults::Attached { mut output, .. } = start_result {
        while let Some(Ok(frame)) = output.next().await {
            if let LogOutput::StdOut { message }
            | LogOutput::StdErr { message }
            | LogOutput::Console { message } = frame
            {
                last_line.push(&message);
            }
        }
    }
    Ok(match (exit_code(engine, id).await?, last_line.text()) {
        (Some(0), _) => Ok(()),
        (Some(code), line) if line.is_empty() => Err(format!("exit code {code}")),
        (Some(code), line) => Err(format!("exit code {code}: {line}")),
        (None, _) => Err("the command closed its output but is still running".to_owned()),
    })
}

/// Returns the exit code of a command whose output has closed, or `None` if it is still running.
pub(in crate::runtime::docker) async fn exit_code(
    engine: &Engine,
    id: &str,
) -> Result<Option<i64>, EngineError> {
    for _ in 0..EXIT_CODE_ATTEMPTS {
        let info = engine.call(QUICK_TIMEOUT, |docker| async move { docker.inspect_exec(id).await }).await?;
        if info.running != Some(true) {
            return Ok(info.exit_code);
        }
        tokio::time::sleep(RETRY_DELAY / 20).await;
    }
    Ok(None)
}

/// Sends a signal to a running command. The engine has no API for this, so the signal goes directly to the
/// command's PID. Does nothing unless that PID is visible to the server and belongs to the container.
pub(super) async fn signal_exec(engine: &Engine, id: &str, signal: Signal) {
    let info = engine.call(QUICK_TIMEOUT, |docker| async move { docker.inspect_exec(id).await }).await;
    let Some(info) = info.ok().filter(|info| info.running == Some(true)) else { return };
    let Some(pid) = info.pid.and_then(|pid| i32::try_from(pid).ok()).filter(|pid| *pid > 1) else { return };
    let container_id = info.container_id.unwrap_or_default();
    if container_process(&container_id, pid).is_some() {
        // Ignore the error: if signalling is not permitted, the command runs until it exits by itself.
        let _ = kill(Pid::from_raw(pid), signal);
    }
}
