//! Instances as local processes.
//!
//! Each instance has a directory, a port of its own and a supervisor that outlives the server; what is
//! written in the directory is all there is to know, so a new server finds everything again. A process is
//! known by number and start time, and its group is signalled only while both match.

mod assets;
mod bundle;
mod check;
mod dir;
mod exec;
mod group;
mod launch;
mod ports;
mod terminal;

use std::collections::{BTreeMap, BTreeSet};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use async_trait::async_trait;
use futures_util::stream::BoxStream;
use nix::sys::signal::Signal;
use temps_core::history::Usage;
use temps_core::model::{Artifact, Exit, InstanceId, RuntimeKind};
use tokio::time::{Instant, sleep};

use self::bundle::Bundles;
use self::dir::{InstanceDir, Look};
use self::ports::Ports;
use super::exec::{Exec, Place};
use super::{Asset, Condition, Found, Job, Running, Runtime, StartError, instance_named};
use crate::confine::{self, Confinement};
use crate::files;
use crate::logs::{self, KeptLogs, LogLine, Until};
use crate::proc;
use crate::sockets;
use crate::supervise::Ended;
use crate::usage;

/// How often the files of an instance are looked at while its supervisor lives, whose end is told.
const LOOK_RARELY: Duration = Duration::from_secs(5);
/// How often they are looked at while something is about to happen.
const LOOK_AGAIN: Duration = Duration::from_millis(50);
/// How long a supervisor that holds its lock may take to start the application.
const STARTING_WAIT: Duration = Duration::from_secs(10);
/// How long an application may take to disappear after SIGKILL.
const KILL_WAIT: Duration = Duration::from_secs(30);
/// The prefix of directories that are being removed.
const GONE: &str = ".gone-";

/// Where processes are kept, and with what.
#[derive(Clone, Debug)]
pub struct ProcessOptions {
    /// The data directory of this node's agent.
    pub data: PathBuf,
    /// Ports for instances. Nodes on one machine need ranges of their own.
    pub ports: RangeInclusive<u16>,
    /// The program, and arguments before the directory, that call [`crate::supervise`].
    pub supervisor: (PathBuf, Vec<OsString>),
}

/// Instances as local processes.
#[derive(Debug)]
pub struct ProcessRuntime {
    /// The node's data, where processes can be kept out of it.
    closed: Option<PathBuf>,
    instances: PathBuf,
    kept: Arc<KeptLogs>,
    supervisor: (PathBuf, Vec<OsString>),
    bundles: Bundles,
    ports: tokio::sync::Mutex<Ports>,
    /// The variables of what this server has started. They are on no disk.
    surroundings: Mutex<BTreeMap<InstanceId, Vec<(String, String)>>>,
}

impl ProcessRuntime {
    /// Opens or creates the directories, and clears away what was left half done.
    ///
    /// # Errors
    /// The data directory cannot be used.
    pub fn new(options: ProcessOptions) -> io::Result<Self> {
        files::private_dir(&options.data)?;
        // Working directories and commands must not depend on where the server was started.
        let data = fs::canonicalize(&options.data)?;
        let why_not = confine::why_not(&data);
        if let Some(why) = &why_not {
            tracing::warn!(why, "applications that run as local processes can read the keys of this node");
        }
        let instances = data.join("instances");
        files::private_dir(&instances)?;
        for entry in fs::read_dir(&instances)? {
            let entry = entry?;
            if entry.file_name().to_string_lossy().starts_with(GONE) {
                files::remove_tree(&entry.path())?;
            }
        }
        Ok(Self {
            bundles: Bundles::open(data.join("bundles"), &proc::boot_id())?,
            ports: tokio::sync::Mutex::new(Ports::open(options.ports, data.join("last-port"))),
            kept: Arc::new(KeptLogs::open(data.join("logs"))?),
            supervisor: options.supervisor,
            surroundings: Mutex::default(),
            instances,
            closed: why_not.is_none().then_some(data),
        })
    }

