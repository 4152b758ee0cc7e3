//! Sends updated routing tables and certificates to the edge.

use std::path::PathBuf;
use std::pin::pin;
use std::sync::Arc;
use std::time::{Duration, Instant};

use anyhow::Result;
use temps_agent::runtime::Runtime;
use temps_agent::{LocalRoutingTables, LocalView};
use temps_core::model::{ClusterState, NodeId};
use temps_core::routing::table::{Certificates, ServerCertificate};
use temps_edge::Link;
use temps_identity::resolver::SniCertificates;
use temps_identity::seal::{CERT_KEY_PURPOSE, Seal};
use temps_identity::{NodeIdentity, preview_password};
use temps_ledger::{Ledger, TaskResults};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::authorities;

const RUNTIME_CHECK_INTERVAL: Duration = Duration::from_secs(2);
const SAVE_RETRY_INTERVAL: Duration = Duration::from_secs(10);

/// Waits until the container runtime stops responding. Containers keep running during such an outage, so
/// their addresses cannot be reused by other programs.
async fn wait_for_runtime_outage(runtime: Arc<dyn Runtime>) {
    while runtime.problem().await.is_none() {
        tokio::time::sleep(RUNTIME_CHECK_INTERVAL).await;
    }
}

/// Everything needed to decrypt domain certificates and install them in both the API listener and the edge.
pub(super) struct TlsContext {
    pub(super) identity: Arc<NodeIdentity>,
    pub(super) seal: Seal,
    pub(super) resolver: Arc<SniCertificates>,
    pub(super) data_dir: PathBuf,
}

/// Publishes a routing table whenever the cluster state or this node's view of its instances changes.
pub(super) async fn publish_routing_tables(
    node: NodeId,
    ledger: Arc<dyn Ledger>,
    link: Arc<Link>,
    tls: TlsContext,
    mut local_view: watch::Receiver<LocalView>,
    runtime: Arc<dyn Runtime>,
    shutdown: CancellationToken,
) -> Result<()> {
    let mut changes = ledger.changes();
    let mut reports = link.reports();
    let mut routing_tables = LocalRoutingTables::new(node);
    let mut published_certificates = None;
    let mut used_authorities = authorities::load(&tls.data_dir);
    let mut save_authorities_at = None;
    let mut caught_up = false;
    let mut outage = pin!(wait_for_runtime_outage(runtime));
    let mut is_runtime_down = false;
    loop {
        changes.mark_unchanged();
        let state = ledger.state();
        // A restarted node must first catch up with the replicated log. Until then, any routing table that it
        // builds is older than the one that its edge already has.
        caught_up = caught_up
            || tokio::select! {
                result = ledger.barrier() => result.is_ok(),
                () = shutdown.cancelled() => return Ok(()),
            };
        // Wait until the runtime has listed the local instances, because until then their addresses may
        // belong to other programs. Publish anyway if the runtime is down, so that other nodes do not wait
        // for this edge.
        let can_publish = local_view.borrow().is_initialized || is_runtime_down;
        if caught_up && used_authorities != state.authorities {
            tls.resolver.set_authorities(&tls.identity, &state.authorities);
            used_authorities = state.authorities.clone();
            save_authorities_at = Some(Instant::now());
        }
        if save_authorities_at.is_some_and(|at| at <= Instant::now()) {
            let error = authorities::save(&tls.data_dir, &used_authorities).err();
            let warning = error.map(|error| format!("the cluster's new CA could not be saved: {error:#}"));
            ledger.tasks().record_warning("the saving of the cluster's CA", warning.as_deref());
            save_authorities_at = warning.map(|_| Instant::now() + SAVE_RETRY_INTERVAL);
        }
        // Decrypting the keys is slow, and most changes do not affect certificates.
        if (caught_up || state.index > 0) && published_certificates.as_ref() != Some(&state.tls.certificates)
        {
            let certificates = decrypt_certificates(&state, &tls.seal, ledger.tasks());
            tls.resolver.replace(&certificates);
            link.set_certificates(certificates);
            published_certificates = Some(state.tls.certificates.clone());
        }
        if can_publish && (caught_up || state.index >= reports.borrow_and_update().index && state.index > 0) {
            let preview_credentials_hash =
                |project: &_| preview_password::credentials_hash(&tls.seal, project);
            link.publish(routing_tables.build_table(
                &ledger.state(),
                &local_view.borrow_and_update(),
                &preview_credentials_hash,
            ));
        }
        // Holding this reference would force the ledger to clone the cluster state on the next write.
        drop(state);
        tokio::select! {
            () = shutdown.cancelled() => return Ok(()),
            changed = changes.changed() => changed?,
            changed = local_view.changed() => changed?,
            () = &mut outage, if !is_runtime_down => is_runtime_down = true,
        }
    }
}

/// Returns all of the cluster's certificates with decrypted keys, skipping any that fail to decrypt.
fn decrypt_certificates(state: &ClusterState, seal: &Seal, tasks: &TaskResults) -> Certificates {
    let mut result = Ok(());
    let certificates = state.tls.certificates.iter().filter_map(|(id, certificate)| {
        let key = seal.open(CERT_KEY_PURPOSE, &certificate.key);
        let key = key
            .inspect_err(|error| {
                result = Err(format!("the key of certificate {id} cannot be decrypted: {error}"))
            })
            .ok()?;
        Some(ServerCertificate {
            names: certificate.names.iter().cloned().collect(),
            chain: certificate.chain.clone(),
            key,
            not_after: certificate.not_after,
        })
    });
    let certificates = Certificates(certificates.collect());
    tasks.record_final("the loading of certificates", result);
    certificates
}
