//! Counts the error lines that this node's worker processes log while their environment is being deployed.
//! The cluster uses the counts to compare the new release with the old release.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use futures_util::{StreamExt, TryStreamExt};
use temps_core::command::Observation;
use temps_core::model::{DeploymentId, ERROR_LINE_WINDOW, ErrorLines, InstanceId, Millis};
use temps_core::text::log_level::LogLevel;
use tokio::task::AbortHandle;

use super::outbox::{Fact, FactKey};
use super::{Event, Reconciler};
use crate::logs::Until;
use crate::runtime::Runtime;

const COUNT_INTERVAL: Duration = Duration::from_secs(5);
/// Maximum number of log lines to read. For a worker that logs more, the count covers a shorter period.
const MAX_LINES: usize = 2_000;

#[derive(Debug, Default)]
pub(super) struct ErrorCounts(BTreeMap<InstanceId, WorkerCount>);

#[derive(Debug)]
struct WorkerCount {
    deployment: DeploymentId,
    due_at: Instant,
    /// The latest count. No other starts until it has finished, so a log that is slow to read is counted less
    /// often.
    task: Option<AbortHandle>,
    lines: Option<ErrorLines>,
}

impl ErrorCounts {
    pub(super) fn on_counted(&mut self, id: InstanceId, lines: ErrorLines) {
        // Update only if the count has changed, because each report is an entry in the replicated log.
        if let Some(count) =
            self.0.get_mut(&id).filter(|count| count.lines.is_none_or(|old| old.count != lines.count))
        {
            count.lines = Some(lines);
        }
    }

    pub(super) fn facts(&self) -> impl Iterator<Item = Fact> {
        self.0.iter().filter_map(|(id, count)| {
            Some(Fact {
                key: FactKey::ErrorLines(*id),
                observation: Observation::ErrorLines {
                    deployment: count.deployment,
                    instance: *id,
                    lines: count.lines?,
                },
                min_interval: Duration::ZERO,
                resend_after: None,
            })
        })
    }
}

impl Reconciler {
    pub(super) fn count_error_lines(&mut self, now: Instant) {
        let state = self.ledger.state();
        let mut known = std::mem::take(&mut self.error_counts.0);
        if self.assignment.monitored_releases.is_empty() {
            return;
        }
        let workers = self
            .assignment
            .instances
            .iter()
            .filter(|(_, task)| !task.process.http && !task.run_once && !task.is_database);
        for (&id, task) in workers {
            let deployment =
                state.active_deployment(task.instance.environment).filter(|d| d.watches_error_lines());
            let Some(deployment) = deployment else { continue };
            // Leave out what a new worker has logged up to the end of an excuse.
            let excuse = state.environments.get(&deployment.environment).and_then(|e| e.excuse);
            let excuse = excuse.filter(|_| task.instance.deployment == Some(deployment.id));
            let deployment = deployment.id;
            let count = known.remove(&id).filter(|count| count.deployment == deployment);
            let mut count = count.unwrap_or(WorkerCount { deployment, due_at: now, task: None, lines: None });
            if now >= count.due_at
                && count.task.as_ref().is_none_or(AbortHandle::is_finished)
                && self.local_instances.get(&id).is_some_and(|local| local.running().is_some())
            {
                count.due_at = now + COUNT_INTERVAL;
                let age = self.ledger.now().saturating_sub(task.instance.created_at);
                let window = excuse.map_or(ERROR_LINE_WINDOW, |excuse| {
                    self.ledger.now().saturating_sub(excuse.workers_count_from()).min(ERROR_LINE_WINDOW)
                });
                let runtime = Arc::clone(&self.runtime);
                let event_tx = self.event_tx.clone();
                count.task = Some(self.tasks.spawn(async move {
                    if let Some(lines) = read(&*runtime, id, age, window).await {
                        let _ = event_tx.send(Event::ErrorLinesCounted(id, lines));
                    }
                }));
            }
            self.error_counts.0.insert(id, count);
        }
        // Keep the counts of workers that have left this node. The count of an old worker's busy log may finish
        // only after its removal, and the new release is compared with it.
        known.retain(|_, count| {
            state
                .deployments
                .get(&count.deployment)
                .is_some_and(|d| d.phase.is_active() && d.watches_error_lines())
        });
        self.error_counts.0.extend(known);
    }
}

/// Counts an instance's error lines of the last `window`. Returns `None` rather than zero if its log is unreadable,
/// because zero would wrongly suggest that the release logs no errors.
async fn read(
    runtime: &dyn Runtime,
    id: InstanceId,
    instance_age: Millis,
    window: Millis,
) -> Option<ErrorLines> {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let now = Millis::try_from(now.as_millis()).unwrap_or(Millis::MAX);
    // Secrets need no mask here, because only the count leaves this function.
    let mut lines = runtime.logs(id, MAX_LINES, Until::Now).take(MAX_LINES);
    let mut line_count = 0;
    let mut count = 0;
    let mut oldest_age = 0;
    while let Some(line) = lines.try_next().await.ok()? {
        let age = now.saturating_sub(line.at);
        line_count += 1;
        oldest_age = oldest_age.max(age);
        // Skip indented lines, so that an error with a stack trace counts once.
        let is_indented = line.bytes.first().is_some_and(u8::is_ascii_whitespace);
        count += u64::from(age < window && !is_indented && LogLevel::detect(&line.bytes) == LogLevel::Error);
    }
    let covered_time = if line_count == MAX_LINES { oldest_age } else { instance_age };
    Some(ErrorLines { count, duration: covered_time.min(window) })
}
