//! Limits request hedging, so that it neither worsens an overload nor sends a request that hung one instance
//! to a healthy instance.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::time::{Duration, Instant};

use foldhash::fast::FixedState;
use parking_lot::Mutex;
use temps_core::model::NodeId;

/// Number of hedged requests that are allowed regardless of traffic. One more is allowed for every
/// `REQUESTS_PER_HEDGE` requests. Hedges and requests are counted over the previous and the current period.
const MIN_HEDGES: u64 = 50;
const REQUESTS_PER_HEDGE: u64 = 5;
const PERIOD: Duration = Duration::from_secs(30);

/// The hedging limits of one environment at this edge.
#[derive(Debug, Default)]
pub(crate) struct HedgeLimits {
    budget: Mutex<Budget>,
    /// The URL hash of each [`Suspect`]: a pending request whose URL has no known response time. Keyed by
    /// node and order of arrival.
    waiting_urls: Mutex<BTreeMap<(NodeId, u64), u64>>,
}

#[derive(Debug, Default)]
struct Budget {
    period_started_at: Option<Instant>,
    total_requests: u64,
    /// The number of requests and of hedges, each as `[previous period, current period]`.
    requests: [u64; 2],
    hedges: [u64; 2],
}

/// A waiting request that may have caused its instance to hang.
pub(crate) struct Suspect<'a> {
    limits: &'a HedgeLimits,
    key: (NodeId, u64),
}

impl HedgeLimits {
    /// Updates the hedging budget from the running total of requests. Called each time the edge reports its
    /// counters to the server.
    pub(crate) fn observe_requests(&self, total: u64, now: Instant) {
        let mut budget = self.budget.lock();
        budget.advance(now);
        budget.requests[1] += total.saturating_sub(budget.total_requests);
        budget.total_requests = total;
    }

    /// Takes one hedged request from the budget. Returns false if the budget is used up.
    pub(crate) fn try_spend(&self, now: Instant) -> bool {
        let mut budget = self.budget.lock();
        budget.advance(now);
        let [requests, hedges] =
            [budget.requests, budget.hedges].map(|[previous, current]| previous + current);
        let is_allowed = hedges < MIN_HEDGES + requests / REQUESTS_PER_HEDGE;
        budget.hedges[1] += u64::from(is_allowed);
        is_allowed
    }

    pub(crate) fn add_suspect(&self, node: NodeId, url: &str) -> Suspect<'_> {
        let mut waiting_urls = self.waiting_urls.lock();
        let newest = waiting_urls.range((node, 0)..=(node, u64::MAX)).next_back();
        let key = (node, newest.map_or(0, |((_, position), _)| position + 1));
        waiting_urls.insert(key, FixedState::default().hash_one(url));
        Suspect { limits: self, key }
    }
}

impl Budget {
    fn advance(&mut self, now: Instant) {
        let age = now.saturating_duration_since(*self.period_started_at.get_or_insert(now));
        if age >= PERIOD {
            let shift = |[_, current]: [u64; 2]| [if age < 2 * PERIOD { current } else { 0 }, 0];
            self.requests = shift(self.requests);
            self.hedges = shift(self.hedges);
            self.period_started_at = Some(now);
        }
    }
}

impl Suspect<'_> {
    /// Whether this request probably caused the hang. That is assumed if it has the same URL as the suspect
    /// that has waited longest at the same node.
    pub(crate) fn is_likely_cause(&self) -> bool {
        let waiting_urls = self.limits.waiting_urls.lock();
        waiting_urls.range((self.key.0, 0)..).next().map(|(_, url)| url) == waiting_urls.get(&self.key)
    }
}

impl Drop for Suspect<'_> {
    fn drop(&mut self) {
        self.limits.waiting_urls.lock().remove(&self.key);
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use super::{HedgeLimits, PERIOD};

    #[test]
    fn budget_follows_the_recent_requests() {
        let (limits, start) = (HedgeLimits::default(), Instant::now());
        let spend_all = |periods| (0..1_000).filter(|_| limits.try_spend(start + periods * PERIOD)).count();
        limits.observe_requests(1_000, start);
        assert_eq!([spend_all(0), spend_all(1), spend_all(2)], [250, 0, 50]);
    }
}
