//! The agent's in-memory state for one instance.

use std::time::{Duration, Instant};

use temps_core::model::{Exit, ObservedState};
use tokio::task::AbortHandle;

use crate::health::HealthStatus;
use crate::reconciler::diff::Phase;
use crate::reconciler::drain::DrainProgress;
use crate::runtime::{ListedInstance, RunInfo, RunState};

#[derive(Debug)]
pub(crate) enum LifecycleStage {
    /// The instance is prepared but not started: either the server exited before starting it, or the start
    /// was postponed.
    Unstarted,
    Starting,
    Up(RunInfo, MonitorMode),
    /// The instance has been asked to exit.
    Stopping(RunInfo),
    /// The instance has exited, but its files or container still exist.
    Exited(Exit),
    /// The instance's files or container are being removed.
    Removing(Option<Exit>),
    Removed(Option<Exit>),
}

/// How a running instance is monitored.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MonitorMode {
    /// Just discovered or started, and not monitored yet.
    Unmonitored,
    /// Health checks are running.
    Health,
    /// In-flight requests are being tracked.
    Drain,
}

/// An instance on this node, as tracked by the agent.
#[derive(Debug)]
pub(crate) struct LocalInstance {
    pub(crate) stage: LifecycleStage,
    /// When the instance entered this stage. Runtime listings from before this time are outdated.
    pub(crate) stage_started_at: Instant,
    /// Digest of the instance's artifact.
    pub(crate) digest: String,
    /// Grace period between the stop signal and SIGKILL. Used if the instance is no longer assigned to this
    /// node.
    pub(crate) stop_grace: Duration,
    pub(crate) health: HealthStatus,
    /// Whether the instance has stopped responding to requests. See [`crate::health::hang`].
    pub(crate) hung: bool,
    /// Whether the instance's data is being copied out of its container before removal. During the copy the
    /// instance is reported as gone, so that its replacement does not have to wait.
    pub(crate) is_keeping_data: bool,
    pub(crate) drain: DrainProgress,
    /// Whether the instance has exited but its exit status is not known yet.
    pub(crate) has_exited: bool,
    /// Set if the instance is still running but must be stopped. Holds the exit status to report once it has
    /// stopped.
    pub(crate) forced_exit: Option<Exit>,
    /// Number of requests that stopping the instance aborts, and the time of that count.
    pub(crate) aborted_requests: Option<(u64, Instant)>,
    /// Earliest time to retry after a failure.
    pub(crate) retry_at: Option<Instant>,
    /// Number of start attempts that had to be postponed.
    pub(crate) start_attempts: u32,
    /// Whether the instance was absent from the last runtime listing.
    pub(crate) missing_from_listing: bool,
    pub(crate) health_task: Option<AbortHandle>,
}

impl LocalInstance {
    pub(crate) fn new(stage: LifecycleStage, digest: String, stop_grace: Duration) -> Self {
        Self {
            stage,
            stage_started_at: Instant::now(),
            digest,
            stop_grace,
            health: HealthStatus::new(ObservedState::Starting),
            hung: false,
            is_keeping_data: false,
            drain: DrainProgress::default(),
            has_exited: false,
            forced_exit: None,
            aborted_requests: None,
            retry_at: None,
            start_attempts: 0,
            missing_from_listing: false,
            health_task: None,
        }
    }

    pub(crate) fn from_listed_instance(listed: ListedInstance) -> Self {
        let stage = match listed.state {
            RunState::Running(running) => LifecycleStage::Up(running, MonitorMode::Unmonitored),
            RunState::Exited(exit) => LifecycleStage::Exited(exit),
            RunState::Unstarted => LifecycleStage::Unstarted,
        };
        Self::new(stage, listed.digest, listed.stop_grace)
    }

    /// Moves to `stage` and resets the stage's start time.
    pub(crate) fn set_stage(&mut self, stage: LifecycleStage) {
        self.stage = stage;
        self.stage_started_at = Instant::now();
        self.missing_from_listing = false;
    }

    /// Marks a running instance as defunct, which means that it must be stopped. `exit` is reported after the
    /// instance has stopped, unless an earlier call already set an exit status.
    pub(crate) fn mark_defunct(&mut self, exit: Exit) {
        self.stop_health_checks();
        self.forced_exit.get_or_insert(exit);
    }

    /// Records that the instance has exited. An exit status set by [`Self::mark_defunct`] takes precedence
    /// over `exit`.
    pub(crate) fn mark_exited(&mut self, exit: Exit) {
        self.stop_health_checks();
        let killed_after_grace = exit.killed_after_grace;
        let exit =
            self.forced_exit.take().map_or(exit, |forced_exit| Exit { killed_after_grace, ..forced_exit });
        self.set_stage(LifecycleStage::Exited(exit));
    }

    pub(crate) fn phase(&self) -> Phase {
        match &self.stage {
            LifecycleStage::Unstarted => Phase::Unstarted,
            LifecycleStage::Starting => Phase::Starting,
            LifecycleStage::Up(..) if self.forced_exit.is_some() => Phase::Defunct,
            LifecycleStage::Up(_, MonitorMode::Unmonitored) => Phase::Discovered,
            LifecycleStage::Up(_, MonitorMode::Health) => Phase::Running,
            LifecycleStage::Up(_, MonitorMode::Drain) => Phase::Draining,
            LifecycleStage::Stopping(_) => Phase::Stopping,
            LifecycleStage::Exited(_) => Phase::Exited,
            LifecycleStage::Removing(_) => Phase::Removing,
            LifecycleStage::Removed(_) => Phase::Removed,
        }
    }

    /// Returns the running process or container, if any.
    pub(crate) fn running(&self) -> Option<&RunInfo> {
        match &self.stage {
            LifecycleStage::Up(running, _) | LifecycleStage::Stopping(running) => Some(running),
            LifecycleStage::Unstarted
            | LifecycleStage::Starting
            | LifecycleStage::Exited(_)
            | LifecycleStage::Removing(_)
            | LifecycleStage::Removed(_) => None,
        }
    }

    /// Whether the instance is down: it has exited, must be stopped, or is neither starting nor running.
    pub(crate) fn is_down(&self) -> bool {
        self.has_exited
            || self.forced_exit.is_some()
            || self.running().is_none() && !matches!(self.stage, LifecycleStage::Starting)
    }

    pub(crate) fn stop_health_checks(&mut self) {
        if let Some(health_task) = self.health_task.take() {
            health_task.abort();
        }
    }
}
