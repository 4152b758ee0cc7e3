//! Orders and renews ACME certificates when they are due.
//!
//! Only the leader places orders. Each challenge is committed to the log. Validation starts only after every
//! live edge can serve the challenge, so the ACME server may contact any node. A new leader restarts
//! unfinished orders, which ACME servers recognize as duplicates.

mod dns_challenge;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::backoff;
use temps_core::command::{AcmeUpdate, Command, Reply};
use temps_core::model::{
    Acme, AcmeDns, Certificate, CertificateId, CertificateOrigin, ClusterState, Index, MINUTE, Millis,
    Redacted,
};
use temps_core::routing::acknowledged::is_served_by_all_edges;
use temps_core::routing::domains::{DueOrder, order_schedule, uses_dns_challenge};
use temps_identity::certificate::{self, CertificateInfo};
use temps_identity::seal::{ACME_PURPOSE, CERT_KEY_PURPOSE, Seal};
use temps_ledger::{Ledger, wall_clock};
use tokio::task::JoinSet;
use tokio_util::sync::CancellationToken;
use tracing::{debug, info, warn};

use crate::acme::{self, Account, ChallengeType, OrderError};
use crate::duty::{self, Duty, run_blocking};
use crate::provider::Provider;
use dns_challenge::DnsChallenges;

const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// Applies separately to orders with DNS challenges, which can wait for a long time, and to all others.
const MAX_CONCURRENT_ORDERS: usize = 4;
/// How long to wait for all edges to serve a challenge.
const CHALLENGE_TIMEOUT: Duration = Duration::from_secs(30);
/// If the ACME server suggests no renewal window, it is queried again after this delay.
const RENEWAL_RECHECK_INTERVAL: Duration = Duration::from_secs(6 * 60 * 60);

/// Orders certificates while this node is the leader.
pub struct CertificateManager {
    context: OrderContext,
    /// The cached ACME account, with the settings that were used to load it.
    account: Option<(Acme, Account)>,
    /// The log index at which the schedule was computed, and the due time of each certificate order.
    schedule: (Index, Vec<(Millis, DueOrder)>),
    names_being_ordered: BTreeSet<String>,
    /// Each task returns its domain name and its [`OrderContext::deposed`].
    order_tasks: JoinSet<(String, CancellationToken)>,
    /// Created when this node becomes the leader.
    dns_challenges: Option<Arc<DnsChallenges>>,
    /// When to next query each certificate's renewal information.
    next_renewal_checks: BTreeMap<CertificateId, Instant>,
}

/// Dependencies shared by all orders.
#[derive(Clone)]
struct OrderContext {
    ledger: Arc<dyn Ledger>,
    /// Encrypts certificate keys and account credentials, which must not appear in the log as plaintext.
    seal: Seal,
    /// Cancelled when this node loses the leadership under which the order started.
    deposed: CancellationToken,
}

