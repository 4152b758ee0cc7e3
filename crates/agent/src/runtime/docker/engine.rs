//! Client for the container engine's unix socket.
//!
//! Every call has a timeout, so a hung engine cannot block a caller. Errors distinguish an unavailable engine
//! from a rejected request. The API version is renegotiated after each outage, because the engine may have
//! been replaced.

pub(super) mod advice;
mod api_version;
mod containers;
pub(super) mod limitation;
mod raw_call;
pub(super) mod watch;

use std::collections::VecDeque;
use std::future::Future;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use bollard::Docker;
use bollard::errors::Error as BollardError;
use bollard::models::SystemInfo;
use bollard::query_parameters::{RemoveContainerOptionsBuilder, WaitContainerOptionsBuilder};
use futures_util::StreamExt;
use parking_lot::Mutex;
use temps_core::text::docker::DockerMessage;

use super::container::CLUSTER_LABEL;

/// Timeout for calls that the engine serves from memory.
pub(super) const QUICK_TIMEOUT: Duration = Duration::from_secs(5);
pub(super) const PING_TIMEOUT: Duration = Duration::from_secs(2);
/// Timeout for calls that involve disk or kernel work.
pub(super) const SLOW_TIMEOUT: Duration = Duration::from_secs(60);
/// The bollard client's default timeout, for calls that do not set their own. It covers only the wait for the
/// response headers.
const BOLLARD_TIMEOUT_SECS: u64 = 120;
/// Maximum number of past engine outages to record.
const MAX_OUTAGES: usize = 32;

#[derive(Debug, thiserror::Error)]
pub enum EngineError {
    /// The engine is unreachable, timed out, or is shutting down.
    #[error("the container engine at {socket} is not responding: {reason}")]
    Unavailable { socket: String, reason: String },
    /// The object does not exist (HTTP 404).
    #[error("{0}")]
    NotFound(String),
    /// The request conflicts with the object's state (HTTP 409).
    #[error("{0}")]
    Conflict(String),
    /// The engine rejected the request or failed to carry it out.
    #[error("the container engine refused the request: {0}")]
    Refused(String),
}

impl EngineError {
    pub(crate) fn is_unavailable(&self) -> bool {
        matches!(self, EngineError::Unavailable { .. })
    }

    /// Returns the engine's own words, if it has responded.
    pub(crate) fn into_reason(self) -> String {
        match self {
            Self::NotFound(reason) | Self::Conflict(reason) | Self::Refused(reason) => reason,
            Self::Unavailable { .. } => self.to_string(),
        }
    }
}

impl From<EngineError> for io::Error {
    fn from(error: EngineError) -> Self {
        let kind = match &error {
            EngineError::Unavailable { .. } => io::ErrorKind::NotConnected,
            EngineError::NotFound(_) => io::ErrorKind::NotFound,
            EngineError::Conflict(_) => io::ErrorKind::ResourceBusy,
            EngineError::Refused(_) => io::ErrorKind::Other,
        };
        io::Error::new(kind, error)
    }
}

/// A period during which the engine's socket was unreachable.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Outage {
    /// When the outage was noticed.
    pub(super) start: SystemTime,
    /// When the engine responded again; `None` while the outage lasts.
    pub(super) end: Option<SystemTime>,
}

/// Client for the container engine. The client can be created while the engine is down.
#[derive(Debug)]
pub struct Engine {
    socket: PathBuf,
    docker: Mutex<Option<Docker>>,
    info: Mutex<Option<Arc<SystemInfo>>>,
    outages: Mutex<VecDeque<Outage>>,
}

impl Engine {
    /// Creates a client for the given socket, without connecting.
    #[must_use]
    pub fn new(socket: PathBuf) -> Self {
        Self { socket, docker: Mutex::new(None), info: Mutex::new(None), outages: Mutex::default() }
    }

    #[must_use]
    pub fn socket(&self) -> &Path {
        &self.socket
    }

