//! Starts one instance: ensures that its image, network and volumes exist, then creates its container.
//!
//! Every step is idempotent, because an earlier server may have exited partway through.

use std::time::Duration;

use bollard::models::ImageConfig;
use bollard::query_parameters::InspectImageOptions;
use temps_core::model::ArtifactKind;
use temps_core::text::docker::DockerMessage;

use super::state_dir::{InstanceRecord, StateDir};
use crate::runtime::docker::container::{Container, State, create, injected_files};
use crate::runtime::docker::engine::{EngineError, QUICK_TIMEOUT};
use crate::runtime::docker::volumes::volume_user;
use crate::runtime::docker::{DockerRuntime, network};
use crate::runtime::{InstanceJob, RunInfo, StartError, variables};

/// Maximum number of attempts to start a container when conflicts occur. After that, the start is postponed.
const MAX_ATTEMPTS: usize = 3;
const RETRY_DELAY: Duration = Duration::from_millis(200);

impl From<EngineError> for StartError {
    fn from(error: EngineError) -> Self {
        match error {
            EngineError::Unavailable { .. } => StartError::Unavailable(error.to_string()),
            _ if DockerMessage::DiskFull.matches(&error.to_string()) => {
                StartError::NoSpace(format!("no space on this node: {error}"))
            }
            error => StartError::Failed(error.into_reason()),
        }
    }
}

enum AttemptOutcome {
    Started(Box<Container>),
    /// A conflict occurred or a required resource disappeared. Contains the error message.
    Retry(String),
}

pub(in crate::runtime::docker) async fn start(
    runtime: &DockerRuntime,
    job: &InstanceJob,
) -> Result<RunInfo, StartError> {
    let state_dir = runtime.state_dir(job.task.instance.id);
    if state_dir.exit()?.is_some() {
        return Err(StartError::AlreadyExited);
    }
    let mut last_error = String::new();
    for _ in 0..MAX_ATTEMPTS {
        match try_start(runtime, job, &state_dir).await? {
            AttemptOutcome::Started(container) => {
                return runtime.record_running(&state_dir, &container).map_err(StartError::from);
            }
            AttemptOutcome::Retry(reason) => {
                last_error = reason;
                tokio::time::sleep(RETRY_DELAY).await;
            }
        }
    }
    Err(StartError::Unavailable(last_error))
}

async fn try_start(
    runtime: &DockerRuntime,
    job: &InstanceJob,
    state_dir: &StateDir,
) -> Result<AttemptOutcome, StartError> {
    let name = runtime.owner.container_name(job.task.instance.id);
    let record = state_dir.record()?;
    let has_started = record.as_ref().is_some_and(|r| r.incarnation.is_some());
    match Container::find(&runtime.engine, &runtime.owner, &name, QUICK_TIMEOUT).await? {
        Some(other_container) if other_container.instance != Some(job.task.instance.id) => {
            return Err(StartError::Failed(format!(
                "a container named {name} exists and does not belong to this cluster: remove or rename the container"
            )));
        }
        Some(container) => match container.state {
            State::Running if record.is_none_or(|r| r.matches_incarnation(&container.incarnation())) => {
                return Ok(AttemptOutcome::Started(container.into()));
            }
            // An earlier start request succeeded, but its response never arrived. The exit watcher reports
            // the exit.
            State::Exited if !has_started => return Ok(AttemptOutcome::Started(container.into())),
            State::Running | State::Exited => return Err(StartError::AlreadyExited),
            State::Unstarted if has_started => return Err(StartError::AlreadyExited),
            State::Unstarted => runtime.engine.discard_container(&container.id).await?,
        },
        None if has_started => return Err(StartError::AlreadyExited),
        None => {}
    }
    create_and_start(runtime, job, state_dir, &name).await
}

