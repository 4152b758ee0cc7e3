//! Detects when one client causes nearly all failures of a release that works for other clients.
//!
//! A proxy in front of the edge is not mistaken for such a client. The proxy's address has most of the
//! failures, but also most of the successes, and each success makes an address less likely to be blamed.

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use temps_core::routing::clients::client_key;

/// Highest [`Record::lead`] at which a client's failures still always count against the release. Above this
/// score, they may be blamed on the client instead.
const TOLERATED_LEAD: u8 = 2;
/// How many other clients must get successful responses before a client's failures are ignored. One or two
/// are not enough: they could be uptime monitors, and the failing client could be a proxy that carries all
/// real visitors.
const MIN_WITNESSES: usize = 3;
/// Upper limit of the scores [`Record::lead`] and [`Record::others_served`]. About this many new requests can
/// therefore reverse a score, no matter how many requests built it up.
const MAX_WEIGHT: u8 = 20;
/// How long the suspected client is remembered after its last failure. Successes of other clients expire
/// after the same time.
const RETENTION: Duration = Duration::from_secs(30);

/// Tracks the client that has recently caused the most failures of one kind at one release.
#[derive(Debug, Default)]
pub(crate) struct Suspect {
    is_watched: AtomicBool,
    record: Mutex<Option<Record>>,
}

#[derive(Debug)]
struct Record {
    client: Option<IpAddr>,
    /// A score for how much this client dominates the failures: +1 for each of its failures, and -2 for each
    /// failure of another client.
    lead: u8,
    /// A score for how well the release works for other clients: +1 for each of their successes, and -1 for
    /// each of their failures and for each success of this client.
    others_served: i16,
    failed_at: Instant,
    /// The other clients that most recently got a successful response, each with the time of that response.
    /// Oldest first.
    witnesses: Vec<(Option<IpAddr>, Instant)>,
}

impl Record {
    fn is_excused(&self, now: Instant) -> bool {
        let recent_witnesses = self.witnesses.iter().filter(|(_, at)| now.duration_since(*at) < RETENTION);
        self.lead > TOLERATED_LEAD && self.others_served > 0 && recent_witnesses.count() >= MIN_WITNESSES
    }

    fn add_success(&mut self, client: Option<IpAddr>, now: Instant) {
        if client == self.client {
            return self.weigh(-1);
        }
        self.weigh(1);
        self.witnesses.retain(|(witness, _)| *witness != client);
        self.witnesses.push((client, now));
        if self.witnesses.len() > MIN_WITNESSES {
            self.witnesses.remove(0);
        }
    }

    fn weigh(&mut self, change: i16) {
        self.others_served = (self.others_served + change).clamp(-i16::from(MAX_WEIGHT), MAX_WEIGHT.into());
    }
}

impl Suspect {
    /// Records a failure. Returns true if it should not be held against the release.
    #[cold]
    pub(crate) fn record_failure(&self, client: Option<IpAddr>, now: Instant) -> bool {
        let client = client.map(client_key);
        let mut slot = self.record.lock();
        slot.take_if(|record| record.lead == 0 || now.duration_since(record.failed_at) >= RETENTION);
        let record = slot.get_or_insert(Record {
            client,
            lead: 0,
            others_served: 0,
            failed_at: now,
            witnesses: Vec::new(),
        });
        if record.client == client {
            record.lead = (record.lead + 1).min(MAX_WEIGHT);
            record.failed_at = now;
        } else {
            record.lead = record.lead.saturating_sub(2);
            record.weigh(-1);
        }
        self.is_watched.store(record.lead >= TOLERATED_LEAD, Ordering::Relaxed);
        record.client == client && record.is_excused(now)
    }

    /// Undoes the success that was recorded for a response's head, because its body has failed.
    #[cold]
    pub(crate) fn retract_success(&self, client: Option<IpAddr>) {
        if let Some(record) = self.record.lock().as_mut().filter(|_| self.is_watched()) {
            record.weigh(if record.client == client.map(client_key) { 1 } else { -1 });
        }
    }

    /// Whether some client keeps failing. Callers need to record successes only while this is true.
    pub(crate) fn is_watched(&self) -> bool {
        self.is_watched.load(Ordering::Relaxed)
    }

    #[cold]
    pub(crate) fn record_success(&self, client: Option<IpAddr>, now: Instant) {
        // Skip this success if another worker holds the lock. A sample of the successes is enough.
        let Some(mut slot) = self.record.try_lock() else { return };
        match slot.as_mut().filter(|record| now.duration_since(record.failed_at) < RETENTION) {
            Some(record) => record.add_success(client.map(client_key), now),
            None => self.is_watched.store(false, Ordering::Relaxed),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Repeats a pattern 100 times, and returns how many failures count. A letter is a client, and a capital one fails.
    /// A dot is a pause of 20 seconds.
    fn counted(pattern: &str) -> usize {
        let (suspect, mut now) = (Suspect::default(), Instant::now());
        let counts = |letter: &u8| {
            let client = Some(IpAddr::from([192, 0, 2, letter.to_ascii_lowercase()]));
            match letter {
                b'.' => now += Duration::from_secs(20),
                b'A'..=b'Z' => return !suspect.record_failure(client, now),
                _ if suspect.is_watched() => suspect.record_success(client, now),
                _ => {}
            }
            false
        };
        pattern.repeat(100).bytes().filter(counts).count()
    }

    #[test]
    fn suspects_and_witnesses_are_forgotten() {
        assert_eq!(counted("AAAbcd.A"), 3);
        assert_eq!(counted("AAAbcd.."), 300);
        assert_eq!(counted("AAAbcd.A.A"), 3 + 100 + 99 * 3);
    }

    #[test]
    fn one_client_counts_a_few_times_while_others_are_served() {
        assert_eq!(counted("AAAAAbcd"), 5);
        assert_eq!(counted("Aabcd"), 2);
        assert_eq!(counted("AAAAAAAAAAbcdB"), 10 + 100);
    }

    #[test]
    fn failures_behind_proxies_and_of_several_clients_all_count() {
        for (pattern, failures) in
            [("A", 100), ("Aaaaabcd", 100), ("AAAbc", 300), ("AaBbCc", 300), ("ABcde", 200), ("AAAAAB", 600)]
        {
            assert_eq!(counted(pattern), failures, "{pattern}");
        }
    }
}
