//! Derives the [list of problems](temps_core::problems) for a caller, and converts it to API messages.

use temps_core::model::{ClusterState, Millis, Role};
use temps_core::problems::{self, Clocks, Freshness, Owner, Problem, ProblemKind};
use temps_ledger::wall_clock;
use temps_schedule::next_time;
use temps_wire::proto::Condition;

use crate::auth::caller::{Caller, Principal};
use crate::context::{ApiContext, StateSnapshot};

/// The inputs for listing problems: a snapshot of the cluster state, the current time, and how fresh the
/// snapshot is.
pub(crate) struct Observed {
    pub(crate) snapshot: StateSnapshot,
    pub(crate) clocks: Clocks,
    freshness: Freshness,
}

impl Observed {
    /// Reads the latest available state. Works without a quorum.
    pub(crate) async fn read(context: &ApiContext) -> Self {
        // Read `has_reported` before the state. If it is true, the state that is read afterwards is then
        // certain to include this node's first report on its instances.
        let has_reported = *context.has_reported.borrow();
        let snapshot = context.read_best_effort().await;
        let freshness = match (snapshot.is_fresh, has_reported) {
            (false, _) => Freshness::NoQuorum,
            (true, false) => Freshness::Starting(context.ledger.node()),
            (true, true) => Freshness::Current,
        };
        Self { clocks: clocks(context.ledger.now().max(snapshot.state.clock)), snapshot, freshness }
    }

    /// Returns the problems of the whole cluster that `caller` may see. Omits those of a database's
    /// individual containers, because their effect is reported as a problem of the database itself.
    pub(crate) fn all_problems(&self, caller: &Caller) -> Vec<Problem> {
        self.problems(caller, &|owner| !matches!(owner, Owner::DatabasePart(_)))
    }

    /// Returns the problems that `caller` may see and whose [`Owner`] satisfies `is_selected`.
    pub(crate) fn problems(&self, caller: &Caller, is_selected: &dyn Fn(Owner) -> bool) -> Vec<Problem> {
        let state = &*self.snapshot.state;
        let is_wanted = |owner| is_selected(owner) && is_visible(state, caller, owner);
        let mut problems = problems::list(state, &self.clocks, self.freshness, &is_wanted);
        // Hide `UnusableLogin` from viewers, because it reveals details of a password, and viewers may not
        // read the values of variables.
        problems.retain(|problem| {
            problem.kind != ProblemKind::UnusableLogin
                || caller.grant.project_role(problem.owner.names(state).0) >= Some(Role::Deployer)
        });
        problems
    }
}

/// Returns the problems of all databases, without checking permissions.
pub(crate) fn of_databases(state: &ClusterState, now: Millis) -> Vec<Problem> {
    problems::list(state, &clocks(now), Freshness::Current, &|owner| matches!(owner, Owner::Database(_)))
}

pub(crate) fn to_proto(state: &ClusterState, problem: &Problem) -> Condition {
    let (project, environment) = problem.owner.names(state);
    Condition {
        kind: problem.kind.into(),
        subject: problem.subject.clone(),
        project: project.to_owned(),
        environment: environment.to_owned(),
        severity: problem.severity.into(),
        since_ms: problem.since,
        text: problem.line(),
        command: problem.command.clone(),
    }
}

fn is_visible(state: &ClusterState, caller: &Caller, owner: Owner) -> bool {
    caller.grant.global_role().is_some()
        || match owner {
            Owner::Everyone => true,
            Owner::Cluster => false,
            Owner::Token(id) => caller.principal == Principal::Token(id),
            Owner::Project(_) | Owner::Environment(_) | Owner::Database(_) | Owner::DatabasePart(_) => {
                caller.can_view(owner.names(state).0)
            }
        }
}

fn clocks(now: Millis) -> Clocks {
    Clocks { now, wall_now: wall_clock(), next_time }
}
