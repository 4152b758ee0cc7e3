//! Which release last served a URL, to tell a page that a release has lost from one that never existed.

use std::collections::BTreeMap;
use std::hash::BuildHasher;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use foldhash::HashMap;
use foldhash::fast::RandomState;
use temps_core::model::ReleaseId;

/// URLs share slots, and the later one wins. So popular ones stay.
const SLOTS: usize = 1_024;
/// For how many minutes a URL counts as recently served.
const MINUTES: u16 = 15;
/// Of how many releases lost URLs are counted.
const RELEASES: usize = 16;

/// A hash of host, path and query.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Url(u64);

/// The recently served URLs of one environment at this edge.
#[derive(Debug, Default)]
pub(crate) struct RecentUrls {
    hasher: RandomState,
    /// Each holds 32 bits of a [`Url`], 16 of a release's number and 16 of the minute. Allocated with the first response.
    slots: OnceLock<Box<[AtomicU64]>>,
    lost: Mutex<BTreeMap<ReleaseId, Lost>>,
}

/// The responses 404 of one release for URLs that another had served.
#[derive(Debug, Default)]
struct Lost {
    counted: u64,
    by_url: HashMap<Url, u64>,
    /// The highest count of one URL.
    most: u64,
}

impl RecentUrls {
    pub(crate) fn url(&self, host: &str, target: &str) -> Url {
        Url(self.hasher.hash_one((host, target)))
    }

    /// Runs for every successful GET. It writes once a minute for each URL, so workers share the cache line.
    pub(crate) fn served(&self, url: Url, release: ReleaseId, minute: u16) {
        let (slot, entry) = (self.slot(url), url.0 >> 32 << 32 | tag(release) << 16 | u64::from(minute));
        if slot.load(Ordering::Relaxed) != entry {
            slot.store(entry, Ordering::Relaxed);
        }
    }

    /// Notes a response 404. Returns whether another release served the URL recently.
    pub(crate) fn not_found(&self, url: Url, release: ReleaseId, minute: u16) -> bool {
        let slot = self.slot(url);
        let entry = slot.load(Ordering::Relaxed);
        if entry >> 32 != url.0 >> 32 {
            return false;
        }
        if release_of(entry) == tag(release) {
            // The content was deleted, and the release has nothing to do with it.
            slot.store(0, Ordering::Relaxed);
            return false;
        }
        // Another worker may be in the next minute already.
        u64::from(minute).wrapping_add(1).wrapping_sub(entry) & 0xffff <= u64::from(MINUTES)
    }

    /// Notes that a release lost a URL. Returns whether that counts against it.
    ///
    /// A release may remove a page on purpose, however popular it is. So the most requested URL does not count, unless it is
    /// the home page or the release has served nothing at all.
    pub(crate) fn lose(&self, url: Url, release: ReleaseId, is_home: bool) -> bool {
        let slots = self.slots.get().into_iter().flatten().map(|slot| slot.load(Ordering::Relaxed));
        let serves_any = slots.filter(|entry| *entry != 0).any(|entry| release_of(entry) == tag(release));
        let mut all = self.lock();
        if all.len() >= RELEASES && !all.contains_key(&release) {
            all.pop_first();
        }
        let lost = all.entry(release).or_default();
        let mut is_exempt = false;
        if serves_any && !is_home && (lost.by_url.len() < SLOTS || lost.by_url.contains_key(&url)) {
            let count = lost.by_url.entry(url).or_default();
            *count += 1;
            is_exempt = *count > lost.most;
            lost.most = lost.most.max(*count);
        }
        lost.counted += u64::from(!is_exempt);
        !is_exempt
    }

    /// The responses that count against each release.
    pub(crate) fn regressed(&self) -> Vec<(ReleaseId, u64)> {
        self.lock().iter().map(|(release, lost)| (*release, lost.counted)).filter(|(_, n)| *n > 0).collect()
    }

    fn slot(&self, url: Url) -> &AtomicU64 {
        let slots = self.slots.get_or_init(|| (0..SLOTS).map(|_| AtomicU64::new(0)).collect());
        &slots[usize::try_from(url.0 % SLOTS as u64).unwrap_or_default()]
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<ReleaseId, Lost>> {
        self.lost.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn tag(release: ReleaseId) -> u64 {
    release.0 & 0xffff
}

fn release_of(entry: u64) -> u64 {
    entry >> 16 & 0xffff
}

#[cfg(test)]
mod tests {
    use temps_core::model::ReleaseId;

    use super::{RecentUrls, Url};

    const OLD: ReleaseId = ReleaseId(1);
    const NEW: ReleaseId = ReleaseId(2);

    fn url(n: u64) -> Url {
        Url(n << 32 | n)
    }

    #[test]
    fn only_what_another_release_served_recently_is_lost() {
        let recent = RecentUrls::default();
        (1..=3).for_each(|n| recent.served(url(n), OLD, u16::MAX));
        assert!(recent.not_found(url(1), NEW, 3), "the minute counter wraps");
        assert!(!recent.not_found(url(1), NEW, 20), "too long ago");
        assert!(!recent.not_found(url(9), NEW, 0), "a scanner");
        assert!(!recent.not_found(url(2), OLD, 0) && !recent.not_found(url(2), NEW, 0), "deleted before");
        recent.served(url(3), NEW, 0);
        assert!(!recent.not_found(url(3), NEW, 0), "deleted afterwards");
    }

    #[test]
    fn one_removed_page_does_not_count_against_a_release_that_serves_others() {
        let recent = RecentUrls::default();
        assert!(recent.lose(url(1), NEW, false), "it has served nothing");
        recent.served(url(5), NEW, 0);
        assert_eq!((0..100).filter(|_| recent.lose(url(1), NEW, false)).count(), 0);
        assert_eq!((0..30).filter(|_| recent.lose(url(2), NEW, false)).count(), 30);
        assert_eq!((0..200).filter(|_| recent.lose(url(3), NEW, true)).count(), 200);
        assert_eq!(recent.regressed(), [(NEW, 231)]);
    }
}
