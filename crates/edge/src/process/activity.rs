//! Tracks which environments' counters have changed since the last report.
//!
//! Each report starts a new round. A worker updates a counter and then reads the round number; a report
//! increments the round number and then reads the counters. All of these operations are sequentially
//! consistent, so either that report sees the update, or the environment is listed for the next one. A worker
//! takes the lock only for an environment's first update in a round.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering, fence};

use parking_lot::Mutex;
use temps_core::model::EnvironmentId;

/// The environments whose counters have changed.
#[derive(Clone, Debug, Default)]
pub(crate) struct ChangedEnvironments(Arc<ChangeList>);

#[derive(Debug, Default)]
struct ChangeList {
    /// Incremented each time the list is taken, and only while the lock is held.
    generation: AtomicU64,
    environments: Mutex<Vec<EnvironmentId>>,
}

impl ChangedEnvironments {
    pub(crate) fn track(&self, environment: EnvironmentId) -> ChangeMarker {
        ChangeMarker { environment, listed_generation: AtomicU64::new(u64::MAX), list: Arc::clone(&self.0) }
    }

    /// Takes the list and starts a new round. The caller must read the listed environments' counters
    /// afterwards.
    pub(crate) fn take(&self) -> Vec<EnvironmentId> {
        let mut environments = self.0.environments.lock();
        self.0.generation.fetch_add(1, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        std::mem::take(&mut environments)
    }
}

/// Handle through which workers mark one environment's counters as changed.
#[derive(Debug)]
pub(crate) struct ChangeMarker {
    environment: EnvironmentId,
    listed_generation: AtomicU64,
    list: Arc<ChangeList>,
}

impl ChangeMarker {
    /// Increments one of the environment's counters.
    pub(crate) fn increment(&self, counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::SeqCst);
        self.mark_changed();
    }

    /// Includes the environment in the next report.
    pub(crate) fn mark_changed(&self) {
        let current_generation = || self.list.generation.load(Ordering::SeqCst);
        if self.listed_generation.load(Ordering::SeqCst) != current_generation() {
            let mut environments = self.list.environments.lock();
            environments.push(self.environment);
            self.listed_generation.store(current_generation(), Ordering::SeqCst);
        }
    }
}
