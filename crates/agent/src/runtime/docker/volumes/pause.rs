//! Pauses the containers that use an environment's volumes, so that a backup equals the state after a crash.
//!
//! A file lists the containers before they are paused. The next server resumes them if this one dies.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};
use std::{fs, io};

use bollard::models::ContainerSummaryStateEnum as State;
use bollard::query_parameters::ListContainersOptionsBuilder;
use futures_util::future::join_all;
use temps_core::model::EnvironmentId;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use super::super::DockerRuntime;
use super::super::engine::{EngineError, QUICK_TIMEOUT, lock};
use crate::files;

/// Time for an application to work off the requests that have waited.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);

pub(in super::super) struct Pauses {
    dir: PathBuf,
    environments: Mutex<BTreeMap<EnvironmentId, Gate>>,
}

#[derive(Clone, Default)]
struct Gate {
    /// Read-locked while a container starts, write-locked during a pause.
    lock: Arc<RwLock<()>>,
    is_paused: bool,
    resumed_at: Option<Instant>,
}

/// Keeps containers from starting. Dropping it resumes nothing: call [`DockerRuntime::resume_containers`] afterwards.
pub struct Pause {
    containers: BTreeSet<String>,
    _guard: OwnedRwLockWriteGuard<()>,
}

impl Pauses {
    pub(super) fn open(dir: PathBuf) -> io::Result<Self> {
        files::create_private_dir(&dir)?;
        Ok(Self { dir, environments: Mutex::default() })
    }

    /// Waits for the end of a pause, and delays the next while the guard lives.
    pub(in super::super) async fn delay(&self, environment: EnvironmentId) -> OwnedRwLockReadGuard<()> {
        self.update(environment, |gate| Arc::clone(&gate.lock)).read_owned().await
    }

    pub(in super::super) fn was_paused_since(&self, environment: EnvironmentId, since: Instant) -> bool {
        let is_recent =
            |gate: &Gate| gate.is_paused || gate.resumed_at.is_some_and(|at| since < at + CATCH_UP_TIME);
        lock(&self.environments).get(&environment).is_some_and(is_recent)
    }

    fn update<T>(&self, environment: EnvironmentId, change: impl FnOnce(&mut Gate) -> T) -> T {
        change(lock(&self.environments).entry(environment).or_default())
    }
}

impl DockerRuntime {
    /// Pauses the running containers that mount one of `volumes`, which are names in the engine.
    ///
    /// # Errors
    /// Fails if the engine is unavailable. Some containers may be paused then.
    pub async fn pause_containers(
        &self,
        environment: EnvironmentId,
        volumes: &[String],
    ) -> io::Result<Pause> {
        let pauses = &self.volumes.pauses;
        let guard = pauses.update(environment, |gate| Arc::clone(&gate.lock)).write_owned().await;
        let users = self.volume_users(environment, volumes).await?;
        let running: Vec<_> =
            users.iter().filter(|(_, state)| **state == State::RUNNING).map(|(id, _)| id).collect();
        files::write_json(&pauses.dir.join(environment.0.to_string()), &running)?;
        pauses.update(environment, |gate| gate.is_paused = true);
        let pause = |id| {
            self.engine.call(QUICK_TIMEOUT, move |docker| async move { docker.pause_container(id).await })
        };
        for result in join_all(running.iter().map(|id| pause(id.as_str()))).await {
            // A container that has just exited writes nothing, and `is_intact` notices any other failure.
            if let Err(error @ EngineError::Unavailable { .. }) = result {
                return Err(error.into());
            }
        }
        Ok(Pause { containers: users.into_keys().collect(), _guard: guard })
    }

    /// Whether the paused containers are still paused, and no other has begun to use the volumes.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn is_intact(
        &self,
        pause: &Pause,
        environment: EnvironmentId,
        volumes: &[String],
    ) -> io::Result<bool> {
        let users = self.volume_users(environment, volumes).await?;
        Ok(users.keys().eq(&pause.containers) && users.values().all(|state| *state == State::PAUSED))
    }

    /// Resumes the containers of every [`Pause`] that has been dropped, or that an earlier server has left.
    ///
    /// # Errors
    /// Fails if the engine is unavailable. The next call tries again.
    pub async fn resume_containers(&self) -> io::Result<()> {
        let pauses = &self.volumes.pauses;
        for entry in fs::read_dir(&pauses.dir)? {
            let path = entry?.path();
            let Some(environment) =
                path.file_name().and_then(|name| name.to_str()?.parse().ok()).map(EnvironmentId)
            else {
                continue;
            };
            let Ok(_guard) = pauses.update(environment, |gate| Arc::clone(&gate.lock)).try_read_owned()
            else {
                continue;
            };
            for id in files::read_json::<Vec<String>>(&path)?.value().unwrap_or_default() {
                let request = self
                    .engine
                    .call(QUICK_TIMEOUT, |docker| async move { docker.unpause_container(&id).await });
                // The engine refuses if the container is not paused.
                if let Err(error @ EngineError::Unavailable { .. }) = request.await {
                    return Err(error.into());
                }
            }
            pauses.update(environment, |gate| {
                (gate.is_paused, gate.resumed_at) = (false, Some(Instant::now()))
            });
            if let Err(error) = fs::remove_file(&path)
                && error.kind() != io::ErrorKind::NotFound
            {
                return Err(error);
            }
        }
        Ok(())
    }

    /// Whether a container other than the environment's tool may write to one of the volumes.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn are_volumes_used(&self, environment: EnvironmentId, volumes: &[String]) -> io::Result<bool> {
        Ok(!self.volume_users(environment, volumes).await?.is_empty())
    }

    /// Returns the running and paused containers that mount one of the volumes, by ID.
    async fn volume_users(
        &self,
        environment: EnvironmentId,
        volumes: &[String],
    ) -> Result<BTreeMap<String, State>, EngineError> {
        if volumes.is_empty() {
            return Ok(BTreeMap::new());
        }
        let options = ListContainersOptionsBuilder::new()
            .filters(&HashMap::from([("volume", volumes.to_vec())]))
            .build();
        let request = self
            .engine
            .call(QUICK_TIMEOUT, |docker| async move { docker.list_containers(Some(options)).await });
        let tool = format!("/{}", self.tool_name(environment));
        let users =
            request.await?.into_iter().filter(|c| !c.names.iter().flatten().any(|name| *name == tool));
        Ok(users.filter_map(|container| Some((container.id?, container.state?))).collect())
    }
}
