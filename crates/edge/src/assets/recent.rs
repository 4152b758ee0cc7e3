//! Tracks which release last served each URL, to distinguish a 404 that is a regression from one for a page
//! that never existed.
//!
//! Visitors choose the URLs, so a single visitor must not be able to make a working release look broken, or a
//! broken one look healthy. See `docs/design/analysis.md` for the rules.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicU64, Ordering};

use foldhash::HashMap;
use foldhash::fast::RandomState;
use http::header::{ACCEPT, AUTHORIZATION, COOKIE, HeaderMap, HeaderValue};
use parking_lot::Mutex;
use temps_core::model::ReleaseId;

use crate::assets::miss::{is_html, is_subresource};
use crate::upstream::forwarded_headers::REAL_IP;

/// Size of the URL hash table. On a collision the latest write wins, so popular URLs stay cached.
const SLOT_COUNT: usize = 1_024;
/// How long a URL counts as recently served.
const URL_TTL_MINUTES: u16 = 15;
const MAX_RELEASES: usize = 8;
/// Maximum number of one client's 404 responses that count as regressions. Applies once the release has
/// served other clients.
const MAX_REGRESSIONS_PER_CLIENT: u64 = 5;
/// Maximum number of distinct paths, and of distinct clients, tracked per release.
const MAX_DISTINCT_KEYS: usize = 4_096;

/// Bit flags for request properties that applications vary their responses on.
const WANTS_HTML: u8 = 1;
const IS_SUBRESOURCE: u8 = 2;
const HAS_CREDENTIALS: u8 = 4;
/// Bit flag for a slow response. It is stored in the same byte as the request flags above.
const WAS_SLOW: u8 = 0x80;

/// Stored instead of a client hash once a release has served more than one client.
const MULTIPLE_CLIENTS: u64 = 0xffff_ffff;

/// A GET request that a release has responded to.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ServedRequest<'a> {
    pub(crate) host: &'a str,
    /// Path and query.
    pub(crate) target: &'a str,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) release: ReleaseId,
    pub(crate) minute: u16,
}

/// Whether a response took a [long time](crate::outcome::LONG_WAIT).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Pace {
    Prompt,
    Slow,
}

/// The recently served URLs of one environment at this edge.
#[derive(Debug, Default)]
pub(crate) struct RecentUrls {
    hasher: RandomState,
    /// Each slot holds a packed [`UrlEntry`]. Allocated on the first response.
    slots: OnceLock<Box<[AtomicU64]>>,
    /// Which clients each release has served. The upper 32 bits hold the release number, and the lower 32
    /// bits a client hash or [`MULTIPLE_CLIENTS`].
    clients: [AtomicU64; MAX_RELEASES],
    regressions: Mutex<BTreeMap<ReleaseId, RegressionCounts>>,
}

/// The last successful response for a URL.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct UrlEntry {
    /// 24 bits of the URL's hash.
    url_hash: [u8; 3],
    request_class: u8,
    pace: Pace,
    release: u16,
    minute: u16,
}

/// Counts one release's 404 responses for URLs that another release had served.
#[derive(Debug, Default)]
struct RegressionCounts {
    total: u64,
    by_client: HashMap<u64, u64>,
    by_path: HashMap<u64, u64>,
    /// The highest count in `by_path`.
    max_per_path: u64,
}

impl RecentUrls {
    /// Records a successful GET. Writes at most once a minute per URL to avoid cache-line contention between
    /// workers.
    pub(crate) fn record_served(&self, visit: ServedRequest<'_>, pace: Pace) {
        let (slot, url_hash) = self.slot(visit.host, visit.target);
        let stored_entry = UrlEntry::unpack(slot.load(Ordering::Relaxed));
        let entry = UrlEntry {
            url_hash,
            request_class: 0,
            pace,
            release: release_tag(visit.release),
            minute: visit.minute,
        };
        let is_current = UrlEntry { request_class: 0, ..stored_entry } == entry;
        // A flood of requests for other URLs on the new release must not evict the old release's entries.
        let must_keep = stored_entry.url_hash != url_hash
            && stored_entry.release != entry.release
            && stored_entry.is_recent(visit.minute);
        if !is_current && !must_keep {
            slot.store(
                UrlEntry { request_class: request_class(visit.headers), ..entry }.pack(),
                Ordering::Relaxed,
            );
        }
        let (clients, release_bits) = self.clients_slot(visit.release);
        let stored_clients = clients.load(Ordering::Relaxed);
        if stored_clients != release_bits | MULTIPLE_CLIENTS {
            let packed_client = release_bits | self.client_hash(visit);
            if stored_clients != packed_client {
                clients.store(
                    if stored_clients & !MULTIPLE_CLIENTS == release_bits {
                        release_bits | MULTIPLE_CLIENTS
                    } else {
                        packed_client
                    },
                    Ordering::Relaxed,
                );
            }
        }
    }

    /// Returns the pace of a URL's last successful response, if that is still known.
    pub(crate) fn pace(&self, host: &str, target: &str) -> Option<Pace> {
        let (slot, url_hash) = self.slot(host, target);
        let entry = UrlEntry::unpack(slot.load(Ordering::Relaxed));
        (entry.url_hash == url_hash).then_some(entry.pace)
    }

