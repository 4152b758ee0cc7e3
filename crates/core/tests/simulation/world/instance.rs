//! A simulated instance, and everything that decides how it behaves.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use rand::RngExt;
use rand::rngs::StdRng;
use temps_core::model::{Artifact, ArtifactKind, Exit, Millis, NodeId, ObservedState, Variables};
use temps_core::nodes::assignment::InstanceTask;

/// The secret with which applications use their shared dependency.
pub(crate) const PASSWORD: &str = "PASSWORD";
/// A secret that only few requests use, so that no error rate reveals a revoked value. Its values are increasing
/// numbers.
pub(crate) const API_KEY: &str = "API_KEY";
/// How long health checks take to notice a failure.
const CHECK_TIME: Millis = 8_000;

/// The simulated behaviour of a release's instances and builds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Behaviour {
    Good,
    NeverHealthy,
    ExitsImmediately,
    /// Exits after being ready for the given time.
    Crashes(Millis),
    /// Has requests that never finish, so every drain times out.
    NeverDrains,
    BuildFails,
    BuildHangs,
    /// The release command fails.
    CommandFails,
    /// The release command and the runs of jobs never end.
    CommandHangs,
    /// Responds to most requests with an error.
    FailsRequests,
    FailsAllRequests,
    /// Responds slowly, also after its warm-up.
    Slow,
    /// Is so slow that the edge refuses half of its requests at the concurrency limit.
    Overloaded,
    /// Exits at its start on one node.
    ExitsOn(NodeId),
    /// The process `worker` exits at its start.
    WorkerExits,
    /// Never becomes healthy if the shared dependency is down at its start.
    ConnectsAtStart,
}

/// The world outside the cluster. All of it may change while instances run.
#[derive(Debug, Default)]
pub(crate) struct Conditions {
    /// How each release behaves, by the digest of its artifact.
    pub(crate) behaviours: BTreeMap<String, Behaviour>,
    /// The artifacts that exit at their start since a migration. Their running instances keep working.
    pub(crate) outdated: BTreeSet<String>,
    /// Whether clients keep a request open to every instance.
    pub(crate) has_open_streams: bool,
    /// Since when the shared dependency is down.
    pub(crate) outage_since: Option<Millis>,
    /// The values of [`PASSWORD`] with which every request fails.
    pub(crate) wrong_passwords: BTreeSet<String>,
    /// For how long a new instance responds slowly.
    pub(crate) warm_up: Millis,
    /// How long the longest normal request takes, or 0 if all are short.
    pub(crate) longest_request: Millis,
    /// Whether the site has only a visitor every few minutes.
    pub(crate) is_quiet: bool,
}

impl Conditions {
    pub(crate) fn behaviour(&self, digest: &str) -> Behaviour {
        self.behaviours.get(digest).copied().unwrap_or(Behaviour::Good)
    }

    pub(crate) fn has_wrong_password(&self, variables: &Variables) -> bool {
        variables.get(PASSWORD).is_some_and(|password| self.wrong_passwords.contains(&password.0))
    }

    /// Returns the share of an instance's requests that fail. The background error rate is 2%.
    pub(crate) fn error_rate(&self, task: &InstanceTask) -> f64 {
        match self.behaviour(content_digest(&task.artifact)) {
            _ if self.outage_since.is_some() || self.has_wrong_password(&task.variables) => 1.0,
            Behaviour::FailsAllRequests => 1.0,
            Behaviour::FailsRequests => 0.6,
            _ => 0.02,
        }
    }
}

#[derive(Debug)]
pub(super) struct VirtualInstance {
    digest: String,
    pub(super) behaviour: Behaviour,
    started_at: Millis,
    ready_after: Millis,
    ready_at: Option<Millis>,
    exits_at_start: bool,
    is_disconnected: bool,
    is_unhealthy: bool,
    is_command: bool,
    is_database: bool,
    pub(super) stop_requested: bool,
    pub(super) exited: bool,
    pub(super) reported_state: Option<ObservedState>,
    pub(super) reported_draining: bool,
    pub(super) reported_hung: bool,
    pub(super) drained_at: Millis,
    /// When long requests occupy all threads, so that health checks time out.
    pub(super) busy_time: Range<Millis>,
    max_silence: Millis,
}

