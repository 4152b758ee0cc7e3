//! Reports a `domain` in server.toml that has no effect.

use std::sync::Arc;
use std::time::Duration;

use temps_core::routing::host;
use temps_ledger::Ledger;

const RETRY_DELAY: Duration = Duration::from_secs(1);

/// Waits until this node has caught up with the log. Then warns if the domain in server.toml is neither the
/// cluster's current domain nor a former one. Never returns.
pub(super) async fn warn_if_ignored(ledger: Arc<dyn Ledger>, configured: String) {
    while ledger.barrier().await.is_err() {
        tokio::time::sleep(RETRY_DELAY).await;
    }
    let actual = ledger.state().domain.clone();
    let former = ledger.state().former_domains.clone();
    if !host::normalise(&configured).is_ok_and(|name| name == actual || former.contains(&name)) {
        tracing::warn!(
            "`domain` in server.toml applies only when a cluster is created, and this cluster's domain is {actual}; run `temps cluster domain {configured}` to change it, or remove the setting"
        );
    }
    std::future::pending().await
}
