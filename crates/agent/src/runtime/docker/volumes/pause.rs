//! Pauses the containers that use an environment's volumes, so that a backup equals the state after a crash.
//!
//! A file lists the containers before they are paused. The next server resumes them if this one dies.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use bollard::models::ContainerSummaryStateEnum as State;
use bollard::query_parameters::ListContainersOptionsBuilder;
use futures_util::future::join_all;
use parking_lot::Mutex;
use temps_core::model::EnvironmentId;
use tokio::sync::{OwnedRwLockReadGuard, OwnedRwLockWriteGuard, RwLock};

use crate::files;
use crate::runtime::docker::DockerRuntime;
use crate::runtime::docker::container::COMMAND_LABEL;
use crate::runtime::docker::engine::{EngineError, QUICK_TIMEOUT};

/// Time for an application to work off the requests that have waited.
const CATCH_UP_TIME: Duration = Duration::from_secs(10);
/// How long the list is kept after a pause, because a slow engine may carry out a request that has timed out.
const LATE_PAUSE_TIME: Duration = Duration::from_secs(120);

pub(in crate::runtime::docker) struct Pauses {
    dir: PathBuf,
    environments: Mutex<BTreeMap<EnvironmentId, Gate>>,
}

#[derive(Default)]
struct Gate {
    /// Read-locked while a container starts, write-locked during a pause.
    lock: Arc<RwLock<()>>,
    /// Read-locked while a one-off command uses the volumes in place of an instance.
    loan: Arc<RwLock<()>>,
    resume_lock: Arc<tokio::sync::Mutex<()>>,
    is_paused: bool,
    resumed_at: Option<Instant>,
}

