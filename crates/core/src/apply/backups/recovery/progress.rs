//! Restores the volumes of a recovered cluster, and starts each application once its data is available again.

use std::sync::Arc;

use crate::apply::ApplyContext;
use crate::model::{
    EnvironmentId, EnvironmentStatus, EventKind, RecoveredApplication, RecoveredVolumes, RecoveryStage,
    RuntimeKind,
};
use crate::nodes::outage;
use crate::{recovery, volumes};

/// Maximum number of concurrent volume restores. More would not be faster, because they share the same disk
/// and network, and they would use more memory.
const MAX_RESTORES: usize = 2;

impl ApplyContext<'_> {
    /// Advances the recovery of each unfinished application. Runs after every change to the cluster state.
    pub(in crate::apply) fn advance_recovery(&mut self) {
        let Some(record) = self.state.last_recovery.clone() else { return };
        for (id, application) in
            record.applications.iter().filter(|(_, application)| !application.is_finished())
        {
            let volumes = match application.volumes {
                Some(RecoveredVolumes::Pending) => Some(self.advance_volumes(*id)),
                finished => finished,
            };
            let next = RecoveredApplication { stage: self.advance_stage(*id, application.stage), volumes };
            if next != *application {
                self.update_recovered(*id, |application| *application = next);
            }
        }
    }

    /// Prevents a recovery from starting an application. Returns whether the recovery was going to start it.
    pub(in crate::apply) fn keep_stopped_after_recovery(&mut self, id: EnvironmentId) -> bool {
        let is_held = recovery::is_held(self.state, id);
        if is_held {
            self.update_recovered(id, |application| application.stage = RecoveryStage::Stopped);
        }
        is_held
    }

    fn advance_volumes(&mut self, id: EnvironmentId) -> RecoveredVolumes {
        let (state, set) = (&*self.state, self.state.volumes.get(&id));
        let Some((environment, set)) = state.environments.get(&id).zip(set) else {
            return RecoveredVolumes::GivenUp;
        };
        let last_restore = recovery::last_restore(state, set);
        if set.task.is_some() {
            return RecoveredVolumes::Pending;
        }
        if environment.volumes_lost.is_none() {
            let snapshot =
                last_restore.filter(|task| task.id == set.generation).and_then(|task| task.snapshot.as_ref());
            return snapshot
                .map_or(RecoveredVolumes::GivenUp, |snapshot| RecoveredVolumes::Restored(snapshot.taken_at));
        }
        // Ignore an error from starting the restore, because the next state change retries it. Meanwhile, the
        // recovery report shows users why the restore has not started.
        if last_restore.is_none()
            && volumes::tasks(state).count() < MAX_RESTORES
            && self.begin_task(id, &recovery::RESTORE, Some(recovery::ACTOR.to_owned())).is_ok()
        {
            self.state.revision += 1;
        }
        RecoveredVolumes::Pending
    }

    fn advance_stage(&mut self, id: EnvironmentId, stage: RecoveryStage) -> RecoveryStage {
        let Some(environment) = self.state.environments.get(&id) else { return RecoveryStage::Stopped };
        if environment.status.is_active() {
            let has_started = stage == RecoveryStage::Started || outage::is_serving(self.state, environment);
            return if has_started { RecoveryStage::Started } else { RecoveryStage::Starting };
        }
        if stage != RecoveryStage::Held || environment.status != EnvironmentStatus::Stopped {
            return RecoveryStage::Stopped;
        }
        if !recovery::unmet_needs(self.state, environment).is_empty() {
            return RecoveryStage::Held;
        }
        // The containers of a drill have no route out of the machine. Nothing can confine a local process in that
        // way, and it has the real secrets.
        let release = self.state.release(environment.current);
        let is_local_process = release.is_some_and(|r| r.source.runtime() == RuntimeKind::Process);
        if is_local_process && recovery::is_rehearsal(self.state) && self.format.isolates_drills() {
            return RecoveryStage::Stopped;
        }
        self.reset_backoff(id);
        self.set_status(id, EnvironmentStatus::Active);
        self.emit(None, Some(id), EventKind::Started { actor: recovery::ACTOR.to_owned() });
        RecoveryStage::Starting
    }

    fn update_recovered(&mut self, id: EnvironmentId, update: impl FnOnce(&mut RecoveredApplication)) {
        if let Some(record) = &mut self.state.last_recovery {
            Arc::make_mut(record).applications.entry(id).and_modify(update);
            self.state.revision += 1;
        }
    }
}
