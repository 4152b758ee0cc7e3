//! Pure logic that computes which local observations (facts) are missing from the cluster state.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use temps_core::command::Observation;
use temps_core::model::{
    BaselineTraffic, DeploymentId, DesiredState, EnvironmentId, Exit, InstanceId, NodeFacts, ObservedState,
};
use temps_core::nodes::assignment::{Assignment, InstanceTask, PreviewStatus};
use temps_core::routing::table::EdgeReport;

use super::diff::Freshness;
use super::outbox::{Fact, FactKey};
use crate::local::{LifecycleStage, LocalInstance};

/// Delay before resending an observation that was acknowledged but is still missing from the cluster state.
const RESEND_INTERVAL: Duration = Duration::from_secs(10);
/// Minimum interval between reports whose only change is the last health check result.
const CHECK_REPORT_INTERVAL: Duration = Duration::from_secs(5);
const TRAFFIC_REPORT_INTERVAL: Duration = Duration::from_secs(1);

/// Interval between reports that a running preview is receiving requests.
const USAGE_REPORT_INTERVAL: Duration = Duration::from_secs(60);

pub(crate) struct ReportInputs<'a> {
    pub(crate) freshness: Freshness,
    pub(crate) assignment: &'a Assignment,
    pub(crate) local_instances: &'a BTreeMap<InstanceId, LocalInstance>,
    pub(crate) edge: &'a EdgeReport,
    pub(crate) stored_digests: &'a BTreeSet<String>,
    /// Artifacts that the cluster state lists as stored on this node.
    pub(crate) recorded_digests: &'a BTreeSet<String>,
    /// For each in-progress deployment, the traffic that the edge counted before the deployment began.
    pub(crate) baselines: &'a BTreeMap<DeploymentId, BaselineTraffic>,
    /// Build results that the cluster is waiting for.
    pub(crate) builds: Vec<(DeploymentId, Observation)>,
    /// Asset archives that the cluster is waiting for.
    pub(crate) archives: Vec<(InstanceId, Observation)>,
    /// This node's status, if it differs from the status in the cluster state.
    pub(crate) node_facts: Option<NodeFacts>,
}

/// Returns all observations that should be reported to the cluster now.
pub(crate) fn collect_facts(inputs: &ReportInputs<'_>) -> Vec<Fact> {
    let mut facts = Vec::new();
    for (id, task) in &inputs.assignment.instances {
        let local_instance = inputs.local_instances.get(id);
        facts.extend(local_instance.map_or_else(
            || missing_instance_fact(task, inputs.freshness),
            |local| present_instance_fact(task, local, inputs.freshness),
        ));
        if let Some(local_instance) = local_instance {
            add_drain_facts(task, local_instance, &mut facts);
            let hung_state_changed =
                task.instance.desired == DesiredState::Run && task.instance.hung != local_instance.hung;
            if hung_state_changed {
                facts.push(immediate_fact(
                    FactKey::Hung(*id),
                    Observation::Hung { instance: *id, hung: local_instance.hung },
                ));
            }
        }
    }
    // Acknowledge a routing table only after this edge knows whether it can reach the new instances in it.
    // Once all edges have acknowledged the table, the old instances are removed from routing.
    if inputs.edge.suspect_peers.is_empty()
        && inputs.assignment.awaited_index.is_some_and(|index| inputs.edge.index >= index)
    {
        facts.push(immediate_fact(FactKey::Applied, Observation::Applied { index: inputs.edge.index }));
    }
    for digest in inputs.stored_digests.symmetric_difference(inputs.recorded_digests) {
        let is_stored = inputs.stored_digests.contains(digest);
        let observation = Observation::Artifact { digest: digest.clone(), stored: is_stored };
        facts.push(immediate_fact(FactKey::Artifact(digest.clone()), observation));
    }
    for (deployment, observation) in &inputs.builds {
        let key = if matches!(observation, Observation::Storing { .. }) {
            FactKey::Storing
        } else {
            FactKey::Build
        };
        facts.push(immediate_fact(key(*deployment), observation.clone()));
    }
    for (instance, observation) in &inputs.archives {
        facts.push(immediate_fact(FactKey::Archive(*instance), observation.clone()));
    }
    facts.extend(
        inputs.node_facts.clone().map(|node| immediate_fact(FactKey::Node, Observation::Facts(node))),
    );
    // If the edge has not reported yet, its traffic is unknown rather than zero.
    if inputs.edge.pid != 0 {
        for (environment, releases) in &inputs.assignment.monitored_releases {
            let stats =
                inputs.edge.traffic.get(environment).map(|m| m.filter_releases(releases)).unwrap_or_default();
            facts.push(Fact {
                key: FactKey::Traffic(*environment),
                observation: Observation::Traffic { environment: *environment, stats },
                min_interval: TRAFFIC_REPORT_INTERVAL,
                resend_after: None,
            });
        }
    }
    if inputs.edge.pid != 0 {
        let previews = &inputs.assignment.previews;
        facts.extend(previews.iter().filter_map(|(id, preview)| preview_usage_fact(inputs, *id, preview)));
    }
    for (deployment, baseline) in inputs.baselines {
        let observation = Observation::Baseline { deployment: *deployment, baseline: baseline.clone() };
        facts.push(immediate_fact(FactKey::Baseline(*deployment), observation));
    }
    facts
}

