//! Which release last served a URL, to tell a page that a release has lost from one that never existed.
//!
//! Visitors choose what is requested, so no single one must be able to make a working release look broken, or a broken one
//! look fine. `docs/design/judging.md` has the rules.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use foldhash::HashMap;
use foldhash::fast::RandomState;
use http::header::{ACCEPT, AUTHORIZATION, COOKIE, HeaderMap, HeaderValue};
use temps_core::model::ReleaseId;

use crate::assets::miss::{is_html, is_subresource};
use crate::upstream::forwarded_headers::REAL_IP;

/// URLs share slots, and the later one wins. So popular ones stay.
const SLOTS: usize = 1_024;
/// For how many minutes a URL counts as recently served.
const MINUTES: u16 = 15;
/// Of how many releases something is remembered.
const RELEASES: usize = 8;
/// How many responses 404 of one client count against a release that serves other clients.
const PER_CLIENT: u64 = 5;
/// How many paths and clients are told apart for one release.
const DISTINCT: usize = 4_096;

/// What applications choose a response by, as bits.
const WANTS_HTML: u8 = 1;
const IS_SUBRESOURCE: u8 = 2;
const HAS_CREDENTIALS: u8 = 4;

/// In place of a client's hash: more than one.
const SEVERAL: u64 = 0xffff_ffff;

/// A GET request that a release has responded to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Visit<'a> {
    pub(crate) host: &'a str,
    /// Path and query.
    pub(crate) target: &'a str,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) release: ReleaseId,
    pub(crate) minute: u16,
}

/// The recently served URLs of one environment at this edge.
#[derive(Debug, Default)]
pub(crate) struct RecentUrls {
    hasher: RandomState,
    /// Each holds an [`Entry`]. Allocated with the first response.
    slots: OnceLock<Box<[AtomicU64]>>,
    /// Whom a release has served: its number in the upper half, and a client's hash or [`SEVERAL`] in the lower.
    clients: [AtomicU64; RELEASES],
    lost: Mutex<BTreeMap<ReleaseId, Lost>>,
}

/// The last successful response for a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Entry {
    /// 24 bits of its hash.
    url: [u8; 3],
    class: u8,
    release: u16,
    minute: u16,
}

/// The responses 404 of one release for URLs that another had served.
#[derive(Debug, Default)]
struct Lost {
    counted: u64,
    by_client: HashMap<u64, u64>,
    by_path: HashMap<u64, u64>,
    /// The highest count of one path.
    most: u64,
}

impl RecentUrls {
    /// Runs for every successful GET. It writes once a minute for each URL, so workers share the cache lines.
    pub(crate) fn served(&self, visit: Visit<'_>) {
        let (slot, url) = self.slot(visit);
        let known = Entry::unpack(slot.load(Ordering::Relaxed));
        let own = Entry { url, class: 0, release: tag(visit.release), minute: visit.minute };
        let is_current = Entry { class: 0, ..known } == own;
        // A flood of other URLs to the new release must not erase what the old one served.
        let is_evidence = known.url != url && known.release != own.release && known.is_recent(visit.minute);
        if !is_current && !is_evidence {
            slot.store(Entry { class: class(visit.headers), ..own }.pack(), Ordering::Relaxed);
        }
        let (clients, release) = self.clients_of(visit.release);
        let known = clients.load(Ordering::Relaxed);
        if known != release | SEVERAL {
            let alone = release | self.client(visit);
            if known != alone {
                clients.store(
                    if known & !SEVERAL == release { release | SEVERAL } else { alone },
                    Ordering::Relaxed,
                );
            }
        }
    }

    /// Notes a response 404. Returns whether another release served a request like this one recently.
    pub(crate) fn not_found(&self, visit: Visit<'_>) -> bool {
        let (slot, url) = self.slot(visit);
        let known = Entry::unpack(slot.load(Ordering::Relaxed));
        let class = class(visit.headers);
        // What an anonymous visitor got, a signed-in one should get too.
        if known.url != url || ![class, class & !HAS_CREDENTIALS].contains(&known.class) {
            return false;
        }
        if known.release == tag(visit.release) {
            // The content was deleted, and the release has nothing to do with it.
            slot.store(0, Ordering::Relaxed);
            return false;
        }
        known.is_recent(visit.minute)
    }

