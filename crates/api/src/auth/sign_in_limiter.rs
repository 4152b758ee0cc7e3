//! Rate limiting of failed sign-ins, and a concurrency limit for password hashing.
//!
//! Each node counts failures in memory, independently of the others. A larger cluster therefore allows more
//! attempts, but still far too few to guess a password. A user who is locked out by someone else's guesses
//! can sign in on another node.

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use argon2::{Argon2, PasswordHash, PasswordHasher, PasswordVerifier};
use parking_lot::Mutex;
use temps_core::backoff;
use temps_core::model::Redacted;
use temps_core::routing::clients::client_key;
use tokio::sync::Semaphore;
use tokio::time::Instant;
use tonic::Status;

use crate::result::ApiResult;

/// Failed attempts allowed per user name and per address before a lockout. The address limit is higher
/// because a whole office may share one address.
const MAX_FAILURES_PER_NAME: u32 = 5;
const MAX_FAILURES_PER_ADDRESS: u32 = 20;
/// Duration of the first lockout. Each further failure doubles it.
const INITIAL_LOCKOUT: Duration = Duration::from_secs(30);
const MAX_LOCKOUT: Duration = Duration::from_secs(15 * 60);
/// A failure count resets after this long without a failure.
const FAILURE_TTL: Duration = Duration::from_secs(60 * 60);
/// Maximum number of user names to track. The same limit applies separately to IP addresses. At the limit,
/// the entry with the oldest failure is evicted.
const MAX_TRACKED_KEYS: usize = 10_000;
/// Kept low because each password hash takes 19 MiB of memory and tens of milliseconds of CPU time.
const MAX_CONCURRENT_HASHES: usize = 2;
/// Maximum number of requests waiting to hash a password. This bounds their memory use.
const MAX_QUEUED_HASHES: usize = 64;
/// How long a request waits for a free password hashing slot.
const PERMIT_TIMEOUT: Duration = Duration::from_secs(5);

/// Dummy password hash for unknown users, so that their sign-in attempts take as long as those of known users.
static DUMMY_HASH: LazyLock<ApiResult<String>> = LazyLock::new(|| hash_password(""));

/// Counts failed sign-ins on one node and limits concurrent password hashing.
pub struct SignInLimiter {
    counts: Mutex<FailureCounts>,
    hash_permits: Arc<Semaphore>,
    queue_permits: Semaphore,
}

impl Default for SignInLimiter {
    fn default() -> Self {
        Self {
            counts: Mutex::default(),
            hash_permits: Arc::new(Semaphore::new(MAX_CONCURRENT_HASHES)),
            queue_permits: Semaphore::new(MAX_QUEUED_HASHES),
        }
    }
}

impl fmt::Debug for SignInLimiter {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("SignInLimiter")
    }
}

#[derive(Debug, Default)]
struct FailureCounts {
    names: BTreeMap<String, FailureRecord>,
    addresses: BTreeMap<IpAddr, FailureRecord>,
}

/// Consecutive failed sign-in attempts for one user name or IP address.
#[derive(Clone, Copy, Debug)]
struct FailureRecord {
    count: u32,
    last_failure_at: Instant,
}

impl FailureRecord {
    fn remaining_lockout(self, limit: u32, now: Instant) -> Option<Duration> {
        let excess_failures = self.count.checked_sub(limit)?;
        let lockout = backoff::delay(INITIAL_LOCKOUT, MAX_LOCKOUT, excess_failures);
        (self.last_failure_at + lockout).checked_duration_since(now).filter(|remaining| !remaining.is_zero())
    }
}

impl SignInLimiter {
    /// Counts an attempt as failed before the password is checked, so that concurrent attempts cannot bypass
    /// the limit. Call [`SignInLimiter::record_success`] if the password is correct.
    ///
    /// # Errors
    /// `RESOURCE_EXHAUSTED` during a lockout. The error includes the time to wait.
    pub(crate) fn begin_attempt(
        &self,
        name: Option<&str>,
        client_ip: Option<IpAddr>,
        now: Instant,
    ) -> ApiResult<()> {
        let mut counts = self.counts.lock();
        let client_ip = client_ip.map(client_key);
        let name_lockout =
            name.and_then(|name| lockout_for(&mut counts.names, name, MAX_FAILURES_PER_NAME, now));
        let address_lockout = client_ip.and_then(|client_ip| {
            lockout_for(&mut counts.addresses, &client_ip, MAX_FAILURES_PER_ADDRESS, now)
        });
        if let Some(remaining_lockout) = name_lockout.max(address_lockout) {
            return Err(Status::resource_exhausted(format!(
                "too many wrong passwords or one-time codes; try again in {} s",
                remaining_lockout.as_secs() + 1
            )));
        }
        if let Some(name) = name {
            record_failure(&mut counts.names, name.to_owned(), now);
        }
        if let Some(client_ip) = client_ip {
            record_failure(&mut counts.addresses, client_ip, now);
        }
        Ok(())
    }

