//! Runs the image builds assigned to this node, one at a time, and cancels those that are no longer assigned.
//! Storing a prebuilt image can run concurrently with a build.

use std::collections::BTreeMap;
use std::mem::discriminant;
use std::time::{Duration, Instant};

use temps_core::backoff;
use temps_core::command::Observation;
use temps_core::model::{Artifact, DeploymentId};
use temps_core::nodes::assignment::BuildTask;
use tokio::task::AbortHandle;

use super::diff::Freshness;
use super::{Event, Reconciler};
use crate::build::BuildError;
use crate::logs::TAIL_LINES;

/// Initial backoff after the builder was unavailable. Doubles with each attempt.
const INITIAL_BACKOFF: Duration = Duration::from_millis(500);
const MAX_BACKOFF: Duration = Duration::from_secs(10);
/// Interval at which the build data of old deployments is pruned.
const PRUNE_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Debug)]
enum BuildState {
    Running(AbortHandle, u32),
    /// The builder was unavailable. Holds the failure count and the time of the next attempt.
    Backoff(u32, Instant),
    Built(Artifact),
    Failed {
        reason: String,
        log_tail: Vec<String>,
        out_of_memory: bool,
    },
}

/// Running builds and their results.
#[derive(Debug, Default)]
pub(super) struct Builds {
    states: BTreeMap<DeploymentId, BuildState>,
    /// The image of each build's latest attempt, as it was before it was stored.
    unstored_images: BTreeMap<DeploymentId, Artifact>,
    /// Number of deployments that the cluster had pruned at the last check.
    pruned_count: u64,
    /// When the builder's data was last pruned.
    last_pruned_at: Option<Instant>,
}

impl Builds {
    /// Drops builds that are no longer assigned or whose image was deleted from the store.
    fn retain_assigned_builds(
        &mut self,
        assigned_builds: &BTreeMap<DeploymentId, BuildTask>,
        is_stored: impl Fn(&str) -> bool,
    ) {
        self.states.retain(|deployment, state| match state {
            BuildState::Running(task, _) if !assigned_builds.contains_key(deployment) => {
                tracing::info!(%deployment, "build cancelled");
                task.abort();
                false
            }
            BuildState::Built(image) => assigned_builds.contains_key(deployment) && is_stored(&image.digest),
            BuildState::Running(..) | BuildState::Backoff(..) | BuildState::Failed { .. } => {
                assigned_builds.contains_key(deployment)
            }
        });
        self.unstored_images.retain(|deployment, _| self.states.contains_key(deployment));
        for state in self.states.values_mut() {
            // The task has finished but no result has arrived, so schedule a retry. If the result is merely
            // still queued, it will replace the retry when it arrives.
            if let BuildState::Running(task, failures) = state
                && task.is_finished()
            {
                *state = BuildState::Backoff(*failures + 1, Instant::now() + MAX_BACKOFF);
            }
        }
    }

    /// Returns the next build to start, with its number of failed attempts.
    fn next_due_build(
        &self,
        assigned_builds: &BTreeMap<DeploymentId, BuildTask>,
        is_stored: impl Fn(&str) -> bool,
        now: Instant,
    ) -> Option<(DeploymentId, u32)> {
        let is_running = |id| matches!(self.states.get(id), Some(BuildState::Running(..)));
        let running = assigned_builds.iter().filter(|(id, _)| is_running(*id));
        let busy_kinds: Vec<_> = running.map(|(_, task)| discriminant(&task.source)).collect();
        assigned_builds.iter().find_map(|(deployment, build_task)| {
            if busy_kinds.contains(&discriminant(&build_task.source))
                || build_task.source.uploaded_artifact().is_some_and(|file| !is_stored(&file.digest))
            {
                return None;
            }
            match self.states.get(deployment) {
                None => Some((*deployment, 0)),
                Some(BuildState::Backoff(failures, retry_at)) if *retry_at <= now => {
                    Some((*deployment, *failures))
                }
                Some(
                    BuildState::Backoff(..)
                    | BuildState::Running(..)
                    | BuildState::Built(_)
                    | BuildState::Failed { .. },
                ) => None,
            }
        })
    }

    /// Returns the number of failed attempts of a build, or `None` if it has ended or is not assigned.
    pub(super) fn failure_count(&self, deployment: DeploymentId) -> Option<u32> {
        match self.states.get(&deployment)? {
            BuildState::Running(_, failures) | BuildState::Backoff(failures, _) => Some(*failures),
            BuildState::Built(_) | BuildState::Failed { .. } => None,
        }
    }

    pub(super) fn on_storing(&mut self, deployment: DeploymentId, image: Artifact) {
        self.unstored_images.insert(deployment, image);
    }

