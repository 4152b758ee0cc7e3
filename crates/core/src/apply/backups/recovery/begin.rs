//! Adjusts the state from a cluster backup, so that the recovery can restore the data and restart the
//! applications.

use std::sync::Arc;

use super::DataRecovery;
use crate::apply::ApplyContext;
use crate::backups::{self, images};
use crate::databases::DatabaseView;
use crate::model::{
    EnvironmentId, EnvironmentStatus, EventKind, Phase, RecoveredApplication, RecoveredVolumes,
    RecoveryRecord, RecoveryStage, Spec,
};
use crate::workload::Workload;
use crate::{container_data, recovery};

impl ApplyContext<'_> {
    /// Stops all applications, and records which of them must start again. Runs before the lost nodes are removed.
    pub(super) fn hold_applications(&mut self, data: &DataRecovery) {
        if data.is_rehearsal {
            self.cut_outside_connections();
        }
        let (databases, preview_databases): (Vec<_>, Vec<_>) =
            (self.state.databases.values()).filter(|database| !database.is_removed).partition(|database| {
                backups::is_permanent(database)
                    || database.settings.is_cache
                    || DatabaseView::new(self.state, database).recovery_source().is_some()
            });
        let mut record = RecoveryRecord {
            backup: data.backup.clone(),
            taken_at: data.taken_at,
            index: self.index,
            is_rehearsal: data.is_rehearsal,
            databases: databases.iter().map(|database| database.id).collect(),
            lost_container_data: container_data::at_risk(self.state)
                .into_iter()
                .map(|data| data.subject)
                .collect(),
            pending_migrations: recovery::pending_migrations(self.state),
            has_lost_previews: !self.previews().is_empty() || !preview_databases.is_empty(),
            ..RecoveryRecord::default()
        };
        for id in self.state.environments.keys().copied().collect::<Vec<_>>() {
            let unfinished = self.state.open_deployments_of(id).filter(|d| d.phase < Phase::Watching);
            record.cancelled_deployments.extend(unfinished.map(|d| d.id));
            if let Some(cancelled) = self.state.active_deployment(id).filter(|d| d.cancelled_by.is_some()) {
                self.end_deployment(cancelled.id, Phase::Cancelled);
            }
            self.end_deployments(id);
            record.applications.extend(self.hold_application(id).map(|application| (id, application)));
        }
        let lacks_previous_image = |id: &EnvironmentId| {
            let previous =
                self.state.environments.get(id).and_then(|e| images::releases_of(self.state, e).nth(1));
            previous
                .and_then(|release| release.artifact.as_ref())
                .is_some_and(|a| !data.images.contains(&a.digest))
        };
        record.lost_rollbacks = record.applications.keys().copied().filter(lacks_previous_image).collect();
        self.state.last_recovery = Some(Arc::new(record));
    }

    fn hold_application(&mut self, id: EnvironmentId) -> Option<RecoveredApplication> {
        let environment = self.state.environments.get(&id).filter(|e| {
            !Workload::of(self.state, e).is_database()
                && !matches!(e.status, EnvironmentStatus::Removing { .. })
        })?;
        let has_volumes = !self.state.release(environment.current)?.spec.volumes.is_empty()
            && environment.volume_node.or(environment.volumes_lost).is_some();
        let (is_preview, was_active) = (environment.preview.is_some(), environment.status.is_active());
        // Clear `is_stopped_by_loss`. If it stayed set, restoring the volumes would start the application
        // before its database is restored.
        let awaited_volumes =
            self.state.volumes.get_mut(&id).is_some_and(|set| std::mem::take(&mut set.is_stopped_by_loss));
        let should_run = was_active || awaited_volumes || recovery::is_held(self.state, id);
        let environment = self.state.environments.get_mut(&id)?;
        (environment.status, environment.failing_edges) = (EnvironmentStatus::Stopped, Default::default());
        if was_active {
            self.emit(None, Some(id), EventKind::Stopped { actor: self.actor.to_owned() });
        }
        (!is_preview).then_some(RecoveredApplication {
            stage: if should_run { RecoveryStage::Held } else { RecoveryStage::Stopped },
            volumes: has_volumes.then_some(RecoveredVolumes::Pending),
        })
    }

    /// Starts to restore the data. Runs after the lost nodes have been removed.
    pub(super) fn begin_restores(&mut self, data: &DataRecovery) {
        self.state.nodes.update_where(|_| true, |node| node.artifacts = Arc::new(data.images.clone()));
        // Skip far ahead in the environment IDs, so that a new environment cannot get an old volume's data.
        // Volume names contain the environment ID. The lost cluster or a recovery rehearsal may already have
        // used the next IDs, and left volumes with those names on a machine that later joins this cluster.
        self.state.last_ids.environment = self.state.last_ids.environment.max(self.wall_time / 1_000);
        for id in self.state.databases.values().filter(|d| !d.is_removed).map(|d| d.id).collect::<Vec<_>>() {
            self.restore_database_in_place(id);
        }
        if data.is_rehearsal {
            self.stop_workers();
            // Discard the previews, so that the rehearsal does not run their cleanup commands when they
            // expire. Those commands would delete resources that the real cluster still uses.
            self.previews().into_iter().for_each(|id| self.discard_environment(id));
        }
    }

    /// Removes the settings that would let a recovery rehearsal act on behalf of the real cluster, such as
    /// public addresses, repositories, notification channels and certificate orders.
    fn cut_outside_connections(&mut self) {
        let state = &mut *self.state;
        state.addresses.clear();
        state.repositories.clear();
        state.notifications.channels.clear();
        state.notifications.queue.clear();
        state.tls.acme = None;
        state.tls.orders.clear();
    }

    /// Scales all workers to zero, so that a rehearsal does not run the background jobs in the restored data,
    /// such as sending mail.
    fn stop_workers(&mut self) {
        for id in self.state.environments.keys().copied().collect::<Vec<_>>() {
            let release = self.state.release(self.state.environments.get(&id).and_then(|e| e.current));
            // Do not stop a release that has a single process and allows connections from other applications,
            // such as a Redis image. That process is a server rather than a worker, even if it declares no
            // port.
            let is_server = |spec: &Spec| !spec.network.allow.is_empty() && spec.processes.len() == 1;
            let processes =
                release.filter(|r| !is_server(&r.spec)).into_iter().flat_map(|r| &r.spec.processes);
            let workers = processes.filter(|(_, process)| !process.http && process.port.is_none());
            let scale: Vec<_> = workers.map(|(name, _)| (name.clone(), 0)).collect();
            if let Some(environment) = self.state.environments.get_mut(&id) {
                environment.scale.extend(scale);
            }
        }
    }

    fn previews(&self) -> Vec<EnvironmentId> {
        self.state.environments.values().filter(|e| e.preview.is_some()).map(|e| e.id).collect()
    }

    /// Deletes an environment whose instances and volumes were lost with their nodes.
    pub(in crate::apply) fn discard_environment(&mut self, id: EnvironmentId) {
        self.set_status(id, EnvironmentStatus::Removing { with_project: false });
        self.delete_environment(id);
        self.state.volumes.remove(&id);
    }
}