/// Selects the containers that mount a volume.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum VolumeUsers {
    All,
    /// Those of `temps run`.
    Commands,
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
    pub(super) async fn delay(&self, environment: EnvironmentId) -> OwnedRwLockReadGuard<()> {
        self.update(environment, |gate| Arc::clone(&gate.lock)).read_owned().await
    }

    /// Reserves the environment's volumes for a one-off command. Instances that use volumes cannot start
    /// until the guard is dropped.
    pub(in crate::runtime::docker) async fn borrow(
        &self,
        environment: EnvironmentId,
    ) -> OwnedRwLockReadGuard<()> {
        self.update(environment, |gate| Arc::clone(&gate.loan)).read_owned().await
    }

    /// Waits until all commands that reserved the volumes with [`Self::borrow`] have stopped.
    pub(in crate::runtime::docker) async fn await_return(&self, environment: EnvironmentId) {
        drop(self.update(environment, |gate| Arc::clone(&gate.loan)).write_owned().await);
    }

    pub(in crate::runtime::docker) fn was_paused_since(
        &self,
        environment: EnvironmentId,
        since: Instant,
    ) -> bool {
        let is_recent =
            |gate: &Gate| gate.is_paused || gate.resumed_at.is_some_and(|at| since < at + CATCH_UP_TIME);
        self.environments.lock().get(&environment).is_some_and(is_recent)
    }

    fn update<T>(&self, environment: EnvironmentId, change: impl FnOnce(&mut Gate) -> T) -> T {
        change(self.environments.lock().entry(environment).or_default())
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
        let users = self.volume_users(environment, volumes, VolumeUsers::All).await?;
        let running: Vec<_> =
            users.iter().filter(|(_, state)| **state == State::RUNNING).map(|(id, _)| id).collect();
        let list = pauses.dir.join(environment.0.to_string());
        let mut listed: Vec<String> = files::read_json(&list)?.value().unwrap_or_default();
        listed.retain(|id| users.get(id) == Some(&State::PAUSED));
        listed.extend(running.iter().copied().cloned());
        files::write_json(&list, &listed)?;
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
        let users = self.volume_users(environment, volumes, VolumeUsers::All).await?;
        Ok(users.keys().eq(&pause.containers) && users.values().all(|state| *state == State::PAUSED))
    }

    /// Calls [`DockerRuntime::resume_containers`] for every environment, also those that an earlier server has paused.
    ///
    /// # Errors
    /// Fails if one call does. The others are made all the same.
    pub async fn resume_all_containers(&self) -> io::Result<()> {
        let entries = fs::read_dir(&self.volumes.pauses.dir)?.collect::<io::Result<Vec<_>>>()?;
        let environments = entries.iter().filter_map(|entry| entry.file_name().to_str()?.parse().ok());
        join_all(environments.map(|id| self.resume_containers(EnvironmentId(id)))).await.into_iter().collect()
    }

    /// Resumes an environment's containers, unless its [`Pause`] lives.
    ///
    /// # Errors
    /// Fails if the engine is unavailable. The next call tries again.
    pub async fn resume_containers(&self, environment: EnvironmentId) -> io::Result<()> {
        let pauses = &self.volumes.pauses;
        let (pause_lock, resume_lock) =
            pauses.update(environment, |gate| (Arc::clone(&gate.lock), Arc::clone(&gate.resume_lock)));
        let _resuming = resume_lock.lock().await;
        let (Ok(_guard), list) = (pause_lock.try_read(), pauses.dir.join(environment.0.to_string())) else {
            return Ok(());
        };
        if !list.try_exists()? {
            return Ok(());
        }
        let ids = files::read_json::<Vec<String>>(&list)?.value().unwrap_or_default();
        let results = join_all(ids.iter().map(|id| self.resume_container(id))).await;
        let was_paused = results.into_iter().collect::<Result<Vec<_>, _>>()?.contains(&true);
        let resumed_at = pauses.update(environment, |gate| {
            let is_new = std::mem::take(&mut gate.is_paused) || was_paused;
            *gate.resumed_at.insert(gate.resumed_at.filter(|_| !is_new).unwrap_or_else(Instant::now))
        });
        if resumed_at.elapsed() < LATE_PAUSE_TIME { Ok(()) } else { fs::remove_file(&list) }
    }

    /// Returns whether the container was paused.
    async fn resume_container(&self, id: &str) -> Result<bool, EngineError> {
        let request = self.engine.inspect_container(id, QUICK_TIMEOUT);
        match request.await.map(|container| container.state.and_then(|state| state.paused)) {
            Ok(Some(true)) => {}
            Ok(_) | Err(EngineError::NotFound(_)) => return Ok(false),
            Err(error) => return Err(error),
        }
        self.engine
            .call(QUICK_TIMEOUT, |docker| async move { docker.unpause_container(id).await })
            .await
            .map(|()| true)
    }

    /// Whether a container other than the environment's tool may write to one of the volumes.
    ///
    /// # Errors
    /// Fails if the engine is unavailable.
    pub async fn are_volumes_used(
        &self,
        environment: EnvironmentId,
        volumes: &[String],
        users: VolumeUsers,
    ) -> io::Result<bool> {
        Ok(!self.volume_users(environment, volumes, users).await?.is_empty())
    }

    /// Returns the running and paused containers that mount one of the volumes, by ID.
    async fn volume_users(
        &self,
        environment: EnvironmentId,
        volumes: &[String],
        users: VolumeUsers,
    ) -> Result<BTreeMap<String, State>, EngineError> {
        if volumes.is_empty() {
            return Ok(BTreeMap::new());
        }
        let mut filters = HashMap::from([("volume", volumes.to_vec())]);
        if users == VolumeUsers::Commands {
            filters.insert("label", vec![COMMAND_LABEL.to_owned()]);
        }
        let options = ListContainersOptionsBuilder::new().filters(&filters).build();
        let request = self
            .engine
            .call(QUICK_TIMEOUT, |docker| async move { docker.list_containers(Some(options)).await });
        let tool = format!("/{}", self.tool_name(environment));
        let users =
            request.await?.into_iter().filter(|c| !c.names.iter().flatten().any(|name| *name == tool));
        Ok(users.filter_map(|container| Some((container.id?, container.state?))).collect())
    }
}
