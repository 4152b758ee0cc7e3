//! Decides whether a deployment must be rolled back: because it is cancelled, because one of its stages fails or
//! misses its deadline, or because the [judge](super::judge) fails its release.

use std::collections::BTreeSet;

use super::converge::is_stuck_stopping;
use super::judge::instances::{instance_failure, missed_deadline, new_instances};
use super::judge::{Judgement, Watch};
use super::placement::candidate_nodes;
use crate::databases::migrations;
use crate::limits::check_workload;
use crate::model::{
    Cause, ClusterState, Deployment, DesiredState, Instance, Millis, NodeId, NodeStatus, ObservedState,
    Phase, Release, Source,
};
use crate::nodes::assignment::instance_grace_period;
use crate::nodes::{outage, reach};
use crate::rollout::smoke_test;
use crate::rollout::strategy::limits;
use crate::routing::acknowledged::is_served_by_all_edges;

/// Time allowed for a node to report an instance's exit. It is long enough for a failed node to be declared
/// lost.
const EXIT_REPORT_MARGIN: Millis = 30_000;

/// Returns the cause for rolling back the deployment, or `None` if it may continue.
pub(super) fn rollback_cause(state: &ClusterState, deployment: &Deployment, now: Millis) -> Option<Cause> {
    if let Some(cancelled_by) = &deployment.cancelled_by {
        return Some(Cause::Cancelled { actor: cancelled_by.clone() });
    }
    let release = state.releases.get(&deployment.to).filter(|_| !deployment.is_promoted)?;
    if let Some(cause) = oversized_release(state, deployment, release) {
        return Some(cause);
    }
    if deployment.phase == Phase::Releasing {
        return release_command_failure(state, deployment, release, now);
    }
    if deployment.phase == Phase::Building {
        // If an instance that started during the build has failed, delay the deployment's failure until the
        // image is stored. The user can then investigate the failed release with `temps run`.
        return build_failure(state, deployment, release, now).or_else(|| {
            release.artifact.as_ref().and_then(|_| instance_failure(state, deployment, release, now))
        });
    }
    smoke_test::failure(deployment).or_else(|| match Watch::of_deployment(state, deployment, now)?.judge() {
        Judgement::Fail(cause) => Some(cause),
        Judgement::Wait | Judgement::Pass => overdue_step(state, deployment, release, now),
    })
}

/// Returns a cause if the current step has passed its deadline and cannot go on.
fn overdue_step(
    state: &ClusterState,
    deployment: &Deployment,
    release: &Release,
    now: Millis,
) -> Option<Cause> {
    if deployment.phase != Phase::Stepping
        || now < deadline(state, deployment)?
        || can_proceed(state, deployment, release)
    {
        return None;
    }
    if let Some(instance) = new_instances(state, deployment).find(|i| i.is_active() && !i.was_ready) {
        return Some(missed_deadline(state, release, instance));
    }
    let waiting_for = smoke_test::running(state, deployment)
        .map(|(instance, _)| format!("the smoke test of {}", instance.id))
        .or_else(|| node_wait_reason(state, deployment, release))
        .or_else(|| connection_wait_reason(state, deployment))
        .unwrap_or_else(|| "instances to be replaced".to_owned());
    Some(Cause::Deadline { timeout: release.spec.deploy.deadline, waiting_for, log_tail: Vec::new() })
}

/// Returns a cause if the release exceeds the limits on processes or instances. Such a release can exist
/// because older versions of Temps accepted it. An application that already runs above the limits is exempt.
///
/// The failure is recorded as `Cause::Build`, because every log format supports that variant.
fn oversized_release(state: &ClusterState, deployment: &Deployment, release: &Release) -> Option<Cause> {
    let reason = check_workload(&release.spec).err()?;
    let has_run = deployment.is_rollback()
        || deployment.phase == Phase::Watching
        || state.release(deployment.from).is_some_and(|live| check_workload(&live.spec).is_err());
    let node = *state.nodes.keys().next()?;
    (!has_run).then_some(Cause::Build { node, reason, log_tail: Vec::new(), out_of_memory: false })
}

