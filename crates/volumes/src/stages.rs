//! The work of each stage of a task.

use std::collections::BTreeMap;
use std::time::Duration;

use temps_agent::runtime::docker::VolumeUsers;
use temps_core::model::{ClusterState, MINUTE, Millis, Snapshot, TaskKind, TaskStage, VolumeSet, VolumeTask};
use temps_core::text;
use temps_core::volumes::adoptable::Adoptable;
use temps_core::volumes::prepare;

use crate::restic::{Access, Listed, Restic};
use crate::{Result, VolumeEngine, VolumeNode, adoption, backup, engine_error, passes};

/// Time limits for the stages of a volume task. A stage that copies data gets extra time: the data's size
/// divided by the slowest acceptable transfer rate. That rate is higher while the application is stopped, to
/// limit the downtime.
const MAX_COPYING: Millis = 120 * MINUTE;
const SLOWEST_BYTES_PER_MS: u64 = 200;
const MAX_STOPPED: Millis = 5 * MINUTE;
const SLOWEST_STOPPED_BYTES_PER_MS: u64 = 5_000;
const MAX_WAITING: Millis = 120 * MINUTE;
const MAX_STOPPING: Millis = 15 * MINUTE;
const MAX_STARTING: Millis = 5 * MINUTE;

#[derive(Clone, Copy)]
pub(crate) struct Stage<'a> {
    pub(crate) node: &'a VolumeNode,
    pub(crate) engine: &'a VolumeEngine,
    pub(crate) state: &'a ClusterState,
    pub(crate) set: &'a VolumeSet,
    pub(crate) task: &'a VolumeTask,
}

