//! Sends a notification when the cluster loses quorum. The log cannot be written without a quorum, so each
//! node sends directly to the channels in its local copy of the cluster state.
//!
//! Every node that loses quorum sends its own notification, because it cannot know whether another node has
//! sent one. If two of three nodes are down, only the surviving node sends one.

use std::sync::Arc;
use std::time::Duration;

use temps_core::model::{ChannelId, ClusterState, EventId, Millis, Notification};
use temps_core::notification;
use temps_identity::seal::Seal;
use temps_ledger::{Ledger, wall_clock};
use tokio::task::JoinSet;
use tokio::time::sleep;
use tokio_util::sync::CancellationToken;
use tracing::error;

use super::{ATTEMPT_TIMEOUT, DeliveryJob, POLL_INTERVAL, backoff, message};
use crate::resolve::SystemResolver;

/// With backoff, this many delivery attempts take about an hour.
const MAX_ATTEMPTS: u32 = 14;

/// Sends a notification when quorum is lost and when it is restored. Runs on every node.
pub struct QuorumAlarm {
    ledger: Arc<dyn Ledger>,
    seal: Seal,
    cluster_id: String,
    /// How long a node must be without a quorum before it sends a notification.
    threshold: Duration,
}

impl QuorumAlarm {
    /// See [`super::Notifier::new`] for `cluster_id`.
    #[must_use]
    pub fn new(ledger: Arc<dyn Ledger>, seal: Seal, cluster_id: String, threshold: Duration) -> Self {
        Self { ledger, seal, cluster_id, threshold }
    }

    /// Runs until `shutdown` is cancelled.
    pub async fn run(self, shutdown: CancellationToken) {
        let watch_loop = async {
            let mut _restore_tasks = JoinSet::new();
            loop {
                while self.ledger.time_without_quorum() < self.threshold {
                    sleep(POLL_INTERVAL).await;
                }
                let outage_ms =
                    Millis::try_from(self.ledger.time_without_quorum().as_secs() * 1_000).unwrap_or_default();
                let notification = notification::quorum_lost(
                    &self.ledger.state(),
                    wall_clock(),
                    self.ledger.node(),
                    outage_ms,
                );
                error!("{}", notification.title);
                let mut alarm_tasks = self.send(&notification, |_| true);
                while !self.ledger.time_without_quorum().is_zero() {
                    sleep(POLL_INTERVAL).await;
                }
                // Cancel undelivered quorum-lost notifications. If only this node was partitioned, they would
                // arrive after the outage has ended.
                alarm_tasks.abort_all();
                let mut notified_channels = Vec::new();
                while let Some(result) = alarm_tasks.join_next().await {
                    notified_channels.extend(result.ok().flatten());
                }
                let notification =
                    notification::quorum_restored(&self.ledger.state(), wall_clock(), self.ledger.node());
                _restore_tasks = self.send(&notification, |channel| notified_channels.contains(&channel));
            }
        };
        shutdown.run_until_cancelled(watch_loop).await;
    }

    fn send(
        &self,
        notification: &Notification,
        is_selected: impl Fn(ChannelId) -> bool,
    ) -> JoinSet<Option<ChannelId>> {
        send_directly(&self.ledger.state(), (&self.seal, &self.cluster_id), notification, is_selected)
    }
}

/// Sends `notification` to each subscribed channel that `is_selected` accepts, without recording it in the
/// replicated log. Returns one task per channel, which yields the channel's ID if the delivery succeeds.
pub fn send_directly(
    state: &ClusterState,
    (seal, cluster_id): (&Seal, &str),
    notification: &Notification,
    is_selected: impl Fn(ChannelId) -> bool,
) -> JoinSet<Option<ChannelId>> {
    let mut deliveries = JoinSet::new();
    for (id, channel) in state
        .notifications
        .channels
        .iter()
        .filter(|(id, c)| c.is_subscribed_to(notification) && is_selected(**id))
    {
        let mut job = DeliveryJob {
            ledger: None,
            seal: seal.clone(),
            channel: channel.clone(),
            notification: notification.clone(),
            id: message::message_id(EventId { index: notification.wall_time, position: 0 }, *id, cluster_id),
            domain: state.domain.clone(),
            resolver: Arc::new(SystemResolver),
            timeout: ATTEMPT_TIMEOUT,
            attempts: 0,
            report: None,
        };
        let id = *id;
        deliveries.spawn(async move {
            while job.attempts < MAX_ATTEMPTS {
                if job.run().await.is_none() {
                    return Some(id);
                }
                sleep(Duration::from_millis(backoff(job.attempts, None))).await;
                job.attempts += 1;
            }
            None
        });
    }
    deliveries
}
