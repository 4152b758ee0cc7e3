//! Notification channels and their pending notifications.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use super::event::EventId;
use crate::model::deployments::deployment::Phase;
use crate::model::id::{CertificateId, ChannelId, DeploymentId, EnvironmentId, Millis, NodeId};
use crate::model::projects::repository::Forge;
use crate::model::redacted::Redacted;

/// Notification state. Pending deliveries are replicated, so a new leader continues where the previous one
/// stopped.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Notifications {
    #[serde(rename = "last")]
    pub last_channel_id: u64,
    pub channels: BTreeMap<ChannelId, Channel>,
    /// Notifications that at least one channel has not received yet.
    #[serde(rename = "notices")]
    pub queue: BTreeMap<EventId, Notification>,
    /// The threshold, in days, of the last expiry warning sent for each certificate.
    #[serde(rename = "warned")]
    pub expiry_warnings: BTreeMap<CertificateId, u32>,
    /// Nodes for which a low disk warning was sent.
    #[serde(rename = "short_of_space")]
    pub low_disk_nodes: BTreeSet<NodeId>,
    /// Applications that were reported as down and have not been reported as recovered yet.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub outages: BTreeMap<EnvironmentId, Outage>,
    /// When an instance of each environment was last reported as out of memory, on the cluster clock.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub out_of_memory: BTreeMap<EnvironmentId, Millis>,
}

/// A period during which an application is down. Times are on the cluster clock.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outage {
    /// When the cluster detected the outage.
    pub since: Millis,
    /// When the application started serving again, if it has.
    pub until: Option<Millis>,
    /// The processes that have gone down. Each value is the time at which the process recovered, or `None` if
    /// it is still down.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub processes: BTreeMap<String, Option<Millis>>,
}

impl Notifications {
    #[must_use]
    pub fn channel(&self, name: &str) -> Option<(ChannelId, &Channel)> {
        self.channels.iter().find(|(_, channel)| channel.name == name).map(|(id, channel)| (*id, channel))
    }
}

/// The category of a notification. Channels subscribe by topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Topic {
    /// A deployment or rollback was accepted.
    Started,
    Succeeded,
    /// A deployment was rolled back.
    RolledBack,
    /// A deployment failed and could not be rolled back.
    Failed,
    Cancelled,
    /// A node stopped responding.
    NodeLost,
    /// A lost node is responding again.
    NodeReturned,
    /// A node finished draining.
    NodeDrained,
    /// A node was permanently removed.
    NodeRemoved,
    /// One more node failure would break quorum.
    QuorumAtRisk,
    CertificateFailed,
    /// A certificate expires soon and will not be renewed automatically.
    CertificateExpiring,
    /// A node's disk is nearly full.
    DiskLow,
    /// A scheduled backup failed.
    BackupFailed,
    /// One of an application's processes has no serving instance.
    AppDown,
    /// An application that was down is serving again.
    AppRecovered,
    /// An instance was OOM-killed.
    OutOfMemory,
    /// A node has a blocked port, a full disk, or an unresponsive container engine.
    #[serde(rename = "node_trouble")]
    NodeDegraded,
    NodeRecovered,
    /// A node lost contact with a majority of the cluster's nodes.
    QuorumLost,
    /// A node regained contact with a majority of the cluster's nodes.
    QuorumRestored,
    /// A provider failed to update a public address.
    AddressFailed,
    /// A run of a job failed, timed out or was lost with its node.
    JobFailed,
    /// A job did not run when it was due.
    JobMissed,
    /// A backup, restore or move of volumes failed, or a volume disappeared.
    VolumeFailed,
    /// A standby of a database has replaced a primary that failed.
    DatabaseFailover,
    /// A database has a problem with a copy, its backups or its disk.
    DatabaseDegraded,
    DatabaseRecovered,
    /// Something that should run is blocked: a [wait](crate::waits) has become a problem.
    Blocked,
    Unblocked,
    /// A new release's worker logs far more errors than its predecessors.
    WorkerErrors,
    /// A [problem](crate::problems) that has no topic of its own has persisted.
    Problem,
    /// Like `Problem`, but the problem is only a warning.
    Warning,
    /// A problem that was reported under the topic `Problem` has ended.
    Resolved,
    /// A preview was removed. Only the project's git forge, such as GitHub, is notified.
    PreviewRemoved,
    /// A user requested a test notification.
    Test,
}