    /// Records that the last attempt succeeded.
    pub(crate) fn record_success(&self, name: Option<&str>, client_ip: Option<IpAddr>) {
        let mut counts = self.counts.lock();
        if let Some(name) = name {
            counts.names.remove(name);
        }
        // Undo only this attempt. One successful sign-in must not clear the failures of other users at the
        // same IP address.
        if let Some(failures) =
            client_ip.and_then(|client_ip| counts.addresses.get_mut(&client_key(client_ip)))
        {
            failures.count = failures.count.saturating_sub(1);
        }
    }

    /// Hashes a password with a random salt.
    pub(crate) async fn hash(&self, password: &str) -> ApiResult<Redacted> {
        let password = password.to_owned();
        self.run_with_permit(move || hash_password(&password)).await?.map(Redacted)
    }

    /// Returns whether `password` matches `stored_hash`. If there is no stored hash, verifies against a dummy
    /// hash to keep the timing the same, and returns `false`.
    pub(crate) async fn verify(&self, password: &str, stored_hash: Option<&Redacted>) -> ApiResult<bool> {
        let (password, stored_hash) = (password.to_owned(), stored_hash.cloned());
        let verify = move || {
            // The first call computes the dummy hash, whether or not the user exists.
            let dummy_hash = DUMMY_HASH.as_ref().map_err(Status::clone)?;
            let expected_hash = stored_hash.as_ref().map_or(dummy_hash, |hash| &hash.0);
            let expected_hash = PasswordHash::new(expected_hash).map_err(hash_error)?;
            let is_match = Argon2::default().verify_password(password.as_bytes(), &expected_hash).is_ok();
            Ok(is_match && stored_hash.is_some())
        };
        self.run_with_permit(verify).await?
    }

    async fn run_with_permit<T: Send + 'static>(
        &self,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> ApiResult<T> {
        let busy_error = || Status::resource_exhausted("too many concurrent sign-ins; try again in a moment");
        let _queue_permit = self.queue_permits.try_acquire().map_err(|_| busy_error())?;
        let permit =
            tokio::time::timeout(PERMIT_TIMEOUT, Arc::clone(&self.hash_permits).acquire_owned()).await;
        let Ok(Ok(permit)) = permit else {
            return Err(busy_error());
        };
        // Move the permit into the task, because the hashing continues even if the client disconnects.
        let work = move || {
            let _permit = permit;
            work()
        };
        tokio::task::spawn_blocking(work).await.map_err(|error| Status::internal(error.to_string()))
    }
}

fn hash_password(password: &str) -> ApiResult<String> {
    // Argon2id with 19 MiB, two passes and one lane: the OWASP minimum and the crate's default.
    let hash = Argon2::default().hash_password(password.as_bytes()).map_err(hash_error)?;
    Ok(hash.to_string())
}

fn hash_error(error: impl std::fmt::Display) -> Status {
    Status::internal(format!("the password could not be hashed: {error}"))
}

fn lockout_for<K, Q>(
    failures: &mut BTreeMap<K, FailureRecord>,
    key: &Q,
    limit: u32,
    now: Instant,
) -> Option<Duration>
where
    K: Ord + std::borrow::Borrow<Q>,
    Q: Ord + ?Sized,
{
    let entry = failures.get(key).copied()?;
    if now.saturating_duration_since(entry.last_failure_at) >= FAILURE_TTL {
        failures.remove(key);
        return None;
    }
    entry.remaining_lockout(limit, now)
}

fn record_failure<K: Ord + Clone>(failures: &mut BTreeMap<K, FailureRecord>, key: K, now: Instant) {
    if failures.len() >= MAX_TRACKED_KEYS && !failures.contains_key(&key) {
        failures.retain(|_, entry| now.saturating_duration_since(entry.last_failure_at) < FAILURE_TTL);
        let oldest_key =
            failures.iter().min_by_key(|(_, entry)| entry.last_failure_at).map(|(key, _)| key.clone());
        if let Some(oldest_key) = oldest_key.filter(|_| failures.len() >= MAX_TRACKED_KEYS) {
            failures.remove(&oldest_key);
        }
    }
    let entry = failures.entry(key).or_insert(FailureRecord { count: 0, last_failure_at: now });
    *entry = FailureRecord { count: entry.count.saturating_add(1), last_failure_at: now };
}

