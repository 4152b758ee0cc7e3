//! Remembers the failed requests of all clients in this process. Temps must report no failure that is not among them.

use std::ops::Range;
use std::sync::{Mutex, PoisonError};
use std::time::SystemTime;

static FAILURES: Mutex<Vec<Range<SystemTime>>> = Mutex::new(Vec::new());

/// Records a request that has failed, or may fail unseen, within `span`.
pub(crate) fn record(span: Range<SystemTime>) {
    FAILURES.lock().unwrap_or_else(PoisonError::into_inner).push(span);
}

pub(crate) fn count_within(period: Range<SystemTime>) -> u64 {
    let failures = FAILURES.lock().unwrap_or_else(PoisonError::into_inner);
    failures.iter().filter(|span| span.start <= period.end && period.start <= span.end).count() as u64
}
