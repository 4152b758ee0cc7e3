//! Raises containers' soft limit on open files, which is 1,024 on current engines.
//!
//! The engine's API cannot set the soft limit without the hard limit, so Temps requests the engine's default
//! hard limit. A lower hard limit would restrict programs that raise their own soft limit, and a higher one
//! may keep the container from starting. The API does not report the default limits, so a short-lived
//! container measures them.

use std::io;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bollard::models::{ContainerCreateBody, HostConfig, SystemInfo};
use tokio::sync::Mutex;

use super::attached::AttachedContainer;
use crate::host::open_files::{FileLimits, SUBCOMMAND};
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::defaults::base_host_config;

/// The soft limit to request. It is not simply the hard limit, because some programs allocate memory for
/// every possible descriptor, or close each one in a loop.
const SOFT_LIMIT: u64 = 65_536;
/// How long a measurement stays valid. The limits can change while the engine runs, because they come from
/// containerd, which is upgraded separately.
const MAX_AGE: Duration = Duration::from_secs(3_600);
const RETRY_DELAY: Duration = Duration::from_secs(60);

/// The limits that the engine gives a container by default.
#[derive(Default)]
pub(in crate::runtime::docker) struct DefaultFileLimits(Mutex<Option<Measurement>>);

struct Measurement {
    /// The engine info at the time of the measurement. Used to detect an engine restart, after which
    /// `Engine::info` returns a different `Arc`.
    engine_info: Arc<SystemInfo>,
    expires_at: Instant,
    result: Result<FileLimits, String>,
}

impl DefaultFileLimits {
    /// Returns the open file limits to request for a container: a raised soft limit and the default hard
    /// limit. Returns `None` if the engine's defaults are unknown, or if the soft limit would not increase.
    pub(in crate::runtime::docker) async fn raised(&self, runtime: &DockerRuntime) -> Option<FileLimits> {
        let engine_info = runtime.engine.info().await.ok()?;
        let mut last = self.0.lock().await;
        let previous = last.as_ref().filter(|last| Arc::ptr_eq(&last.engine_info, &engine_info));
        if previous.is_none_or(|previous| previous.expires_at <= Instant::now()) {
            let result = measure(runtime).await.map_err(|error| error.to_string());
            if let Err(error) = &result {
                tracing::warn!(%error, "failed to measure the engine's limit of open files");
            }
            let expires_at = Instant::now() + if result.is_ok() { MAX_AGE } else { RETRY_DELAY };
            // If the measurement fails, for example on a busy machine, keep using the limits that are already
            // known.
            let result = result
                .or_else(|error| previous.and_then(|previous| previous.result.clone().ok()).ok_or(error));
            *last = Some(Measurement { engine_info, expires_at, result });
        }
        let defaults = *last.as_ref()?.result.as_ref().ok()?;
        let soft = SOFT_LIMIT.min(defaults.hard);
        (soft > defaults.soft).then_some(FileLimits { soft, ..defaults })
    }

    pub(in crate::runtime::docker) fn last_result(&self) -> Option<Result<FileLimits, String>> {
        Some(self.0.try_lock().ok()?.as_ref()?.result.clone())
    }
}

async fn measure(runtime: &DockerRuntime) -> io::Result<FileLimits> {
    let program = &runtime.host_name_config.as_ref().ok_or(io::ErrorKind::Unsupported)?.program;
    let body = ContainerCreateBody {
        entrypoint: Some(program.command(&[SUBCOMMAND])),
        user: Some(format!("{}:{}", nix::unistd::geteuid(), nix::unistd::getegid())),
        host_config: Some(HostConfig { mounts: Some(program.mounts(None)), ..base_host_config() }),
        ..ContainerCreateBody::default()
    };
    let line = AttachedContainer::start(runtime, body).await?.read_line().await?;
    serde_json::from_str(&line).map_err(|_| io::Error::other(line))
}
