//! Decides which facts (local observations) to report to the cluster, and when. This module performs no I/O.
//!
//! Facts are not queued. Each report contains every current fact that the cluster does not know yet, and only
//! one report is in flight at a time. Reports are therefore ordered, and a newer fact replaces an older
//! unsent one. If a report is dropped, the facts that are still true are sent again.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use temps_core::command::{Command, Observation};
use temps_core::model::{DeploymentId, EnvironmentId, InstanceId, NodeId};

/// Delay before the next report after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// Identifies what an observation is about. Observations in a report are sorted by this key.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum FactKey {
    Draining(InstanceId),
    Drained(InstanceId),
    /// Requests aborted by the drain timeout.
    DrainTimedOut(InstanceId),
    /// The assets collected from an instance.
    Archive(InstanceId),
    /// The observed state of an instance.
    Instance(InstanceId),
    /// Whether an instance is hung.
    Hung(InstanceId),
    /// The routing table that the edge serves.
    Applied,
    /// Whether an artifact is stored.
    Artifact(String),
    /// The image of a build, before it is stored.
    Storing(DeploymentId),
    /// The result of a build.
    Build(DeploymentId),
    /// The node's condition, such as its labels and free disk space.
    Node,
    /// Requests to a preview.
    PreviewRequested(EnvironmentId),
    Traffic(EnvironmentId),
    FailingRequests(EnvironmentId),
    ErrorLines(InstanceId),
    SmokeTest(InstanceId),
    /// The baseline traffic before a deployment.
    Baseline(DeploymentId),
}

/// An observation to report to the cluster, with its rate limits.
#[derive(Clone, Debug)]
pub(crate) struct Fact {
    pub(crate) key: FactKey,
    pub(crate) observation: Observation,
    /// After an observation is acknowledged, the minimum delay before a different observation with the same
    /// key is sent.
    pub(crate) min_interval: Duration,
    /// Delay before an acknowledged observation is resent if it is still missing from the cluster state.
    pub(crate) resend_after: Option<Duration>,
}

/// Tracks the acknowledged observations and the report in flight.
#[derive(Debug)]
pub(crate) struct Outbox {
    node: NodeId,
    boot: u64,
    seq: u64,
    acked_facts: BTreeMap<FactKey, (Observation, Instant)>,
    in_flight_facts: Option<Vec<(FactKey, Observation)>>,
    retry_at: Option<Instant>,
}

impl Outbox {
    /// Creates an outbox. `boot` must increase with every start of this node's server.
    pub(crate) fn new(node: NodeId, boot: u64) -> Self {
        Self { node, boot, seq: 0, acked_facts: BTreeMap::new(), in_flight_facts: None, retry_at: None }
    }

    /// Returns the next report, if one is due.
    ///
    /// `known_boot` is the highest boot number that the cluster has recorded for this node. It can exceed the
    /// outbox's boot number after the wall clock is set back. The outbox then switches to `known_boot + 1`,
    /// so that the cluster does not drop the reports.
    pub(crate) fn next_report(&mut self, facts: Vec<Fact>, known_boot: u64, now: Instant) -> Option<Command> {
        self.acked_facts.retain(|key, _| facts.iter().any(|fact| fact.key == *key));
        if self.in_flight_facts.is_some() || self.retry_at.is_some_and(|at| now < at) {
            return None;
        }
        self.retry_at = None;
        // Send the latest traffic counts early if another observation in this batch may end a deployment, so
        // that the deployment's final request counts are up to date.
        let may_end_deployment = facts.iter().any(|fact| {
            matches!(fact.key, FactKey::Applied | FactKey::Instance(_)) && self.is_due(fact, now)
        });
        let is_new_traffic = |fact: &Fact| {
            matches!(fact.key, FactKey::Traffic(_)) && self.is_due(fact, now + fact.min_interval)
        };
        let is_sent = |fact: &Fact| self.is_due(fact, now) || may_end_deployment && is_new_traffic(fact);
        let mut due_facts: Vec<Fact> = facts.into_iter().filter(is_sent).collect();
        if due_facts.is_empty() {
            return None;
        }
        due_facts.sort_by(|a, b| a.key.cmp(&b.key));
        if known_boot > self.boot {
            self.boot = known_boot + 1;
            self.seq = 0;
        }
        self.seq += 1;
        let observations = due_facts.iter().map(|fact| fact.observation.clone()).collect();
        self.in_flight_facts = Some(due_facts.into_iter().map(|fact| (fact.key, fact.observation)).collect());
        Some(Command::Report { node: self.node, boot: self.boot, seq: self.seq, observations })
    }

    fn is_due(&self, fact: &Fact, now: Instant) -> bool {
        let Some((acked_observation, acked_at)) = self.acked_facts.get(&fact.key) else { return true };
        let elapsed = now.duration_since(*acked_at);
        if *acked_observation == fact.observation {
            fact.resend_after.is_some_and(|r| elapsed >= r)
        } else {
            elapsed >= fact.min_interval
        }
    }