    /// Returns a client with a negotiated API version.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn docker(&self) -> Result<Docker, EngineError> {
        if let Some(docker) = self.docker.lock().clone() {
            return Ok(docker);
        }
        let socket = self.socket.to_string_lossy();
        let connect_future = api_version::connect(&socket, BOLLARD_TIMEOUT_SECS);
        let docker = match tokio::time::timeout(QUICK_TIMEOUT, connect_future).await {
            Ok(result) => self.map_result(result)?,
            Err(_) => return Err(self.timeout_error(QUICK_TIMEOUT)),
        };
        *self.info.lock() = None;
        *self.docker.lock() = Some(docker.clone());
        Ok(docker)
    }

    /// Returns the path prefix with the negotiated API version, for requests that bollard does not send.
    pub(super) async fn path_prefix(&self) -> Result<String, EngineError> {
        Ok(api_version::path_prefix(&self.docker().await?))
    }

    /// Returns the engine's configuration. It is cached until the next outage, because changing it takes a
    /// restart.
    pub(crate) async fn info(&self) -> Result<Arc<SystemInfo>, EngineError> {
        // Reconnecting clears the cache.
        self.docker().await?;
        if let Some(info) = self.info.lock().clone() {
            return Ok(info);
        }
        let info = Arc::new(self.call(SLOW_TIMEOUT, |docker| async move { docker.info().await }).await?);
        *self.info.lock() = Some(Arc::clone(&info));
        Ok(info)
    }

    /// Returns the engine's major version, such as 28. Returns `None` if the engine is unavailable or its
    /// version cannot be parsed.
    pub(crate) async fn major_version(&self) -> Option<u32> {
        self.info().await.ok()?.server_version.as_ref()?.split('.').next()?.parse().ok()
    }

    /// Checks that the engine responds.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn ping(&self) -> Result<(), EngineError> {
        self.call(PING_TIMEOUT, |docker| async move { docker.ping().await }).await.map(drop)
    }

    /// Makes an API call that fails after `timeout`.
    ///
    /// # Errors
    /// Fails if the engine is unavailable or returns an error.
    pub async fn call<T, F>(
        &self,
        timeout: Duration,
        request: impl FnOnce(Docker) -> F,
    ) -> Result<T, EngineError>
    where
        F: Future<Output = Result<T, BollardError>>,
    {
        let response_future = async { self.map_result(request(self.docker().await?).await) };
        match tokio::time::timeout(timeout, response_future).await {
            Ok(result) => result,
            Err(_) => Err(self.timeout_error(timeout)),
        }
    }

    /// Kills and removes a container and its anonymous volumes. Succeeds if it is gone or is being removed.
    pub(super) async fn discard_container(&self, id: &str) -> Result<(), EngineError> {
        match self.force_removal(id).await {
            Err(EngineError::Conflict(_)) => Ok(()),
            result => result,
        }
    }

    /// Like [`Self::discard_container`], but also waits for a concurrent removal, so that the name is free
    /// afterwards. A removal can hang, so the caller must not hold a lock that is needed to start an
    /// instance.
    pub(super) async fn free_container_name(&self, name: &str) -> Result<(), EngineError> {
        match self.force_removal(name).await {
            Err(EngineError::Conflict(_)) => {}
            result => return result,
        }
        let options = WaitContainerOptionsBuilder::new().condition("removed").build();
        self.call(SLOW_TIMEOUT, |docker| async move {
            let error = match docker.wait_container(name, Some(options)).next().await {
                Some(Ok(response)) => response.error.and_then(|error| error.message).unwrap_or_default(),
                // bollard reports a nonzero exit code as an error with an empty message. That is not a
                // failure here.
                Some(Err(BollardError::DockerContainerWaitError { error, .. })) => error,
                None | Some(Err(BollardError::DockerResponseServerError { status_code: 404, .. })) => {
                    return Ok(());
                }
                Some(Err(error)) => return Err(error),
            };
            if error.is_empty() { Ok(()) } else { Err(BollardError::DockerStreamError { error }) }
        })
        .await
    }

    async fn force_removal(&self, id: &str) -> Result<(), EngineError> {
        let options = RemoveContainerOptionsBuilder::new().v(true).force(true).build();
        let request =
            self.call(SLOW_TIMEOUT, |docker| async move { docker.remove_container(id, Some(options)).await });
        match request.await {
            Err(EngineError::NotFound(_)) => Ok(()),
            result => result,
        }
    }

    /// Returns the `key=value` label that marks a cluster's containers, or `None` if the engine has no
    /// container with that label.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn find_cluster_label(&self, cluster: &str) -> Result<Option<String>, EngineError> {
        let label = format!("{CLUSTER_LABEL}={cluster}");
        let containers = self.list_containers(std::slice::from_ref(&label), SLOW_TIMEOUT).await?;
        Ok((!containers.is_empty()).then_some(label))
    }

    /// Records the start of an outage and drops the client, so that the API version is renegotiated.
    pub(super) fn mark_down(&self) {
        *self.docker.lock() = None;
        let mut outages = self.outages.lock();
        if outages.back().is_none_or(|last_outage| last_outage.end.is_some()) {
            if outages.len() == MAX_OUTAGES {
                outages.pop_front();
            }
            outages.push_back(Outage { start: SystemTime::now(), end: None });
        }
    }

    /// Returns the recorded outages, oldest first.
    pub(super) fn outages(&self) -> Vec<Outage> {
        self.outages.lock().iter().copied().collect()
    }

    fn map_result<T>(&self, result: Result<T, BollardError>) -> Result<T, EngineError> {
        let error = match result {
            Ok(value) => {
                self.mark_up();
                return Ok(value);
            }
            Err(error) => error,
        };
        Err(match error {
            BollardError::DockerResponseServerError { status_code, message } => {
                self.mark_up();
                self.status_error(status_code, message)
            }
            BollardError::RequestTimeoutError => {
                self.timeout_error(Duration::from_secs(BOLLARD_TIMEOUT_SECS))
            }
            BollardError::JsonDataError { .. } | BollardError::JsonSerdeError { .. } => {
                // Omit the unparsable response, because it may contain the values of environment variables.
                EngineError::Refused("the engine's response could not be parsed".to_owned())
            }
            BollardError::DockerStreamError { error } => EngineError::Refused(error),
            other => {
                self.mark_down();
                self.unavailable_error(error_chain(&other))
            }
        })
    }

    fn mark_up(&self) {
        if let Some(last_outage) = self.outages.lock().back_mut()
            && last_outage.end.is_none()
        {
            last_outage.end = Some(SystemTime::now());
        }
    }

    fn status_error(&self, status: u16, message: String) -> EngineError {
        match status {
            404 => EngineError::NotFound(message),
            409 => EngineError::Conflict(message),
            400 if DockerMessage::UnsupportedApiVersion.matches(&message) => {
                // The engine was replaced by one that supports other API versions.
                *self.docker.lock() = None;
                self.unavailable_error(message)
            }
            500.. if DockerMessage::Restarting.matches(&message) => self.unavailable_error(message),
            _ => EngineError::Refused(message),
        }
    }

    fn timeout_error(&self, timeout: Duration) -> EngineError {
        self.unavailable_error(format!("timed out after {} s", timeout.as_secs()))
    }

    pub(crate) fn unavailable_error(&self, reason: String) -> EngineError {
        EngineError::Unavailable { socket: self.socket.to_string_lossy().into_owned(), reason }
    }
}

