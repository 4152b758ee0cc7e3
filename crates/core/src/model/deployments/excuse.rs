//! The time that does not count for or against a release, because a linked database was failing.

use serde::{Deserialize, Serialize};

use crate::model::id::Millis;

/// Maximum length of an excuse. It covers two whole failovers in a row.
pub const MAX_EXCUSE_TIME: Millis = 5 * 60_000;
/// How long a database may have been failing before the cluster notices.
pub const DETECTION_TIME: Millis = 10_000;
/// How far ahead an excuse reaches, and therefore how often the planner renews it.
const RENEWAL_INTERVAL: Millis = 1_000;
/// Minimum time between two excuses. A shorter gap is too little to judge a release by, so it is excused too.
const MIN_GAP: Millis = 30_000;
/// How long after an excuse a node may still report error lines that a worker logged during it.
const COUNTING_DELAY: Millis = 10_000;

/// A period in which a linked database may have caused an environment's failures. Times are on the cluster clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Excuse {
    pub since: Millis,
    pub until: Millis,
}

impl Excuse {
    /// Returns the excuse for a database that is failing at `now`, and the excused time that this adds.
    pub(crate) fn renew(previous: Option<Self>, now: Millis) -> (Self, Millis) {
        let failed_at = now.saturating_sub(DETECTION_TIME);
        let previous = previous.filter(|previous| previous.is_recent(now));
        let previous = previous.unwrap_or(Self { since: failed_at, until: failed_at });
        let until = now.saturating_add(RENEWAL_INTERVAL);
        (Self { until, ..previous }, until.saturating_sub(previous.until))
    }

    /// Whether the excuse has reached its maximum length, and the next one cannot begin yet. Failures then count
    /// whatever the database does, so that a machine that keeps failing cannot protect a bad release.
    pub(crate) fn is_spent(self, now: Millis) -> bool {
        self.until.saturating_sub(self.since) >= MAX_EXCUSE_TIME && self.is_recent(now)
    }

    /// Returns the time from which the error lines of a new release's workers count.
    #[must_use]
    pub fn workers_count_from(self) -> Millis {
        self.until.saturating_add(COUNTING_DELAY)
    }

    fn is_recent(self, now: Millis) -> bool {
        now < self.until.saturating_add(MIN_GAP)
    }
}
