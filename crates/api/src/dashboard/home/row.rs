//! One environment on the home page, and its condition.

use temps_core::model::Phase;
use temps_core::problems::ProblemKind;
use temps_wire::proto::{Condition, Deployment, EnvironmentStatus, TrafficOfEnvironment};
use temps_wire::states::{InstanceState, Standing};

use crate::dashboard::format::{self, StatusLabel};
use crate::dashboard::rollout::Progress;
use crate::dashboard::sparkline::Sparkline;

/// How long a failed or rolled-back deployment stays at the top of the home page and of the environment's
/// page, in milliseconds.
const RECENT_FAILURE_WINDOW_MS: u64 = 86_400_000;

/// An environment's condition, ordered from most to least urgent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum EnvironmentCondition {
    Down,
    /// The environment has a problem other than missing instances.
    Blocked,
    Maintenance,
    /// The web process, or every process, is scaled to 0 instances.
    ScaledToZero,
    RolledBack,
    MissingInstances,
    Deploying,
    Stopped,
    Healthy,
    /// Asleep, being removed or without a release.
    Inactive,
}

/// One environment in the home page's list.
pub(super) struct EnvironmentRow {
    pub(super) env: EnvironmentStatus,
    pub(super) condition: EnvironmentCondition,
    /// The latest deployment's status, number and relative time.
    pub(super) last_deployment: Option<(StatusLabel, u64, String)>,
    pub(super) note: String,
    /// Rollout progress, while instances are being replaced.
    pub(super) progress: Option<Progress>,
    pub(super) sparkline: Option<Sparkline>,
    pub(super) serving: u32,
    pub(super) desired: u32,
}

impl EnvironmentRow {
    pub(super) fn new(
        env: EnvironmentStatus,
        problems: &[&Condition],
        traffic: Option<&TrafficOfEnvironment>,
        (from, to): (u64, u64),
        now: u64,
    ) -> Self {
        let (serving, desired) = instance_counts(&env);
        let latest_deployment = env.live.as_ref().or(env.last.as_ref());
        let should_be_serving = env.standing() == Some(Standing::Open) && env.release.is_some();
        let has = |kind| problems.iter().any(|problem| problem.kind() == Some(kind));
        let first_problem =
            problems.iter().find(|problem| problem.kind() != Some(ProblemKind::InstancesMissing));
        // Check the instance counts as well as `problems`. No problems are reported for previews, but a
        // preview with no serving instance must still show as down.
        let serves_nothing = should_be_serving && desired > 0 && serving == 0;
        let is_scaled_to_zero = should_be_serving
            && env.processes.iter().any(|p| p.wanted == 0 && (p.name == "web" || desired == 0));
        let condition = match env.standing() {
            _ if has(ProblemKind::AppDown) || env.outage.is_some() => EnvironmentCondition::Down,
            _ if serves_nothing => EnvironmentCondition::Down,
            _ if first_problem.is_some() => EnvironmentCondition::Blocked,
            Some(Standing::Stopped) => EnvironmentCondition::Stopped,
            _ if env.maintenance.is_some() => EnvironmentCondition::Maintenance,
            _ if is_scaled_to_zero => EnvironmentCondition::ScaledToZero,
            _ if recent_failure(&env, now).is_some() => EnvironmentCondition::RolledBack,
            _ if has(ProblemKind::InstancesMissing) => EnvironmentCondition::MissingInstances,
            _ if env.live.is_some() => EnvironmentCondition::Deploying,
            _ if should_be_serving => EnvironmentCondition::Healthy,
            _ => EnvironmentCondition::Inactive,
        };
        let last_deployment = latest_deployment.map(|d| {
            let mut status = format::deployment_status(d);
            let is_serving = serving > 0 && env.maintenance.is_none() && !is_scaled_to_zero;
            if d.phase() == Some(Phase::Succeeded) && env.release == Some(d.release) && is_serving {
                status.text = format!("{} is live", temps_wire::wording::releases::name(d));
            }
            (status, d.number, format::ago(format::ended_or_created_ms(d), now))
        });
        let progress = env.live.as_ref().filter(|d| d.phase() == Some(Phase::Stepping)).map(|d| {
            let count = |state| {
                env.instances.iter().filter(|i| i.release == d.release && i.state() == Some(state)).count()
                    as u64
            };
            let (done, starting) = (count(InstanceState::Serving), count(InstanceState::Starting));
            Progress { done, starting, desired: u64::from(desired).max(done), remaining_ms: None }
        });
        let effect = if env.hosts.is_empty() { "" } else { ": requests get a 503 response" };
        let note = match (first_problem, condition) {
            (Some(problem), _) => problem.text.clone(),
            (None, EnvironmentCondition::Down) => {
                format!("Down: {}", env.outage.as_deref().unwrap_or("no instance is serving"))
            }
            (None, EnvironmentCondition::Stopped) => format!("Stopped{effect}"),
            (None, EnvironmentCondition::Maintenance) => format!("In maintenance mode{effect}"),
            (None, EnvironmentCondition::ScaledToZero) => format!("Scaled to 0 instances{effect}"),
            (None, _) => Self::status_note(&env, latest_deployment),
        };
        let sparkline =
            traffic.filter(|t| !t.minutes.is_empty()).map(|t| Sparkline::new(&t.minutes, from, to, now));
        Self { condition, last_deployment, note, progress, sparkline, serving, desired, env }
    }

