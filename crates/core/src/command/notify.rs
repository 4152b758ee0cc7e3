//! Commands for notification channels and deliveries.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use crate::model::{Channel, ChannelId, EventId, Millis, Receiver, Redacted, Topic};

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewChannel {
    /// Unique channel name.
    pub name: String,
    /// The destination, without its secrets.
    pub receiver: Receiver,
    /// The channel's encrypted credentials.
    pub secret: Redacted,
    /// An additional PEM root certificate to trust for the receiver.
    #[serde(rename = "root")]
    pub root_cert: Option<String>,
    /// Subscribed projects. Empty means all projects.
    pub projects: BTreeSet<String>,
    /// Subscribed topics. Empty means all topics.
    pub topics: BTreeSet<Topic>,
    /// Whether the receiver may have a private address and may be reached without TLS.
    pub allow_private: bool,
}

impl From<&Channel> for NewChannel {
    fn from(channel: &Channel) -> Self {
        Self {
            name: channel.name.clone(),
            receiver: channel.receiver.clone(),
            secret: channel.secret.clone(),
            root_cert: channel.root_cert.clone(),
            projects: channel.projects.clone(),
            topics: channel.topics.clone(),
            allow_private: channel.allow_private,
        }
    }
}

/// Notification updates that the leader writes to the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum NotifyCommand {
    /// Records the results of delivery attempts.
    #[serde(rename = "tried")]
    Attempted(Vec<DeliveryAttempt>),
    /// Drops a notification that the receiver will never accept.
    Refused { channel: ChannelId, notification: EventId, reason: String },
    /// Queues warnings for certificates that expire soon, based on this log entry's wall-clock time.
    Expiring,
}

/// The result of delivering one notification to one channel.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryAttempt {
    pub channel: ChannelId,
    #[serde(rename = "notice")]
    pub notification: EventId,
    /// `None` if the notification was delivered.
    pub failure: Option<DeliveryFailure>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeliveryFailure {
    /// User-facing error message, without the channel's secrets.
    #[serde(rename = "why")]
    pub reason: String,
    /// Time of the next attempt, on the cluster clock.
    pub retry_at: Millis,
}
