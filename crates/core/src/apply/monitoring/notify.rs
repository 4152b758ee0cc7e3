//! Notification channels and their outboxes. A notification is queued by the same log entry that emits its
//! event, so it survives a change of leader.

use std::collections::BTreeSet;

use crate::apply::{ApplyContext, ApplyResult, done, invalid, not_found, unchanged};
use crate::command::{DeliveryAttempt, DeliveryFailure, NewChannel, NotifyCommand, Rejection};
use crate::model::{
    Channel, ChannelId, ChannelTestResult, DeploymentSnapshot, EnvironmentId, Event, EventId, EventKind,
    FailedNotification, MAX_PENDING_NOTIFICATIONS, MailSecurity, NOTIFICATION_TTL, NodeFacts, NodeId,
    NodeStatus, Notification, Phase, Receiver, Repository, SentNotification, Topic,
};
use crate::nodes::disk;
use crate::notification;
use crate::routing::domains;

/// Maximum number of channels. Each notification is delivered separately to each channel.
const MAX_CHANNELS: usize = 100;
const MAX_NAME_CHARS: usize = 64;
/// Maximum length of a host, an email address or a Slack channel, in bytes.
const MAX_TEXT_LEN: usize = 256;
/// Maximum size of a channel's encrypted secret, in bytes.
const MAX_SECRET_BYTES: usize = 16 << 10;
const MAX_ROOT_CERT_BYTES: usize = 64 << 10;
/// Maximum number of email recipients, of projects and of refusals per channel.
const MAX_LIST_LEN: usize = 100;
const MAX_REASON_CHARS: usize = 500;
/// Maximum delay before a channel is retried, in milliseconds.
const MAX_RETRY_DELAY: u64 = 15 * 60 * 1_000;
/// Queuing a new notification caps the channel's retry delay at this many milliseconds, because the channel
/// may have recovered and the notification may be urgent.
const NEW_EVENT_RETRY_DELAY: u64 = 30_000;

