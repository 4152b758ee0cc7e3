//! The work of each stage of a task.

use std::collections::BTreeMap;
use std::time::Duration;

use temps_core::model::{ClusterState, Millis, Snapshot, TaskKind, TaskStage, VolumeSet, VolumeTask};
use temps_core::text;

use crate::restic::{Access, Listed, Restic, VOLUMES_DIR};
use crate::{Result, VolumeEngine, VolumeNode, backup, engine_error, passes};

const MINUTE: Millis = 60_000;
/// Time limits of the stages in which the cluster works.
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
        let snapshot = match self.task.stage {
            TaskStage::Saving if self.task.kind == TaskKind::Backup => {
                return Box::pin(backup::run(self)).await;
            }
            TaskStage::Saving => {
                let restic = self.restic(session, self.current_volumes().await?, Access::Read).await?;
                restic.open_for_writing().await?;
                passes::first(restic).await?
            }
            TaskStage::SavingChanges => self.save_changes(session).await?,
            TaskStage::Loading | TaskStage::LoadingChanges => self.load(session).await?,
            TaskStage::Waiting => {
                return expire(
                    MAX_WAITING,
                    "deployments and jobs did not finish, or the image did not arrive,",
                )
                .await;
            }
            TaskStage::Stopping => return expire(MAX_STOPPING, "the application did not stop").await,
            TaskStage::Starting => {
                return expire(
                    MAX_STARTING,
                    "the application has its new volumes, but did not become healthy",
                )
                .await;
            }
        };
        Ok(vec![snapshot])
    }

    /// Returns the engine's names of the current volumes. Fails if one is missing.
    pub(crate) async fn current_volumes(&self) -> Result<BTreeMap<String, String>> {
        let mut found =
            self.engine.runtime.find_volumes(self.set, self.set.generation).await.map_err(engine_error)?;
        found.retain(|name, _| self.set.removed_names().all(|removed| removed != name));
        match self.set.current().find(|volume| !found.contains_key(&volume.name)) {
            Some(volume) => Err(format!("the volume {} is missing", volume.name)),
            None => Ok(found),
        }
    }

    async fn save_changes(&self, session: &mut Option<Restic>) -> Result<Snapshot> {
        let first = self.task.snapshot.as_ref().ok_or("the first pass is not recorded")?;
        let volumes = self.current_volumes().await?;
        let names: Vec<_> = volumes.values().cloned().collect();
        let check_unused = async || match self
            .engine
            .runtime
            .are_volumes_used(self.set.id, &names)
            .await
            .map_err(engine_error)?
        {
            true => {
                Err("another container uses the volumes: end it, for example a `temps run`, and try again"
                    .to_owned())
            }
            false => Ok(()),
        };
        check_unused().await?;
        let snapshot = passes::second(self.restic(session, volumes, Access::Read).await?, first).await?;
        check_unused().await.map(|()| snapshot)
    }

    async fn load(&self, session: &mut Option<Restic>) -> Result<Snapshot> {
        let snapshot = match (&self.task.snapshot, self.task.kind) {
            (Some(snapshot), TaskKind::Move) => snapshot.clone(),
            (requested, _) => self.find_backup(session, requested.as_ref()).await?,
        };
        let mut volumes = BTreeMap::new();
        for name in &snapshot.volumes {
            let engine_name = self.engine.runtime.create_volume(self.set, self.task.id, name).await;
            volumes.insert(name.clone(), engine_name.map_err(engine_error)?);
        }
        let restic = self.restic(session, volumes, Access::Write).await?;
        let source = format!("{}:{VOLUMES_DIR}", snapshot.id);
        let mut arguments = vec![
            "restore",
            &source,
            "--target",
            VOLUMES_DIR,
            "--no-lock",
            "--exclude-xattr",
            "security.selinux",
        ];
        if self.task.stage == TaskStage::LoadingChanges {
            arguments.extend(["--overwrite", "if-changed", "--delete"]);
        }
        restic.run("cannot fill the new volumes", &arguments).await?;
        restic.sync().await.map(|()| snapshot)
    }

    async fn find_backup(
        &self,
        session: &mut Option<Restic>,
        requested: Option<&Snapshot>,
    ) -> Result<Snapshot> {
        let restic = self.restic(session, BTreeMap::new(), Access::Write).await?;
        let snapshots = if restic.open().await? { restic.snapshots().await? } else { Vec::new() };
        let mut backups = snapshots.into_iter().filter(Listed::is_backup).map(|listed| listed.snapshot);
        let backup = backups.find(|backup| requested.is_none_or(|requested| requested.id == backup.id));
        backup.ok_or_else(|| "the repository has no such backup".to_owned())
    }

    async fn restic<'a>(
        &self,
        session: &'a mut Option<Restic>,
        volumes: BTreeMap<String, String>,
        access: Access,
    ) -> Result<&'a Restic> {
        let restic = match session.take().filter(|restic| *restic.volumes() == volumes) {
            Some(restic) => restic,
            None => Restic::start(self, volumes, access).await?,
        };
        Ok(session.insert(restic))
    }
}

async fn expire(limit: Millis, problem: &str) -> Result<Vec<Snapshot>> {
    tokio::time::sleep(Duration::from_millis(limit)).await;
    Err(format!("{problem} within {}", text::duration(limit)))
}
