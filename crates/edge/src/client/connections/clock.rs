//! The clock that times connections.

use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

/// Resolution of a worker's coarse clock.
pub(crate) const TICK: Duration = Duration::from_millis(250);

/// A coarse clock that is cheap to read.
#[derive(Clone, Debug, Default)]
pub(crate) struct TickClock(Arc<AtomicU32>);

impl TickClock {
    pub(crate) fn now(&self) -> u32 {
        self.0.load(Ordering::Relaxed)
    }

    pub(crate) fn advance(&self) -> u32 {
        self.0.fetch_add(1, Ordering::Relaxed).wrapping_add(1)
    }

    /// Converts a duration to ticks, at least one.
    pub(crate) fn from_duration(duration: Duration) -> u32 {
        u32::try_from(duration.as_millis() / TICK.as_millis()).unwrap_or(u32::MAX).max(1)
    }
}