impl ApplyContext<'_> {
    pub(in crate::apply) fn add_channel(&mut self, request: &NewChannel) -> ApplyResult {
        validate_channel(request)?;
        let notifications = &mut self.state.notifications;
        if notifications.channel(&request.name).is_some() {
            return Err(Rejection::Conflict {
                reason: format!(
                    "a notification channel named {:?} already exists; choose another name, or remove that channel first",
                    request.name
                ),
            });
        }
        if notifications.channels.len() >= MAX_CHANNELS {
            return Err(invalid(format!(
                "the cluster already has {MAX_CHANNELS} notification channels; remove some first"
            )));
        }
        notifications.last_channel_id += 1;
        let channel = Channel {
            name: request.name.clone(),
            receiver: request.receiver.clone(),
            secret: request.secret.clone(),
            root_cert: request.root_cert.clone(),
            projects: request.projects.clone(),
            topics: request.topics.clone(),
            allow_private: request.allow_private,
            created_by: self.actor.to_owned(),
            pending: Default::default(),
            consecutive_failures: 0,
            retry_at: 0,
            sent_count: 0,
            expired_count: 0,
            dropped_count: 0,
            last_sent: None,
            last_failure: None,
            last_test: None,
            refusals: Default::default(),
        };
        notifications.channels.insert(ChannelId(notifications.last_channel_id), channel);
        done()
    }

    /// Replaces the credentials of the channel with the same name and receiver, and keeps its outbox. Returns
    /// whether there is such a channel.
    pub(in crate::apply) fn update_channel(&mut self, request: &NewChannel) -> Result<bool, Rejection> {
        let mut channels = self.state.notifications.channels.values_mut();
        let is_same = |receiver: &Receiver| match (receiver, &request.receiver) {
            (
                Receiver::Forge { forge, repository },
                Receiver::Forge { forge: new_forge, repository: url },
            ) => forge == new_forge && Repository::is_same_url(repository, url),
            (old, new) => old == new,
        };
        let Some(channel) = channels.find(|c| c.name == request.name && is_same(&c.receiver)) else {
            return Ok(false);
        };
        validate_channel(request)?;
        set_receiver(channel, request);
        Ok(true)
    }

    pub(in crate::apply) fn change_channel(&mut self, request: &NewChannel) -> ApplyResult {
        validate_channel(request)?;
        let id = self.find_channel_id(&request.name)?;
        let Some(channel) = self.state.notifications.channels.get_mut(&id) else { return unchanged() };
        let stored_type = channel.receiver.type_name();
        if stored_type != request.receiver.type_name() {
            return Err(invalid(format!(
                "the channel {:?} has the type {stored_type}, which cannot be changed; add another channel",
                request.name
            )));
        }
        if NewChannel::from(&*channel) == *request {
            return unchanged();
        }
        set_receiver(channel, request);
        channel.projects.clone_from(&request.projects);
        channel.topics.clone_from(&request.topics);
        done()
    }

    pub(in crate::apply) fn remove_channel(&mut self, name: &str) -> ApplyResult {
        let id = self.find_channel_id(name)?;
        let removed_channel = self.state.notifications.channels.remove(&id);
        self.drop_unreferenced(
            removed_channel.map(|channel| channel.pending.into_keys().collect()).unwrap_or_default(),
        );
        done()
    }

    pub(in crate::apply) fn test_channel(&mut self, name: &str) -> ApplyResult {
        let id = self.find_channel_id(name)?;
        let notification = notification::test_notification(self.state, self.wall_time, name, self.actor);
        let event_id = EventId { index: self.index, position: self.event_seq };
        let notifications = &mut self.state.notifications;
        let Some(channel) = notifications.channels.get_mut(&id) else { return unchanged() };
        channel.pending.insert(event_id, 0);
        // Users usually send a test after fixing the channel, so skip the backoff.
        channel.retry_at = 0;
        notifications.queue.insert(event_id, notification);
        self.trim_outbox(id);
        done()
    }

    fn find_channel_id(&self, name: &str) -> Result<ChannelId, Rejection> {
        let id = self.state.notifications.channel(name).map(|(id, _)| id);
        id.ok_or_else(|| not_found(format!("notification channel {name:?}; see `temps notifications list`")))
    }

    /// Queues a notification on every channel that subscribes to the event.
    pub(in crate::apply) fn enqueue_notification(&mut self, event: &Event) {
        if self.state.notifications.channels.is_empty() {
            return;
        }
        let is_superseded = matches!(event.kind, EventKind::Ended { phase: Phase::Superseded, .. });
        if is_superseded && !self.format.notifies_of_superseded_deployments() {
            return;
        }
        if let Some(notification) = notification::for_event(self.state, event) {
            self.enqueue(event.id, notification);
        }
    }

    pub(in crate::apply) fn enqueue(&mut self, event_id: EventId, notification: Notification) {
        let clock = self.state.clock;
        let mut subscribers = Vec::new();
        for (id, channel) in &mut self.state.notifications.channels {
            if channel.is_subscribed_to(&notification) {
                channel.pending.insert(event_id, 0);
                channel.retry_at = channel.retry_at.min(clock.saturating_add(NEW_EVENT_RETRY_DELAY));
                subscribers.push(*id);
            }
        }
        if subscribers.is_empty() {
            return;
        }
        self.state.notifications.queue.insert(event_id, notification);
        for id in subscribers {
            self.trim_outbox(id);
        }
    }

    /// Notifies the project's forge that a preview is gone. Call it before the environment is deleted.
    pub(in crate::apply) fn report_preview_removal(&mut self, id: EnvironmentId) -> Option<()> {
        let state = &*self.state;
        let environment = state.environments.get(&id).filter(|_| self.format.reports_removed_previews())?;
        let pull_request = environment.preview.as_ref()?.rules.pull_request;
        let project = &state.projects.get(&environment.project)?.name;
        let channel = state.notifications.channel(&Repository::channel_name(project));
        let (channel_id, _) = channel.filter(|(_, c)| matches!(c.receiver, Receiver::Forge { .. }))?;
        let last_deployment = state.deployments_of(id).next()?;
        let notification = Notification {
            topic: Topic::PreviewRemoved,
            wall_time: self.wall_time,
            created_at: state.clock,
            project: project.clone(),
            environment: environment.name.clone(),
            deployment: Some(DeploymentSnapshot {
                number: last_deployment.id,
                phase: last_deployment.phase,
                reason: String::new(),
                commit: String::new(),
                pull_request,
                url: String::new(),
            }),
            title: format!("The preview {} of {project} was removed.", environment.name),
            details: Vec::new(),
        };
        let event_id = EventId { index: self.index, position: self.event_seq };
        self.event_seq += 1;
        let notifications = &mut self.state.notifications;
        notifications.channels.get_mut(&channel_id)?.pending.insert(event_id, 0);
        notifications.queue.insert(event_id, notification);
        self.trim_outbox(channel_id);
        Some(())
    }

    /// Drops a channel's oldest pending notifications until its outbox is within the size limit.
    fn trim_outbox(&mut self, id: ChannelId) {
        let mut dropped_ids = Vec::new();
        if let Some(channel) = self.state.notifications.channels.get_mut(&id) {
            while channel.pending.len() > MAX_PENDING_NOTIFICATIONS {
                dropped_ids.extend(channel.pending.pop_first().map(|(id, _)| id));
                channel.dropped_count = channel.dropped_count.saturating_add(1);
            }
        }
        self.drop_unreferenced(dropped_ids);
    }

    /// Deletes the given notifications unless they are still pending on some channel.
    fn drop_unreferenced(&mut self, ids: Vec<EventId>) {
        let notifications = &mut self.state.notifications;
        for id in ids {
            if !notifications.channels.values().any(|channel| channel.pending.contains_key(&id)) {
                notifications.queue.remove(&id);
            }
        }
    }

    pub(in crate::apply) fn apply_notify(&mut self, notify: &NotifyCommand) -> ApplyResult {
        match notify {
            NotifyCommand::Attempted(results) => {
                let mut changed = false;
                for attempt in results {
                    changed |= self.record_attempt(attempt);
                }
                if changed { done() } else { unchanged() }
            }
            NotifyCommand::Refused { channel, notification, reason } => {
                self.record_refusal(*channel, *notification, reason)
            }
            NotifyCommand::Expiring => self.warn_expiring_certificates(),
        }
    }

    /// Records the result of a delivery attempt. Returns `false` if the notification is no longer pending on
    /// the channel.
    fn record_attempt(&mut self, attempt: &DeliveryAttempt) -> bool {
        let (clock, wall_time) = (self.state.clock, self.wall_time);
        let notifications = &mut self.state.notifications;
        let Some(channel) = notifications.channels.get_mut(&attempt.channel) else { return false };
        let Some(attempts) = channel.pending.get_mut(&attempt.notification) else { return false };
        *attempts = attempts.saturating_add(1);
        let notification = notifications.queue.get(&attempt.notification);
        let is_test = notification.is_some_and(|notification| notification.topic == Topic::Test);
        let title = notification.map(|notification| notification.title.clone()).unwrap_or_default();
        let mut finished_ids = vec![attempt.notification];
        match &attempt.failure {
            None => {
                (channel.consecutive_failures, channel.retry_at) = (0, 0);
                channel.sent_count = channel.sent_count.saturating_add(1);
                if let Some(notification) = notification {
                    channel.refusals.remove(&notification.environment);
                }
                channel.last_sent =
                    Some(SentNotification { notification: attempt.notification, title, wall_time });
            }
            Some(DeliveryFailure { reason, retry_at }) => {
                let reason = sanitize_reason(reason);
                channel.consecutive_failures = channel.consecutive_failures.saturating_add(1);
                channel.retry_at = (*retry_at).min(clock.saturating_add(MAX_RETRY_DELAY));
                channel.last_failure =
                    Some(FailedNotification { notification: attempt.notification, title, wall_time, reason });
                // Test notifications are not retried; the user can request another one.
                if !is_test {
                    finished_ids = expired_notifications(channel, &notifications.queue, clock);
                    channel.expired_count = channel.expired_count.saturating_add(finished_ids.len() as u64);
                }
            }
        }
        if is_test {
            let failure = channel.last_failure.as_ref().filter(|_| attempt.failure.is_some());
            let failure = failure.map(|last| last.reason.clone());
            channel.last_test = Some(ChannelTestResult { notification: attempt.notification, failure });
        }
        for id in &finished_ids {
            channel.pending.remove(id);
        }
        self.drop_unreferenced(finished_ids);
        true
    }

    /// Drops a notification without delaying the channel's other notifications.
    fn record_refusal(&mut self, channel: ChannelId, id: EventId, reason: &str) -> ApplyResult {
        let notifications = &mut self.state.notifications;
        let channel = notifications.channels.get_mut(&channel).filter(|c| c.pending.contains_key(&id));
        let Some((channel, notification)) = channel.zip(notifications.queue.get(&id)) else {
            return unchanged();
        };
        let reason = sanitize_reason(reason);
        channel.pending.remove(&id);
        (channel.consecutive_failures, channel.retry_at) = (0, 0);
        channel.expired_count = channel.expired_count.saturating_add(1);
        channel.refusals.remove(&notification.environment);
        // No later notification would clear the refusal of a removed preview.
        if notification.topic != Topic::PreviewRemoved && channel.refusals.len() < MAX_LIST_LEN {
            channel.refusals.insert(notification.environment.clone(), reason.clone());
        }
        let (title, wall_time) = (notification.title.clone(), self.wall_time);
        channel.last_failure = Some(FailedNotification { notification: id, title, wall_time, reason });
        self.drop_unreferenced(vec![id]);
        done()
    }

    fn warn_expiring_certificates(&mut self) -> ApplyResult {
        let expiring_certificates =
            notification::expiring_certificates_in_format(self.state, self.wall_time, self.format);
        let certificate_ids: BTreeSet<_> = self.state.tls.certificates.keys().copied().collect();
        self.state.notifications.expiry_warnings.retain(|id, _| certificate_ids.contains(id));
        if expiring_certificates.is_empty() {
            return unchanged();
        }
        let owners = domains::names(self.state);
        for (id, threshold) in expiring_certificates {
            self.state.notifications.expiry_warnings.insert(id, threshold);
            let Some(certificate) = self.state.tls.certificates.get(&id) else { continue };
            let days_left = certificate.not_after.saturating_sub(self.wall_time) / (24 * 60 * 60 * 1_000);
            let names: Vec<_> = certificate.names.iter().cloned().collect();
            let owner = owners.iter().find(|(name, _)| certificate.covers(name));
            let environment = owner.and_then(|(_, claims)| claims.keys().next().copied());
            self.emit(None, environment, EventKind::CertificateExpiring { names, days: days_left });
        }
        done()
    }

    /// Emits `QuorumAtRisk` if, after losing these nodes, one more failure would break quorum. Clusters of
    /// one or two nodes are always in that situation, so they get no warning.
    pub(in crate::apply) fn check_quorum(&mut self, lost: &[NodeId]) {
        let Some(node) = lost.last().copied() else { return };
        let total = self.state.nodes.len() as u64;
        let up_count = self.state.nodes.values().filter(|n| n.status == NodeStatus::Up).count() as u64;
        if up_count == total / 2 + 1 {
            self.broadcast_event(&EventKind::QuorumAtRisk { node, up_count, total });
        }
    }

    /// Emits `DiskLow` once when a node's disk becomes nearly full. The warning is re-armed when enough space
    /// is freed.
    pub(in crate::apply) fn check_disk_space(&mut self, node: NodeId, facts: &NodeFacts) {
        let Some(free_bytes) = facts.free_disk else { return };
        let low_disk_nodes = &mut self.state.notifications.low_disk_nodes;
        let nodes = &self.state.nodes;
        low_disk_nodes.retain(|id| nodes.contains_key(id));
        // Clear the low-disk flag only when free space is well above the threshold, to avoid repeated
        // notifications.
        if free_bytes >= disk::low_threshold(facts.disk_size) * 3 / 2 {
            low_disk_nodes.remove(&node);
        } else if disk::is_low(facts) && low_disk_nodes.insert(node) {
            self.broadcast_event(&EventKind::DiskLow { node, free_bytes });
        }
    }
}