#[cfg(test)]
mod tests {
    use std::net::IpAddr;
    use std::time::Duration;

    use tokio::time::Instant;

    use super::{
        FAILURE_TTL, INITIAL_LOCKOUT, MAX_FAILURES_PER_ADDRESS, MAX_FAILURES_PER_NAME, MAX_LOCKOUT,
        MAX_TRACKED_KEYS, SignInLimiter,
    };

    fn parse_ip(text: &str) -> Option<IpAddr> {
        Some(text.parse().unwrap())
    }

    #[test]
    fn lockout_doubles_with_each_failure() {
        let (limiter, mut now) = (SignInLimiter::default(), Instant::now());
        for _ in 0..MAX_FAILURES_PER_NAME {
            limiter.begin_attempt(Some("anna"), None, now).unwrap();
        }
        let mut lockout = INITIAL_LOCKOUT;
        for _ in 0..10 {
            let error = limiter
                .begin_attempt(Some("anna"), None, now + lockout - Duration::from_millis(1))
                .unwrap_err();
            assert_eq!(error.code(), tonic::Code::ResourceExhausted);
            now += lockout;
            limiter.begin_attempt(Some("anna"), None, now).unwrap();
            lockout = (lockout * 2).min(MAX_LOCKOUT);
        }
        limiter.begin_attempt(Some("ben"), None, now).unwrap();
        assert!(limiter.begin_attempt(Some("anna"), None, now).is_err());
        limiter.begin_attempt(Some("anna"), None, now + FAILURE_TTL).unwrap();
        limiter.begin_attempt(Some("anna"), None, now + FAILURE_TTL).unwrap();
    }

    #[test]
    fn success_resets_failure_count() {
        let (limiter, now) = (SignInLimiter::default(), Instant::now());
        for _ in 0..50 {
            limiter.begin_attempt(Some("anna"), parse_ip("192.0.2.1"), now).unwrap();
            limiter.record_success(Some("anna"), parse_ip("192.0.2.1"));
        }
    }

    #[test]
    fn limits_attempts_per_network_across_names() {
        let (limiter, now) = (SignInLimiter::default(), Instant::now());
        for n in 0..MAX_FAILURES_PER_ADDRESS {
            limiter
                .begin_attempt(Some(&format!("n{n}")), parse_ip(&format!("2001:db8::{n:x}")), now)
                .unwrap();
        }
        assert!(limiter.begin_attempt(Some("other"), parse_ip("2001:db8::ffff"), now).is_err());
        limiter.begin_attempt(Some("other"), parse_ip("2001:db8:0:1::1"), now).unwrap();
        limiter.begin_attempt(Some("other"), None, now).unwrap();
    }

    #[test]
    fn bounds_number_of_tracked_names() {
        let (limiter, mut now) = (SignInLimiter::default(), Instant::now());
        for n in 0..MAX_TRACKED_KEYS + 100 {
            now += Duration::from_millis(1);
            limiter.begin_attempt(Some(&format!("n{n}")), None, now).unwrap();
        }
        let counts = limiter.counts.lock();
        assert_eq!(counts.names.len(), MAX_TRACKED_KEYS);
        assert!(!counts.names.contains_key("n0") && counts.names.contains_key("n100"));
    }

    #[tokio::test]
    async fn verifies_password_against_salted_hash() {
        let limiter = SignInLimiter::default();
        let stored_hash = limiter.hash("correct horse battery").await.unwrap();
        assert!(stored_hash.0.starts_with("$argon2id$v=19$m=19456,t=2,p=1$"), "{}", stored_hash.0);
        assert_ne!(
            limiter.hash("correct horse battery").await.unwrap(),
            stored_hash,
            "each hash has its own salt"
        );
        assert!(limiter.verify("correct horse battery", Some(&stored_hash)).await.unwrap());
        assert!(!limiter.verify("correct horse batterz", Some(&stored_hash)).await.unwrap());
        assert!(!limiter.verify("", None).await.unwrap(), "the dummy hash must never match");
    }
}
