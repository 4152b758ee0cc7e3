//! How a deployment ended, in the words that the command line and notices share.

use crate::model::{Measured, Phase, RELEASE_PROCESS, What};

/// How far a deployment had come when it ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// Its image was being made: nothing that runs was touched.
    Building,
    /// Its release command ran: no instance of it was started.
    Releasing,
    /// Instances were replaced.
    Replacing,
    /// All were, and its release command or what that waited for failed.
    Last,
    /// All instances were replaced, but too many requests reached none of them.
    Serving,
}

impl Stage {
    /// The stage that an event begins, if it begins one.
    #[must_use]
    pub fn begun_by(what: &What) -> Option<Stage> {
        if matches!(what, What::Building { .. }) {
            Some(Stage::Building)
        } else if matches!(what, What::ReleaseStarted { .. }) {
            Some(Stage::Releasing)
        } else if matches!(what, What::Built { .. } | What::ReleaseDone { .. } | What::Starting { .. }) {
            Some(Stage::Replacing)
        } else if matches!(what, What::Failed { .. }) {
            Some(Stage::Last)
        } else if matches!(what, What::Unserved { .. }) {
            Some(Stage::Serving)
        } else {
            None
        }
    }
}

/// A deployment in a sentence.
#[derive(Clone, Copy, Debug)]
pub struct Subject<'a> {
    /// `Deployment` or `Rollback`.
    pub word: &'a str,
    /// Its number.
    pub number: u64,
    /// Name of its project.
    pub project: &'a str,
    /// Name of its environment.
    pub environment: &'a str,
    /// The number of its release.
    pub release: u64,
    /// The number of the release before it.
    pub from_release: Option<u64>,
    /// Where it stands; unknown where `None`.
    pub phase: Option<Phase>,
    /// The number of the deployment that took over before this one was taken back, where one did.
    pub taken_over_by: Option<u64>,
}

impl Subject<'_> {
    /// `Deployment #42 of my-app (production)`.
    #[must_use]
    pub fn text(&self) -> String {
        format!("{} #{} of {} ({})", self.word, self.number, self.project, self.environment)
    }

    /// That it is not live, and what is.
    #[must_use]
    pub fn failure(&self, stage: Stage) -> String {
        let subject = self.text();
        if self.phase == Some(Phase::Superseded) {
            return format!("{subject} gave way to a newer one.");
        }
        let failed = match (self.phase, stage) {
            (_, Stage::Last) => {
                return format!("{subject} failed in its last step; its release r{} stays.", self.release);
            }
            (_, Stage::Serving) => {
                return format!(
                    "{subject} failed, as visitors were not served; its release r{} stays.",
                    self.release
                );
            }
            (Some(Phase::Cancelled), _) | (_, Stage::Replacing) => None,
            (_, Stage::Building) => Some("failed to build"),
            (_, Stage::Releasing) => Some("failed in its release command"),
        };
        if let Some(failed) = failed {
            return match self.from_release {
                Some(from) => format!("{subject} {failed}; r{from} is live as before."),
                None => format!("{subject} {failed}; there is no release before it."),
            };
        }
        if let Some(next) = self.taken_over_by {
            let what = if self.phase == Some(Phase::Cancelled) { "was cancelled" } else { "failed" };
            return format!("{subject} {what}, and #{next} took over.");
        }
        match (self.phase, self.from_release) {
            (Some(Phase::RolledBack), Some(from)) => {
                format!("{subject} failed and was rolled back to r{from}.")
            }
            (Some(Phase::RolledBack), None) => format!("{subject} failed and was rolled back."),
            (Some(Phase::Cancelled), Some(from)) => {
                format!("{subject} was cancelled and went back to r{from}.")
            }
            (Some(Phase::Cancelled), None) => format!("{subject} was cancelled."),
            (_, Some(_)) => format!("{subject} failed and could not be rolled back."),
            (_, None) => format!("{subject} failed; there was no release to go back to."),
        }
    }

    /// The commands that show more.
    #[must_use]
    pub fn next(&self, stage: Stage) -> [String; 2] {
        let Self { number, project, environment, .. } = self;
        let target = format!("-p {project} -e {environment}");
        let timeline = format!("temps deployments timeline {number}");
        match stage {
            Stage::Building => [format!("temps deployments logs {number}"), timeline],
            Stage::Releasing | Stage::Last => {
                [format!("temps logs {target} --process {RELEASE_PROCESS}"), timeline]
            }
            Stage::Serving => ["temps doctor".to_owned(), timeline],
            Stage::Replacing => [timeline, format!("temps logs {target}")],
        }
    }
}

/// What visitors lost during a deployment, apart from failed requests and 5xx responses.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Disruptions {
    /// Requests for assets that no release had.
    pub assets_missed: u64,
    /// Responses 404 on pages that the previous release served.
    pub pages_missed: u64,
    /// WebSockets that were closed because their instance was draining.
    pub sockets_closed: u64,
}

impl Disruptions {
    /// The totals of all edges and releases.
    #[must_use]
    pub fn of(measured: &Measured) -> Self {
        let sockets = measured.releases.values().map(|counts| counts.sockets_closed);
        Self {
            assets_missed: measured.traffic.assets_missed,
            pages_missed: measured.traffic.pages_missed,
            sockets_closed: sockets.fold(0, u64::saturating_add),
        }
    }
}

/// `1204 requests meanwhile, 0 failed, 3 answered 5xx by the application, 2 assets missed.` Counters after the
/// second are left out while they are 0.
#[must_use]
pub fn traffic(requests: u64, failed: u64, app_errors: u64, disruptions: Disruptions) -> String {
    let word = if requests == 1 { "request" } else { "requests" };
    let mut line = format!("{requests} {word} meanwhile, {failed} failed");
    if app_errors > 0 {
        line.push_str(&format!(", {app_errors} answered 5xx by the application"));
    }
    for (count, noun, what) in [
        (disruptions.assets_missed, "asset", "missed"),
        (disruptions.pages_missed, "page", "missed (404, but served by the previous release)"),
        (disruptions.sockets_closed, "WebSocket", "closed"),
    ] {
        if count > 0 {
            let plural = if count == 1 { "" } else { "s" };
            line.push_str(&format!(", {count} {noun}{plural} {what}"));
        }
    }
    line.push('.');
    line
}