impl CertificateManager {
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal) -> Self {
        Self {
            context: OrderContext { ledger, seal, deposed: CancellationToken::new() },
            account: None,
            schedule: (0, Vec::new()),
            names_being_ordered: BTreeSet::new(),
            order_tasks: JoinSet::new(),
            dns_challenges: None,
            next_renewal_checks: BTreeMap::new(),
        }
    }

    async fn start_due_orders(&mut self) {
        let dns_challenges =
            Arc::clone(self.dns_challenges.get_or_insert_with(|| Arc::new(DnsChallenges::new())));
        let state = self.context.ledger.state();
        let Some(acme) = state.tls.acme.clone() else { return };
        if self.schedule.0 != state.index {
            let snapshot = Arc::clone(&state);
            self.schedule = (state.index, run_blocking(move || order_schedule(&snapshot)).await);
        }
        let now = wall_clock();
        let mut dns_count = 0_usize;
        let mut other_count = 0_usize;
        let mut take_slot = |name: &str| {
            let count = if uses_dns_challenge(&acme, name) { &mut dns_count } else { &mut other_count };
            *count += 1;
            *count <= MAX_CONCURRENT_ORDERS
        };
        for name in &self.names_being_ordered {
            take_slot(name);
        }
        let due_orders =
            self.schedule.1.iter().take_while(|(at, _)| *at <= now).map(|(_, due_orders)| due_orders);
        let due_orders: Vec<DueOrder> = due_orders
            .filter(|due| !self.names_being_ordered.contains(&due.name) && take_slot(&due.name))
            .cloned()
            .collect();
        if due_orders.is_empty() && self.due_renewal_check(&state).is_none() {
            return;
        }
        let account = match self.load_account(&acme).await {
            Ok(account) => account,
            Err(error) => {
                warn!(error = error.reason, "failed to load or create the ACME account");
                let error =
                    OrderError { reason: format!("ACME account unavailable: {}", error.reason), ..error };
                for order in due_orders {
                    self.context.record_failure(order, &error).await;
                }
                return;
            }
        };
        for order in due_orders {
            self.names_being_ordered.insert(order.name.clone());
            let context = self.context.clone();
            let account = account.clone();
            let state = Arc::clone(&state);
            let dns_challenges = Arc::clone(&dns_challenges);
            self.order_tasks.spawn(async move {
                let name = context.run_order(&account, &dns_challenges, &state, order).await;
                (name, context.deposed)
            });
        }
        self.check_renewal(&account, &state).await;
    }

    /// Returns the ACME account, creating it on first use.
    async fn load_account(&mut self, acme: &Acme) -> Result<Account, OrderError> {
        // Compare the settings without the account credentials.
        let settings = Acme { account: None, ..acme.clone() };
        if let Some((cached_settings, account)) = &self.account
            && *cached_settings == settings
        {
            return Ok(account.clone());
        }
        let context = &self.context;
        let account = match &acme.account {
            Some(ciphertext) => acme::load_account(acme, &context.decrypt(ciphertext)?).await?,
            None => {
                let binding = acme
                    .external_account
                    .as_ref()
                    .map(|ciphertext| context.decrypt(ciphertext))
                    .transpose()?;
                let (account, secret) = acme::create_account(acme, binding.as_deref()).await?;
                let encrypted_account =
                    context.seal.seal(ACME_PURPOSE, &secret).map_err(|error| error.to_string())?;
                let directory = acme.directory.clone();
                context.propose(AcmeUpdate::Account { directory, account: encrypted_account }).await?;
                info!(directory = acme.directory, "created ACME account");
                account
            }
        };
        self.account = Some((settings, account.clone()));
        Ok(account)
    }

    /// Returns a certificate whose renewal window should be queried now.
    fn due_renewal_check<'a>(&self, state: &'a ClusterState) -> Option<(CertificateId, &'a Certificate)> {
        let certificates = state.tls.certificates.iter().map(|(id, certificate)| (*id, certificate));
        certificates
            .filter(|(_, certificate)| certificate.origin == CertificateOrigin::Acme)
            .find(|(id, _)| self.next_renewal_checks.get(id).is_none_or(|at| *at <= Instant::now()))
    }

    /// Queries the renewal window (RFC 9773) of at most one certificate per call.
    async fn check_renewal(&mut self, account: &Account, state: &ClusterState) {
        self.next_renewal_checks.retain(|id, _| state.tls.certificates.contains_key(id));
        let now = Instant::now();
        let Some((id, certificate)) = self.due_renewal_check(state) else { return };
        let (window, delay) = match acme::renewal_window(account, &certificate.chain).await {
            Ok(Some((window, delay))) => (Some(window), delay),
            Ok(None) => (None, RENEWAL_RECHECK_INTERVAL),
            Err(error) => {
                debug!(%id, error, "failed to query the certificate's renewal window");
                (None, RENEWAL_RECHECK_INTERVAL)
            }
        };
        self.next_renewal_checks.insert(id, now + delay);
        if let Some(window) = window.filter(|window| !window.contains(&certificate.renew_at)) {
            let renew_at = rand::random_range(window);
            if let Err(error) =
                self.context.propose(AcmeUpdate::Renewal { certificate: id, at: renew_at }).await
            {
                debug!(%id, error, "failed to record the renewal time");
            }
        }
    }
}

impl Duty for CertificateManager {
    const NAME: &str = "the ordering of certificates";

    fn ledger(&self) -> &dyn Ledger {
        &*self.context.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        self.start_due_orders().await;
        Ok(POLL_INTERVAL)
    }

    fn reset(&mut self) {
        self.dns_challenges = None;
        if !self.names_being_ordered.is_empty() {
            // The tasks run on until they have removed their DNS records.
            std::mem::take(&mut self.context.deposed).cancel();
            self.names_being_ordered.clear();
            self.next_renewal_checks.clear();
        }
    }

