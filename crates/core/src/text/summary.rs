//! Summaries of finished deployments, shared by the CLI and notifications.

use crate::model::{Cause, EventKind, Phase, RELEASE_PROCESS, TargetEvent, TrafficStats};

/// How far a deployment had progressed when it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// The image was being built; no running instance was affected.
    Building,
    /// The release command was running; no new instance had started.
    Releasing,
    /// Instances were being replaced.
    Replacing,
    /// All instances were replaced, but the final release command failed or timed out waiting to run.
    Finalizing,
    /// All instances were replaced, but too many requests did not reach any instance.
    Serving,
    /// The deployment failed, but its release was not rolled back.
    Kept,
}

impl Stage {
    /// Returns the stage that an event starts, if any.
    #[must_use]
    pub fn from_event(event: &EventKind) -> Option<Stage> {
        // Storing the image can fail after the first instance has started.
        let is_build_failure =
            matches!(event, EventKind::Reverting { cause, .. } if matches!(**cause, Cause::Build { .. }));
        if is_build_failure || matches!(event, EventKind::Building { .. }) {
            Some(Stage::Building)
        } else if matches!(event, EventKind::ReleaseCommandStarted { .. } | EventKind::Migration { .. }) {
            Some(Stage::Releasing)
        } else if matches!(
            event,
            EventKind::Built { .. } | EventKind::ReleaseCommandDone { .. } | EventKind::Starting { .. }
        ) {
            Some(Stage::Replacing)
        } else if matches!(event, EventKind::Failed { .. }) {
            Some(Stage::Finalizing)
        } else if matches!(event, EventKind::Unserved { .. }) {
            Some(Stage::Serving)
        } else if matches!(event, EventKind::Target { change } if matches!(**change, TargetEvent::ReleaseKept { .. }))
        {
            Some(Stage::Kept)
        } else {
            None
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct DeploymentSummary<'a> {
    /// `Deployment` or `Rollback`.
    pub noun: &'a str,
    pub number: u64,
    pub project: &'a str,
    pub environment: &'a str,
    /// Number of the deployed release.
    pub release: u64,
    /// Number of the previous release.
    pub from_release: Option<u64>,
    /// Current phase, or `None` if unknown.
    pub phase: Option<Phase>,
    /// Number of the deployment that took over while this one was still rolling back, if any.
    pub taken_over_by: Option<u64>,
}

impl DeploymentSummary<'_> {
    /// Returns a title such as `Deployment #42 of my-app (production)`.
    #[must_use]
    pub fn title(&self) -> String {
        format!("{} #{} of {} ({})", self.noun, self.number, self.project, self.environment)
    }

    /// Returns a sentence that says how the deployment failed and which release is live.
    #[must_use]
    pub fn failure_message(&self, stage: Stage) -> String {
        let subject = self.title();
        if self.phase == Some(Phase::Superseded) {
            return format!("{subject} was superseded by a newer deployment.");
        }
        let failure = match (self.phase, stage) {
            (_, Stage::Finalizing) => {
                return format!("{subject} failed in its last step; release r{} stays live.", self.release);
            }
            (Some(Phase::Cancelled), Stage::Kept) => {
                return format!("{subject} was cancelled, and not rolled back; r{} stays.", self.release);
            }
            (_, Stage::Kept) => {
                return format!("{subject} failed and was not rolled back; r{} stays.", self.release);
            }
            (_, Stage::Serving) => {
                return format!(
                    "{subject} failed because requests reached no instance; release r{} stays live.",
                    self.release
                );
            }
            (Some(Phase::Cancelled), _) | (_, Stage::Replacing) => None,
            (_, Stage::Building) => Some("failed to build"),
            (_, Stage::Releasing) => Some("failed in its release command"),
        };
        if let Some(failure) = failure {
            return match self.from_release {
                Some(from) => format!("{subject} {failure}; r{from} is still live."),
                None => format!("{subject} {failure}; there is no previous release."),
            };
        }
        if let Some(next) = self.taken_over_by {
            let outcome = if self.phase == Some(Phase::Cancelled) { "was cancelled" } else { "failed" };
            return format!("{subject} {outcome}, and #{next} took over.");
        }
        match (self.phase, self.from_release) {
            (Some(Phase::RolledBack), Some(from)) => {
                format!("{subject} failed and was rolled back to r{from}.")
            }
            (Some(Phase::RolledBack), None) => format!("{subject} failed and was rolled back."),
            (Some(Phase::Cancelled), Some(from)) => {
                format!("{subject} was cancelled and rolled back to r{from}.")
            }
            (Some(Phase::Cancelled), None) => format!("{subject} was cancelled."),
            (_, Some(_)) => format!("{subject} failed and could not be rolled back."),
            (_, None) => format!("{subject} failed; there was no release to roll back to."),
        }
    }

    /// Returns the CLI commands to suggest for more details.
    #[must_use]
    pub fn suggested_commands(&self, stage: Stage) -> [String; 2] {
        let Self { number, project, environment, .. } = self;
        let target = super::flags(project, environment);
        let timeline_command = format!("temps deployments timeline {number}");
        match stage {
            Stage::Building => [format!("temps deployments logs {number}"), timeline_command],
            Stage::Releasing | Stage::Finalizing => {
                [format!("temps logs {target} --process {RELEASE_PROCESS}"), timeline_command]
            }
            Stage::Serving => ["temps doctor".to_owned(), timeline_command],
            Stage::Kept => [format!("temps status {target}"), timeline_command],
            Stage::Replacing => [timeline_command, format!("temps logs {target}")],
        }
    }
}

/// Problems that visitors experienced during a deployment, other than failed requests and 5xx responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disruptions {
    /// Requests for assets that were not found in any release.
    pub assets_missed: u64,
    /// 404 responses for pages that the previous release served.
    pub pages_missed: u64,
    /// WebSockets that were closed because their instance was draining.
    pub sockets_closed: u64,
}

impl Disruptions {
    /// Sums the counters of all edges and releases.
    #[must_use]
    pub fn from_stats(stats: &TrafficStats) -> Self {
        let socket_counts = stats.releases.values().map(|counts| counts.sockets_closed);
        Self {
            assets_missed: stats.traffic.assets_missed,
            pages_missed: stats.traffic.pages_missed,
            sockets_closed: socket_counts.fold(0, u64::saturating_add),
        }
    }
}

/// Formats a deployment's request counts, such as `1204 requests during the deployment, 3 failed.`
///
/// The printed number of failures is the sum of `failed` and `app_errors` (5xx responses from the
/// application). The line also lists `app_errors` and each count in `disruptions`, unless they are 0.
#[must_use]
pub fn format_traffic(requests: u64, failed: u64, app_errors: u64, disruptions: Disruptions) -> String {
    let unit = if requests == 1 { "request" } else { "requests" };
    let mut line =
        format!("{requests} {unit} during the deployment, {} failed", failed.saturating_add(app_errors));
    if app_errors > 0 {
        line.push_str(&format!(", of which {app_errors} got a 5xx from the application"));
    }
    for (count, noun, outcome) in [
        (disruptions.assets_missed, "asset", "missed"),
        (disruptions.pages_missed, "page", "missed (now 404; existed in the previous release)"),
        (disruptions.sockets_closed, "WebSocket or event stream", "closed"),
    ] {
        if count > 0 {
            let plural_suffix = if count == 1 { "" } else { "s" };
            line.push_str(&format!(", {count} {noun}{plural_suffix} {outcome}"));
        }
    }
    line.push('.');
    line
}
