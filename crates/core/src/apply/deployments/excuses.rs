//! Records the time in which a linked database was failing, and takes it out of a release's steps and watch period.

use crate::apply::ApplyContext;
use crate::model::{EnvironmentId, Excuse, Millis, Phase};

impl ApplyContext<'_> {
    pub(in crate::apply) fn renew_excuse(&mut self, id: EnvironmentId) -> Option<()> {
        let environment =
            self.state.environments.get_mut(&id).filter(|_| self.format.postpones_verdicts())?;
        let (excuse, added_time) = Excuse::renew(environment.excuse, self.state.clock);
        environment.excuse = Some(excuse);
        self.excuse_deployment(id, excuse, added_time);
        self.excuse_probation(id, excuse, added_time)
    }

    fn excuse_deployment(&mut self, id: EnvironmentId, excuse: Excuse, added_time: Millis) -> Option<()> {
        let period = self.state.releases.get(&self.state.active_deployment(id)?.to)?.spec.rollback.watch;
        let now = self.state.clock;
        let deployment = self.state.active_deployment_mut(id)?;
        deployment.evidence.exclude(excuse, added_time);
        let postponement = if deployment.phase == Phase::Stepping {
            for progress in deployment.progress.values_mut() {
                let hold = progress.steps.get(progress.current_step).map_or(0, |step| step.hold);
                // A hold that is over, perhaps because an operator has promoted its step, stays over.
                if let Some(end) = progress.hold_until.as_mut().filter(|end| **end > now) {
                    *end = end.saturating_add(delay(*end, hold, excuse, added_time));
                }
            }
            added_time
        } else {
            let end = deployment.watch_until.filter(|_| period > 0 && deployment.awaits_verdict())?;
            let postponement = delay(end, period, excuse, added_time);
            deployment.watch_until = Some(end.saturating_add(postponement));
            postponement
        };
        deployment.deadline = deployment.deadline.map(|deadline| deadline.saturating_add(postponement));
        Some(())
    }

    fn excuse_probation(&mut self, id: EnvironmentId, excuse: Excuse, added_time: Millis) -> Option<()> {
        let period = self.state.release(self.state.environments.get(&id)?.current)?.spec.rollback.watch;
        let probation = self.state.environments.get_mut(&id)?.probation.as_mut()?;
        probation.evidence.exclude(excuse, added_time);
        probation.until = probation.until.saturating_add(delay(probation.until, period, excuse, added_time));
        Some(())
    }
}

/// Returns how much of the `added_time` lies in the period that lasts until `end`.
fn delay(end: Millis, period: Millis, excuse: Excuse, added_time: Millis) -> Millis {
    added_time.min(excuse.until.saturating_add(period).saturating_sub(end))
}