    /// Records that the cluster acknowledged the in-flight report.
    pub(crate) fn on_ack(&mut self, now: Instant) {
        for (key, observation) in self.in_flight_facts.take().unwrap_or_default() {
            self.acked_facts.insert(key, (observation, now));
        }
    }

    /// Records that the in-flight report was not acknowledged. The report may still have been committed.
    pub(crate) fn on_failure(&mut self, now: Instant) {
        self.in_flight_facts = None;
        self.retry_at = Some(now + RETRY_DELAY);
    }

    /// Whether the outbox has no report in flight and no retry scheduled.
    pub(crate) fn is_idle(&self) -> bool {
        self.in_flight_facts.is_none() && self.retry_at.is_none()
    }

    /// Whether the cluster has acknowledged an observation with this key.
    pub(crate) fn is_acked(&self, key: &FactKey) -> bool {
        self.acked_facts.contains_key(key)
    }
}

#[cfg(test)]
mod tests {
    use std::time::{Duration, Instant};

    use temps_core::command::{Command, Observation};
    use temps_core::model::{InstanceId, NodeId};

    use super::{Fact, FactKey, Outbox, RETRY_DELAY};

    fn draining_fact(in_flight: u64) -> Fact {
        Fact {
            key: FactKey::Draining(InstanceId(7)),
            observation: Observation::Draining { instance: InstanceId(7), in_flight },
            min_interval: Duration::from_secs(1),
            resend_after: Some(Duration::from_secs(10)),
        }
    }

    fn applied_fact(index: u64) -> Fact {
        let observation = Observation::Applied { index };
        Fact { key: FactKey::Applied, observation, min_interval: Duration::ZERO, resend_after: None }
    }

    fn report_parts(command: Option<Command>) -> Option<(u64, u64, Vec<Observation>)> {
        match command? {
            Command::Report { node: NodeId(2), boot, seq, observations } => Some((boot, seq, observations)),
            other => unreachable!("expected a report from node 2: {other:?}"),
        }
    }

    #[test]
    fn sends_one_report_at_a_time_with_latest_facts() {
        let mut outbox = Outbox::new(NodeId(2), 5);
        let now = Instant::now();
        let first_report =
            report_parts(outbox.next_report(vec![applied_fact(1)], 0, now)).expect("a report is due");
        assert_eq!(first_report, (5, 1, vec![applied_fact(1).observation]));
        assert_eq!(outbox.next_report(vec![applied_fact(2), draining_fact(1)], 0, now), None);
        outbox.on_ack(now);
        let (_, seq, observations) =
            report_parts(outbox.next_report(vec![applied_fact(3), draining_fact(2)], 0, now))
                .expect("a report is due");
        assert_eq!((seq, observations), (2, vec![draining_fact(2).observation, applied_fact(3).observation]));
    }

    #[test]
    fn resends_current_facts_with_new_seq_after_failure() {
        let mut outbox = Outbox::new(NodeId(2), 5);
        let now = Instant::now();
        assert!(outbox.next_report(vec![draining_fact(1)], 0, now).is_some());
        outbox.on_failure(now);
        assert!(!outbox.is_acked(&draining_fact(1).key));
        assert_eq!(outbox.next_report(vec![draining_fact(2)], 0, now), None);
        let (_, seq, observations) =
            report_parts(outbox.next_report(vec![draining_fact(2)], 0, now + RETRY_DELAY))
                .expect("a report is due");
        assert_eq!((seq, observations), (2, vec![draining_fact(2).observation]));
        outbox.on_ack(now);
        assert!(outbox.is_acked(&draining_fact(1).key));
    }

    #[test]
    fn rate_limits_acknowledged_facts() {
        let mut outbox = Outbox::new(NodeId(2), 5);
        let now = Instant::now();
        assert!(outbox.next_report(vec![draining_fact(1), applied_fact(1)], 0, now).is_some());
        outbox.on_ack(now);
        assert_eq!(outbox.next_report(vec![draining_fact(1), applied_fact(1)], 0, now), None);
        assert_eq!(outbox.next_report(vec![draining_fact(2), applied_fact(1)], 0, now), None);
        let later = now + Duration::from_secs(1);
        assert!(outbox.next_report(vec![draining_fact(2), applied_fact(1)], 0, later).is_some());
        outbox.on_ack(later);
        let much_later = later + Duration::from_secs(10);
        let (_, _, observations) =
            report_parts(outbox.next_report(vec![draining_fact(2), applied_fact(1)], 0, much_later))
                .expect("a report is due");
        assert_eq!(observations, [draining_fact(2).observation]);
    }

    #[test]
    fn keeps_reporting_after_clock_goes_back() {
        let mut outbox = Outbox::new(NodeId(2), 5);
        let now = Instant::now();
        let (boot, seq, _) =
            report_parts(outbox.next_report(vec![applied_fact(1)], 9, now)).expect("a report is due");
        assert_eq!((boot, seq), (10, 1));
    }
}