/// Returns the time at which the current step fails unless an instance becomes healthy first.
///
/// Slow draining is not the new release's fault, so the deadline is extended by the old instances' drain and
/// stop time. Each new instance also gets the full timeout, counted from its own start.
pub(super) fn deadline(state: &ClusterState, deployment: &Deployment) -> Option<Millis> {
    // Do not extend the deadline for retried instances, because repeated retries would postpone it forever.
    let is_retry = |i: &Instance| {
        state.environments.get(&i.environment).is_some_and(|e| e.failures_of(i.release, &i.process).is_some())
    };
    let instance_deadline = |i: &Instance| {
        let spec = &state.releases.get(&i.release)?.spec;
        match i.desired {
            DesiredState::Run if i.deployment == Some(deployment.id) && !i.was_ready && !is_retry(i) => {
                Some(i.created_at.saturating_add(spec.deploy.deadline))
            }
            DesiredState::Drain | DesiredState::Stop => {
                let grace = instance_grace_period(state, i).filter(|_| !i.is_one_off())?;
                Some(i.drain_deadline?.saturating_add(grace).saturating_add(EXIT_REPORT_MARGIN))
            }
            DesiredState::Run | DesiredState::Gone => None,
        }
    };
    let latest_deadline = state
        .instances_in(deployment.environment)
        .filter(|i| i.occupies_node())
        .filter_map(instance_deadline)
        .max();
    deployment.deadline.map(|deadline| deadline.max(latest_deadline.unwrap_or_default()))
}

/// Whether all started instances of the new release are serving, and the next instance is free to start.
fn can_proceed(state: &ClusterState, deployment: &Deployment, release: &Release) -> bool {
    let is_serving =
        |i: &Instance| i.is_serving() && i.admitted.is_some_and(|index| is_served_by_all_edges(state, index));
    let allows_progress = |i: &Instance| match i.desired {
        DesiredState::Run => i.release != deployment.to || !i.is_active() || is_serving(i),
        DesiredState::Drain | DesiredState::Stop => {
            !i.occupies_node() || is_stuck_stopping(state, i) && !limits(&release.spec, &i.process).allow_zero
        }
        DesiredState::Gone => true,
    };
    let environment = state.environments.get(&deployment.environment);
    environment
        .is_some_and(|e| e.failures.iter().all(|f| f.release != release.id || f.retry_at <= state.clock))
        && state.instances_in(deployment.environment).filter(|i| i.job().is_none()).all(allows_progress)
        && node_wait_reason(state, deployment, release).is_none()
        && connection_wait_reason(state, deployment).is_none()
}

/// Describes the blocked edge-to-edge connection, if any, that keeps an old instance from being drained.
fn connection_wait_reason(state: &ClusterState, deployment: &Deployment) -> Option<String> {
    deployment.progress.keys().find_map(|process| blocked_route(state, deployment, process))
}

/// Describes the blocked edge-to-edge connection, if any, that keeps an old instance of `process` from being
/// drained.
pub(super) fn blocked_route(state: &ClusterState, deployment: &Deployment, process: &str) -> Option<String> {
    // Check only one instance for each release and node, because the others have the same routes.
    let mut seen = BTreeSet::new();
    let (replacements, old_instances): (Vec<&Instance>, Vec<_>) = state
        .instances_of(deployment.environment, process)
        .filter(|i| i.is_serving() && seen.insert((i.release, i.node)))
        .partition(|i| i.release == deployment.to);
    let replacement_ids: Vec<_> = replacements.iter().map(|i| i.id).collect();
    old_instances.into_iter().find_map(|old| {
        let edge = reach::dependent_edge(state, old, &replacement_ids)?;
        Some(format!(
            "a route to the new instances: {}",
            reach::describe_blocked_connection(state, edge, replacements.first()?.node)?
        ))
    })
}

