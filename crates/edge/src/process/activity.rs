//! Which environments have counted something since the last report.
//!
//! A worker changes a counter and then reads the round; a report changes the round and then reads the counters. All of this is
//! sequentially consistent, so either that report sees the count, or the environment is listed for the next one. A worker takes
//! the lock only for an environment's first count in a round.

use std::sync::atomic::{AtomicU64, Ordering, fence};
use std::sync::{Arc, Mutex, PoisonError};

use temps_core::model::EnvironmentId;

/// The list of these environments.
#[derive(Clone, Debug, Default)]
pub(crate) struct Active(Arc<List>);

#[derive(Debug, Default)]
struct List {
    /// How often the list was taken. It changes only under the lock.
    round: AtomicU64,
    environments: Mutex<Vec<EnvironmentId>>,
}

impl Active {
    pub(crate) fn watch(&self, environment: EnvironmentId) -> Activity {
        Activity { environment, listed_in: AtomicU64::new(u64::MAX), list: Arc::clone(&self.0) }
    }

    /// Empties the list. The counters of what it had must be read afterwards.
    pub(crate) fn take(&self) -> Vec<EnvironmentId> {
        let mut environments = self.0.environments.lock().unwrap_or_else(PoisonError::into_inner);
        self.0.round.fetch_add(1, Ordering::SeqCst);
        fence(Ordering::SeqCst);
        std::mem::take(&mut environments)
    }
}

/// Puts one environment on the list.
#[derive(Debug)]
pub(crate) struct Activity {
    environment: EnvironmentId,
    listed_in: AtomicU64,
    list: Arc<List>,
}

impl Activity {
    /// Adds one to a counter of the environment.
    pub(crate) fn count(&self, counter: &AtomicU64) {
        counter.fetch_add(1, Ordering::SeqCst);
        self.note();
    }

    /// Has the environment added up for the next report.
    pub(crate) fn note(&self) {
        let round = || self.list.round.load(Ordering::SeqCst);
        if self.listed_in.load(Ordering::SeqCst) != round() {
            let mut environments = self.list.environments.lock().unwrap_or_else(PoisonError::into_inner);
            environments.push(self.environment);
            self.listed_in.store(round(), Ordering::SeqCst);
        }
    }
}
