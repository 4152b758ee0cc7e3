//! Verifies that a deployment finished correctly despite a fault.

use std::collections::{BTreeMap, BTreeSet};

use jiff::Timestamp;
use temps_tests::cluster::Cluster;
use temps_tests::cluster::deployment::{Deployment, Event, Instance, json_list, json_str};

use super::scenario::ScenarioRun;
use crate::round::INSTANCES;

/// A violated expectation, by category.
#[derive(Debug, PartialEq, Eq)]
pub(super) enum Violation {
    /// A good release was rolled back.
    FalseRollback(String),
    /// An instance was started twice, or the deployment finished twice.
    Duplicate(String),
    /// Any other incorrect outcome.
    WrongOutcome(String),
}

/// A node that was cut off. Temps replaces its instances once it is unreachable, but the timeline has no event for
/// that.
#[derive(Clone, Copy)]
pub(super) struct Partition<'a> {
    pub(super) node: &'a str,
    pub(super) events_before: usize,
}

/// Everything observed about a finished deployment.
pub(super) struct RoundResult<'a> {
    pub(super) cluster: &'a Cluster,
    pub(super) run: &'a ScenarioRun,
    /// The instances that existed before the deployment.
    pub(super) instances_before: &'a [Instance],
    /// Whether the fault may cause a node to be lost, even after the deployment has finished.
    pub(super) may_lose_node: bool,
    pub(super) partition: Option<Partition<'a>>,
    pub(super) deployment: &'a Deployment,
    /// The events that the CLI printed while it followed the deployment.
    pub(super) watched_events: &'a [Event],
    pub(super) exit: (i32, String),
}

impl RoundResult<'_> {
    pub(super) fn find_violation(&self) -> Option<Violation> {
        let deployment = self.deployment;
        let lost_nodes: Vec<&str> =
            deployment.events.iter().filter_map(|event| node_name_from_event(event, "lost")).collect();
        let expected_phases = self.run.expected_phases(&lost_nodes);
        let phase = deployment.phase.as_str();
        if !expected_phases.contains(&phase) {
            let message = format!(
                "the final phase is {phase} instead of {}: {}",
                expected_phases.join(" or "),
                deployment.reason
            );
            let is_false_rollback = expected_phases == ["succeeded"] && deployment.has_event("reverting");
            return Some(if is_false_rollback {
                Violation::FalseRollback(message)
            } else {
                Violation::WrongOutcome(message)
            });
        }
        if deployment.count_events("ended") != 1 {
            return Some(Violation::Duplicate(format!(
                "the deployment finished {} times",
                deployment.count_events("ended")
            )));
        }
        let mut duplicate_starts = deployment.instances_started_twice();
        duplicate_starts.extend(unexpected_starts(
            self.instances_before,
            deployment,
            self.partition,
            |id, decision| self.decision_time(id, decision),
        ));
        if !duplicate_starts.is_empty() {
            return Some(Violation::Duplicate(duplicate_starts.join(", ")));
        }
        let expected_code = if phase == "succeeded" { 0 } else { 3 };
        if self.exit.0 != expected_code {
            return Some(Violation::WrongOutcome(format!("the command exited with {:?}", self.exit)));
        }
        if self.watched_events != deployment.events {
            return Some(Violation::WrongOutcome(format!(
                "the command printed a different timeline: {:#?}",
                self.watched_events
            )));
        }
        let min_slots =
            if lost_nodes.is_empty() && !self.may_lose_node { slot_count(self.instances_before) } else { 1 };
        let version = self.run.version_after(deployment);
        let settle_result = self.cluster.await_settled_with_slots("hello", INSTANCES, version, min_slots);
        settle_result
            .err()
            .map(|error| error.to_string())
            .or_else(|| self.timeline_mismatch())
            .map(Violation::WrongOutcome)
    }

    /// Returns when the leader made a decision about an instance, such as `withdrawn`.
    fn decision_time(&self, id: &str, decision: &str) -> Option<Timestamp> {
        let history = self.cluster.cli().json(&["deployments", "why", id]).ok()?;
        let line = json_list(&history, "story").iter().find(|line| json_str(line, "kind") == decision)?;
        json_str(line, "time").parse().ok()
    }

    /// Returns an error message if the nodes disagree on the timeline.
    fn timeline_mismatch(&self) -> Option<String> {
        let number = self.deployment.number.to_string();
        let fetch_timeline = |node| self.cluster.cli_at(&[node]).text(&["deployments", "timeline", &number]);
        let responses: Vec<_> = (0..self.cluster.nodes.len()).map(fetch_timeline).collect();
        let mut timelines = BTreeSet::new();
        for text in responses {
            match text {
                Ok(text) => timelines.insert(text),
                Err(error) => return Some(error.to_string()),
            };
        }
        (timelines.len() != 1).then(|| format!("the nodes report different timelines: {timelines:#?}"))
    }
}

/// Returns the number of distinct slots in use. After a lost node returns, two instances can share a slot.
/// They keep sharing it if their release is still live after the deployment.
fn slot_count(instances: &[Instance]) -> usize {
    instances.iter().map(|instance| instance.slot).collect::<BTreeSet<_>>().len()
}

/// Returns the node name if the event reports the given change (`lost` or `returned`).
fn node_name_from_event<'a>(event: &'a Event, change: &str) -> Option<&'a str> {
    let kind_matches = event.kind.strip_prefix("node_") == Some(change);
    event.text.strip_prefix("Node ")?.strip_suffix(change).map(str::trim_end).filter(|_| kind_matches)
}

