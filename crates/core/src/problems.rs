//! The single list of problems and warnings. Status, `doctor`, the dashboard, metrics, notifications and
//! upgrades all filter this list.
//!
//! The list is computed from the cluster state, so a problem disappears as soon as its cause does. Checks
//! that need a live probe, such as a DNS lookup, are not part of the list.

mod applications;
mod basic_auth;
mod cluster;
mod credentials;
mod data;
mod kind;
mod records;
mod values;

use crate::model::{ClusterState, CronSchedule, DAY, EnvironmentId, Millis, NodeId, ProjectId, TokenId};
use crate::workload::Workload;
use crate::{sort, text};

pub use kind::{Announcement, Area, ProblemKind, ProblemSeverity};
pub use records::plan_records;

/// How long before an expiry a warning is given.
pub const EXPIRY_NOTICE: Millis = 14 * DAY;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    pub kind: ProblemKind,
    pub owner: Owner,
    /// The affected object, such as `node n2`. It stays the same while the problem lasts.
    pub subject: String,
    pub severity: ProblemSeverity,
    /// When the problem began, on the wall clock. Some problems have no start time in the cluster state. For
    /// those, this is `None` until the leader has recorded the problem.
    pub since: Option<Millis>,
    pub text: String,
    /// A variant of `text` without the environment's name, for display under a heading that already names the
    /// environment.
    pub note: Option<String>,
    /// A command that resolves the problem or, if there is none, shows what to fix.
    pub command: String,
    advice: Advice,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Advice {
    InText,
    /// A short sentence that suggests the problem's `command`. It is always shown after the problem's `text`.
    Step(String),
    /// Longer advice, shown only where a problem gets more than one line.
    Explanation(String),
}

/// The object that a problem belongs to, which determines who can see the problem.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Owner {
    Everyone,
    Cluster,
    Token(TokenId),
    Project(ProjectId),
    Environment(EnvironmentId),
    Database(ProjectId),
    /// The problem concerns one container of a database. Any effect on the database as a whole is reported
    /// separately, under `Database`.
    DatabasePart(EnvironmentId),
}

/// A function that computes when a schedule is next due. It takes a cron expression, a time zone and a
/// wall-clock time, and returns an error message if the schedule is invalid.
pub type NextTime = fn(&str, &str, Millis) -> Result<Option<Millis>, String>;

#[derive(Clone, Copy)]
pub struct Clocks {
    /// The cluster clock.
    pub now: Millis,
    pub wall_now: Millis,
    pub next_time: NextTime,
}

impl Clocks {
    pub(crate) fn next_due(&self, schedule: &CronSchedule, after: Millis) -> Result<Option<Millis>, String> {
        (self.next_time)(&schedule.expression, &schedule.timezone, after)
    }
}

/// Describes how up to date the state is on the node that computes the list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Freshness {
    Current,
    NoQuorum,
    /// The node has just started, and has not reported its instances yet. The state may be outdated: it lists
    /// those instances as serving even if a power loss has stopped them.
    Starting(NodeId),
}

/// Returns the problems of the owners that `is_selected` accepts. Warnings are sorted last.
#[must_use]
pub fn list(
    state: &ClusterState,
    clocks: &Clocks,
    freshness: Freshness,
    is_selected: &dyn Fn(Owner) -> bool,
) -> Vec<Problem> {
    let clocks = Clocks { now: clocks.now.max(state.clock), ..*clocks };
    let mut list = List { state, clocks, is_selected, problems: Vec::new() };
    cluster::add_freshness(&mut list, freshness);
    data::add(&mut list);
    applications::add(&mut list);
    credentials::add(&mut list);
    if is_selected(Owner::Cluster) {
        cluster::add(&mut list);
    }
    let mut problems = list.problems;
    problems.retain(|problem| is_selected(problem.owner));
    for problem in &mut problems {
        // Downgrade a preview's problems to warnings, because any branch can break a preview.
        if problem.owner.is_preview(state) {
            problem.severity = ProblemSeverity::Warning;
        }
        // Use the earlier of the computed and the recorded start time. The computed time can be too late,
        // because the cluster clock stops during downtime.
        let recorded = state.problems.get(&records::key(problem)).map(|record| record.since);
        problem.since = problem.since.into_iter().chain(recorded).min();
    }
    // Sort outages and lost machines first among the problems, and the cluster's own warnings first among the
    // warnings.
    sort::by_key(&mut problems, |problem| match problem.severity {
        ProblemSeverity::Problem => (0, !problem.kind.blocks_upgrade()),
        ProblemSeverity::Warning => (1, problem.owner != Owner::Cluster),
    });
    problems
}