impl Stage<'_> {
    /// `session` keeps restic's container between the passes of a move, which shortens the pause.
    pub(crate) async fn run(&self, session: &mut Option<Restic>) -> Result<Vec<Snapshot>> {
        let bytes = self.set.bytes().max(self.task.snapshot.as_ref().map_or(0, |snapshot| snapshot.bytes));
        let adopted =
            self.task.adoption.as_ref().and_then(|adoption| Adoptable::find(self.state, adoption.kept));
        let bytes = bytes.saturating_add(adopted.map_or(0, Adoptable::bytes));
        let (limit, problem) = match self.task.stage {
            TaskStage::Saving | TaskStage::Loading => {
                (MAX_COPYING + bytes / SLOWEST_BYTES_PER_MS, "the volumes were not copied")
            }
            TaskStage::SavingChanges | TaskStage::LoadingChanges => {
                (MAX_STOPPED + bytes / SLOWEST_STOPPED_BYTES_PER_MS, "the last changes were not copied")
            }
            TaskStage::Waiting => {
                (MAX_WAITING, "deployments and jobs did not finish, or the image did not arrive,")
            }
            TaskStage::Stopping => (MAX_STOPPING, "the application did not stop"),
            TaskStage::Starting => {
                (MAX_STARTING, "the application has its new volumes, but did not become healthy")
            }
        };
        let result = tokio::time::timeout(Duration::from_millis(limit), self.work(session)).await;
        result
            .unwrap_or_else(|_| Err(format!("{problem} within {}", text::duration(limit / MINUTE * MINUTE))))
    }

    async fn work(&self, session: &mut Option<Restic>) -> Result<Vec<Snapshot>> {
        if let Some(adoption) = self.task.adoption.as_ref().filter(|_| self.task.stage == TaskStage::Loading)
        {
            let filled = Box::pin(adoption::fill_volume(self, adoption, session)).await?;
            // The other volumes are lost, so there is nothing else to load.
            if self.task.kind == TaskKind::Restore {
                return Ok(vec![filled]);
            }
        }
        let snapshot = match self.task.stage {
            TaskStage::Saving if self.task.kind == TaskKind::Backup => {
                return Box::pin(backup::run(self)).await;
            }
            TaskStage::Saving => self.save(session).await?,
            TaskStage::SavingChanges => self.save_changes(session).await?,
            TaskStage::Loading | TaskStage::LoadingChanges => match (&self.task.snapshot, self.task.kind) {
                (Some(snapshot), TaskKind::Move) => self.load(session, snapshot.clone()).await?,
                (requested, _) => return Box::pin(self.restore(session, requested.as_ref())).await,
            },
            TaskStage::Waiting | TaskStage::Stopping if self.task.kind == TaskKind::Restore => {
                return Err(self.await_obsolete_backup().await);
            }
            // This node has nothing to do in these stages. It waits until the cluster advances the task.
            TaskStage::Waiting | TaskStage::Stopping | TaskStage::Starting => std::future::pending().await,
        };
        Ok(vec![snapshot])
    }

    /// Returns the engine's names of the current volumes. Fails if one is missing.
    pub(crate) async fn current_volumes(&self) -> Result<BTreeMap<String, String>> {
        let found = self.engine.runtime.list_volumes().await.map_err(engine_error)?.current(self.set);
        match self.set.current().find(|volume| !found.contains_key(&volume.name)) {
            Some(volume) => Err(format!("the volume `{}` is missing", volume.name)),
            None => Ok(found),
        }
    }

    async fn save(&self, session: &mut Option<Restic>) -> Result<Snapshot> {
        let volumes = self.current_volumes().await?;
        if volumes.is_empty() {
            return Ok(Snapshot::default());
        }
        // Fail early if a `temps run` command is using the volumes. Otherwise each attempt would first stop
        // the application, and then fail.
        self.check_unused(&volumes, VolumeUsers::Commands).await?;
        let restic = self.restic(session, volumes.clone(), Access::Read).await?;
        restic.open_for_writing().await?;
        let snapshot = passes::first(restic).await?;
        self.check_unused(&volumes, VolumeUsers::Commands).await.map(|()| snapshot)
    }

    async fn save_changes(&self, session: &mut Option<Restic>) -> Result<Snapshot> {
        let volumes = self.current_volumes().await?;
        if volumes.is_empty() {
            return Ok(Snapshot::default());
        }
        let first = self.task.snapshot.as_ref().filter(|first| !first.volumes.is_empty());
        let first = first.ok_or("the first volume was created during the move")?;
        self.check_unused(&volumes, VolumeUsers::All).await?;
        let snapshot =
            passes::second(self.restic(session, volumes.clone(), Access::Read).await?, first).await?;
        self.check_unused(&volumes, VolumeUsers::All).await.map(|()| snapshot)
    }

    async fn check_unused(&self, volumes: &BTreeMap<String, String>, users: VolumeUsers) -> Result {
        let names: Vec<_> = volumes.values().cloned().collect();
        match self.engine.runtime.are_volumes_used(self.set.id, &names, users).await.map_err(engine_error)? {
            true => {
                Err("another container uses the volumes: end it, for example a `temps run`, and try again"
                    .to_owned())
            }
            false => Ok(()),
        }
    }

    pub(crate) async fn load(&self, session: &mut Option<Restic>, snapshot: Snapshot) -> Result<Snapshot> {
        if snapshot.volumes.is_empty() {
            return Ok(snapshot);
        }
        let mut volumes = BTreeMap::new();
        for name in &snapshot.volumes {
            let engine_name = self.engine.runtime.create_volume(self.set, self.task.id, name).await;
            volumes.insert(name.clone(), engine_name.map_err(engine_error)?);
        }
        let restic = self.restic(session, volumes, Access::Write).await?;
        match (self.task.stage, restic.loaded.take()) {
            (TaskStage::LoadingChanges, Some(first)) => {
                passes::load_changes(restic, &first, &snapshot).await?
            }
            // Compare all files and delete those that are not in the snapshot. The volumes may not be empty:
            // files can remain from an attempt before this node restarted, or from a rehearsed recovery.
            _ => passes::load(restic, &snapshot, &["--delete"]).await?,
        }
        if self.task.kind == TaskKind::Move && self.task.stage == TaskStage::Loading {
            restic.loaded = Some(passes::Loaded::inspect(restic, snapshot.clone()).await?);
        }
        restic.sync().await.map(|()| snapshot)
    }

    /// Restores a backup. Returns that backup, followed by the others in the repository.
    async fn restore(
        &self,
        session: &mut Option<Restic>,
        requested: Option<&Snapshot>,
    ) -> Result<Vec<Snapshot>> {
        let restic = self.restic(session, BTreeMap::new(), Access::Write).await?;
        let snapshots = if restic.open().await? { restic.snapshots().await? } else { Vec::new() };
        let mut backups: Vec<_> =
            snapshots.into_iter().filter(Listed::is_backup).map(|listed| listed.snapshot).collect();
        if backups.is_empty() {
            return Err("the repository has no backup of these volumes".to_owned());
        }
        let position =
            backups.iter().position(|backup| requested.is_none_or(|requested| requested.id == backup.id));
        backups.swap(0, position.ok_or("the repository has no such backup")?);
        prepare::check_completeness(self.state, self.set, &backups[0])?;
        self.load(session, backups[0].clone()).await.map(|_| backups)
    }

    /// Completes with the reason if a deployment adds a volume that the loaded backup lacks.
    async fn await_obsolete_backup(&self) -> String {
        let find_reason = |state: &ClusterState| {
            prepare::check_completeness(state, state.volumes.get(&self.set.id)?, self.task.snapshot.as_ref()?)
                .err()
        };
        self.node.wait_for(find_reason).await
    }

    pub(crate) async fn restic<'a>(
        &self,
        session: &'a mut Option<Restic>,
        volumes: BTreeMap<String, String>,
        access: Access,
    ) -> Result<&'a mut Restic> {
        let restic = match session.take().filter(|restic| *restic.volumes() == volumes) {
            Some(restic) => restic,
            None => Restic::start(self, volumes, access).await?,
        };
        Ok(session.insert(restic))
    }
}
