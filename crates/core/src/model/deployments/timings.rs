//! How long each stage of a deployment took, from the upload until the release was live.

use serde::{Deserialize, Serialize};

use super::deployment::Deployment;
use crate::model::id::Millis;

/// When a deployment's stages ended, on the cluster clock. Empty before log format 17.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Timings {
    /// How long the client took to pack and upload the source, by its own clock.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub upload_time: Option<Millis>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub built_at: Option<Millis>,
    /// When the image was stored on enough nodes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub copied_at: Option<Millis>,
    /// When a release command that runs before the rollout succeeded.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub released_at: Option<Millis>,
    /// When all instances were replaced.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub live_at: Option<Millis>,
}

/// The duration of each stage that a deployment has completed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StageDurations {
    pub upload: Option<Millis>,
    /// Waiting for an earlier deployment.
    pub queue: Option<Millis>,
    pub build: Option<Millis>,
    /// Storing the image and copying it to a second node.
    pub copy: Option<Millis>,
    pub release_command: Option<Millis>,
    pub rollout: Option<Millis>,
}

impl Deployment {
    /// Splits the time until the release was live into stages, which add up to [`Self::time_to_live`].
    #[must_use]
    pub fn stage_durations(&self) -> StageDurations {
        let mut stage_start = self.created_at;
        let mut until =
            |end: Option<Millis>| end.map(|end| end.saturating_sub(std::mem::replace(&mut stage_start, end)));
        let stages = StageDurations {
            upload: self.timings.upload_time,
            queue: until(self.started_at),
            build: until(self.timings.built_at),
            copy: until(self.timings.copied_at),
            release_command: until(self.timings.released_at),
            rollout: until(self.timings.live_at),
        };
        // The image is copied while the deployment waits for other services, which takes longer.
        match stages.queue.zip(stages.copy).filter(|_| self.order.is_some()) {
            Some((queue, copy)) => StageDurations { queue: Some(queue + copy), copy: None, ..stages },
            None => stages,
        }
    }

    /// Returns the time from the start of the upload until all instances were replaced, if they were.
    #[must_use]
    pub fn time_to_live(&self) -> Option<Millis> {
        let in_cluster = self.timings.live_at?.saturating_sub(self.created_at);
        Some(in_cluster.saturating_add(self.timings.upload_time.unwrap_or_default()))
    }
}
