//! How long a release took to go live, and in which stages, for the CLI and the dashboard.

use temps_core::model::{EventType, Phase};
use temps_core::text;

use crate::proto::{Deployment, DeploymentDetail, StageDurations};

/// Every deployment is queued for a moment. Only a wait of at least this many milliseconds is shown.
const MIN_QUEUE_MS: u64 = 1_000;

/// Returns the milliseconds until the release was live, or `None` if it never was. If the cluster has recorded
/// no timings, the time is taken from the timeline and excludes the upload.
#[must_use]
pub fn live_after_ms(detail: &DeploymentDetail) -> Option<u64> {
    let deployment = detail.deployment.as_ref()?;
    let watch_start = detail.events.iter().find(|event| event.kind() == Some(EventType::Watching));
    let has_succeeded = deployment.phase() == Some(Phase::Succeeded);
    deployment
        .live_after_ms
        .or(watch_start.map(|event| event.wall_ms.saturating_sub(deployment.created_ms)))
        .or(has_succeeded.then_some(deployment.duration_ms))
}

/// Returns the time spent waiting for an earlier deployment, if it is long enough to show.
#[must_use]
pub fn notable_queue_ms(stages: &StageDurations) -> Option<u64> {
    stages.queue_ms.filter(|ms| *ms >= MIN_QUEUE_MS)
}

/// Formats the completed stages: `upload 1.2s, build 15s, copy 2s, rollout 8s`. Returns `None` if there are none.
#[must_use]
pub fn format_stages(deployment: &Deployment) -> Option<String> {
    let stages = deployment.stages?;
    let durations = [
        ("upload", stages.upload_ms),
        ("queue", notable_queue_ms(&stages)),
        ("build", stages.build_ms),
        ("copy", stages.copy_ms),
        ("release command", stages.release_command_ms),
        ("rollout", stages.rollout_ms),
    ];
    let parts: Vec<_> = durations
        .into_iter()
        .filter_map(|(name, ms)| Some(format!("{name} {}", text::duration(ms?))))
        .collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}