    /// What a process may use of this node's data: its bundle, and a directory of its own. `None` where it cannot be confined.
    fn confinement(&self, bundle: &Path, home: &Path) -> Option<Confinement> {
        let data = self.closed.clone()?;
        Some(Confinement { data, open: vec![bundle.to_owned(), home.to_owned()] })
    }

    fn dir(&self, id: InstanceId) -> InstanceDir {
        InstanceDir::new(&self.instances, id)
    }

    fn dirs(&self) -> io::Result<Vec<InstanceDir>> {
        let mut dirs = Vec::new();
        for entry in fs::read_dir(&self.instances)? {
            dirs.extend(entry?.file_name().to_str().and_then(instance_named).map(|id| self.dir(id)));
        }
        Ok(dirs)
    }

    fn held_ports(&self) -> io::Result<BTreeSet<u16>> {
        let dirs = self.dirs()?;
        Ok(dirs.iter().filter_map(|dir| dir.record().ok().flatten()?.port).collect())
    }

    /// [`InstanceDir::look`], with what is about to happen awaited.
    async fn look(&self, dir: &InstanceDir) -> io::Result<Look> {
        let until = Instant::now() + STARTING_WAIT;
        loop {
            match dir.look()? {
                Look::Starting if Instant::now() < until => sleep(LOOK_AGAIN).await,
                Look::Orphaned(started) => return Ok(Look::Ended(dir.bury(&started).await)),
                other => return Ok(other),
            }
        }
    }

    async fn find(&self, dir: InstanceDir) -> io::Result<Option<Found>> {
        let condition = match self.look(&dir).await? {
            Look::Nothing => return Ok(None),
            Look::Running(started) => {
                let port = dir.record()?.and_then(|r| r.port);
                Condition::Running(dir.running(&started, port))
            }
            Look::Ended(ended) => Condition::Ended(dir.exit(ended)),
            Look::Unstarted | Look::Starting | Look::Orphaned(_) => Condition::Unstarted,
        };
        let record = dir.record()?;
        Ok(Some(Found {
            instance: dir.id,
            digest: record.as_ref().map(|r| r.digest.clone()).unwrap_or_default(),
            stop_grace: Duration::from_millis(record.map_or(0, |r| r.stop_grace)),
            condition,
        }))
    }
}

#[async_trait]
impl Runtime for ProcessRuntime {
    async fn start(&self, job: &Job) -> Result<Running, StartError> {
        let dir = self.dir(job.work.instance.id);
        match self.look(&dir).await? {
            Look::Running(started) => {
                let port = dir.record()?.and_then(|r| r.port);
                return Ok(dir.running(&started, port));
            }
            Look::Ended(_) => return Err(StartError::Ended),
            Look::Starting => return Err(StartError::Failed("its supervisor does not start it".to_owned())),
            Look::Unstarted => self.remove(dir.id).await?,
            Look::Nothing | Look::Orphaned(_) => {}
        }
        launch::launch(self, job, &dir).await
    }

    async fn list(&self) -> io::Result<Vec<Found>> {
        self.kept.look();
        let mut all = Vec::new();
        for dir in self.dirs()? {
            all.extend(self.find(dir).await?);
        }
        Ok(all)
    }

    async fn prepare(
        &self,
        artifact: &Artifact,
        stored: &Path,
        dated: Option<SystemTime>,
    ) -> Result<(), StartError> {
        if artifact.runtime() == RuntimeKind::Process {
            self.bundles.unpacked(&artifact.digest, stored, dated).await?;
        }
        Ok(())
    }

    async fn ends(&self, instance: InstanceId) {
        let dir = self.dir(instance);
        loop {
            match dir.look() {
                Ok(Look::Running(started)) if started.app.lives() => started.app.ended(LOOK_RARELY).await,
                // Its files cannot be read, and it may run all the same.
                Ok(Look::Starting) | Err(_) => sleep(LOOK_AGAIN).await,
                Ok(
                    Look::Running(_) | Look::Ended(_) | Look::Orphaned(_) | Look::Nothing | Look::Unstarted,
                ) => {
                    return;
                }
            }
        }
    }

