//! Rate-limits password guesses, per client address and environment.
//!
//! Each wrong login adds one second to the address's debt, which decays in real time. Once the debt exceeds
//! `FREE_DEBT`, the response to a wrong login is delayed until the debt has decayed. Correct logins are still
//! accepted at once. A client that keeps guessing without waiting for the responses reaches `MAX_DEBT`. All
//! logins from its address are then rejected, even correct ones, because a success would reveal the password.
//!
//! Two rules protect other users at the same address. First, repeating the same wrong login, such as an old
//! password, adds no debt. Second, a client that has logged in before has a higher maximum debt. An attacker
//! can imitate that client's headers, but loses the higher maximum with the first wrong guess.

use std::collections::{HashMap, HashSet};
use std::hash::{BuildHasher, Hash, Hasher, RandomState};
use std::net::IpAddr;
use std::time::{Duration, Instant};

use http::header::{HeaderMap, USER_AGENT};
use parking_lot::Mutex;
use temps_core::model::EnvironmentId;
use temps_core::routing::clients::client_key;

use crate::client::connections::Client;
use crate::routing::access::Requester;
use crate::routing::table::Route;

const DEBT_PER_GUESS: Duration = Duration::from_secs(1);
const FREE_DEBT: Duration = Duration::from_secs(20);
const MAX_DEBT: Duration = Duration::from_secs(40);
const MAX_KNOWN_CLIENT_DEBT: Duration = Duration::from_secs(80);
const MAX_VISITORS: usize = 50_000;
const HASHES_PER_GENERATION: usize = 50_000;

/// The key under which guesses are counted: the client's address and the environment. The environment is
/// `None` for previews, so that guesses at their shared password are counted together.
type Visitor = (IpAddr, Option<EnvironmentId>);
/// A hash that distinguishes clients with the same IP address. Each connection caches the ID of the last
/// client that logged in, so that further requests from this client need no lock.
pub(crate) type ClientId = u64;

#[derive(Debug, Default)]
pub(crate) struct GuessLimiter {
    hash_keys: RandomState,
    debts: Mutex<Debts>,
}

#[derive(Debug, Default)]
struct Debts {
    paid_at: HashMap<Visitor, Instant>,
    swept_at: Option<Instant>,
    known_clients: RecentHashes,
    counted_guesses: RecentHashes,
}

/// A set that forgets its older half when it is full.
#[derive(Debug, Default)]
struct RecentHashes {
    newer: HashSet<u64>,
    older: HashSet<u64>,
}

impl GuessLimiter {
    /// Counts the request's login if it is wrong, and returns how long to delay the denial. After too many
    /// guesses, also marks `requester` so that its login is ignored.
    pub(crate) fn check(
        &self,
        route: &Route,
        client: &Client,
        requester: &Requester<'_>,
        headers: &HeaderMap,
    ) -> Option<Duration> {
        let verdicts = || route.access.rules().filter_map(|rules| rules.judge_login(requester, headers));
        // Count the login as a guess unless it is correct for all releases. If two releases have different
        // passwords, an attacker who knows one password could otherwise guess the other without limit.
        let passes_all = verdicts().min()?;
        let address = client_key(requester.address(headers)?);
        let proxied_for = headers.get_all("x-forwarded-for").iter().next_back();
        let id = self.hash_keys.hash_one((address, route.environment, headers.get(USER_AGENT), proxied_for));
        if passes_all && client.logged_in.get() == Some(id) {
            return None;
        }
        let passes_any = verdicts().any(|is_correct| is_correct);
        let is_preview = route.options.as_ref().is_some_and(|options| options.preview);
        let visitor = (address, (!is_preview).then_some(route.environment));
        let mut guess = self.hash_keys.build_hasher();
        visitor.hash(&mut guess);
        route.access.rules().for_each(|rules| rules.hash_login(requester, headers, &mut guess));

        let now = Instant::now();
        let mut debts = self.debts.lock();
        let debt = debts.paid_at.get(&visitor).map_or(Duration::ZERO, |at| at.saturating_duration_since(now));
        let is_known = client.logged_in.take() == Some(id) || debts.known_clients.contains(id);
        // At the maximum debt, reject every login in the same way, even a wrong one that has been seen
        // before. If repeated logins got a different response, an attacker could test guesses against the old
        // or mistyped password that another user at the same address has sent.
        if debt >= if is_known { MAX_KNOWN_CLIENT_DEBT } else { MAX_DEBT } {
            requester.ignores_login.set(true);
            return Some(DEBT_PER_GUESS);
        }
        if passes_any {
            debts.known_clients.insert(id);
        }
        if passes_all {
            client.logged_in.set(Some(id));
            return None;
        }
        if debts.counted_guesses.contains(guess.finish()) {
            return None;
        }
        debts.counted_guesses.insert(guess.finish());
        if !passes_any {
            debts.known_clients.remove(id);
        }
        debts.sweep(now);
        if debt.is_zero() && debts.paid_at.len() >= MAX_VISITORS {
            return Some(DEBT_PER_GUESS);
        }
        debts.paid_at.insert(visitor, now + debt + DEBT_PER_GUESS);
        (debt + DEBT_PER_GUESS).checked_sub(FREE_DEBT)
    }
}

impl Debts {
    fn sweep(&mut self, now: Instant) {
        if self.swept_at.is_none_or(|at| now >= at + DEBT_PER_GUESS) {
            self.paid_at.retain(|_, at| *at > now);
            self.swept_at = Some(now);
        }
    }
}

impl RecentHashes {
    fn contains(&self, hash: u64) -> bool {
        self.newer.contains(&hash) || self.older.contains(&hash)
    }

    fn insert(&mut self, hash: u64) {
        if self.newer.len() >= HASHES_PER_GENERATION {
            self.older = std::mem::take(&mut self.newer);
        }
        self.newer.insert(hash);
    }

    fn remove(&mut self, hash: u64) {
        self.newer.remove(&hash);
        self.older.remove(&hash);
    }
}