/// Finds instances that were started in a slot still held by another instance on a reachable node.
///
/// An instance's departure is only recorded once its node acts on it, so the replacement may appear first in the
/// timeline. That is accepted if the leader had withdrawn the instance before the start.
fn unexpected_starts(
    instances_before: &[Instance],
    deployment: &Deployment,
    partition: Option<Partition<'_>>,
    decision_time: impl Fn(&str, &str) -> Option<Timestamp>,
) -> Vec<String> {
    let instances_by_id: BTreeMap<&str, &Instance> = instances_before
        .iter()
        .chain(&deployment.instances)
        .map(|instance| (instance.id.as_str(), instance))
        .collect();
    let mut slots: BTreeMap<(u64, u64), Vec<&Instance>> = BTreeMap::new();
    for instance in instances_before {
        slots.entry((instance.release, instance.slot)).or_default().push(instance);
    }
    let (mut departed_ids, mut lost_nodes, mut problems) = (BTreeSet::new(), BTreeSet::new(), Vec::new());
    for (index, event) in deployment.events.iter().enumerate() {
        let id = event.instance.as_str();
        lost_nodes.extend(node_name_from_event(event, "lost"));
        if let Some(node) = node_name_from_event(event, "returned") {
            lost_nodes.remove(node);
        }
        match (event.kind.as_str(), instances_by_id.get(id)) {
            ("draining" | "removed" | "crashed", _) => drop(departed_ids.insert(id)),
            ("starting", None) => problems.push(format!("{id} is not among the deployment's instances")),
            ("starting", Some(new)) => {
                let occupants = slots.entry((new.release, new.slot)).or_default();
                let partition = partition.filter(|cut| index >= cut.events_before && cut.node != new.node);
                let was_withdrawn = |old: &Instance| {
                    let times = decision_time(&old.id, "withdrawn").zip(decision_time(id, "started"));
                    times.is_some_and(|(withdrawn, started)| withdrawn < started)
                };
                let holds_slot = |old: &&&Instance| {
                    !departed_ids.contains(old.id.as_str())
                        && !lost_nodes.contains(old.node.as_str())
                        && partition.is_none_or(|cut| cut.node != old.node)
                        && !was_withdrawn(old)
                };
                if let Some(occupant) = occupants.iter().find(holds_slot) {
                    problems.push(format!("{id} was started while {} still held the same slot", occupant.id));
                }
                occupants.push(new);
            }
            _ => {}
        }
    }
    problems
}

#[cfg(test)]
mod tests {
    use jiff::Timestamp;
    use temps_tests::cluster::deployment::{Deployment, Event, Instance};

    use super::{Partition, unexpected_starts};

    fn instance(id: &str, node: &str, release: u64, slot: u64) -> Instance {
        Instance { id: id.to_owned(), node: node.to_owned(), release, slot, ..Instance::default() }
    }

    fn event(line: &str) -> Event {
        let (kind, subject) = line.split_once(' ').unwrap_or((line, ""));
        let text = format!("Node {subject} {}", kind.trim_start_matches("node_"));
        Event { kind: kind.to_owned(), text, instance: subject.to_owned(), ..Event::default() }
    }

    #[test]
    fn start_requires_free_slot() {
        let instances_before = [instance("i1", "n1", 1, 0)];
        for (lines, expected_count) in [
            (&["starting i2", "draining i1"][..], 0),
            (&["starting i2", "starting i3"], 1),
            (&["starting i2", "node_lost n2", "starting i3"], 0),
            (&["starting i2", "node_lost n1", "starting i3"], 1),
            (&["starting i2", "node_lost n2", "node_returned n2", "starting i3"], 1),
            (&["starting i2", "crashed i2", "starting i3"], 0),
            (&["starting i4"], 1),
            (&["draining i1", "starting i4"], 0),
            (&["withdrawn i1", "started i4", "starting i4", "draining i1"], 0),
            (&["started i4", "starting i4", "withdrawn i1", "draining i1"], 1),
            (&["node_lost n1", "starting i4"], 0),
            (&["node_lost n3", "starting i4", "draining i1"], 1),
            (&["node_lost n3", "withdrawn i1", "started i4", "starting i4", "draining i1"], 0),
            (&["starting i4", "draining i1", "node_lost n3"], 1),
            (&["starting i9"], 1),
            (&["starting i2", "partition n2", "starting i3"], 0),
            (&["starting i2", "partition n1", "starting i3"], 1),
            (&["starting i2", "starting i3", "partition n2"], 1),
            (&["starting i2", "partition n2", "starting i5"], 1),
        ] {
            let deployment = Deployment {
                events: lines.iter().copied().map(event).collect(),
                instances: vec![
                    instance("i2", "n2", 2, 0),
                    instance("i3", "n3", 2, 0),
                    instance("i4", "n2", 1, 0),
                    instance("i5", "n2", 2, 0),
                ],
                ..Deployment::default()
            };
            let partition = lines.iter().enumerate().find_map(|(events_before, line)| {
                Some(Partition { node: line.strip_prefix("partition ")?, events_before })
            });
            let decision_time = |id: &str, decision: &str| {
                let (_, second) =
                    lines.iter().zip(0..).find(|(line, _)| **line == format!("{decision} {id}"))?;
                Timestamp::from_second(second).ok()
            };
            let problems = unexpected_starts(&instances_before, &deployment, partition, decision_time);
            assert_eq!(problems.len(), expected_count, "{lines:?}");
        }
    }
}
