//! Limits the total size of buffered bodies, both overall and per client.

use std::net::IpAddr;
use std::sync::Arc;

use foldhash::HashMap;
use parking_lot::Mutex;
use temps_core::routing::clients::client_key;

/// One client address may use at most 1/`CLIENT_SHARE` of a budget, so that it cannot starve the others.
const CLIENT_SHARE: u64 = 4;

#[derive(Debug)]
pub(in crate::client) struct Budget {
    limit: u64,
    usage: Mutex<Usage>,
}

#[derive(Debug, Default)]
struct Usage {
    total: u64,
    by_client: HashMap<IpAddr, u64>,
}

/// One request's share of a budget. Dropping it releases the share.
#[derive(Debug)]
pub(in crate::client) struct Reservation {
    budget: Arc<Budget>,
    client: IpAddr,
    bytes: u64,
}

impl Budget {
    pub(in crate::client) fn new(limit: u64) -> Self {
        Self { limit, usage: Mutex::default() }
    }
}

impl Reservation {
    pub(in crate::client) fn new(budget: &Arc<Budget>, client: IpAddr) -> Self {
        Self { budget: Arc::clone(budget), client: client_key(client), bytes: 0 }
    }

    /// Grows to `total` bytes if it is smaller. Returns whether it now covers them.
    pub(in crate::client) fn try_cover(&mut self, total: u64) -> bool {
        total <= self.bytes || self.try_grow(total - self.bytes)
    }

    /// Adds `bytes`, unless that exceeds the budget or the client's share of it.
    pub(super) fn try_grow(&mut self, bytes: u64) -> bool {
        let mut usage = self.budget.usage.lock();
        let client_bytes = usage.by_client.get(&self.client).unwrap_or(&0) + bytes;
        let fits =
            usage.total + bytes <= self.budget.limit && client_bytes <= self.budget.limit / CLIENT_SHARE;
        if fits {
            usage.total += bytes;
            usage.by_client.insert(self.client, client_bytes);
            self.bytes += bytes;
        }
        fits
    }
}

impl Drop for Reservation {
    fn drop(&mut self) {
        let mut usage = self.budget.usage.lock();
        usage.total -= self.bytes;
        let remaining_bytes = usage.by_client.remove(&self.client).unwrap_or(0) - self.bytes;
        if remaining_bytes > 0 {
            usage.by_client.insert(self.client, remaining_bytes);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::{Budget, Reservation};

    #[test]
    fn one_client_gets_a_quarter_and_all_get_no_more_than_the_limit() {
        let budget = Arc::new(Budget::new(400));
        let reserve = |client: u8, bytes| {
            let mut reservation = Reservation::new(&budget, [192, 0, 2, client].into());
            reservation.try_grow(bytes).then_some(reservation)
        };
        let first = reserve(1, 100).unwrap();
        assert!(reserve(1, 1).is_none());
        let _others = [2, 3, 4].map(|client| reserve(client, 100).unwrap());
        assert!(reserve(5, 1).is_none());
        drop(first);
        assert!(reserve(1, 100).is_some());
    }
}