impl Topic {
    /// All topics that a channel can subscribe to.
    pub const ALL: [Topic; 34] = [
        Topic::Started,
        Topic::Succeeded,
        Topic::RolledBack,
        Topic::Failed,
        Topic::Cancelled,
        Topic::NodeLost,
        Topic::NodeReturned,
        Topic::NodeDrained,
        Topic::NodeRemoved,
        Topic::QuorumAtRisk,
        Topic::CertificateFailed,
        Topic::CertificateExpiring,
        Topic::DiskLow,
        Topic::BackupFailed,
        Topic::AppDown,
        Topic::AppRecovered,
        Topic::OutOfMemory,
        Topic::NodeDegraded,
        Topic::NodeRecovered,
        Topic::QuorumLost,
        Topic::QuorumRestored,
        Topic::AddressFailed,
        Topic::JobFailed,
        Topic::JobMissed,
        Topic::VolumeFailed,
        Topic::DatabaseFailover,
        Topic::DatabaseDegraded,
        Topic::DatabaseRecovered,
        Topic::Blocked,
        Topic::Unblocked,
        Topic::WorkerErrors,
        Topic::Problem,
        Topic::Warning,
        Topic::Resolved,
    ];

    /// Returns the user-facing name.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Topic::Started => "started",
            Topic::Succeeded => "succeeded",
            Topic::RolledBack => "rolled_back",
            Topic::Failed => "failed",
            Topic::Cancelled => "cancelled",
            Topic::NodeLost => "node_lost",
            Topic::NodeReturned => "node_returned",
            Topic::NodeDrained => "node_drained",
            Topic::NodeRemoved => "node_removed",
            Topic::QuorumAtRisk => "quorum_at_risk",
            Topic::CertificateFailed => "certificate_failed",
            Topic::CertificateExpiring => "certificate_expiring",
            Topic::DiskLow => "disk_low",
            Topic::BackupFailed => "backup_failed",
            Topic::AppDown => "app_down",
            Topic::AppRecovered => "app_recovered",
            Topic::OutOfMemory => "out_of_memory",
            Topic::NodeDegraded => "node_trouble",
            Topic::NodeRecovered => "node_recovered",
            Topic::QuorumLost => "quorum_lost",
            Topic::QuorumRestored => "quorum_restored",
            Topic::AddressFailed => "address_failed",
            Topic::JobFailed => "job_failed",
            Topic::JobMissed => "job_missed",
            Topic::VolumeFailed => "volume_failed",
            Topic::DatabaseFailover => "database_failover",
            Topic::DatabaseDegraded => "database_degraded",
            Topic::DatabaseRecovered => "database_recovered",
            Topic::Blocked => "blocked",
            Topic::Unblocked => "unblocked",
            Topic::WorkerErrors => "worker_errors",
            Topic::Problem => "problem",
            Topic::Warning => "warning",
            Topic::Resolved => "resolved",
            Topic::PreviewRemoved => "preview_removed",
            Topic::Test => "test",
        }
    }

    /// Parses the name of a topic in [`Topic::ALL`].
    #[must_use]
    pub fn from_name(name: &str) -> Option<Topic> {
        Topic::ALL.into_iter().find(|topic| topic.as_str() == name)
    }
}

/// A destination for notifications, with its delivery state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Channel {
    /// Unique within the cluster.
    pub name: String,
    /// The destination, without its secrets.
    pub receiver: Receiver,
    /// An encrypted [`ChannelSecret`].
    pub secret: Redacted,
    /// A PEM root certificate to trust for the receiver, in addition to the public roots.
    #[serde(rename = "root", default)]
    pub root_cert: Option<String>,
    /// Names of the subscribed projects. Empty means all projects, plus cluster-wide events.
    pub projects: BTreeSet<String>,
    /// Subscribed topics. Empty means all topics.
    pub topics: BTreeSet<Topic>,
    /// Whether the receiver may have a private address and may be reached without TLS.
    pub allow_private: bool,
    #[serde(rename = "by")]
    pub created_by: String,
    /// Undelivered notifications, with the number of attempts for each.
    #[serde(default)]
    pub pending: BTreeMap<EventId, u32>,
    #[serde(rename = "failing", default)]
    pub consecutive_failures: u32,
    /// Earliest time of the next attempt, on the cluster clock.
    #[serde(default)]
    pub retry_at: Millis,
    /// Total number of notifications delivered.
    #[serde(rename = "sent", default)]
    pub sent_count: u64,
    /// Total number of notifications that expired after [`NOTIFICATION_TTL`] or were refused.
    #[serde(rename = "given_up", default)]
    pub expired_count: u64,
    /// Total number of notifications dropped because the queue was full.
    #[serde(rename = "dropped", default)]
    pub dropped_count: u64,
    /// The most recent successful delivery.
    #[serde(default)]
    pub last_sent: Option<SentNotification>,
    /// The most recent failed delivery.
    #[serde(default)]
    pub last_failure: Option<FailedNotification>,
    #[serde(rename = "tested", default)]
    pub last_test: Option<ChannelTestResult>,
    /// The receiver's reason for each environment whose latest notification it refused.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub refusals: BTreeMap<String, String>,
}