    async fn task_finished(&mut self) {
        match self.order_tasks.join_next().await {
            Some(Ok((_, deposed))) if deposed.is_cancelled() => {}
            Some(Ok((name, _))) => drop(self.names_being_ordered.remove(&name)),
            // If an order's task panicked, the order stays in `names_being_ordered` until leadership changes.
            Some(Err(_)) => {}
            None => pending().await,
        }
    }
}

fn has_due_dns_order(state: &ClusterState) -> bool {
    let (Some(acme), now) = (&state.tls.acme, wall_clock()) else { return false };
    order_schedule(state).iter().any(|(at, order)| *at <= now && uses_dns_challenge(acme, &order.name))
}

/// Parses and validates a newly issued certificate chain and private key (both PEM), and encrypts the key.
fn parse_issued_certificate(seal: &Seal, chain: String, key: &str) -> Result<Certificate, String> {
    let CertificateInfo { names, not_before, not_after, issuer } = certificate::parse(&chain, key)?;
    let key = seal.seal(CERT_KEY_PURPOSE, key).map_err(|error| error.to_string())?;
    // Renew when a third of the lifetime remains, unless the server suggests another window.
    let renew_at = not_after - not_after.saturating_sub(not_before) / 3;
    let origin = CertificateOrigin::Acme;
    Ok(Certificate { names, chain, key, not_before, not_after, renew_at, issuer, origin, environment: None })
}

impl OrderContext {
    /// Decrypts account credentials or an external account binding.
    fn decrypt(&self, ciphertext: &Redacted) -> Result<String, String> {
        self.seal.open(ACME_PURPOSE, ciphertext).map_err(|error| error.to_string())
    }

    /// Runs one order and records its outcome. Returns the domain name.
    async fn run_order(
        &self,
        account: &Account,
        dns_challenges: &DnsChallenges,
        state: &ClusterState,
        order: DueOrder,
    ) -> String {
        let name = order.name.clone();
        let old_certificate = order.replaces.and_then(|id| state.tls.certificates.get(&id));
        let old_chain = old_certificate.map(|certificate| certificate.chain.clone());
        let publish_challenge = |token: String, authorization: String| {
            let (context, name) = (self.clone(), name.clone());
            async move { context.publish_challenge(name, token, authorization).await }
        };
        let settings = state.tls.acme.as_ref();
        let dns = settings.filter(|acme| uses_dns_challenge(acme, &name)).and_then(|acme| acme.dns.as_ref());
        let order_future = async {
            let profile = state.tls.acme.as_ref().and_then(|acme| acme.profile.as_deref());
            let spec = acme::OrderSpec { name: &name, replaced_chain: old_chain.as_deref(), profile };
            if let Some(dns) = dns {
                let provider = Provider::open(&self.seal, &dns.provider, &dns.secret)?;
                let cancelled = async {
                    self.deposed.run_until_cancelled(self.dns_settings_changed(dns)).await;
                };
                return dns_challenges
                    .order(account, spec, &provider, cancelled, self.successor_finished())
                    .await;
            }
            let obtain_with_challenge = |kind| {
                let order = acme::obtain_certificate(account, spec, kind, &publish_challenge);
                async move { self.deposed.run_until_cancelled(order).await.transpose() }
            };
            match obtain_with_challenge(ChallengeType::Http01).await {
                // Fall back to TLS-ALPN: not every machine is reachable over HTTP.
                Err(http_error) if http_error.validation_failed => {
                    obtain_with_challenge(ChallengeType::TlsAlpn01).await.map_err(|mut tls_error| {
                        tls_error.reason = format!("{}; {}", http_error.reason, tls_error.reason);
                        tls_error
                    })
                }
                result => result,
            }
        };
        // A cancelled order is not a failure: it starts again with the new settings, or on the new leader.
        let result = order_future.await.transpose().filter(|_| !self.deposed.is_cancelled());
        let Some(result) = result else { return name };
        let issue_result = result.and_then(|(chain, key)| {
            parse_issued_certificate(&self.seal, chain, &key).map_err(OrderError::new)
        });
        match issue_result {
            Ok(certificate) => match self.propose(AcmeUpdate::Issued(certificate)).await {
                Ok(_) => info!(name, "certificate issued"),
                Err(error) if self.deposed.is_cancelled() => {
                    debug!(name, error, "the new leader orders again")
                }
                Err(error) => {
                    let failure =
                        OrderError::new(format!("the issued certificate could not be stored: {error}"));
                    self.record_failure(order, &failure).await;
                }
            },
            Err(failure) => self.record_failure(order, &failure).await,
        }
        name
    }

