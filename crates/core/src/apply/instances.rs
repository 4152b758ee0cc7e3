//! What the planner decided about single instances: start, admit, drain and stop.

use super::Change;
use crate::acknowledged::withdrawn_everywhere;
use crate::assignment::{drain_timeout, process_of};
use crate::model::{
    DeploymentId, EnvironmentId, Instance, InstanceGroup, InstanceId, Millis, NodeId, Reason, ReleaseId,
    Seen, Told, Want, What,
};

/// An edge that has not withdrawn an instance after this, though its node answers, is not waited for.
pub(super) const UNHEARD: Millis = 60_000;
/// The longest drain timeout of an instance that does not respond.
const HUNG_DRAIN: Millis = 5_000;

impl Change<'_> {
    pub(super) fn start(
        &mut self,
        environment: EnvironmentId,
        deployment: Option<DeploymentId>,
        release: ReleaseId,
        process: &str,
        slot: u32,
        node: NodeId,
    ) -> Option<InstanceId> {
        let known = self.state.releases.contains_key(&release) && self.state.nodes.contains_key(&node);
        if !known || !self.settle_in(environment, release, node) {
            return None;
        }
        self.state.last.instance += 1;
        let id = InstanceId(self.state.last.instance);
        let instance = Instance {
            slot,
            deployment,
            created_at: self.state.clock,
            ..Instance::new(id, environment, release, process, node)
        };
        self.state.instances.insert(id, instance);
        self.emit_live(environment, What::Starting { instance: id, node });
        Some(id)
    }

    /// A decision of this entry.
    pub(super) fn told(&self, why: &Option<Reason>) -> Option<Told> {
        why.clone().map(|why| Told { index: self.index, wall: self.wall, why })
    }

    pub(super) fn admit(&mut self, id: InstanceId) {
        let index = self.index;
        let Some(found) = self.state.instances.get_mut(&id) else { return };
        if found.admitted.is_some() || found.want != Want::Run || found.seen != Seen::Ready {
            return;
        }
        found.admitted = Some(index);
        let (environment, node) = (found.environment, found.node);
        self.emit_live(environment, What::Admitted { instance: id, node });
    }

    pub(super) fn drain(&mut self, id: InstanceId, why: &Option<Reason>) {
        let (index, told) = (self.index, self.told(why));
        let Some(found) = self.state.instances.get_mut(&id).filter(|i| i.want == Want::Run) else { return };
        found.want = Want::Drain;
        found.withdrawn = Some(index);
        found.story.withdrawn = told;
        self.give_time(id, UNHEARD);
    }

    /// The drain of an instance ends so long after its drain timeout at the latest.
    pub(super) fn give_time(&mut self, id: InstanceId, more: Millis) {
        let clock = self.state.clock;
        let Some(found) = self.state.instances.get_mut(&id) else { return };
        let release = self.state.releases.get(&found.release);
        let timeout = release.map_or(0, |r| {
            process_of(r, &found.process).map_or(0, |process| drain_timeout(&r.spec, &process))
        });
        // One that is only busy for some seconds has not failed its regular health checks.
        let timeout =
            if found.hung && found.seen == Seen::Unready { timeout.min(HUNG_DRAIN) } else { timeout };
        found.drain_deadline = Some(clock.saturating_add(timeout).saturating_add(more));
    }

    /// The drain timeout of an instance runs from the moment when every live edge has withdrawn it: what
    /// came before from an edge that had not heard yet has the whole time to end, too.
    pub(super) fn time_drains(&mut self) {
        let draining = self.state.instances.of(InstanceGroup::Draining).filter(|i| !i.lost);
        let waits = |i: &&Instance| !i.drain_timed && withdrawn_everywhere(self.state, i);
        let begin: Vec<_> = draining.filter(waits).map(|i| i.id).collect();
        for id in begin {
            self.give_time(id, 0);
            if let Some(found) = self.state.instances.get_mut(&id) {
                found.drain_timed = true;
            }
        }
    }

    pub(super) fn stop(&mut self, id: InstanceId, why: &Option<Reason>) {
        let (index, told) = (self.index, self.told(why));
        let Some(found) = self.state.instances.get_mut(&id).filter(|i| i.want < Want::Stop) else { return };
        found.want = Want::Stop;
        found.withdrawn.get_or_insert(index);
        found.story.stopped = told;
    }
}
