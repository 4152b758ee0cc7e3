//! Stops the server and notifies the operators when a log entry cannot be applied.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;
use temps_core::command::{Entry, Reply};
use temps_core::model::{ClusterState, Index};
use temps_core::notification;
use temps_identity::NodeIdentity;
use temps_identity::seal::Seal;
use temps_ledger::wall_clock;
use temps_raft::{Applier, FailedEntry};
use tracing::error;

const EXIT_CODE: i32 = 11;
/// Time limit for the notifications. The whole server is blocked while they are sent.
const NOTIFICATION_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) fn applier(identity: Arc<NodeIdentity>) -> Applier {
    // Exit at once, so that neither the edge nor the agent acts on a half-updated state.
    let stop = move |failure: &FailedEntry, state: &ClusterState| {
        error!("{}", failure.explanation);
        if failure.is_new
            && let Ok(Err(error)) =
                std::thread::scope(|scope| scope.spawn(|| notify(&identity, failure, state)).join())
        {
            error!(%error, "cannot send a notification");
        }
        std::process::exit(EXIT_CODE);
    };
    Applier { apply, on_failure: Arc::new(stop) }
}

/// Sends the notifications about a failed log entry. Uses a separate Tokio runtime, because all of the
/// server's threads may be waiting for the lock on the cluster state.
fn notify(identity: &NodeIdentity, failure: &FailedEntry, state: &ClusterState) -> Result<()> {
    let notification = notification::entry_failed(state, wall_clock(), identity.node, &failure.explanation);
    let (seal, cluster_id) = (Seal::from_identity(identity), identity.ca_fingerprint()?.to_string());
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = runtime.block_on(async {
        let deliveries = temps_control::send_directly(state, (&seal, &cluster_id), &notification, |_| true);
        tokio::time::timeout(NOTIFICATION_TIMEOUT, deliveries.join_all()).await
    });
    runtime.shutdown_background();
    Ok(result.map(drop)?)
}

/// Applies a log entry. In debug builds, panics at the kind of command named in `TEMPS_TEST_PANIC_AT`, so
/// that tests can simulate a failing entry.
fn apply(state: &mut ClusterState, index: Index, entry: &Entry) -> Reply {
    let reply = temps_core::apply::apply(state, index, entry);
    if cfg!(debug_assertions)
        && let Ok(kind) = std::env::var("TEMPS_TEST_PANIC_AT")
    {
        assert!(!format!("{:?}", entry.command).starts_with(&kind), "a test has asked for this panic");
    }
    reply
}