impl Problem {
    #[must_use]
    pub fn is_warning(&self) -> bool {
        self.severity == ProblemSeverity::Warning
    }

    /// Returns the problem as `temps status` prints it.
    #[must_use]
    pub fn line(&self) -> String {
        match &self.advice {
            Advice::Step(step) => format!("{}. {step}", self.text),
            Advice::InText | Advice::Explanation(_) => self.text.clone(),
        }
    }

    /// Returns advice on fixing the problem. It is empty if `text` already contains the advice.
    #[must_use]
    pub fn fix(&self) -> &str {
        match &self.advice {
            Advice::InText => "",
            Advice::Step(advice) | Advice::Explanation(advice) => advice,
        }
    }

    /// Sets the advice to `purpose` followed by the problem's command, such as "To try again: COMMAND".
    fn step(&mut self, purpose: &str) -> &mut Self {
        self.advice = Advice::Step(format!("{purpose}: {}", self.command));
        self
    }

    fn explain(&mut self, advice: impl Into<String>) -> &mut Self {
        self.advice = Advice::Explanation(advice.into());
        self
    }
}

impl Owner {
    /// Returns the names of the owner's project and environment. A name that does not apply is empty.
    #[must_use]
    pub fn names(self, state: &ClusterState) -> (&str, &str) {
        match self {
            Self::Everyone | Self::Cluster | Self::Token(_) => ("", ""),
            Self::Project(id) | Self::Database(id) => (state.projects.get(&id).map_or("", |p| &p.name), ""),
            Self::Environment(id) | Self::DatabasePart(id) => (
                state.project_of_environment(id).unwrap_or_default(),
                state.environments.get(&id).map_or("", |e| &e.name),
            ),
        }
    }

    fn is_preview(self, state: &ClusterState) -> bool {
        matches!(self, Self::Environment(id) if matches!(Workload::find(state, id), Some(Workload::Preview)))
    }

    fn flags(self, state: &ClusterState) -> String {
        let (project, environment) = self.names(state);
        text::flags(project, environment)
    }
}

/// Collects the problems. To save time, a check may skip the owners for which `is_selected` returns false.
struct List<'a> {
    state: &'a ClusterState,
    clocks: Clocks,
    is_selected: &'a dyn Fn(Owner) -> bool,
    problems: Vec<Problem>,
}

impl List<'_> {
    fn add(
        &mut self,
        kind: ProblemKind,
        (owner, subject): (Owner, &str),
        text: impl Into<String>,
        command: impl Into<String>,
    ) -> &mut Problem {
        self.problems.push_mut(Problem {
            kind,
            owner,
            subject: subject.to_owned(),
            severity: kind.severity(),
            since: None,
            text: text.into(),
            note: None,
            command: command.into(),
            advice: Advice::InText,
        })
    }

    /// Converts a past time from the cluster clock to the wall clock.
    fn wall_time(&self, time: Millis) -> Millis {
        self.clocks.wall_now.saturating_sub(self.clocks.now.saturating_sub(time))
    }
}

/// Formats a duration in whole days, or more precisely if it is shorter than two days.
fn days(duration: Millis) -> String {
    match duration / DAY {
        0 | 1 => text::duration(duration / 1_000 * 1_000),
        days => format!("{days} days"),
    }
}