    /// Removes everything that says how the environment is doing now, for a node whose state may be out of date.
    pub(super) fn without_verdict(mut self) -> Self {
        let latest = self.env.live.as_ref().or(self.env.last.as_ref());
        if let Some(((status, ..), deployment)) = self.last_deployment.as_mut().zip(latest) {
            *status = format::deployment_status(deployment);
        }
        Self {
            note: format!("Last known: {} of {} instances", self.serving, self.desired),
            progress: None,
            ..self
        }
    }

    /// Returns the note about an environment that has no problem and was not taken out of service.
    fn status_note(env: &EnvironmentStatus, latest_deployment: Option<&Deployment>) -> String {
        match (env.standing(), latest_deployment) {
            (Some(Standing::Asleep), _) => "Asleep until the next request".to_owned(),
            (Some(Standing::Removing), _) => "Being removed".to_owned(),
            (_, Some(d)) if !d.ended => d.waits.clone(),
            (_, Some(d)) if matches!(d.phase(), Some(Phase::RolledBack | Phase::Failed)) => match env.release
            {
                Some(release) => {
                    format!("{} r{release} is live", with_trailing_period(first_clause(&d.reason)))
                        .trim()
                        .to_owned()
                }
                None => with_trailing_period(first_clause(&d.reason)),
            },
            (_, Some(Deployment { requests: Some(requests @ 1..), platform_caused: Some(failed), .. })) => {
                format!(
                    "{} of {} requests failed because of Temps",
                    format::thousands(*failed),
                    format::thousands(*requests)
                )
            }
            _ => String::new(),
        }
    }

    /// Returns the display name: `shop` for production, and for example `shop (staging)` for other
    /// environments.
    pub(super) fn name(&self) -> String {
        match self.env.environment.as_str() {
            "production" => self.env.project.clone(),
            other => format!("{} ({other})", self.env.project),
        }
    }

    /// Describes why the environment runs no instances.
    pub(super) fn inactive_reason(&self) -> &'static str {
        match self.env.standing() {
            Some(Standing::Asleep) => "is asleep until the next request",
            Some(Standing::Removing) => "is being removed",
            _ => "has no release yet",
        }
    }

    pub(super) fn last_deployed_ago(&self) -> &str {
        self.last_deployment.as_ref().map_or("", |(.., ago)| ago)
    }

    /// Returns the first host that is not a wildcard.
    pub(super) fn host(&self) -> Option<&str> {
        self.env.hosts.iter().map(String::as_str).find(|host| !host.contains('*'))
    }
}

/// Returns the first clause of a status reason. The deployment page shows the full reason.
fn first_clause(reason: &str) -> &str {
    reason.split([';', ',']).next().unwrap_or(reason)
}

/// Appends a full stop unless the text is empty or already ends with one.
fn with_trailing_period(text: &str) -> String {
    match text {
        "" => String::new(),
        text if text.ends_with('.') => text.to_owned(),
        text => format!("{text}."),
    }
}

/// Returns the numbers of serving and of desired instances. Surplus instances of a process do not count.
pub(in crate::dashboard) fn instance_counts(env: &EnvironmentStatus) -> (u32, u32) {
    env.processes.iter().fold((0, 0), |(a, b), p| (a + p.serving.min(p.wanted), b + p.wanted))
}

/// Returns the last deployment if it has failed recently, and no other one is in progress.
pub(in crate::dashboard) fn recent_failure(env: &EnvironmentStatus, now: u64) -> Option<&Deployment> {
    let last = env.last.as_ref().filter(|_| env.live.is_none())?;
    let is_recent = now.saturating_sub(last.ended_ms?) < RECENT_FAILURE_WINDOW_MS;
    (is_recent && matches!(last.phase(), Some(Phase::RolledBack | Phase::Failed))).then_some(last)
}
