//! Monitors the node itself: free disk space, the runtime's health, and the quorum lease.

use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::{Exit, InstanceId, ObservedState};
use temps_core::text;

use super::condition::NodeCondition;
use super::lease::{BootTimestamp, Lease};
use super::{Event, Reconciler};
use crate::host::usage;
use crate::local::LifecycleStage;
use crate::store::DiskSpace;

const RUNTIME_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const RUNTIME_CHECK_TIMEOUT: Duration = Duration::from_secs(5);
const DISK_CHECK_INTERVAL: Duration = Duration::from_secs(5);
const QUORUM_TIMEOUT: Duration = Duration::from_secs(10);
const SAVING_TASK: &str = "the saving of the time of the last quorum";

/// The node's own condition and lease, and the checks that update them.
#[derive(Debug)]
pub(super) struct NodeMonitor {
    pub(super) condition: NodeCondition,
    pub(super) lease: Lease,
    /// File that stores the time of the last successful quorum check, so that it survives server restarts.
    quorum_file: PathBuf,
    pub(super) disk_paths: Vec<PathBuf>,
    runtime_check: PeriodicCheck,
    disk_check: PeriodicCheck,
}

/// Schedules a periodic check and prevents overlapping runs.
#[derive(Debug, Default)]
struct PeriodicCheck {
    in_progress: bool,
    last_started_at: Option<Instant>,
}

impl PeriodicCheck {
    fn try_start(&mut self, now: Instant, interval: Duration) -> bool {
        let is_due = self.last_started_at.is_none_or(|last| now.saturating_duration_since(last) >= interval);
        if self.in_progress || !is_due {
            return false;
        }
        self.in_progress = true;
        self.last_started_at = Some(now);
        true
    }
}

impl NodeMonitor {
    pub(super) fn new(
        condition: NodeCondition,
        disk_paths: Vec<PathBuf>,
        lease: Duration,
        data_dir: &Path,
    ) -> Self {
        let quorum_file = data_dir.join("quorum.json");
        Self {
            condition,
            lease: Lease::new(lease, BootTimestamp::age(&quorum_file), Instant::now()),
            quorum_file,
            disk_paths,
            runtime_check: PeriodicCheck::default(),
            disk_check: PeriodicCheck::default(),
        }
    }

    pub(super) fn on_runtime_checked(&mut self, problem: Option<String>) {
        self.runtime_check.in_progress = false;
        self.condition.set_problem(problem, Instant::now());
    }

    pub(super) fn on_disk_checked(&mut self, disk: Option<DiskSpace>) {
        self.disk_check.in_progress = false;
        self.condition.set_disk(disk);
    }

    /// Measures the disk after a failure, because the periodic check may be seconds old. The node then reports a full
    /// disk together with the failure.
    pub(super) fn measure_disk(&mut self) {
        self.condition.set_disk(DiskSpace::fullest(&self.disk_paths));
    }

    pub(super) fn is_disk_full(&mut self) -> bool {
        self.measure_disk();
        // The free space is rounded down to the limit at which a disk counts as full.
        self.condition.free_disk == Some(0)
    }

    pub(super) fn on_quorum_checked(&mut self, requested_at: Instant, has_quorum: bool) {
        self.lease.finish_check();
        if has_quorum {
            self.lease.renew(requested_at);
        }
    }
}

impl Reconciler {
    pub(super) fn check_node(&mut self, now: Instant) {
        if self.node_monitor.runtime_check.try_start(now, RUNTIME_CHECK_INTERVAL) {
            let runtime = Arc::clone(&self.runtime);
            let event_tx = self.event_tx.clone();
            self.tasks.spawn(async move {
                let timeout_message = |_| Some("the runtime on this node is not responding".to_owned());
                let check_result = tokio::time::timeout(RUNTIME_CHECK_TIMEOUT, runtime.problem()).await;
                let _ = event_tx.send(Event::RuntimeProblem(check_result.unwrap_or_else(timeout_message)));
            });
        }
        if !self.node_monitor.disk_paths.is_empty()
            && self.node_monitor.disk_check.try_start(now, DISK_CHECK_INTERVAL)
        {
            self.node_monitor.condition.set_memory(usage::total_and_available_memory());
            let disks = self.node_monitor.disk_paths.clone();
            let event_tx = self.event_tx.clone();
            // Runs on a blocking thread, so a hung disk stalls only this check.
            self.tasks.spawn_blocking(move || {
                let _ = event_tx.send(Event::FreeDisk(DiskSpace::fullest(&disks)));
            });
        }
    }

    /// Renews the lease. If the lease has expired, stops exclusive instances, because other nodes may now
    /// start them.
    pub(super) fn enforce_lease(&mut self, now: Instant) {
        let exclusive_instance_ids = self.exclusive_instances();
        if exclusive_instance_ids.is_empty() {
            return self.ledger.tasks().clear(SAVING_TASK);
        }
        if self.node_monitor.lease.try_start_check(now) {
            let ledger = Arc::clone(&self.ledger);
            let event_tx = self.event_tx.clone();
            let file = self.node_monitor.quorum_file.clone();
            self.tasks.spawn(async move {
                let requested_at = Instant::now();
                let timestamp = BootTimestamp::now();
                let has_quorum =
                    matches!(tokio::time::timeout(QUORUM_TIMEOUT, ledger.barrier()).await, Ok(Ok(_)));
                let _ = event_tx.send(Event::QuorumChecked(requested_at, has_quorum));
                if has_quorum {
                    let result = tokio::task::spawn_blocking(move || timestamp.write(&file)).await;
                    if let Ok(result) = result {
                        ledger.tasks().record(SAVING_TASK, result);
                    }
                }
            });
        }
        if !self.node_monitor.lease.is_expired(now) {
            return;
        }
        let lease_ms = u64::try_from(self.node_monitor.lease.duration().as_millis()).unwrap_or(u64::MAX);
        let error = format!("stopped: the instance's node had no quorum for {}", text::duration(lease_ms));
        for id in exclusive_instance_ids {
            if let Some(instance) = self.local_instances.get_mut(&id)
                && matches!(instance.stage, LifecycleStage::Up(..))
                && instance.forced_exit.is_none()
            {
                tracing::warn!(instance = %id, error, "lease expired; stopping exclusive instance");
                let error = Some(error.clone());
                instance.mark_defunct(Exit { error, external_cause: true, ..Exit::default() });
            }
        }
    }

    /// Returns the running or pending instances that another node may take over once this node's lease
    /// expires.
    fn exclusive_instances(&self) -> Vec<InstanceId> {
        let leased_tasks = self.assignment.instances.values().filter(|task| task.needs_lease());
        leased_tasks
            .filter(|task| {
                let instance = self.local_instances.get(&task.instance.id);
                // An instance may be running even though the runtime has not listed it yet.
                instance.map_or(task.instance.observed < ObservedState::Exited, |local| {
                    matches!(
                        local.stage,
                        LifecycleStage::Unstarted | LifecycleStage::Starting | LifecycleStage::Up(..)
                    )
                })
            })
            .map(|task| task.instance.id)
            .collect()
    }
}
