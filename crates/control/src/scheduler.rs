//! The leader's main loop: proposes the planner's actions.

use std::sync::Arc;
use std::time::Duration;

use temps_core::access::next_clock_record;
use temps_core::command::{Command, Outcome, Rejection};
use temps_core::model::{ClusterState, Millis};
use temps_core::plan::{Plan, plan_isolated};
use temps_core::version;
use temps_ledger::{Ledger, Proposal};
use tokio::time::Instant;
use tracing::{debug, info};

use crate::duty::{Duty, run_blocking};

const MAX_PLAN_INTERVAL: Duration = Duration::from_millis(250);
/// Delay before retrying a proposal that had no effect.
const RETRY_DELAY: Duration = Duration::from_millis(200);

/// The log format is upgraded automatically this long after all nodes support the new format. Until then,
/// users can still downgrade.
const AUTO_UPGRADE_DELAY: Duration = Duration::from_secs(3 * 24 * 60 * 60);

/// The planning function. Always [`plan_isolated`] except in tests.
type Planner = fn(&ClusterState, Millis) -> Plan;

/// Runs the planner, and upgrades the log format.
pub struct Scheduler {
    ledger: Arc<dyn Ledger>,
    /// The pending upgrade: a newer log format that all nodes support, and the time at which this leader
    /// first noticed that they do.
    upgradable_since: Option<(u16, Instant)>,
    planner: Planner,
    is_leader: bool,
    /// The names under which the last planning run reported its errors as failing background tasks. They are
    /// needed to clear those errors later.
    failing_tasks: Vec<String>,
}

impl Scheduler {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>) -> Self {
        Self {
            ledger,
            upgradable_since: None,
            planner: plan_isolated,
            is_leader: false,
            failing_tasks: Vec::new(),
        }
    }

    fn record_failures(&mut self, failures: &[(String, String)]) {
        let tasks: Vec<_> =
            failures.iter().map(|(subject, _)| format!("the planning of {subject}")).collect();
        for task in self.failing_tasks.iter().filter(|task| !tasks.contains(task)) {
            self.ledger.tasks().clear(task);
        }
        for (task, (_, message)) in tasks.iter().zip(failures) {
            self.ledger.tasks().record_final(task, Err(message));
        }
        self.failing_tasks = tasks;
    }

    fn is_upgrade_due(&mut self, state: &ClusterState) -> bool {
        let pending = version::pending_upgrade(state);
        // Restart the delay whenever the target format changes, even if an upgrade was already pending.
        if pending != self.upgradable_since.map(|(format, _)| format) {
            self.upgradable_since = pending.map(|format| (format, Instant::now()));
        }
        self.upgradable_since.is_some_and(|(_, since)| since.elapsed() >= AUTO_UPGRADE_DELAY)
    }

    /// Proposes a command, which `kind` names in errors. Returns the delay before the next step.
    async fn propose(&self, kind: &str, command: Command) -> Result<Duration, String> {
        let proposal = Proposal { key: None, actor: "planner".to_owned(), command };
        match self.ledger.propose(proposal).await.map_err(|error| error.to_string())?.outcome {
            Outcome::Done(_) => Ok(Duration::ZERO),
            Outcome::NoChange(_) => Ok(RETRY_DELAY),
            Outcome::Rejected(Rejection::Stale { planned, current }) => {
                debug!(planned, current, "plan is stale; replanning");
                Ok(Duration::ZERO)
            }
            Outcome::Rejected(error) => Err(format!("the {kind} was rejected: {error}")),
        }
    }
}

impl Duty for Scheduler {
    const NAME: &str = "the planner";
    const TICKS_ON_CHANGE: bool = true;

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        if !std::mem::replace(&mut self.is_leader, true) {
            info!("this node is now the leader");
        }
        // The state is dropped before each proposal. Otherwise applying the proposal would have to clone it.
        let state = self.ledger.state();
        if self.is_upgrade_due(&state) {
            drop(state);
            return self.propose("upgrade", Command::Upgrade).await;
        }
        let (revision, now) = (state.revision, self.ledger.now());
        let record_at = next_clock_record(&state).unwrap_or(Millis::MAX);
        let planner = self.planner;
        let plan = run_blocking(move || planner(&state, now)).await;
        self.record_failures(&plan.failures);
        // Propose even an empty plan when it is time to record the cluster clock, because every log entry
        // records the clock. An empty plan is used for this because all log formats accept one.
        if !plan.actions.is_empty() || now >= record_at {
            debug!(actions = ?plan.actions, "planner produced actions");
            return self.propose("plan", Command::Plan { revision, actions: plan.actions }).await;
        }
        let wake_delay = plan.wake_at.unwrap_or(Millis::MAX).min(record_at).saturating_sub(now);
        Ok(Duration::from_millis(wake_delay).min(MAX_PLAN_INTERVAL))
    }

    fn reset(&mut self) {
        if std::mem::take(&mut self.is_leader) {
            info!("this node is no longer the leader");
        }
        self.upgradable_since = None;
        self.record_failures(&[]);
    }
}

#[cfg(test)]
mod tests;
