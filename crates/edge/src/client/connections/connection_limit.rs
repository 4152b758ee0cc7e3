//! Limits open connections per client address, so that one client cannot exhaust the edge's capacity.

use std::collections::HashMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use temps_core::routing::clients::client_key;

/// Open connections per address, across all workers. Checked once per connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionLimiter(Mutex<HashMap<IpAddr, usize>>);

/// Counts one connection against its address until dropped.
#[derive(Debug)]
pub(crate) struct ConnectionPermit {
    limiter: Arc<ConnectionLimiter>,
    address: IpAddr,
}

impl ConnectionLimiter {
    /// Returns `None` if the address has reached its connection limit.
    pub(crate) fn try_acquire(
        self: &Arc<Self>,
        peer: IpAddr,
        max_connections: usize,
    ) -> Option<ConnectionPermit> {
        let address = client_key(peer);
        let mut counts = self.0.lock();
        let count = counts.entry(address).or_default();
        if *count >= max_connections.max(1) {
            return None;
        }
        *count += 1;
        Some(ConnectionPermit { limiter: Arc::clone(self), address })
    }
}

impl Drop for ConnectionPermit {
    fn drop(&mut self) {
        let mut counts = self.limiter.0.lock();
        if let Some(count) = counts.get_mut(&self.address) {
            *count -= 1;
            if *count == 0 {
                counts.remove(&self.address);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::sync::Arc;

    use super::ConnectionLimiter;

    fn address(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn limits_connections_per_client() {
        let limiter = Arc::new(ConnectionLimiter::default());
        let first = limiter.try_acquire(address("192.0.2.1"), 2);
        let second_permit = limiter.try_acquire(address("::ffff:192.0.2.1"), 2);
        assert!(first.is_some() && second_permit.is_some());
        assert!(
            limiter.try_acquire(address("192.0.2.1"), 2).is_none(),
            "an IPv4-mapped address shares the limit"
        );
        assert!(limiter.try_acquire(address("192.0.2.2"), 2).is_some());
        drop(first);
        assert!(limiter.try_acquire(address("192.0.2.1"), 2).is_some());
        drop(second_permit);
        assert!(limiter.0.lock().is_empty(), "disconnected clients leave no entries");

        let _permit = limiter.try_acquire(address("2001:db8:1:2::1"), 1);
        assert!(
            limiter.try_acquire(address("2001:db8:1:2:ffff::2"), 1).is_none(),
            "addresses in one IPv6 network share the limit"
        );
        assert!(limiter.try_acquire(address("2001:db8:1:3::1"), 1).is_some());
    }
}
