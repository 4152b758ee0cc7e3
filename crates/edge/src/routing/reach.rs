//! Whether the edge of another node responds. [`crate::upstream::ping`] finds that out, and requests only read it.

use std::sync::atomic::{AtomicBool, AtomicU8, Ordering};

use tokio::sync::Notify;

/// How long a peer has not responded to a ping.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Liveness {
    /// It responds.
    Up,
    /// It has not been pinged yet, and gets requests.
    Unknown,
    /// Its response is late. It gets only requests that nobody else can take.
    Suspect,
    /// It gets no requests: they wait for it, or for another instance.
    Silent,
    /// It has been silent for so long that the cluster should know.
    Unreachable,
}

/// What is known about one peer.
#[derive(Debug)]
pub(crate) struct Reach {
    liveness: AtomicU8,
    /// A request went there since the last ping.
    used: AtomicBool,
    changed: Notify,
}

impl Default for Reach {
    fn default() -> Self {
        Self {
            liveness: AtomicU8::new(Liveness::Unknown as u8),
            used: AtomicBool::new(false),
            changed: Notify::new(),
        }
    }
}

impl Reach {
    pub(crate) fn is_at_least(&self, liveness: Liveness) -> bool {
        self.liveness.load(Ordering::Acquire) >= liveness as u8
    }

    /// Returns whether that is a change.
    pub(crate) fn set(&self, liveness: Liveness) -> bool {
        let is_change = self.liveness.swap(liveness as u8, Ordering::AcqRel) != liveness as u8;
        if is_change {
            self.changed.notify_waiters();
        }
        is_change
    }

    /// Waits until the peer has been silent for that long.
    pub(crate) async fn wait_for(&self, liveness: Liveness) {
        loop {
            let changed = self.changed.notified();
            if self.is_at_least(liveness) {
                return;
            }
            changed.await;
        }
    }

    pub(crate) fn note_use(&self) {
        // Reading first keeps the cache line shared between workers.
        if !self.used.load(Ordering::Relaxed) {
            self.used.store(true, Ordering::Relaxed);
        }
    }

    pub(crate) fn take_use(&self) -> bool {
        self.used.swap(false, Ordering::Relaxed)
    }
}