    async fn wait(&self, instance: InstanceId) -> Exit {
        let dir = self.dir(instance);
        let mut last = None;
        loop {
            match self.look(&dir).await {
                Ok(Look::Ended(ended)) => return dir.exit(ended),
                Ok(Look::Running(started)) => {
                    last = Some(started.clone());
                    started.supervisor.ended(LOOK_RARELY).await;
                    continue;
                }
                Ok(Look::Nothing) => {
                    if let Some(started) = &last {
                        dir.bury(started).await;
                    }
                    return dir.exit(Ended::excused("its directory was removed"));
                }
                Ok(Look::Unstarted) => return dir.exit(Ended::error("it was never started")),
                Ok(Look::Starting | Look::Orphaned(_)) => {}
                Err(error) => tracing::warn!(%instance, %error, "the files of an instance cannot be read"),
            }
            sleep(LOOK_AGAIN).await;
        }
    }

    /// Everything that ends is told by [`Runtime::wait`], and an address never changes.
    async fn changed(&self) {
        std::future::pending().await
    }

    fn kind(&self) -> RuntimeKind {
        RuntimeKind::Process
    }

    async fn trouble(&self) -> Option<String> {
        None
    }

    async fn check(&self, instance: InstanceId, command: &str, limit: Duration) -> Result<(), String> {
        let (directory, environment) = self.surroundings(instance)?;
        let confinement = self.confinement(&directory, &self.dir(instance).home());
        check::run(command, (&directory, confinement.as_ref()), environment, limit).await
    }

    async fn exec(&self, place: Place<'_>, exec: Exec) -> Result<(), String> {
        let job = match place {
            Place::Beside(instance) => {
                let (directory, environment) = self.surroundings(instance)?;
                let confinement = self.confinement(&directory, &self.dir(instance).home());
                return exec::run((&directory, confinement.as_ref()), environment, exec).await;
            }
            Place::Alone(job) => job,
        };
        launch::refuse(&job.work).map_err(|why| why.to_string())?;
        let unpacked = self.bundles.unpacked(&job.work.artifact.digest, &job.artifact, job.dated).await;
        let directory = unpacked.map_err(|why| why.to_string())?;
        // Named so, it is cleared away at the next start where this one ends first.
        let home = tempfile::Builder::new().prefix(GONE).tempdir_in(&self.instances);
        let home = home.map_err(|why| format!("it cannot get a home directory: {why}"))?;
        let environment = launch::environment(job, home.path(), None);
        let environment = environment.into_iter().map(|(name, value)| (name.into(), value.into())).collect();
        let confinement = self.confinement(&directory, home.path());
        exec::run((&directory, confinement.as_ref()), environment, exec).await
    }

    async fn listens(&self, instance: InstanceId) -> BTreeSet<SocketAddr> {
        let Ok(Look::Running(started)) = self.dir(instance).look() else { return BTreeSet::new() };
        let looking = move || sockets::of_descendants(started.supervisor.pid);
        tokio::task::spawn_blocking(looking).await.unwrap_or_default()
    }

    async fn assets(&self, instance: InstanceId, directory: Option<&str>) -> io::Result<Vec<Asset>> {
        let record = self.dir(instance).record()?.ok_or(io::ErrorKind::NotFound)?;
        let (bundle, directory) =
            (self.bundles.directory(&record.digest), directory.unwrap_or(".").to_owned());
        tokio::task::spawn_blocking(move || assets::list(&bundle, &directory)).await?
    }

    async fn used(&self, instances: &[InstanceId]) -> BTreeMap<InstanceId, Usage> {
        let supervisor = |id: &InstanceId| match self.dir(*id).look() {
            Ok(Look::Running(started)) => Some((*id, started.supervisor.pid)),
            _ => None,
        };
        let running: Vec<_> = instances.iter().filter_map(supervisor).collect();
        if running.is_empty() {
            return BTreeMap::new();
        }
        // All processes of the machine are looked at once, and not for each instance.
        let looking = move || {
            let all = proc::all();
            running.into_iter().map(|(id, pid)| (id, usage::of_descendants(&all, pid))).collect()
        };
        tokio::task::spawn_blocking(looking).await.unwrap_or_default()
    }

