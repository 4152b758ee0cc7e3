//! Limits how many connections or requests anonymous clients hold, without letting them lock anybody out.
//!
//! Each connection or request holds a slot. When all slots are taken, a new client evicts an older one.
//! Rejecting new clients instead would let idle clients block the server.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use parking_lot::Mutex;
use temps_core::routing::clients::client_key;
use tokio::sync::Notify;

use super::PeerAddress;

/// If any IP address holds more slots than this, eviction starts with the address that holds the most. The
/// value leaves room for a browser, which opens up to six connections.
const USUAL_SLOTS_PER_ADDRESS: usize = 8;

#[derive(Debug)]
pub struct Slots {
    max_per_address: usize,
    max_total: usize,
    holders: Arc<Mutex<Holders>>,
}

#[derive(Debug, Default)]
struct Holders {
    last_id: u64,
    by_id: BTreeMap<u64, (Option<IpAddr>, Arc<Notify>)>,
    counts: BTreeMap<Option<IpAddr>, usize>,
}

/// A permit for one connection or request. It is released on drop.
#[derive(Debug)]
pub struct Slot {
    id: u64,
    displaced: Arc<Notify>,
    holders: Arc<Mutex<Holders>>,
}

impl Slots {
    #[must_use]
    pub fn new(max_per_address: usize, max_total: usize) -> Self {
        Self { max_per_address, max_total, holders: Arc::default() }
    }

    /// Takes a slot, and evicts an older holder if all slots are taken. Returns `None` if `address` already
    /// holds the maximum number of slots per address.
    #[must_use]
    pub fn take(&self, address: PeerAddress) -> Option<Slot> {
        let address = address.0.map(client_key);
        let mut holders = self.holders.lock();
        if holders.counts.get(&address).is_some_and(|count| *count >= self.max_per_address) {
            return None;
        }
        if holders.by_id.len() >= self.max_total
            && let Some(displaced) = holders.next_to_displace().and_then(|id| holders.remove(id))
        {
            displaced.notify_one();
        }
        holders.last_id += 1;
        let (id, displaced) = (holders.last_id, Arc::new(Notify::new()));
        holders.by_id.insert(id, (address, Arc::clone(&displaced)));
        *holders.counts.entry(address).or_default() += 1;
        Some(Slot { id, displaced, holders: Arc::clone(&self.holders) })
    }
}

impl Holders {
    fn next_to_displace(&self) -> Option<u64> {
        let (busiest, count) = self.counts.iter().max_by_key(|(_, count)| **count)?;
        let mut oldest_first = self.by_id.iter();
        oldest_first
            .find(|(_, (address, _))| *count <= USUAL_SLOTS_PER_ADDRESS || address == busiest)
            .map(|(id, _)| *id)
    }

    fn remove(&mut self, id: u64) -> Option<Arc<Notify>> {
        let (address, displaced) = self.by_id.remove(&id)?;
        if let Some(count) = self.counts.remove(&address).filter(|count| *count > 1) {
            self.counts.insert(address, count - 1);
        }
        Some(displaced)
    }
}

impl Slot {
    /// Completes when a new holder has displaced this slot. The old holder must then stop.
    pub async fn displaced(&self) {
        self.displaced.notified().await;
    }

    /// Releases the slot early, because its holder is no longer anonymous. Returns whether it was still held.
    pub fn release(&self) -> bool {
        self.holders.lock().remove(self.id).is_some()
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.release();
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;

    use super::{PeerAddress, Slot, Slots};

    #[test]
    fn newcomer_displaces_the_busiest_address_and_then_the_oldest_holder() {
        let slots = Slots::new(9, 10);
        let take = |host: u8| slots.take(PeerAddress(Some([192, 0, 2, host].into())));
        let mut held: Vec<_> = [1].into_iter().chain([2; 9]).map(|host| take(host).unwrap()).collect();
        assert!(take(2).is_none());
        for (host, expected) in [(3, 1), (4, 0)] {
            held.push(take(host).unwrap());
            let is_displaced = |slot: &Slot| slot.displaced().now_or_never().is_some();
            assert_eq!(held.iter().position(is_displaced), Some(expected));
        }
        drop(held);
        assert!(slots.holders.lock().counts.is_empty());
    }
}
