//! Applies a new password to the restic repositories. Each node updates the repositories on its own disk, and
//! the leader updates those in the backup destinations.

use std::time::Duration;

use futures_util::future::join_all;
use temps_control::failure_reason;
use temps_core::backoff;
use temps_core::command::VolumeCommand;
use temps_core::model::{BackupPlace, PendingPlace, VolumeKeyId};
use temps_core::volumes::key;
use tokio::time::timeout;
use tracing::warn;

use super::StoredKeys;
use crate::{Result, VolumeNode, location};

/// Delay before the first retry. It doubles with each further retry.
const RETRY_DELAY: Duration = Duration::from_secs(2);
const MAX_RETRY_DELAY: Duration = Duration::from_secs(10 * 60);
const LIST_TIMEOUT: Duration = Duration::from_secs(120);

/// Never returns.
pub(crate) async fn run(node: &VolumeNode) {
    loop {
        let id = node.wait_for(|state| key::pending(state).next().map(|_| key::current(state))).await;
        let is_over =
            node.wait_until(|state| key::current(state) != id || key::pending(state).next().is_none());
        tokio::select! {
            () = is_over => {}
            () = keep_applying(node, id) => {}
        }
    }
}

/// Never returns.
async fn keep_applying(node: &VolumeNode, id: VolumeKeyId) {
    let own_node = node.ledger.node();
    let mut leadership = node.ledger.leadership();
    let mut retries: u32 = 0;
    loop {
        let leader = leadership.borrow().leader;
        let is_own = |pending: &&PendingPlace| match pending.place {
            BackupPlace::Node(holder) => holder == own_node,
            BackupPlace::Destination(_) => leader == Some(own_node),
        };
        let places: Vec<_> = key::pending(&node.ledger.state()).filter(is_own).cloned().collect();
        join_all(places.into_iter().map(|pending| apply_and_report(node, id, pending))).await;
        let delay = backoff::delay(RETRY_DELAY, MAX_RETRY_DELAY, retries);
        tokio::select! {
            true = async { leadership.wait_for(|now| now.leader != leader).await.is_ok() } => {}
            () = tokio::time::sleep(delay) => retries = retries.saturating_add(1),
        }
    }
}

async fn apply_and_report(node: &VolumeNode, key: VolumeKeyId, pending: PendingPlace) {
    let failure = apply(node, &pending.place).await.err().map(|error| failure_reason(&error));
    if let Some(error) = &failure {
        warn!(place = ?pending.place, error, "failed to change the password of the volumes' backups");
    }
    if failure.is_none() || failure != pending.failure {
        // Ignore a failed proposal. The state then still lists this backup location as pending, so it is
        // tried again.
        let _ = node.propose(VolumeCommand::KeyApplied { key, place: pending.place, failure }).await;
    }
}

/// Applies the password to every repository in `place`, and continues with the others if one fails.
async fn apply(node: &VolumeNode, place: &BackupPlace) -> Result {
    let repositories = timeout(LIST_TIMEOUT, location::list(node, place)).await;
    let mut result = Ok(());
    for (name, location) in repositories.map_err(|_| "it does not respond")?? {
        let update = StoredKeys::new(node, location).update().await;
        result = result.and(update.map_err(|error| format!("{name}: {error}")));
    }
    result
}