impl VirtualInstance {
    pub(super) fn start(task: &InstanceTask, conditions: &Conditions, now: Millis, rng: &mut StdRng) -> Self {
        let digest = content_digest(&task.artifact);
        let behaviour = conditions.behaviour(digest);
        Self {
            digest: digest.to_owned(),
            behaviour,
            started_at: now,
            ready_after: rng.random_range(0..4_000),
            ready_at: None,
            exits_at_start: conditions.outdated.contains(digest)
                || behaviour == Behaviour::ExitsOn(task.instance.node),
            is_disconnected: behaviour == Behaviour::ConnectsAtStart && conditions.outage_since.is_some(),
            is_unhealthy: false,
            is_command: task.run_once,
            is_database: task.is_database,
            stop_requested: false,
            exited: false,
            reported_state: None,
            reported_draining: false,
            reported_hung: false,
            drained_at: now + rng.random_range(0..8_000),
            busy_time: 0..0,
            max_silence: task.max_silence,
        }
    }

    pub(super) fn advance(&mut self, process: &str, conditions: &Conditions, now: Millis) {
        if self.exited {
            return;
        }
        let age = now - self.started_at;
        self.behaviour = conditions.behaviour(&self.digest);
        if self.is_command {
            self.exited = age >= self.ready_after && self.behaviour != Behaviour::CommandHangs;
            return;
        }
        if self.exits_at_start
            || self.behaviour == Behaviour::ExitsImmediately
            || self.behaviour == Behaviour::WorkerExits && process == "worker"
        {
            self.exited = age > 300;
            return;
        }
        let outage_since = conditions.outage_since.filter(|_| !self.is_database);
        self.is_unhealthy = self.is_disconnected
            || self.behaviour == Behaviour::NeverHealthy
            || self.looks_hung(now) && now > self.busy_time.start + self.max_silence + CHECK_TIME
            || outage_since.is_some_and(|since| self.ready_at.is_none() || now > since + CHECK_TIME);
        if !self.is_unhealthy && age >= self.ready_after {
            self.ready_at.get_or_insert(now);
        }
        if let (Behaviour::Crashes(after), Some(ready_at)) = (self.behaviour, self.ready_at) {
            self.exited = now - ready_at > after;
        }
    }

    pub(super) fn looks_hung(&self, now: Millis) -> bool {
        self.busy_time.contains(&now) && now > self.busy_time.start + CHECK_TIME / 2
    }

    pub(super) fn is_slow(&self, conditions: &Conditions, now: Millis) -> bool {
        self.behaviour == Behaviour::Slow || self.ready_at.is_some_and(|at| now < at + conditions.warm_up)
    }

    pub(super) fn observed_state(&self, now: Millis) -> ObservedState {
        match (self.exited, self.ready_at) {
            (true, _) => ObservedState::Exited,
            (false, Some(_)) if self.is_unhealthy => ObservedState::Unready,
            (false, Some(_)) => ObservedState::Ready,
            (false, None) if now - self.started_at > CHECK_TIME && !self.is_command => ObservedState::Unready,
            (false, None) => ObservedState::Starting,
        }
    }

    pub(super) fn exit(&self) -> Exit {
        let succeeded = self.stop_requested || self.is_command && self.behaviour != Behaviour::CommandFails;
        Exit { code: Some(i32::from(!succeeded)), requested: self.stop_requested, ..Exit::default() }
    }
}

/// Returns the digest that the artifact has, or will have once it is stored.
fn content_digest(artifact: &Artifact) -> &str {
    match &artifact.kind {
        ArtifactKind::Image { id, .. } if artifact.is_unstored_image() => id,
        ArtifactKind::Image { .. } | ArtifactKind::Bundle => &artifact.digest,
    }
}