fn sanitize_reason(reason: &str) -> String {
    crate::text::sanitize(reason, MAX_REASON_CHARS)
}

/// Returns the notifications that have been pending on the channel for too long.
fn expired_notifications(
    channel: &Channel,
    notifications: &std::collections::BTreeMap<EventId, Notification>,
    clock: u64,
) -> Vec<EventId> {
    let is_expired = |id: &&EventId| {
        notifications
            .get(id)
            .is_none_or(|notification| notification.created_at.saturating_add(NOTIFICATION_TTL) <= clock)
    };
    channel.pending.keys().filter(is_expired).copied().collect()
}

/// Gives a channel a new receiver and credentials. Its earlier failures say nothing about them.
fn set_receiver(channel: &mut Channel, request: &NewChannel) {
    channel.receiver = request.receiver.clone();
    channel.secret = request.secret.clone();
    channel.root_cert.clone_from(&request.root_cert);
    channel.allow_private = request.allow_private;
    (channel.consecutive_failures, channel.retry_at) = (0, 0);
    channel.refusals.clear();
    channel.last_failure = None;
}

fn validate_channel(request: &NewChannel) -> Result<(), Rejection> {
    let NewChannel { name, receiver, secret, root_cert, projects, .. } = request;
    let is_valid_text = |text: &str, max_len: usize| {
        !text.trim().is_empty() && text.len() <= max_len && !text.chars().any(char::is_control)
    };
    if !is_valid_text(name, MAX_NAME_CHARS * 4)
        || name.chars().count() > MAX_NAME_CHARS
        || name.trim() != name
    {
        return Err(invalid(format!(
            "a notification channel's name must be 1 to {MAX_NAME_CHARS} characters long, without leading or trailing spaces, and must not contain control characters"
        )));
    }
    let fields: Vec<&String> = match receiver {
        Receiver::Slack { host, channel } => [host].into_iter().chain(channel).collect(),
        Receiver::Webhook { host } => vec![host],
        Receiver::Forge { repository, .. } => vec![repository],
        Receiver::Email { host, port, user, from, to, security } => {
            if *security == MailSecurity::None && user.is_some() {
                return Err(invalid(
                    "without TLS the password would be sent in plain text; use `starttls` or `tls`, or omit the user name and password",
                ));
            }
            if *port == 0 {
                return Err(invalid("the mail server's port must be from 1 to 65535"));
            }
            if to.is_empty() || to.len() > MAX_LIST_LEN {
                return Err(invalid(format!("the recipient list must have 1 to {MAX_LIST_LEN} addresses")));
            }
            [host, from].into_iter().chain(user).chain(to).collect()
        }
    };
    if let Some(bad_field) = fields.into_iter().find(|text| !is_valid_text(text, MAX_TEXT_LEN)) {
        return Err(invalid(format!(
            "{bad_field:?} must be 1 to {MAX_TEXT_LEN} characters long and must not contain control characters"
        )));
    }
    if projects.len() > MAX_LIST_LEN {
        return Err(invalid(format!("a notification channel can cover at most {MAX_LIST_LEN} projects")));
    }
    for project in projects {
        crate::apply::validate::name("project", project)?;
    }
    if secret.0.len() > MAX_SECRET_BYTES
        || root_cert.as_ref().is_some_and(|root| root.len() > MAX_ROOT_CERT_BYTES)
    {
        return Err(invalid("the notification channel's secret or root certificate is too long"));
    }
    Ok(())
}
