//! Stores the cluster's open problems and each node's failing background tasks, and sends notifications about
//! the problems.

use std::collections::{BTreeMap, BTreeSet};

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::ProblemCommand;
use crate::model::{
    BrokenPath, DeploymentId, EventId, FailingTask, InstanceId, MAX_BROKEN_PATHS, NodeId, ProblemNotice,
    ProblemRecord, TargetEvent, Topic,
};
use crate::notification;

const MAX_FAILING_TASKS: usize = 64;
const MAX_TEXT_BYTES: usize = 1_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_problems(&mut self, command: &ProblemCommand) -> ApplyResult {
        match command {
            ProblemCommand::TaskFailures { node, failures } => self.set_task_failures(*node, failures),
            ProblemCommand::Record { changes } => self.record_problems(changes),
            ProblemCommand::BrokenPaths { deployment, paths } => self.add_broken_paths(*deployment, paths),
            ProblemCommand::NearMemoryLimit { node, instances } => {
                self.set_near_memory_limit(*node, instances)
            }
        }
    }

    fn add_broken_paths(&mut self, id: DeploymentId, paths: &[BrokenPath]) -> ApplyResult {
        let deployment =
            self.state.deployments.get(&id).ok_or_else(|| not_found(format!("deployment {id}")))?;
        let (environment, known) = (deployment.environment, &deployment.broken_paths);
        let is_new = |new: &&BrokenPath| {
            new.path.len() <= MAX_TEXT_BYTES && known.iter().all(|old| old.path != new.path)
        };
        let free_places = MAX_BROKEN_PATHS.saturating_sub(known.len());
        let paths: Vec<_> = paths.iter().filter(is_new).take(free_places).cloned().collect();
        if paths.is_empty() {
            return unchanged();
        }
        if let Some(deployment) = self.state.deployments.get_mut(&id) {
            deployment.broken_paths.extend(paths.iter().cloned());
        }
        self.emit_target_event(
            Some(id),
            Some(environment),
            TargetEvent::PathsBroken { deployment: id, paths },
        );
        done()
    }

    fn set_near_memory_limit(&mut self, node: NodeId, near: &BTreeSet<InstanceId>) -> ApplyResult {
        let instances = &self.state.instances;
        let node_of = |id: &InstanceId| instances.get(id).filter(|i| i.occupies_node()).map(|i| i.node);
        self.state.near_memory_limit.retain(|id| node_of(id).is_some_and(|other| other != node));
        self.state.near_memory_limit.extend(near.iter().filter(|id| node_of(id) == Some(node)));
        done()
    }

    fn set_task_failures(&mut self, node: NodeId, failures: &BTreeMap<String, FailingTask>) -> ApplyResult {
        let nodes = &self.state.nodes;
        if !nodes.contains_key(&node) {
            return Err(not_found(format!("node {node}")));
        }
        let is_too_long =
            |(name, failure): (&String, &FailingTask)| name.len().max(failure.reason.len()) > MAX_TEXT_BYTES;
        if failures.len() > MAX_FAILING_TASKS || failures.iter().any(is_too_long) {
            return Err(invalid("the list of failing tasks is too long"));
        }
        self.state.task_failures.insert(node, failures.clone());
        self.state.task_failures.retain(|id, failures| nodes.contains_key(id) && !failures.is_empty());
        done()
    }

    fn record_problems(&mut self, changes: &BTreeMap<String, Option<ProblemRecord>>) -> ApplyResult {
        // Group related problems into one notification, because a single cause can produce many problems. For
        // example, a failing certificate produces one for each of its names.
        let mut groups = BTreeMap::<_, Vec<ProblemNotice>>::new();
        for (key, record) in changes {
            let old = match record {
                Some(record) => self.state.problems.insert(key.clone(), record.clone()),
                None => self.state.problems.remove(key),
            };
            let new = record.as_ref().and_then(|record| record.notice.clone());
            let (topic, notice) = match (old.and_then(|record| record.notice), new) {
                (None, Some(notice)) if notice.is_warning => (Topic::Warning, notice),
                (None, Some(notice)) => (Topic::Problem, notice),
                // Send `Resolved` only for problems. A warning may have ended because it turned into a
                // problem, and `Resolved` would then be misleading.
                (Some(notice), None) if !notice.is_warning => (Topic::Resolved, notice),
                _ => continue,
            };
            groups
                .entry((topic, notice.project.clone(), notice.environment.clone()))
                .or_default()
                .push(notice);
        }
        for ((topic, ..), notices) in groups {
            if let Some(notification) =
                notification::for_problems(self.state, self.wall_time, topic, &notices)
            {
                self.enqueue(EventId { index: self.index, position: self.event_seq }, notification);
                self.event_seq += 1;
            }
        }
        done()
    }
}
