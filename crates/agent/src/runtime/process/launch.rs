//! Starts a local process: unpacks the bundle, reserves a port, creates the instance directory and spawns the
//! supervisor.

use std::fs::File;
use std::io;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use temps_core::model::RuntimeKind;
use temps_core::nodes::assignment::InstanceTask;
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::process::{Child, Command};

use super::dir::{self, DirState, InstanceDir, InstanceRecord};
use super::{ProcessRuntime, START_TIMEOUT};
use crate::host::priority::Priority;
use crate::runtime::{InstanceJob, PYTHON_UNBUFFERED, RunInfo, StartError, variables};
use crate::supervise::{LaunchRequest, try_lock};

const MAX_LOCK_ATTEMPTS: u32 = 50;
/// The release can override this with its own `PATH` variable.
const DEFAULT_PATH: &str = "/usr/local/sbin:/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";

pub(super) async fn launch(
    runtime: &ProcessRuntime,
    job: &InstanceJob,
    dir: &InstanceDir,
) -> Result<RunInfo, StartError> {
    let task = &job.task;
    check_supported(task)?;
    let bundle =
        runtime.bundles.ensure_unpacked(&task.artifact.digest, &job.artifact_path, job.mtime).await?;
    let record = create_instance_dir(runtime, job, dir).await?;
    let launch = LaunchRequest {
        command: task.process.command.clone(),
        confinement: runtime.confinement(&bundle, &dir.home()),
        directory: bundle,
        environment: build_environment(job, &dir.home(), record.port),
    };
    runtime.environments.lock().insert(dir.id, launch.environment.clone());
    let mut supervisor = spawn_supervisor(runtime, dir, acquire_lock(dir).await?)?;
    // Give the supervisor the application's OOM priority first, so that the application inherits it. After
    // the launch, switch the supervisor to `Essential`, which the kernel kills last. The supervisor must
    // outlive the application to record its exit.
    set_priority(&supervisor, Priority::of(task));
    let send_result = send_launch_request(&mut supervisor, &launch).await;
    set_priority(&supervisor, Priority::Essential);
    if send_result.is_err() {
        // Kill the supervisor, so that it cannot start an instance that is reported as failed.
        let _ = supervisor.start_kill();
    }
    // The exit status comes from the supervisor's files, but the child must be reaped to avoid a zombie.
    let reaper = tokio::spawn(async move { supervisor.wait().await });
    if send_result.is_err() {
        let _ = reaper.await;
        // Clean up any process that the supervisor started before it was killed.
        runtime.wait_for_stable_state(dir).await?;
        return Err(StartError::Failed("the supervisor did not respond".to_owned()));
    }
    match dir.state()? {
        DirState::Running(start_record) => Ok(dir.run_info(&start_record, record.port)),
        DirState::Exited(exit) => match dir.read_start_record()? {
            // The process did start, although it has already exited.
            Some(start_record) => Ok(dir.run_info(&start_record, record.port)),
            None => Err(StartError::Failed(exit.error.unwrap_or_else(|| "unknown".to_owned()))),
        },
        DirState::Orphaned(start_record) => Ok(dir.run_info(&start_record, record.port)),
        DirState::Missing | DirState::Unstarted | DirState::Starting => {
            Err(StartError::Failed("the supervisor exited before starting the process".to_owned()))
        }
    }
}

/// Rejects settings that local processes do not support, instead of silently ignoring them.
pub(super) fn check_supported(task: &InstanceTask) -> Result<(), StartError> {
    let process = &task.process;
    let refuse = |reason: &str| Err(StartError::Refused(reason.to_owned()));
    if task.artifact.runtime() != RuntimeKind::Process {
        return refuse("a container image needs a node with Docker, but this node runs local processes");
    }
    if process.memory.is_some() {
        return refuse(
            "local processes do not support a `memory` limit: remove the limit, or use a node with Docker",
        );
    }
    if process.cpus.is_some() {
        return refuse(
            "local processes do not support a `cpus` limit: remove the limit, or use a node with Docker",
        );
    }
    if !task.volumes.is_empty() {
        return refuse(
            "local processes do not support volumes: remove the volumes, or use a node with Docker",
        );
    }
    if let Some(name) = task.files.keys().next() {
        return Err(StartError::Refused(format!(
            "local processes cannot read secrets as files: use a node with Docker, or run `temps secrets rm {name}` and set the secret again without `--as-file`; if it is binary, pipe it through `base64` and decode it in the application"
        )));
    }
    variables::check_sizes(&task.variables)?;
    if process.command.trim().is_empty() {
        return refuse("there is no command to run");
    }
    match &process.stop_signal {
        Some(name) if dir::parse_signal(name).is_none() => {
            Err(StartError::Refused(format!("{name:?} is not a valid signal; use a name such as `SIGTERM`")))
        }
        Some(_) | None => Ok(()),
    }
}