async fn create_and_start(
    runtime: &DockerRuntime,
    job: &InstanceJob,
    state_dir: &StateDir,
    name: &str,
) -> Result<AttemptOutcome, StartError> {
    let task = &job.task;
    if !matches!(task.artifact.kind, ArtifactKind::Image { .. }) {
        let reason = "the artifact is not a container image, and this node runs containers";
        return Err(StartError::Refused(reason.to_owned()));
    }
    variables::check_sizes(&task.variables)?;
    runtime.check_capabilities(&task.process.container).map_err(StartError::Refused)?;
    let image = &runtime.images.ensure(&task.artifact).await?;
    let config = image_config(runtime, image).await?;
    state_dir.write(&InstanceRecord {
        digest: task.artifact.digest.clone(),
        stop_grace: task.stop_grace,
        ..InstanceRecord::default()
    })?;

    if !task.volumes.is_empty() {
        // Wait until the one-off commands that use these volumes have exited. They are being stopped so that
        // this instance can start.
        runtime.volumes.pauses.await_return(task.instance.environment).await;
    }
    let _pause_guard = runtime.volumes.await_use(task).await?;
    // Hold the lock so that the network is not removed as unused before this container joins it.
    let _network_guard = runtime.network_use_lock.read().await;
    let shared_resources = network::ensure_resources(runtime, job).await?;
    let files = shared_resources.network.injected_files(task);
    let secrets = runtime.secrets.write(name, &task.files)?;
    let body = create::container_request(&runtime.owner, job, image, shared_resources, &config, secrets);
    let id = match runtime.engine.create_container(Some(name), body).await {
        Ok(id) => id,
        Err(error) => return retry_if_transient(error),
    };
    let container_id = id.as_str();
    injected_files::upload(&runtime.engine, container_id, &files).await?;
    let user = task.process.container.user.as_deref().or(config.user.as_deref()).unwrap_or_default();
    match volume_user::chown_new_volumes(&runtime.engine, container_id, user, task.volumes.values()).await {
        Ok(()) => {}
        Err(error @ EngineError::Unavailable { .. }) => return Err(error.into()),
        // The application can still run, unless it needs to write to the volume.
        Err(error) => {
            tracing::warn!(instance = %task.instance.id, %error, user, "failed to change the owner of new volumes; the volumes remain owned by root")
        }
    }
    runtime.watch.expect_events(container_id, &["connect", "start"]);
    if let Err(error) = runtime.engine.start_container(container_id).await {
        return retry_if_transient(error);
    }
    match Container::find(&runtime.engine, &runtime.owner, &id, QUICK_TIMEOUT).await? {
        Some(container) if container.state != State::Unstarted => {
            Ok(AttemptOutcome::Started(container.into()))
        }
        _ => Ok(AttemptOutcome::Retry("the instance's container was removed during startup".to_owned())),
    }
}

/// Turns a transient error into a retry. An error is transient if a required resource was just removed, or if
/// a conflicting resource, such as a network with the same name, is about to be removed.
fn retry_if_transient(error: EngineError) -> Result<AttemptOutcome, StartError> {
    match error {
        EngineError::NotFound(reason) | EngineError::Conflict(reason) => Ok(AttemptOutcome::Retry(reason)),
        EngineError::Refused(reason) if DockerMessage::AmbiguousName.matches(&reason) => {
            Ok(AttemptOutcome::Retry(reason))
        }
        error => Err(error.into()),
    }
}

pub(super) async fn image_config(runtime: &DockerRuntime, image: &str) -> Result<ImageConfig, StartError> {
    let result = runtime
        .engine
        .call(QUICK_TIMEOUT, |docker| async move {
            docker.inspect_image(image, None::<InspectImageOptions>).await
        })
        .await;
    match result {
        Ok(info) => Ok(info.config.unwrap_or_default()),
        Err(EngineError::NotFound(reason)) => {
            Err(StartError::Unavailable(format!("the instance's image was removed during startup: {reason}")))
        }
        Err(error) => Err(error.into()),
    }
}
