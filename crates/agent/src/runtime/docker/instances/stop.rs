//! Stops and removes an instance's container.
//!
//! The stop signal and the kill are separate API calls, and the agent waits between them. The engine's own
//! stop call would block for the whole grace period, and would be interrupted if the connection closed or the
//! server exited.

use std::io;
use std::time::Duration;

use bollard::query_parameters::KillContainerOptionsBuilder;
use temps_core::model::InstanceId;
use temps_core::text::docker::DockerMessage;
use tokio::time::{Instant, sleep};

use crate::runtime::docker::container::processes::ContainerProcesses;
use crate::runtime::docker::container::{
    Container, ENVIRONMENT_LABEL, PROCESS_LABEL, PROJECT_LABEL, State, container_log,
};
use crate::runtime::docker::engine::{EngineError, QUICK_TIMEOUT, SLOW_TIMEOUT};
use crate::runtime::docker::{DockerRuntime, network};
use crate::runtime::stop_signal::{ProcessTree, Recipients};

/// Poll interval if no engine event arrives.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long to wait for an application to exit after SIGKILL.
const KILL_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to wait for the engine to remove a container.
const REMOVE_TIMEOUT: Duration = Duration::from_secs(30);

pub(in crate::runtime::docker) async fn stop(
    runtime: &DockerRuntime,
    instance: InstanceId,
    grace: Duration,
) -> io::Result<()> {
    let Some(container) = find_running_container(runtime, instance).await? else { return Ok(()) };
    let state_dir = runtime.state_dir(instance);
    state_dir.mark_stop_requested()?;
    let tree = ContainerProcesses::new(&runtime.engine, &container);
    // Signal only once: applications may treat a second signal as a request to exit immediately.
    let (elapsed_grace, recipients) = match state_dir.time_since_signal() {
        Some(elapsed) => (elapsed, tree.list().await.and_then(|all| Recipients::find_signalled(&all))),
        None => {
            runtime.watch.expect_events(&container.id, &["die", "disconnect"]);
            let recipients = signal_programs(&tree, &container).await;
            if recipients.is_none() && !send_signal(runtime, &container.id, &container.stop_signal).await? {
                return Ok(());
            }
            state_dir.mark_signalled()?;
            (Duration::ZERO, recipients)
        }
    };
    let deadline = Instant::now() + grace.saturating_sub(elapsed_grace);
    if let Some(recipients) = recipients.filter(Recipients::has_wrappers) {
        recipients.finish(&tree, deadline).await;
    }
    if exits_within(runtime, instance, &container.id, deadline.saturating_duration_since(Instant::now()))
        .await
    {
        return Ok(());
    }
    state_dir.mark_killed()?;
    if !send_signal(runtime, &container.id, "SIGKILL").await? {
        state_dir.unmark_killed();
        return Ok(());
    }
    if exits_within(runtime, instance, &container.id, KILL_TIMEOUT).await {
        return Ok(());
    }
    Err(io::Error::new(io::ErrorKind::TimedOut, "the instance is still running after SIGKILL"))
}

/// Sends the stop signal directly to the application's main processes. This is done only if the container's
/// init would send it to the wrong ones: to a wrapper such as a shell, or to child processes too. Returns
/// `None` if the signal was not delivered.
async fn signal_programs(tree: &ContainerProcesses<'_>, container: &Container) -> Option<Recipients> {
    let signal = container.stop_signal.parse().ok()?;
    let processes = tree.list().await?;
    // Check whether the programs were already signalled, so that they do not get the signal twice. An earlier
    // attempt may have delivered it even though that attempt timed out.
    if let Some(signalled) = Recipients::find_signalled(&processes) {
        return Some(signalled);
    }
    let recipients = Recipients::find(&processes, signal)?;
    let is_needed = recipients.has_wrappers() || container.signals_children;
    (is_needed && recipients.send(tree, signal).await).then_some(recipients)
}