/// Reports that a preview is receiving requests. The report is immediate for a sleeping preview and periodic
/// for a running one.
fn preview_usage_fact(
    inputs: &ReportInputs<'_>,
    environment: EnvironmentId,
    preview: &PreviewStatus,
) -> Option<Fact> {
    let edge = inputs.edge;
    let requests = edge.traffic.get(&environment).map_or(0, |stats| stats.traffic.requests);
    let in_flight =
        edge.in_flight_by_release.get(&environment).map_or(0, |by_release| by_release.values().sum::<u64>());
    let has_waiting_requests = edge.waiting_requests.contains_key(&environment);
    let make_fact = |min_interval, resend_after| Fact {
        key: FactKey::PreviewRequested(environment),
        observation: Observation::PreviewRequested { environment, requests },
        min_interval,
        resend_after,
    };
    if preview.asleep {
        return has_waiting_requests.then(|| make_fact(Duration::ZERO, Some(RESEND_INTERVAL)));
    }
    (requests > 0 || in_flight > 0)
        .then(|| make_fact(USAGE_REPORT_INTERVAL, (in_flight > 0).then_some(USAGE_REPORT_INTERVAL)))
}

pub(super) fn immediate_fact(key: FactKey, observation: Observation) -> Fact {
    Fact { key, observation, min_interval: Duration::ZERO, resend_after: Some(RESEND_INTERVAL) }
}

fn terminal_fact(task: &InstanceTask, observed: ObservedState, exit: Option<Exit>) -> Fact {
    let instance = task.instance.id;
    let endpoint = None;
    let last_check = None;
    let log_tail = Vec::new();
    let observation =
        Observation::Instance { instance, observed, endpoint, attempts: 0, last_check, log_tail, exit };
    immediate_fact(FactKey::Instance(instance), observation)
}

/// Returns the observation to report for an assigned instance that does not exist on this node. There is one
/// only if the instance was running or should be removed.
fn missing_instance_fact(task: &InstanceTask, freshness: Freshness) -> Option<Fact> {
    let instance = &task.instance;
    if freshness == Freshness::MaybeStale || instance.observed == ObservedState::Gone {
        return None;
    }
    match instance.desired {
        DesiredState::Stop | DesiredState::Gone => {
            Some(terminal_fact(task, ObservedState::Gone, instance.exit.clone()))
        }
        DesiredState::Run | DesiredState::Drain => {
            let was_running =
                instance.observed > ObservedState::Pending && instance.observed < ObservedState::Exited;
            let error = Some("the instance no longer exists on this node".to_owned());
            // Something other than the application removed the instance.
            was_running.then(|| {
                terminal_fact(
                    task,
                    ObservedState::Exited,
                    Some(Exit { error, external_cause: true, ..Exit::default() }),
                )
            })
        }
    }
}

