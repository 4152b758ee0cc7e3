//! Delivers notifications, retries failures, and records each attempt in the log.
//!
//! Only the leader sends notifications. Pending notifications and failure counts are replicated, so a new
//! leader continues where the old one stopped. If a leader fails before recording a delivery, the
//! notification is resent with the same id. Channels do not block each other.

mod forge;
mod mail;
mod message;
mod quorum;
mod sign;

use std::collections::{BTreeMap, BTreeSet};
use std::future::pending;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method};
use temps_core::backoff;
use temps_core::command::{Command, DeliveryAttempt, DeliveryFailure, NotifyCommand};
use temps_core::model::{
    Channel, ChannelId, ChannelSecret, ClusterState, EventId, Millis, Notification, Receiver, Topic,
};
use temps_core::notification;
use temps_identity::seal::{CHANNEL_PURPOSE, Seal};
use temps_ledger::{Ledger, Proposal, wall_clock};
use tokio::task::{JoinError, JoinSet};
use tracing::{debug, error, info};

use crate::duty::Duty;
use crate::forge::ForgeClient;
use crate::request::{self, OutboundRequest, SendError};
use crate::resolve::{Resolver, SystemResolver};
use message::Message;

pub use quorum::{QuorumAlarm, send_directly};

const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(10);
const POLL_INTERVAL: Duration = Duration::from_secs(1);
const EXPIRY_CHECK_INTERVAL: Duration = Duration::from_secs(60);
/// Maximum length of a recorded failure reason, in characters.
const MAX_REASON_CHARS: usize = 160;
/// If the server temporarily rejects one recipient, the whole email is retried later, up to this many times.
const MAX_MAIL_DEFERRALS: u32 = 5;
/// URL components shorter than this are not redacted from error messages, because they are too short to be
/// credentials.
const MIN_REDACTED_BYTES: usize = 6;
/// Backoff after the first failure. It doubles with each further failure, up to `MAX_BACKOFF`.
const INITIAL_BACKOFF: Millis = 1_000;
const MAX_BACKOFF: Millis = 10 * 60 * 1_000;

/// Sends notifications while this node is the leader.
pub struct Notifier {
    ledger: Arc<dyn Ledger>,
    /// Decrypts channel secrets, which the log stores encrypted.
    seal: Seal,
    /// Distinguishes this cluster from others in notification ids.
    cluster_id: String,
    /// Channels with a delivery that is in flight or not yet recorded.
    busy_channels: BTreeSet<ChannelId>,
    deliveries: JoinSet<DeliveryAttempt>,
    /// Finished delivery attempts that are not yet recorded in the log.
    unrecorded_attempts: Vec<DeliveryAttempt>,
    last_expiry_check: Option<Instant>,
    /// The clients of forge channels, which remember rate limits and installation tokens.
    forge_clients: BTreeMap<ChannelId, Arc<ForgeClient>>,
    resolver: Arc<dyn Resolver>,
    /// Time limit for one delivery attempt.
    timeout: Duration,
}

impl Notifier {
    /// Creates a notifier for the ledger's outbox. `cluster_id`, such as the CA fingerprint, lets receivers
    /// distinguish clusters. Only its first eight alphanumeric characters are used.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal, cluster_id: String) -> Self {
        Self {
            ledger,
            seal,
            cluster_id,
            busy_channels: BTreeSet::new(),
            deliveries: JoinSet::new(),
            unrecorded_attempts: Vec::new(),
            last_expiry_check: None,
            forge_clients: BTreeMap::new(),
            resolver: Arc::new(SystemResolver),
            timeout: ATTEMPT_TIMEOUT,
        }
    }

    fn collect_attempt(&mut self, result: Result<DeliveryAttempt, JoinError>) {
        match result {
            Ok(attempt) => self.unrecorded_attempts.push(attempt),
            Err(error) => {
                error!(%error, "notification task failed; restarting all deliveries");
                self.reset();
            }
        }
    }

    /// Records finished attempts and starts due deliveries. Returns how long to wait before checking again.
    async fn send_due_notifications(&mut self) -> Result<Duration, String> {
        while let Some(result) = self.deliveries.try_join_next() {
            self.collect_attempt(result);
        }
        if !self.unrecorded_attempts.is_empty() {
            self.propose(NotifyCommand::Attempted(self.unrecorded_attempts.clone())).await?;
            for attempt in self.unrecorded_attempts.drain(..) {
                self.busy_channels.remove(&attempt.channel);
            }
        }
        let state = self.ledger.state();
        if self.last_expiry_check.is_none_or(|at| at.elapsed() >= EXPIRY_CHECK_INTERVAL) {
            self.last_expiry_check = Some(Instant::now());
            if !notification::expiring_certificates(&state, wall_clock()).is_empty()
                && self.propose(NotifyCommand::Expiring).await.is_err()
            {
                self.last_expiry_check = None;
            }
        }
        self.forge_clients.retain(|id, _| state.notifications.channels.contains_key(id));
        let now = self.ledger.now();
        let mut delay = POLL_INTERVAL;
        for (id, channel) in &state.notifications.channels {
            if self.busy_channels.contains(id) || channel.pending.is_empty() {
                continue;
            }
            if channel.retry_at > now {
                delay = delay.min(Duration::from_millis(channel.retry_at - now));
                continue;
            }
            let Some((event, notification)) = next_notification(&state, channel) else { continue };
            self.busy_channels.insert(*id);
            let job = DeliveryJob {
                report: self.forge_report(&state, *id, event),
                ledger: Some(Arc::clone(&self.ledger)),
                seal: self.seal.clone(),
                channel: channel.clone(),
                notification: notification.clone(),
                id: message::message_id(event, *id, &self.cluster_id),
                domain: state.domain.clone(),
                resolver: Arc::clone(&self.resolver),
                timeout: self.timeout,
                attempts: channel.pending.get(&event).copied().unwrap_or_default(),
            };
            let (channel, notification) = (*id, event);
            self.deliveries
                .spawn(async move { DeliveryAttempt { channel, notification, failure: job.run().await } });
        }
        Ok(delay)
    }

    /// Proposes a change to the notification state, and fails if it was not committed to the replicated log.
    /// If the change is committed but then rejected, only logs a debug message, because a retry would not
    /// help.
    async fn propose(&self, change: NotifyCommand) -> Result<(), String> {
        let command = Command::Notify(change);
        let proposal = Proposal { key: None, actor: "planner".to_owned(), command };
        let reply = self.ledger.propose(proposal).await.map_err(|error| error.to_string())?;
        if let Err(error) = reply.result() {
            debug!(%error, "notification update was rejected");
        }
        Ok(())
    }
}