    /// Counts a lost URL against its release, unless that may be a page that was removed on purpose or one client's doing.
    pub(crate) fn lose(&self, visit: Visit<'_>) {
        let (clients, release) = self.clients_of(visit.release);
        let (clients, client) = (clients.load(Ordering::Relaxed), self.client(visit));
        let serves_any = clients & !SEVERAL == release;
        let mut all = self.lock();
        if all.len() >= RELEASES && !all.contains_key(&visit.release) {
            all.pop_first();
        }
        let lost = all.entry(visit.release).or_default();
        if serves_any && clients != release | client && count(&mut lost.by_client, client) > PER_CLIENT {
            return;
        }
        let path = visit.target.split('?').next().unwrap_or_default();
        if serves_any && visit.target != "/" {
            let count = count(&mut lost.by_path, self.hasher.hash_one(path));
            if count > lost.most {
                lost.most = count;
                return;
            }
        }
        lost.counted += 1;
    }

    /// The responses that count against each release.
    pub(crate) fn regressed(&self) -> Vec<(ReleaseId, u64)> {
        self.lock().iter().map(|(release, lost)| (*release, lost.counted)).filter(|(_, n)| *n > 0).collect()
    }

    fn slot(&self, visit: Visit<'_>) -> (&AtomicU64, [u8; 3]) {
        let slots = self.slots.get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        let [a, b, c, .., high, low] = self.hasher.hash_one((visit.host, visit.target)).to_be_bytes();
        // No URL is all zeros, like an empty slot.
        (&slots[usize::from(u16::from_be_bytes([high, low])) % SLOTS], [a | 1, b, c])
    }

    fn clients_of(&self, release: ReleaseId) -> (&AtomicU64, u64) {
        (&self.clients[usize::from(tag(release)) % RELEASES], release.0 << 32)
    }

    /// 31 bits for a client's address.
    fn client(&self, visit: Visit<'_>) -> u64 {
        self.hasher.hash_one(visit.headers.get(REAL_IP).map(HeaderValue::as_bytes)) >> 33
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReleaseId, Lost>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Entry {
    fn pack(self) -> u64 {
        let ([a, b, c], [d, e], [f, g]) = (self.url, self.release.to_be_bytes(), self.minute.to_be_bytes());
        u64::from_be_bytes([a, b, c, self.class, d, e, f, g])
    }

    fn unpack(packed: u64) -> Self {
        let [a, b, c, class, d, e, f, g] = packed.to_be_bytes();
        Self {
            url: [a, b, c],
            class,
            release: u16::from_be_bytes([d, e]),
            minute: u16::from_be_bytes([f, g]),
        }
    }

    /// Another worker may be in the next minute already.
    fn is_recent(self, minute: u16) -> bool {
        self.url != [0; 3] && minute.wrapping_add(1).wrapping_sub(self.minute) <= MINUTES
    }
}

fn tag(release: ReleaseId) -> u16 {
    let [.., high, low] = release.0.to_be_bytes();
    u16::from_be_bytes([high, low])
}

fn class(headers: &HeaderMap) -> u8 {
    let has_credentials = headers.contains_key(COOKIE) || headers.contains_key(AUTHORIZATION);
    (u8::from(is_html(headers.get(ACCEPT))) * WANTS_HTML)
        | (u8::from(is_subresource(headers) == Some(true)) * IS_SUBRESOURCE)
        | (u8::from(has_credentials) * HAS_CREDENTIALS)
}

/// Adds one to a key's count and returns that. Keys beyond the limit are each seen once.
fn count(counts: &mut HashMap<u64, u64>, key: u64) -> u64 {
    if counts.len() >= DISTINCT && !counts.contains_key(&key) {
        return 1;
    }
    *counts.entry(key).and_modify(|count| *count += 1).or_insert(1)
}

#[cfg(test)]
mod tests;