    pub(super) fn on_built(&mut self, deployment: DeploymentId, result: Result<Artifact, BuildError>) {
        // Ignore the result if the build is no longer assigned.
        let Some(failure_count) = self.failure_count(deployment) else { return };
        let state = match result {
            Ok(image) => {
                tracing::info!(%deployment, digest = image.digest, "image built");
                BuildState::Built(image)
            }
            Err(BuildError::Failed { reason, mut log_tail, out_of_memory }) => {
                tracing::warn!(%deployment, reason, "build failed");
                log_tail.drain(..log_tail.len().saturating_sub(TAIL_LINES));
                BuildState::Failed { reason, log_tail, out_of_memory }
            }
            Err(BuildError::Transient(reason)) => {
                tracing::warn!(%deployment, reason, "builder unavailable; will retry");
                let backoff = backoff::delay(INITIAL_BACKOFF, MAX_BACKOFF, failure_count);
                BuildState::Backoff(failure_count.saturating_add(1), Instant::now() + backoff)
            }
        };
        self.states.insert(deployment, state);
    }

    /// Returns the progress and the results of builds, to report to the cluster.
    pub(super) fn results(&self) -> Vec<(DeploymentId, Observation)> {
        let to_observation = |(deployment, state): (&DeploymentId, &BuildState)| match state {
            BuildState::Built(image) => {
                Some((*deployment, Observation::Built { deployment: *deployment, image: image.clone() }))
            }
            BuildState::Failed { reason, log_tail, out_of_memory } => Some((
                *deployment,
                Observation::BuildFailed {
                    deployment: *deployment,
                    reason: reason.clone(),
                    log_tail: log_tail.clone(),
                    out_of_memory: *out_of_memory,
                },
            )),
            BuildState::Running(..) | BuildState::Backoff(..) => None,
        };
        let progress = self
            .unstored_images
            .iter()
            .map(|(id, image)| (*id, Observation::Storing { deployment: *id, image: image.clone() }));
        progress.chain(self.states.iter().filter_map(to_observation)).collect()
    }

    /// Returns the built images, which the cluster may not know about yet.
    pub(super) fn images(&self) -> impl Iterator<Item = &Artifact> {
        self.states.values().filter_map(|state| match state {
            BuildState::Built(image) => Some(image),
            BuildState::Running(..) | BuildState::Backoff(..) | BuildState::Failed { .. } => None,
        })
    }
}

impl Reconciler {
    pub(super) fn reconcile_builds(&mut self, now: Instant) {
        let store = std::sync::Arc::clone(&self.store);
        let is_stored = |digest: &str| store.has(digest);
        self.builds.retain_assigned_builds(&self.assignment.builds, is_stored);
        if self.freshness != Freshness::Current {
            return;
        }
        self.prune_builds(now);
        let Some((deployment, failures)) =
            self.builds.next_due_build(&self.assignment.builds, is_stored, now)
        else {
            return;
        };
        let Some(build_task) = self.assignment.builds.get(&deployment).cloned() else { return };
        let Some(builder) = self.builder.clone() else {
            let reason =
                "this node cannot build images because it runs local processes instead of containers"
                    .to_owned();
            self.builds.states.insert(
                deployment,
                BuildState::Failed { reason, log_tail: Vec::new(), out_of_memory: false },
            );
            return;
        };
        tracing::info!(%deployment, "build started");
        let event_tx = self.event_tx.clone();
        let task = self.tasks.spawn(async move {
            let on_built = |image| drop(event_tx.send(Event::Storing(deployment, image)));
            let result = builder.build(deployment, &build_task, &on_built).await;
            let _ = event_tx.send(Event::Built(deployment, result));
        });
        self.builds.states.insert(deployment, BuildState::Running(task, failures));
    }

    /// Prunes the builder's data after the cluster prunes deployments. Also runs periodically, because an
    /// earlier pass may not have removed everything.
    fn prune_builds(&mut self, now: Instant) {
        let builds = &mut self.builds;
        let known_deployments = &self.assignment.known_deployments;
        // Deployment IDs are sequential.
        let last_id = known_deployments.last().map_or(0, |newest| newest.id.0);
        let pruned_count = last_id.saturating_sub(known_deployments.len() as u64);
        let has_newly_pruned = pruned_count > std::mem::replace(&mut builds.pruned_count, pruned_count);
        let is_due =
            builds.last_pruned_at.is_none_or(|at| now.saturating_duration_since(at) >= PRUNE_INTERVAL);
        if (has_newly_pruned || is_due)
            && let Some(builder) = self.builder.clone()
        {
            builds.last_pruned_at = Some(now);
            let deployments_to_keep = known_deployments.keys().copied().collect();
            self.tasks.spawn(async move { builder.prune(&deployments_to_keep).await });
        }
    }
}