impl Duty for Notifier {
    const NAME: &str = "the delivery of notifications";
    const TICKS_ON_CHANGE: bool = true;

    fn ledger(&self) -> &dyn Ledger {
        &*self.ledger
    }

    async fn tick(&mut self) -> Result<Duration, String> {
        self.send_due_notifications().await
    }

    /// Drops all deliveries that are not yet recorded in the log. The next leader resends them with the same
    /// ids.
    fn reset(&mut self) {
        self.deliveries = JoinSet::new();
        self.busy_channels.clear();
        self.unrecorded_attempts.clear();
    }

    async fn task_finished(&mut self) {
        match self.deliveries.join_next().await {
            Some(result) => self.collect_attempt(result),
            None => pending().await,
        }
    }
}

/// Picks the channel's next notification: test messages first, then by fewest attempts, then by age. This
/// order keeps a repeatedly rejected notification from blocking the others.
///
/// A forge shows the last status and comment that it received, so there a notification waits for the earlier
/// ones of its environment.
fn next_notification<'a>(state: &'a ClusterState, channel: &Channel) -> Option<(EventId, &'a Notification)> {
    let is_forge = matches!(channel.receiver, Receiver::Forge { .. });
    let mut environments = BTreeSet::new();
    let candidates = channel.pending.iter().filter_map(|(id, attempts)| {
        let notification = state.notifications.queue.get(id)?;
        let is_ready = !is_forge || environments.insert(&notification.environment);
        is_ready.then_some(((notification.topic != Topic::Test, *attempts, *id), notification))
    });
    candidates.min_by_key(|(order, _)| *order).map(|((_, _, id), notification)| (id, notification))
}

/// Delivery of one notification to one channel.
struct DeliveryJob {
    /// Access to the cluster state and clock. `None` if the notification is sent directly, without being
    /// recorded in the replicated log.
    ledger: Option<Arc<dyn Ledger>>,
    seal: Seal,
    channel: Channel,
    notification: Notification,
    id: String,
    domain: String,
    resolver: Arc<dyn Resolver>,
    timeout: Duration,
    /// Number of earlier delivery attempts.
    attempts: u32,
    /// Set for the channel of a connected repository.
    report: Option<forge::Report>,
}

impl DeliveryJob {
    async fn run(&self) -> Option<DeliveryFailure> {
        let name = &self.channel.name;
        let plaintext =
            self.seal.open(CHANNEL_PURPOSE, &self.channel.secret).map_err(|error| error.to_string());
        let parse_result = plaintext.and_then(|text| {
            serde_json::from_str(&text)
                .map_err(|_| "the channel's secret is corrupt; add the notification channel again".to_owned())
        });
        let secret: ChannelSecret = match parse_result {
            Ok(secret) => secret,
            Err(error) => return Some(self.to_failure(SendError::new(error), &ChannelSecret::default())),
        };
        let extra_timeout = match self.channel.receiver {
            Receiver::Email { .. } => mail::DATA_TIMEOUT,
            // Allow extra time, because reporting to a forge takes several requests.
            Receiver::Forge { .. } => self.timeout * 5,
            Receiver::Slack { .. } | Receiver::Webhook { .. } => Duration::ZERO,
        };
        let result = tokio::time::timeout(self.timeout + extra_timeout, self.send(&secret)).await;
        match result.unwrap_or_else(|_| Err(SendError::new("the request timed out"))) {
            Ok(()) => {
                info!(notification = name, id = self.id, "notification delivered");
                None
            }
            Err(error) => Some(self.to_failure(error, &secret)),
        }
    }