fn present_instance_fact(task: &InstanceTask, local: &LocalInstance, freshness: Freshness) -> Option<Fact> {
    let recorded_instance = &task.instance;
    match &local.stage {
        LifecycleStage::Starting => None,
        LifecycleStage::Removing(_) if !local.is_keeping_data => None,
        LifecycleStage::Unstarted => match recorded_instance.desired {
            DesiredState::Run if recorded_instance.observed == ObservedState::Pending => {
                pending_instance_fact(task, local)
            }
            DesiredState::Run | DesiredState::Drain => missing_instance_fact(task, freshness),
            DesiredState::Stop | DesiredState::Gone => None,
        },
        LifecycleStage::Exited(exit) => (recorded_instance.observed < ObservedState::Exited)
            .then(|| terminal_fact(task, ObservedState::Exited, Some(exit.clone()))),
        LifecycleStage::Removing(exit) | LifecycleStage::Removed(exit) => (recorded_instance.observed
            != ObservedState::Gone)
            .then(|| terminal_fact(task, ObservedState::Gone, exit.clone())),
        LifecycleStage::Up(..) | LifecycleStage::Stopping(_) if local.forced_exit.is_some() => None,
        LifecycleStage::Up(running, _) | LifecycleStage::Stopping(running) => {
            let health = &local.health;
            // The removal of an endpoint cannot be reported, so it does not count as a change.
            let endpoint_changed =
                running.endpoint.is_some() && recorded_instance.endpoint != running.endpoint;
            let state_changed = recorded_instance.observed != health.observed || endpoint_changed;
            let check_changed =
                health.observed != ObservedState::Ready && health.last_check != recorded_instance.last_check;
            let should_report =
                recorded_instance.observed < ObservedState::Exited && (state_changed || check_changed);
            should_report.then(|| Fact {
                key: FactKey::Instance(recorded_instance.id),
                observation: Observation::Instance {
                    instance: recorded_instance.id,
                    observed: health.observed,
                    endpoint: running.endpoint.clone(),
                    attempts: health.attempts,
                    last_check: health.last_check.clone(),
                    log_tail: health.log_tail.clone(),
                    exit: None,
                },
                min_interval: if state_changed { Duration::ZERO } else { CHECK_REPORT_INTERVAL },
                resend_after: Some(RESEND_INTERVAL),
            })
        }
    }
}

/// Reports why a pending instance has not started yet.
fn pending_instance_fact(task: &InstanceTask, local: &LocalInstance) -> Option<Fact> {
    let last_check = local.health.last_check.clone()?;
    (task.instance.last_check.as_ref() != Some(&last_check)).then_some(Fact {
        key: FactKey::Instance(task.instance.id),
        observation: Observation::Instance {
            instance: task.instance.id,
            observed: ObservedState::Pending,
            endpoint: None,
            attempts: 0,
            last_check: Some(last_check),
            log_tail: Vec::new(),
            exit: None,
        },
        min_interval: CHECK_REPORT_INTERVAL,
        resend_after: Some(RESEND_INTERVAL),
    })
}

fn add_drain_facts(task: &InstanceTask, local: &LocalInstance, facts: &mut Vec<Fact>) {
    let instance = task.instance.id;
    let one_time_fact =
        |key, observation| Fact { key, observation, min_interval: Duration::MAX, resend_after: None };
    if task.instance.desired == DesiredState::Drain {
        if let Some(in_flight) =
            local.drain.initial_in_flight.filter(|_| task.instance.in_flight_at_drain.is_none())
        {
            facts.push(one_time_fact(
                FactKey::Draining(instance),
                Observation::Draining { instance, in_flight },
            ));
        }
        if local.drain.drained && !task.instance.drained {
            facts.push(immediate_fact(FactKey::Drained(instance), Observation::Drained { instance }));
        }
    }
    if let Some((in_flight, _)) = local.aborted_requests {
        facts.push(one_time_fact(
            FactKey::DrainTimedOut(instance),
            Observation::DrainTimedOut { instance, in_flight },
        ));
    }
}

#[cfg(test)]
mod tests;