/// Creates the instance directory and its record, which reserves the port.
async fn create_instance_dir(
    runtime: &ProcessRuntime,
    job: &InstanceJob,
    dir: &InstanceDir,
) -> Result<InstanceRecord, StartError> {
    let task = &job.task;
    let mut port_allocator = runtime.ports.lock().await;
    let port = if task.process.http {
        let free_port = port_allocator.allocate(&runtime.reserved_ports()?);
        Some(free_port.ok_or_else(|| StartError::NoPort(port_allocator.display_range()))?)
    } else {
        None
    };
    let record = InstanceRecord {
        instance: task.instance.id,
        digest: task.artifact.digest.clone(),
        port,
        stop_grace: task.stop_grace,
        stop_signal: task.process.stop_signal.clone(),
        owner: format!("{} ({})", task.project, task.environment),
        run_once: task.run_once,
    };
    dir.create(&record)?;
    Ok(record)
}

/// Builds the application's complete environment. Nothing is inherited from the server.
pub(super) fn build_environment(job: &InstanceJob, home: &Path, port: Option<u16>) -> Vec<(String, String)> {
    let task = &job.task;
    let default_vars = [
        ("PATH", DEFAULT_PATH.to_owned()),
        ("HOME", home.to_string_lossy().into_owned()),
        ("LANG", "C.UTF-8".to_owned()),
        (PYTHON_UNBUFFERED, "1".to_owned()),
    ];
    let temps_vars = [
        ("TEMPS_PROJECT", task.project.clone()),
        ("TEMPS_ENVIRONMENT", task.environment.clone()),
        ("TEMPS_RELEASE", task.instance.release.to_string()),
        ("TEMPS_INSTANCE", task.instance.id.to_string()),
        ("TEMPS_NODE", job.node_name.clone()),
    ];
    let to_owned_pair = |(name, value): (&str, String)| (name.to_owned(), value);
    default_vars
        .into_iter()
        .map(to_owned_pair)
        .chain(task.variables.iter().map(|(name, value)| (name.clone(), value.0.clone())))
        .chain(port.map(|port| ("PORT".to_owned(), port.to_string())))
        .chain(temps_vars.into_iter().map(to_owned_pair))
        .collect()
}

/// Acquires the instance lock, which is held from before the supervisor starts until it exits.
async fn acquire_lock(dir: &InstanceDir) -> Result<File, StartError> {
    for _ in 0..MAX_LOCK_ATTEMPTS {
        if let Some(lock) = try_lock(&dir.path)? {
            return Ok(lock);
        }
        // A status check may be holding the lock briefly.
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    Err(StartError::Failed("the instance already has a supervisor".to_owned()))
}

fn spawn_supervisor(runtime: &ProcessRuntime, dir: &InstanceDir, lock: File) -> Result<Child, StartError> {
    let (program, arguments) = &runtime.supervisor;
    Command::new(program)
        .args(arguments)
        .arg(&dir.path)
        .env_clear()
        .env("PATH", DEFAULT_PATH)
        .stdin(Stdio::piped())
        .stdout(Stdio::piped())
        .stderr(lock)
        .spawn()
        .map_err(|error| StartError::Failed(format!("cannot run {}: {error}", program.display())))
}

fn set_priority(supervisor: &Child, priority: Priority) {
    if let Some(Err(error)) = supervisor.id().map(|pid| priority.apply(pid)) {
        tracing::debug!(%error, ?priority, "failed to set the OOM score of a supervisor");
    }
}

/// Sends `launch` to the supervisor, then waits until the supervisor has recorded the outcome or has exited.
async fn send_launch_request(supervisor: &mut Child, launch: &LaunchRequest) -> io::Result<()> {
    let json = serde_json::to_vec(launch)?;
    let handshake = async {
        if let Some(mut stdin) = supervisor.stdin.take() {
            // A write error means that the supervisor has exited. Its status files contain the reason.
            let _ = stdin.write_all(&json).await;
        }
        if let Some(stdout) = supervisor.stdout.take() {
            let _ = BufReader::new(stdout).read_line(&mut String::new()).await;
        }
    };
    let timeout = START_TIMEOUT + Duration::from_secs(10);
    Ok(tokio::time::timeout(timeout, handshake).await?)
}
