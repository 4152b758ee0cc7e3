//! Stores the cluster's open problems and each node's failing background tasks, and sends notifications about
//! the problems.

use std::collections::BTreeMap;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found};
use crate::command::ProblemCommand;
use crate::model::{EventId, FailingTask, NodeId, ProblemNotice, ProblemRecord, Topic};
use crate::notification;

const MAX_FAILING_TASKS: usize = 64;
const MAX_TEXT_BYTES: usize = 1_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn apply_problems(&mut self, command: &ProblemCommand) -> ApplyResult {
        match command {
            ProblemCommand::TaskFailures { node, failures } => self.set_task_failures(*node, failures),
            ProblemCommand::Record { changes } => self.record_problems(changes),
        }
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
