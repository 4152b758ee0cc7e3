//! Outages of applications, and deployments during which visitors were not served.
//!
//! Only a failure opens an outage. The gap of a process that stops first, or of an application that is starting, is none.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use super::Change;
use crate::model::{
    Cause, ClusterState, Deployment, DeploymentId, EnvironmentId, InstanceId, Kind, MILLION, Millis, NodeId,
    Outage, What,
};
use crate::version::MACHINES;
use crate::{outage, reach, strategy};

/// The shortest time between two reports that instances of one environment ran out of memory.
const OUT_OF_MEMORY_EVERY: Millis = 10 * 60_000;

impl Change<'_> {
    /// Reports an environment as down if a failure has left it without an instance of a process. A preview pages nobody.
    pub(super) fn check_outage(&mut self, id: EnvironmentId) {
        if self.version < MACHINES || self.state.notifications.outages.contains_key(&id) {
            return;
        }
        let environment = self.state.environments.get(&id).filter(|e| e.preview.is_none());
        let Some(process) = environment.and_then(|e| outage::missing_process(self.state, e)) else { return };
        let what = What::AppDown { process: process.to_owned() };
        self.state.notifications.outages.insert(id, Outage { since: self.state.clock, until: None });
        self.emit(None, Some(id), what);
    }

    /// Checks the environments with an instance on a node that has failed.
    pub(super) fn check_outages_on(&mut self, node: NodeId) {
        let running = self.state.instances_on(node).filter(|i| i.admitted.is_some());
        for id in running.map(|i| i.environment).collect::<BTreeSet<_>>() {
            self.check_outage(id);
        }
    }

    /// An instance has exited or fails its health check. If that leaves none, the cluster is not to blame for it.
    pub(super) fn instance_failed(&mut self, id: EnvironmentId) {
        self.check_outage(id);
        if self.state.notifications.outages.get(&id).is_some_and(|_| is_down(self.state, id))
            && let Some(live) = self.state.live_mut(id)
        {
            live.has_gap = true;
        }
    }

    /// Notes since when applications that were down serve again. Those that are no longer meant to run are forgotten.
    pub(super) fn track_outages(&mut self) {
        let mut outages = std::mem::take(&mut self.state.notifications.outages);
        let state = &*self.state;
        outages.retain(|id, outage| {
            let Some(environment) = state.environments.get(id) else { return false };
            let is_down =
                environment.volumes_lost.is_some() && !environment.standing.is_open() || is_down(state, *id);
            outage.until = (!is_down).then(|| outage.until.unwrap_or(state.clock));
            is_down || state.instances_in(*id).any(|i| i.serves()) && environment.standing.is_open()
        });
        self.state.notifications.outages = outages;
    }

    pub(super) fn report_recovered(&mut self, id: EnvironmentId) {
        let Some(&Outage { since, until: Some(until) }) = self.state.notifications.outages.get(&id) else {
            return;
        };
        self.state.notifications.outages.remove(&id);
        self.emit(None, Some(id), What::AppRecovered { after: until.saturating_sub(since) });
    }

    pub(super) fn note_out_of_memory(
        &mut self,
        environment: EnvironmentId,
        instance: InstanceId,
        node: NodeId,
    ) {
        if self.version < MACHINES
            || self.state.environments.get(&environment).is_none_or(|e| e.preview.is_some())
        {
            return;
        }
        let clock = self.state.clock;
        let reported = &mut self.state.notifications.out_of_memory;
        reported.retain(|_, at| clock < at.saturating_add(OUT_OF_MEMORY_EVERY));
        if let Entry::Vacant(entry) = reported.entry(environment) {
            entry.insert(clock);
            self.emit(None, Some(environment), What::OutOfMemory { instance, node });
        }
    }

    /// Notes whether a deployment that has just begun cannot avoid a time without an instance.
    pub(super) fn note_gap(&mut self, id: DeploymentId) {
        let Some(deployment) = self.state.deployments.get(&id).filter(|_| self.version >= MACHINES) else {
            return;
        };
        let releases =
            [deployment.from, Some(deployment.to)].into_iter().filter_map(|id| self.state.release(id));
        let mut specs = releases.map(|release| &release.spec);
        let stops_first = specs.any(|spec| {
            spec.processes.iter().any(|(name, process)| process.http && strategy::limits(spec, name).to_none)
        });
        let state = &*self.state;
        let serves = state
            .instances_in(deployment.environment)
            .any(|i| outage::is_available(state, i) && reach::needs_edges(state, i));
        let has_gap = stops_first || !serves || deployment.kind != Kind::Deploy;
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.has_gap = has_gap;
        }
    }

    /// Marks a deployment that was about to succeed as failed if too many of its requests reached no instance.
    pub(super) fn fails_visitors(&mut self, id: DeploymentId) -> bool {
        let deployment = self.state.deployments.get(&id).filter(|_| self.version >= MACHINES);
        let Some((failed, requests)) = deployment.and_then(|d| unserved(self.state, d)) else { return false };
        let Some(deployment) = self.state.deployments.get_mut(&id) else { return false };
        deployment.cause = Some(Box::new(Cause::Unserved { failed, requests }));
        let environment = deployment.environment;
        self.emit(Some(id), Some(environment), What::Unserved { failed, requests });
        true
    }
}

fn is_down(state: &ClusterState, id: EnvironmentId) -> bool {
    state
        .environments
        .get(&id)
        .is_some_and(|environment| outage::missing_process(state, environment).is_some())
}

/// The requests that reached no instance and all requests, if that is a greater share than the release allows. After a gap
/// that was to be expected, they count only if some edge still reaches no instance.
fn unserved(state: &ClusterState, deployment: &Deployment) -> Option<(u64, u64)> {
    let traffic = deployment.counted.total().traffic;
    let failed = traffic.refused.saturating_add(traffic.shed);
    let limit = state.releases.get(&deployment.to)?.spec.rollback.error_rate_floor;
    let is_over_limit = failed.saturating_mul(MILLION) > limit.saturating_mul(traffic.requests);
    let serving =
        || state.instances_in(deployment.environment).filter(|i| i.serves() && reach::needs_edges(state, i));
    let is_cut_off = || {
        serving().next().is_some()
            && state.staying().any(|edge| !serving().any(|i| reach::reaches(edge, i.node)))
    };
    (is_over_limit && (!deployment.has_gap || is_cut_off())).then_some((failed, traffic.requests))
}