    async fn is(&self, instance: InstanceId, incarnation: &str) -> bool {
        let dir = self.dir(instance);
        match dir.look() {
            Ok(Look::Running(started)) => dir.incarnation(&started) == incarnation && started.app.lives(),
            Ok(Look::Nothing | Look::Unstarted | Look::Starting | Look::Ended(_) | Look::Orphaned(_))
            | Err(_) => false,
        }
    }

    async fn stop(&self, instance: InstanceId, grace: Duration) -> io::Result<()> {
        let dir = self.dir(instance);
        let Look::Running(started) = self.look(&dir).await? else { return Ok(()) };
        dir.ask()?;
        let signal = dir.record()?.map_or(Signal::SIGTERM, |record| record.stop_signal());
        started.app.signal_group(signal);
        if self.ends_within(&dir, grace).await? {
            return Ok(());
        }
        dir.note_kill()?;
        started.app.signal_group(Signal::SIGKILL);
        if self.ends_within(&dir, KILL_WAIT).await? {
            return Ok(());
        }
        Err(io::Error::new(io::ErrorKind::TimedOut, "it does not end although it was killed"))
    }

    async fn remove(&self, instance: InstanceId) -> io::Result<()> {
        let dir = self.dir(instance);
        match dir.look()? {
            Look::Running(_) | Look::Starting => {
                return Err(io::Error::new(io::ErrorKind::ResourceBusy, "it runs"));
            }
            Look::Orphaned(started) => drop(dir.bury(&started).await),
            Look::Nothing | Look::Unstarted | Look::Ended(_) => {}
        }
        self.surroundings.lock().unwrap_or_else(PoisonError::into_inner).remove(&instance);
        let gone = self.instances.join(format!("{GONE}{instance}"));
        let owner = dir.record()?.map(|record| record.owner).unwrap_or_default();
        let kept = Arc::clone(&self.kept);
        let removing = tokio::task::spawn_blocking(move || {
            match kept.take(instance, &owner, &dir.path) {
                Ok(true) => return Ok(()),
                Ok(false) => {}
                Err(error) => tracing::warn!(%instance, %error, "its log cannot be kept"),
            }
            files::remove_tree(&gone)?;
            match fs::rename(&dir.path, &gone) {
                Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
                Err(error) => Err(error),
                Ok(()) => files::remove_tree(&gone),
            }
        });
        removing.await.map_err(io::Error::other)?
    }

    async fn discard(&self, digest: &str) -> io::Result<()> {
        self.bundles.discard(digest).await
    }

    fn lines(
        &self,
        instance: InstanceId,
        tail: usize,
        until: Until,
    ) -> BoxStream<'static, io::Result<LogLine>> {
        Box::pin(logs::lines_that_move(self.dir(instance).path, self.kept.place(instance), tail, until))
    }
}

impl ProcessRuntime {
    /// The working directory and the variables of a running instance.
    fn surroundings(&self, instance: InstanceId) -> Result<(PathBuf, Vec<(OsString, OsString)>), String> {
        let dir = self.dir(instance);
        let record = dir.record().ok().flatten();
        let (Ok(Look::Running(started)), Some(record)) = (dir.look(), record) else {
            return Err("it does not run".to_owned());
        };
        let known = self.surroundings.lock().unwrap_or_else(PoisonError::into_inner).get(&instance).cloned();
        let variables = match known {
            Some(known) => known.into_iter().map(|(name, value)| (name.into(), value.into())).collect(),
            // An earlier server has started it.
            None => started.app.environment(),
        };
        Ok((self.bundles.directory(&record.digest), variables))
    }

    async fn ends_within(&self, dir: &InstanceDir, limit: Duration) -> io::Result<bool> {
        let until = Instant::now() + limit;
        loop {
            match self.look(dir).await? {
                Look::Ended(_) | Look::Nothing => return Ok(true),
                _ if Instant::now() >= until => return Ok(false),
                Look::Running(started) => {
                    started.supervisor.ended(until.saturating_duration_since(Instant::now())).await;
                }
                Look::Unstarted | Look::Starting | Look::Orphaned(_) => sleep(LOOK_AGAIN).await,
            }
        }
    }
}