    /// Completes when the cluster's DNS settings are no longer `dns`.
    async fn dns_settings_changed(&self, dns: &AcmeDns) {
        let mut changes = self.ledger.changes();
        while self.ledger.state().tls.acme.as_ref().and_then(|acme| acme.dns.as_ref()) == Some(dns) {
            if changes.changed().await.is_err() {
                return;
            }
        }
    }

    /// On a deposed leader, waits until no DNS order is due. The new leader may be given the same challenge,
    /// whose record must then stay, and providers refuse concurrent changes to a zone.
    async fn successor_finished(&self) {
        while self.deposed.is_cancelled() {
            let state = self.ledger.state();
            if !run_blocking(move || has_due_dns_order(&state)).await {
                return;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }

    /// Commits a challenge to the log and waits until every live edge serves it.
    async fn publish_challenge(
        &self,
        name: String,
        token: String,
        key_authorization: String,
    ) -> Result<(), String> {
        let reply = self.propose(AcmeUpdate::Challenge { name, token, key_authorization }).await?;
        let wait_future = self.wait_until_challenge_served(reply.index);
        let result = tokio::time::timeout(CHALLENGE_TIMEOUT, wait_future).await;
        result.map_err(|_| "timed out waiting for all edges to serve the challenge".to_owned())
    }

    async fn wait_until_challenge_served(&self, index: Index) {
        let mut changes = self.ledger.changes();
        while !is_served_by_all_edges(&self.ledger.state(), index) {
            if changes.changed().await.is_err() {
                return std::future::pending().await;
            }
        }
    }

    async fn record_failure(&self, order: DueOrder, failure: &OrderError) {
        let DueOrder { name, attempts, .. } = order;
        warn!(name, error = failure.reason, "certificate order failed");
        let (now, reason) = (wall_clock(), failure.reason.clone());
        let retry_at = now + backoff(attempts, failure.retry_after);
        let earliest_retry_at = shortest_pause(attempts, failure.retry_after).map(|pause| now + pause);
        let update = AcmeUpdate::Failed { name: name.clone(), reason, retry_at, earliest_retry_at };
        if let Err(error) = self.propose(update).await {
            debug!(name, error, "failed to record the certificate order failure");
        }
    }

    async fn propose(&self, update: AcmeUpdate) -> Result<Reply, String> {
        duty::propose(&*self.ledger, Command::Certify(update)).await
    }
}

/// Returns the retry delay after `attempts` consecutive failures. `retry_after` is the pause that a rate limit
/// requires.
fn backoff(attempts: u32, retry_after: Option<Duration>) -> Millis {
    /// The longest rate limit of Let's Encrypt spans a week.
    const MAX_PAUSE: Millis = 7 * 24 * 60 * MINUTE;
    if let Some(pause) = retry_after {
        // All waiting orders are given the same time, but only one may get through, so the minimum grows.
        let min_pause = backoff::delay(MINUTE / 2, 64 * MINUTE, attempts);
        return Millis::try_from(pause.as_millis()).unwrap_or(MAX_PAUSE).clamp(min_pause, MAX_PAUSE);
    }
    // ACME servers allow about five failed validations per name per hour, and each attempt can cause two.
    match attempts {
        0 => 5 * MINUTE,
        1 => 60 * MINUTE,
        2 => 3 * 60 * MINUTE,
        _ => 12 * 60 * MINUTE,
    }
}

/// Returns the shortest allowed delay before retrying a failed certificate order. A new deployment triggers
/// an early retry, which shortens the [`backoff`] to this delay. `None` means that the full backoff applies.
///
/// The delays respect the rate limits of Let's Encrypt, which allows a burst of five failed validations per
/// name, and then one every 12 minutes. One attempt can cause two failed validations. Let's Encrypt also
/// suspends a name after about a thousand consecutive failures, so early retries stop after a hundred
/// attempts.
fn shortest_pause(attempts: u32, retry_after: Option<Duration>) -> Option<Millis> {
    match attempts {
        _ if retry_after.is_some() => None,
        0 => Some(0),
        1 => Some(12 * MINUTE),
        2..100 => Some(24 * MINUTE),
        _ => None,
    }
}

#[cfg(test)]
mod tests;
