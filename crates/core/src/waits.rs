//! Explains why the cluster has not reached its desired state yet. Each [`Wait`] names one thing that is
//! blocked, the cause, and a command that resolves it.
//!
//! The planner produces the waits while it plans, so they always agree with its decisions.

use crate::model::{
    ClusterState, Deployment, DeploymentId, EnvironmentId, InstanceId, Millis, NodeId, WaitSubject,
};
use crate::text;

pub use crate::plan::waits::{of_environment, of_nodes};

/// Describes what a subject, such as a deployment or a node, is waiting for. Times are on the cluster clock.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Wait {
    pub subject: WaitSubject,
    /// What the subject waits for, worded to complete the sentence "The deployment waits for ...".
    pub blocker: String,
    /// Start of the wait. `None` until the leader has recorded it, and always `None` before log format 21.
    pub since: Option<Millis>,
    /// Time at which the wait expires. `None` if it lasts until an operator, a machine or the application
    /// resolves it.
    pub deadline: Option<Millis>,
    /// Describes what happens at the deadline. Without a deadline, describes what happens while the wait
    /// lasts.
    pub on_expiry: String,
    pub way_out: WayOut,
    /// The deployment to name if the operator wants to keep the release that is being monitored. It is
    /// suggested as an alternative to `way_out`.
    pub keep: Option<DeploymentId>,
    /// Whether the wait indicates a problem, as opposed to normal progress.
    pub is_problem: bool,
}

/// The `temps` command that is suggested for a wait. It either ends the wait, or shows details that help to
/// fix the cause.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum WayOut {
    Cancel(DeploymentId),
    SkipWait(DeploymentId),
    Keep(DeploymentId),
    Resume(DeploymentId),
    RollBackTo(EnvironmentId, DeploymentId),
    Uncordon(NodeId),
    CancelJob(EnvironmentId, String),
    ShowVolumes(EnvironmentId),
    ShowLogs(EnvironmentId),
    Explain(InstanceId),
    Doctor,
}

impl Wait {
    /// Formats the wait as lines without final periods: the subject and its blocker, what happens next, and
    /// the suggested commands.
    #[must_use]
    pub fn lines(&self, state: &ClusterState, now: Millis) -> Vec<String> {
        let seconds = |time: Millis| text::duration(time.div_ceil(1_000).saturating_mul(1_000));
        let waited = self.since.map(|since| now.saturating_sub(since)).filter(|time| *time >= 1_000);
        let verb = waited.map_or_else(|| "waits".to_owned(), |time| format!("has waited {}", seconds(time)));
        let deadline = match self.deadline {
            Some(deadline) if deadline > now => format!("In {}", seconds(deadline - now)),
            Some(_) => "Due now".to_owned(),
            None => "No deadline".to_owned(),
        };
        let is_foreign = |d: &Deployment| self.subject.environment().is_some_and(|id| id != d.environment);
        let purpose = match self.way_out {
            WayOut::Cancel(id) if state.deployments.get(&id).is_some_and(Deployment::is_irreversible) => {
                "To stop the migration, which rules out a rollback".to_owned()
            }
            WayOut::Cancel(id) if state.deployments.get(&id).is_some_and(is_foreign) => {
                format!("Someone who may deploy its project can give up {id}")
            }
            WayOut::Cancel(id) => format!("To give up {id} and roll it back"),
            WayOut::RollBackTo(_, id) => format!("To run the release of {id}"),
            _ if self.way_out.ends_wait() => "To end the wait".to_owned(),
            _ => "For details".to_owned(),
        };
        let keep = self.keep.map(|id| format!("To keep this release: {}", WayOut::Keep(id).command(state)));
        [
            format!("{} {verb} for {}", describe_subject(state, &self.subject), self.blocker),
            format!("{deadline}: {}", self.on_expiry),
            format!("{purpose}: {}", self.way_out.command(state)),
        ]
        .into_iter()
        .chain(keep)
        .collect()
    }
}

impl WayOut {
    #[must_use]
    pub fn ends_wait(&self) -> bool {
        !matches!(self, Self::ShowVolumes(_) | Self::ShowLogs(_) | Self::Explain(_) | Self::Doctor)
    }

    #[must_use]
    pub fn command(&self, state: &ClusterState) -> String {
        let flags = |id: &EnvironmentId| {
            let name = state.environments.get(id).map(|e| e.name.as_str()).unwrap_or_default();
            crate::text::flags(state.project_of_environment(*id).unwrap_or_default(), name)
        };
        match self {
            Self::Cancel(id) => format!("temps deployments cancel {}", id.0),
            Self::SkipWait(id) => format!("temps deployments skip-wait {}", id.0),
            Self::Keep(id) => format!("temps deployments keep {}", id.0),
            Self::Resume(id) => format!("temps deployments resume {}", id.0),
            Self::RollBackTo(id, target) => {
                format!("temps rollback {} --to {}", flags(id), target.0)
            }
            Self::Uncordon(node) => format!("temps nodes uncordon {}", state.node_name(*node)),
            Self::CancelJob(id, job) => format!("temps jobs cancel {job} {}", flags(id)),
            Self::ShowVolumes(id) => format!("temps volumes show {}", flags(id)),
            Self::ShowLogs(id) => format!("temps logs {}", flags(id)),
            Self::Explain(instance) => format!("temps deployments why {instance}"),
            Self::Doctor => "temps doctor".to_owned(),
        }
    }
}

#[must_use]
pub fn describe_subject(state: &ClusterState, subject: &WaitSubject) -> String {
    match subject {
        WaitSubject::Release(_) | WaitSubject::Requests(_) => "The application".to_owned(),
        WaitSubject::Deployment(_, id) => format!("Deployment {id}"),
        WaitSubject::Process(_, name) => format!("Process {name}"),
        WaitSubject::Job(_, name) => format!("Job {name}"),
        WaitSubject::Volumes(_) => "The replacement of the volumes".to_owned(),
        WaitSubject::Node(id) => format!("Node {}", state.node_name(*id)),
    }
}