/// If no node can run the release, describes what the deployment is waiting for.
fn node_wait_reason(state: &ClusterState, deployment: &Deployment, release: &Release) -> Option<String> {
    let environment = state.environments.get(&deployment.environment)?;
    if candidate_nodes(state, environment, release).next().is_some() {
        return None;
    }
    if let Some(reason) =
        outage::lost_volumes_message(state, environment).filter(|_| !release.spec.volumes.is_empty())
    {
        return Some(format!("an operator's decision: {reason}"));
    }
    if let Some(volume_node) = environment.volume_node.filter(|_| !release.spec.volumes.is_empty()) {
        return Some(format!("{}, which has the volumes", state.node_name(volume_node)));
    }
    Some(match state.up_nodes().find_map(|n| n.facts.problem.as_ref().map(|reason| (n, reason))) {
        Some((node, reason)) => format!("a node that can run the release ({}: {reason})", node.name),
        None => "a node that accepts instances".to_owned(),
    })
}

fn build_failure(
    state: &ClusterState,
    deployment: &Deployment,
    release: &Release,
    now: Millis,
) -> Option<Cause> {
    if deployment.build_failure.is_some() {
        return deployment.build_failure.as_deref().cloned();
    }
    let is_node_lost = |node: &NodeId| state.nodes.get(node).is_none_or(|n| n.status == NodeStatus::Lost);
    if let (Source::Image { node, reference, .. }, None) = (&release.source, &release.artifact)
        && is_node_lost(node)
    {
        let reason = format!("{reference} existed only on a node that is now lost; deploy again");
        return Some(Cause::Build { node: *node, reason, log_tail: Vec::new(), out_of_memory: false });
    }
    super::builders::deadline(state, deployment).filter(|deadline| now >= *deadline)?;
    let reason = match (&release.artifact, deployment.builder) {
        (Some(_), _) => "no second node received a copy of the image in time".to_owned(),
        (None, Some(_)) => "timed out before finishing".to_owned(),
        (None, None) => node_wait_reason(state, deployment, release).map_or_else(
            || "timed out before starting".to_owned(),
            |blocker| format!("timed out waiting for {blocker}"),
        ),
    };
    let node = deployment.builder.or_else(|| state.nodes.keys().next().copied())?;
    Some(Cause::Build { node, reason, log_tail: Vec::new(), out_of_memory: false })
}

pub(super) fn release_command_failure(
    state: &ClusterState,
    deployment: &Deployment,
    release: &Release,
    now: Millis,
) -> Option<Cause> {
    // Do not judge the release command's exit while the migration checks are pending. The lock guard's report
    // may explain why the command has exited.
    let objection = super::migration::failure(state, deployment, now);
    if objection.is_some()
        || deployment.is_paused_before_command()
        || migrations::blocker(state, deployment, now).is_some()
        || migrations::must_close(state, deployment, now)
    {
        return objection;
    }
    let is_overdue = deployment.deadline.is_some_and(|deadline| now >= deadline);
    let Some(instance) = deployment.command_instance.and_then(|id| state.instances.get(&id)) else {
        let waiting_for =
            node_wait_reason(state, deployment, release).unwrap_or_else(|| "its release command".to_owned());
        let timeout = release.spec.deploy.deadline;
        return is_overdue.then_some(Cause::Deadline { timeout, waiting_for, log_tail: Vec::new() });
    };
    let timeout = release.spec.release.as_ref().map_or(0, |r| r.timeout);
    let no_retry_note = "the command's outcome is unknown, so it is not retried";
    let timed_out = format!("timed out after {}", crate::text::duration(timeout));
    let reason = match &instance.exit {
        _ if deployment.migration.as_ref().is_some_and(|checks| checks.has_timed_out) => timed_out,
        Some(exit) if exit.is_success() => return None,
        Some(exit) if exit.external_cause => format!("{}; {no_retry_note}", exit.describe()),
        Some(exit) => exit.describe(),
        None if instance.lost => format!("the node was lost; {no_retry_note}"),
        None if is_overdue && instance.observed == ObservedState::Pending => {
            "timed out before starting".to_owned()
        }
        None if is_overdue => timed_out,
        None => return None,
    };
    let log_tail = instance.exit.as_ref().map(|e| e.log_tail.clone()).unwrap_or_default();
    Some(Cause::ReleaseCommand { instance: instance.id, node: instance.node, reason, log_tail })
}