fn error_chain(error: &dyn std::error::Error) -> String {
    let mut text = error.to_string();
    let mut cause = error.source();
    while let Some(inner) = cause {
        let message = inner.to_string();
        if !text.contains(&message) {
            text = format!("{text}: {message}");
        }
        cause = inner.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::{DockerMessage, Engine};

    #[tokio::test]
    async fn unavailable_error_names_the_socket() {
        let dir = tempfile::tempdir().expect("a directory");
        let socket = dir.path().join("engine.sock");
        let engine = Engine::new(socket.clone());
        let error = engine.ping().await.expect_err("the socket does not exist");
        assert!(error.is_unavailable(), "{error}");
        assert!(error.to_string().contains(&*socket.to_string_lossy()), "{error}");
        drop(std::os::unix::net::UnixListener::bind(&socket).expect("bind socket"));
        let error = engine.ping().await.expect_err("the listener is closed");
        assert!(error.is_unavailable(), "{error}");
        let outages = engine.outages();
        assert_eq!(outages.len(), 1, "{outages:?}");
        assert_eq!(outages[0].end, None);
    }

    #[test]
    fn application_start_failure_is_not_an_outage() {
        assert!(
            DockerMessage::Restarting
                .matches("failed to create shim task: rpc error: transport is closing: unknown")
        );
        assert!(
            !DockerMessage::Restarting
                .matches("OCI runtime create failed: exec: \"x\": no such file or directory")
        );
    }
}