    /// Records a 404 response. Returns whether another release recently served an equivalent request.
    pub(crate) fn record_not_found(&self, visit: ServedRequest<'_>) -> bool {
        let (slot, url_hash) = self.slot(visit.host, visit.target);
        let stored_entry = UrlEntry::unpack(slot.load(Ordering::Relaxed));
        let class = request_class(visit.headers);
        // A URL that was served to an anonymous visitor should also be served to a signed-in one.
        if stored_entry.url_hash != url_hash
            || ![class, class & !HAS_CREDENTIALS].contains(&stored_entry.request_class)
        {
            return false;
        }
        if stored_entry.release == release_tag(visit.release) {
            // The same release served this URL earlier, so the content was deleted. That is not a regression.
            slot.store(0, Ordering::Relaxed);
            return false;
        }
        stored_entry.is_recent(visit.minute)
    }

    /// Counts a 404 for a previously served URL as a regression of the release. Skips the 404 if the page may
    /// have been removed on purpose, or if a single client is causing the errors.
    pub(crate) fn count_regression(&self, visit: ServedRequest<'_>) {
        let (clients, release_bits) = self.clients_slot(visit.release);
        let clients = clients.load(Ordering::Relaxed);
        let client = self.client_hash(visit);
        let has_served_clients = clients & !MULTIPLE_CLIENTS == release_bits;
        let mut by_release = self.regressions.lock();
        if by_release.len() >= MAX_RELEASES && !by_release.contains_key(&visit.release) {
            by_release.pop_first();
        }
        let counts = by_release.entry(visit.release).or_default();
        if has_served_clients
            && clients != release_bits | client
            && increment(&mut counts.by_client, client) > MAX_REGRESSIONS_PER_CLIENT
        {
            return;
        }
        let path = visit.target.split('?').next().unwrap_or_default();
        if has_served_clients && visit.target != "/" {
            let count = increment(&mut counts.by_path, self.hasher.hash_one(path));
            if count > counts.max_per_path {
                counts.max_per_path = count;
                return;
            }
        }
        counts.total += 1;
    }

    /// Returns the number of 404 responses that count against each release.
    pub(crate) fn regression_counts(&self) -> Vec<(ReleaseId, u64)> {
        self.regressions
            .lock()
            .iter()
            .map(|(release, counts)| (*release, counts.total))
            .filter(|(_, n)| *n > 0)
            .collect()
    }

    fn slot(&self, host: &str, target: &str) -> (&AtomicU64, [u8; 3]) {
        let slots = self.slots.get_or_init(|| (0..SLOT_COUNT).map(|_| AtomicU64::new(0)).collect());
        let [a, b, c, .., high, low] = self.hasher.hash_one((host, target)).to_be_bytes();
        // Set a bit so that no URL hash is all zeros, which marks an empty slot.
        (&slots[usize::from(u16::from_be_bytes([high, low])) % SLOT_COUNT], [a | 1, b, c])
    }

    fn clients_slot(&self, release: ReleaseId) -> (&AtomicU64, u64) {
        (&self.clients[usize::from(release_tag(release)) % MAX_RELEASES], release.0 << 32)
    }

    /// Returns a 31-bit hash of the client's address.
    fn client_hash(&self, visit: ServedRequest<'_>) -> u64 {
        self.hasher.hash_one(visit.headers.get(REAL_IP).map(HeaderValue::as_bytes)) >> 33
    }
}

impl UrlEntry {
    fn pack(self) -> u64 {
        let ([a, b, c], [d, e], [f, g]) =
            (self.url_hash, self.release.to_be_bytes(), self.minute.to_be_bytes());
        let flags = self.request_class | if self.pace == Pace::Slow { WAS_SLOW } else { 0 };
        u64::from_be_bytes([a, b, c, flags, d, e, f, g])
    }

    fn unpack(packed: u64) -> Self {
        let [a, b, c, flags, d, e, f, g] = packed.to_be_bytes();
        Self {
            url_hash: [a, b, c],
            request_class: flags & !WAS_SLOW,
            pace: if flags & WAS_SLOW == 0 { Pace::Prompt } else { Pace::Slow },
            release: u16::from_be_bytes([d, e]),
            minute: u16::from_be_bytes([f, g]),
        }
    }

    /// Whether the entry is at most `URL_TTL_MINUTES` old. Tolerates entries from a worker that is one minute
    /// ahead.
    fn is_recent(self, minute: u16) -> bool {
        self.url_hash != [0; 3] && minute.wrapping_add(1).wrapping_sub(self.minute) <= URL_TTL_MINUTES
    }
}

fn release_tag(release: ReleaseId) -> u16 {
    let [.., high, low] = release.0.to_be_bytes();
    u16::from_be_bytes([high, low])
}

fn request_class(headers: &HeaderMap) -> u8 {
    let has_credentials = headers.contains_key(COOKIE) || headers.contains_key(AUTHORIZATION);
    (u8::from(is_html(headers.get(ACCEPT))) * WANTS_HTML)
        | (u8::from(is_subresource(headers) == Some(true)) * IS_SUBRESOURCE)
        | (u8::from(has_credentials) * HAS_CREDENTIALS)
}

/// Increments a key's count and returns it. Once the map is full, new keys always count as 1.
fn increment(counts: &mut HashMap<u64, u64>, key: u64) -> u64 {
    if counts.len() >= MAX_DISTINCT_KEYS && !counts.contains_key(&key) {
        return 1;
    }
    *counts.entry(key).and_modify(|count| *count += 1).or_insert(1)
}

#[cfg(test)]
mod tests;