    fn to_failure(&self, error: SendError, secret: &ChannelSecret) -> DeliveryFailure {
        let reason: String = redact(secret, error.reason).chars().take(MAX_REASON_CHARS).collect();
        info!(notification = self.channel.name, id = self.id, reason, "notification delivery failed");
        let delay = backoff(self.channel.consecutive_failures, error.retry_after);
        let now = self.ledger.as_ref().map_or(0, |ledger| ledger.now());
        DeliveryFailure { reason, retry_at: now.saturating_add(delay) }
    }

    async fn send(&self, secret: &ChannelSecret) -> Result<(), SendError> {
        let message = Message { notification: &self.notification, id: self.id.clone(), domain: &self.domain };
        let (root_cert, allow_private) = (self.channel.root_cert.as_deref(), self.channel.allow_private);
        let resolver = self.resolver.as_ref();
        let url = secret.url.as_deref().unwrap_or_default();
        let (method, content_type) = (Method::POST, "application/json");
        let (headers, body) = (HeaderMap::new(), Bytes::new());
        let base_request =
            OutboundRequest { method, content_type, url, root_cert, allow_private, resolver, headers, body };
        match &self.channel.receiver {
            Receiver::Slack { channel, .. } => {
                let body = message.slack_payload(channel.as_deref()).to_string();
                request::send(OutboundRequest { body: body.into(), ..base_request }).await
            }
            Receiver::Webhook { .. } => {
                let body = message.webhook_payload().to_string();
                let headers = self.signature_headers(secret, &body).map_err(SendError::new)?;
                request::send(OutboundRequest { headers, body: body.into(), ..base_request }).await
            }
            Receiver::Forge { .. } => match self.report.as_ref().zip(self.ledger.as_deref()) {
                Some((report, ledger)) => report.send(ledger, &self.notification).await,
                None => Err(SendError::new("the repository's credentials are missing; connect it again")),
            },
            Receiver::Email { host, port, security, user, from, to } => {
                let login = user.as_deref().zip(secret.password.as_deref());
                let (port, security) = (*port, *security);
                let (timeout, may_defer) = (self.timeout, self.attempts < MAX_MAIL_DEFERRALS);
                let config = mail::SmtpConfig {
                    host,
                    port,
                    security,
                    login,
                    from,
                    to,
                    root_cert,
                    allow_private,
                    resolver,
                    timeout,
                    may_defer,
                };
                mail::send(config, &message).await
            }
        }
    }

    /// Builds the headers that let a receiver verify the sender, check freshness and detect duplicates.
    fn signature_headers(&self, secret: &ChannelSecret, body: &str) -> Result<HeaderMap, String> {
        let timestamp = wall_clock() / 1_000;
        let signature =
            sign::signature(secret.signing_key.as_deref().unwrap_or_default(), &self.id, timestamp, body)?;
        let mut headers = HeaderMap::new();
        for (name, value) in [
            ("webhook-id", self.id.clone()),
            ("webhook-timestamp", timestamp.to_string()),
            ("webhook-signature", signature),
        ] {
            headers.insert(name, HeaderValue::from_str(&value).map_err(|e| e.to_string())?);
        }
        Ok(headers)
    }
}

/// Redacts the channel's secrets from `text`, in case the receiver echoed them.
fn redact(secret: &ChannelSecret, mut text: String) -> String {
    let mut secrets: Vec<_> =
        [&secret.url, &secret.signing_key, &secret.password].into_iter().flatten().cloned().collect();
    if let Some(url) = secret.url.as_deref().and_then(|url| url::Url::parse(url).ok()) {
        let query = url.query().unwrap_or_default();
        secrets.push(format!("{}?{query}", url.path()));
        secrets.extend([url.path().to_owned(), query.to_owned()]);
        secrets.extend(url.path_segments().into_iter().flatten().map(str::to_owned));
        secrets.extend(query.split('&').filter_map(|pair| Some(pair.split_once('=')?.1.to_owned())));
        secrets.extend(url.query_pairs().map(|(_, value)| value.into_owned()));
    }
    // Skip short strings, which would also match ordinary words.
    secrets.retain(|part| {
        part.len() >= MIN_REDACTED_BYTES || secret.password.as_ref() == Some(part) && !part.is_empty()
    });
    secrets.sort_by_key(|part| std::cmp::Reverse(part.len()));
    for part in secrets {
        text = text.replace(&part, "***");
    }
    text
}

/// Returns the exponential backoff after `failures` consecutive failures. Adds 25% jitter, so that channels
/// that share a failing receiver do not retry at the same time.
fn backoff(failures: u32, retry_after: Option<Duration>) -> Millis {
    let delay = backoff::delay(INITIAL_BACKOFF, MAX_BACKOFF, failures);
    let retry_after =
        retry_after.map_or(0, |retry_after| Millis::try_from(retry_after.as_millis()).unwrap_or(MAX_BACKOFF));
    let delay = delay.max(retry_after.min(MAX_BACKOFF));
    rand::random_range(delay - delay / 4..=delay + delay / 4)
}

#[cfg(test)]
mod tests;
