//! An async mutex per key. Tasks that lock different keys do not block each other.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};

use parking_lot::Mutex;
use tokio::sync::OwnedMutexGuard;

/// A set of locks, one per key. Unused keys take no memory.
#[derive(Debug, Default)]
pub(crate) struct KeyedLock(Mutex<BTreeMap<String, Weak<tokio::sync::Mutex<()>>>>);

impl KeyedLock {
    pub(crate) async fn lock(&self, key: &str) -> OwnedMutexGuard<()> {
        self.mutex_for(key).lock_owned().await
    }

    fn mutex_for(&self, key: &str) -> Arc<tokio::sync::Mutex<()>> {
        let mut mutexes = self.0.lock();
        mutexes.retain(|_, mutex| mutex.strong_count() > 0);
        let existing_mutex = mutexes.get(key).and_then(Weak::upgrade);
        existing_mutex.unwrap_or_else(|| {
            let mutex = Arc::default();
            mutexes.insert(key.to_owned(), Arc::downgrade(&mutex));
            mutex
        })
    }

    /// Returns whether a task holds or is waiting for the lock for `key`.
    pub(crate) fn is_locked(&self, key: &str) -> bool {
        let mutexes = self.0.lock();
        mutexes.get(key).is_some_and(|mutex| mutex.strong_count() > 0)
    }
}