async fn find_running_container(
    runtime: &DockerRuntime,
    instance: InstanceId,
) -> Result<Option<Container>, EngineError> {
    Ok(runtime.inspect(instance).await?.filter(|c| c.state == State::Running))
}

/// Signals a container. Returns `false` if it is not running.
async fn send_signal(runtime: &DockerRuntime, id: &str, signal: &str) -> Result<bool, EngineError> {
    let options = KillContainerOptionsBuilder::new().signal(signal).build();
    let kill_request = runtime
        .engine
        .call(SLOW_TIMEOUT, |docker| async move { docker.kill_container(id, Some(options)).await });
    match kill_request.await {
        Ok(()) => Ok(true),
        Err(EngineError::NotFound(_) | EngineError::Conflict(_)) => Ok(false),
        Err(EngineError::Refused(message)) if DockerMessage::NotRunning.matches(&message) => Ok(false),
        Err(error) => Err(error),
    }
}

/// Returns whether the container exits within `timeout`. Keeps waiting while the engine is unavailable,
/// because the application keeps running.
async fn exits_within(runtime: &DockerRuntime, instance: InstanceId, id: &str, timeout: Duration) -> bool {
    let deadline = Instant::now() + timeout;
    loop {
        let mut events = runtime.watch.events();
        if matches!(find_running_container(runtime, instance).await, Ok(None)) {
            return true;
        }
        let now = Instant::now();
        if now >= deadline {
            return false;
        }
        events.wait(Some(id), POLL_INTERVAL.min(deadline - now)).await;
    }
}

pub(in crate::runtime::docker) async fn remove(
    runtime: &DockerRuntime,
    instance: InstanceId,
) -> io::Result<()> {
    let name = runtime.owner.container_name(instance);
    let state_dir = runtime.state_dir(instance);
    // Ignore a container that has the expected name but lacks the Temps labels.
    let Some(container) = runtime.inspect(instance).await? else {
        runtime.unsaved.forget(instance);
        return state_dir.remove();
    };
    if container.state == State::Running {
        let record = state_dir.record()?;
        let is_recorded = record.is_none_or(|r| r.matches_incarnation(&container.incarnation()));
        if is_recorded && state_dir.exit()?.is_none() {
            return Err(io::Error::new(io::ErrorKind::ResourceBusy, "the instance is still running"));
        }
    }
    container_log::retain_log(runtime, instance, &container).await;
    let id = container.id.as_str();
    if let Err(error) = runtime.secrets.restore_mount_source(&name, &container) {
        tracing::warn!(%instance, %error, "failed to recreate the directory of a container's secrets");
    }
    match runtime.remove_keeping_data(&container).await {
        Ok(()) | Err(EngineError::NotFound(_)) => {}
        // Removal is already in progress.
        Err(EngineError::Conflict(_)) => wait_until_removed(runtime, id).await?,
        Err(error) => return Err(error.into()),
    }
    runtime.unsaved.forget(instance);
    runtime.secrets.remove(&name)?;
    state_dir.remove()?;
    if container.label(PROCESS_LABEL) == temps_core::model::RELEASE_PROCESS {
        // Remove the helper containers of the release command's rehearsal. Ignore errors, because the
        // periodic cleanup removes any that remain.
        let _ = network::rehearsal::remove_networks(runtime, |id| id == instance).await;
    }
    network::remove_if_unused(runtime, (container.label(PROJECT_LABEL), container.label(ENVIRONMENT_LABEL)))
        .await;
    Ok(())
}

async fn wait_until_removed(runtime: &DockerRuntime, id: &str) -> io::Result<()> {
    let deadline = Instant::now() + REMOVE_TIMEOUT;
    while Container::find(&runtime.engine, &runtime.owner, id, QUICK_TIMEOUT).await?.is_some() {
        if Instant::now() >= deadline {
            return Err(io::Error::new(io::ErrorKind::TimedOut, "timed out waiting for container removal"));
        }
        sleep(Duration::from_millis(200)).await;
    }
    Ok(())
}