/// A notification expires if it is not delivered within this time.
pub const NOTIFICATION_TTL: Millis = 24 * 60 * 60 * 1_000;
/// Maximum number of pending notifications per channel. Above this limit, the oldest are dropped, because
/// nobody would read such a backlog and it enlarges the replicated state.
pub const MAX_PENDING_NOTIFICATIONS: usize = 2_000;

impl Channel {
    /// Returns whether the channel should receive the notification. A channel that subscribes to specific
    /// projects gets no notifications about nodes.
    #[must_use]
    pub fn is_subscribed_to(&self, notification: &Notification) -> bool {
        (self.topics.is_empty() || self.topics.contains(&notification.topic))
            && (self.projects.is_empty() || self.projects.contains(&notification.project))
    }
}

/// The non-secret part of a channel's destination.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "type")]
pub enum Receiver {
    /// An incoming webhook of Slack or a compatible service.
    Slack {
        /// Host of the webhook URL.
        host: String,
        /// Overrides the webhook's default Slack channel.
        channel: Option<String>,
    },
    /// Email over SMTP.
    Email {
        /// SMTP server.
        host: String,
        port: u16,
        security: MailSecurity,
        /// SMTP login name.
        user: Option<String>,
        /// Sender address.
        from: String,
        /// Recipient addresses.
        to: Vec<String>,
    },
    /// The Git host of a connected repository. It receives commit statuses and pull request comments.
    Forge {
        forge: Forge,
        /// Clone URL of the repository.
        repository: String,
    },
    /// A generic webhook that receives signed JSON in a POST request.
    Webhook {
        /// Host of the webhook URL.
        host: String,
    },
}

impl Receiver {
    /// Returns the user-facing name of the receiver type.
    #[must_use]
    pub fn type_name(&self) -> &'static str {
        match self {
            Receiver::Slack { .. } => "slack",
            Receiver::Email { .. } => "email",
            Receiver::Forge { forge, .. } => forge.as_str(),
            Receiver::Webhook { .. } => "webhook",
        }
    }
}

/// Transport security for the connection to a mail server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MailSecurity {
    /// Starts in plaintext and must upgrade to TLS before sending any data (RFC 3207).
    Starttls,
    /// TLS from the first byte (RFC 8314).
    Tls,
    /// No encryption.
    None,
}

/// The credentials of a channel.
#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelSecret {
    /// Webhook URL. Treated as a secret because the URL alone is enough to post messages.
    pub url: Option<String>,
    /// Key for signing webhook requests: `whsec_` followed by base64.
    #[serde(rename = "signing")]
    pub signing_key: Option<String>,
    /// SMTP password.
    pub password: Option<String>,
}

impl fmt::Debug for ChannelSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("***")
    }
}

/// A message for users. The text is rendered when the event occurs, so it stays complete even if the related
/// records are pruned.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notification {
    pub topic: Topic,
    /// Event time on the leader's wall clock, in Unix milliseconds.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    /// Event time on the cluster clock.
    #[serde(rename = "at")]
    pub created_at: Millis,
    /// Name of the affected project, or empty.
    pub project: String,
    /// Name of the affected environment, or empty.
    pub environment: String,
    pub deployment: Option<DeploymentSnapshot>,
    /// A one-sentence summary.
    pub title: String,
    /// Detail lines, such as the reason for a failure.
    #[serde(rename = "lines")]
    pub details: Vec<String>,
}

/// The state of a deployment at the time a notification was created.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DeploymentSnapshot {
    pub number: DeploymentId,
    pub phase: Phase,
    /// Reason for the rollback, or empty if there was none.
    pub reason: String,
    /// Full commit hash, or empty if there is no commit.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub commit: String,
    /// The pull request number, if this is the preview of a pull request.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pull_request: Option<u64>,
    /// URL of the application, or empty if unknown.
    #[serde(default, skip_serializing_if = "String::is_empty")]
    pub url: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SentNotification {
    #[serde(rename = "notice")]
    pub notification: EventId,
    pub title: String,
    /// Delivery time in Unix milliseconds.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedNotification {
    #[serde(rename = "notice")]
    pub notification: EventId,
    pub title: String,
    /// Time of the attempt in Unix milliseconds.
    #[serde(rename = "wall")]
    pub wall_time: Millis,
    #[serde(rename = "why")]
    pub reason: String,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ChannelTestResult {
    #[serde(rename = "notice")]
    pub notification: EventId,
    /// The delivery error, or `None` on success.
    pub failure: Option<String>,
}
