//! The context shared by all handlers, with linearizable and best-effort reads of the cluster state.

use std::cell::Cell;
use std::fmt;
use std::sync::Arc;
use std::time::Duration;

use temps_core::command::{Command, Reply};
use temps_core::model::{ClusterState, Node};
use temps_core::names;
use temps_core::routing::table::EdgeReport;
use temps_identity::token::Fingerprint;
use temps_identity::{NodeIdentity, authority, ca_fingerprint};
use temps_ledger::{Ledger, Proposal};
use temps_wire::client::STALE_AGE_HEADER;
use temps_wire::peers::Peers;
use tokio::sync::watch;
use tonic::{Code, Response, Status};

use crate::auth::caller::Caller;
use crate::auth::followers::Followers;
use crate::auth::push_tokens::PushTokens;
use crate::auth::security_log::RefusalLog;
use crate::auth::sign_in_limiter::SignInLimiter;
use crate::auth::sign_out::PendingSignOuts;
use crate::auth::uploads::UploadRecords;
use crate::backends::{
    Artifacts, BuildLogs, Commands, EngineCheck, Images, LogSource, Membership, MetricsHistory, Repositories,
    Volumes,
};
use crate::refusal::{is_unchanged, ledger_status, rejection_status};
use crate::result::ApiResult;

/// How long a best-effort read waits for the quorum before falling back to local state.
pub(crate) const QUORUM_TIMEOUT: Duration = Duration::from_secs(2);

/// After this node's server starts, how long a status request waits for the node to report the state of its
/// instances for the first time.
const FIRST_REPORT_TIMEOUT: Duration = Duration::from_secs(1);

tokio::task_local! {
    /// How long this node has been without a quorum. Set only if the current request was served from stale
    /// state.
    static STALENESS: Cell<Option<Duration>>;
}

/// Runs a handler. If the handler read the cluster state without a quorum, adds a response header with the
/// staleness in milliseconds.
pub(crate) async fn with_stale_header<T>(
    handler: impl Future<Output = ApiResult<T>>,
) -> ApiResult<Response<T>> {
    STALENESS
        .scope(Cell::new(None), async {
            let result = handler.await;
            let staleness = STALENESS.with(Cell::get);
            let mut response = match (result, staleness) {
                // The resource may have been created since the quorum was lost, so the client should try
                // another node.
                (Err(status), Some(_)) if status.code() == Code::NotFound => {
                    let message =
                        format!("{} (this node has no quorum, so its data may be stale)", status.message());
                    return Err(Status::unavailable(message));
                }
                (result, _) => Response::new(result?),
            };
            if let Some(staleness) = staleness {
                let millis = u64::try_from(staleness.as_millis()).unwrap_or(u64::MAX);
                response.metadata_mut().insert(STALE_AGE_HEADER, millis.into());
            }
            Ok(response)
        })
        .await
}

/// The dependencies of all request handlers. Clones share the same underlying state.
#[derive(Clone)]
pub struct ApiContext {
    /// The replicated log.
    pub ledger: Arc<dyn Ledger>,
    /// This node's identity, including the CA that signs the certificates of joining nodes.
    pub identity: Arc<NodeIdentity>,
    pub peers: Peers,
    pub membership: Arc<dyn Membership>,
    pub artifacts: Arc<dyn Artifacts>,
    /// Logs of the instances on this node.
    pub logs: Arc<dyn LogSource>,
    /// Runs one-off user commands on this node.
    pub commands: Arc<dyn Commands>,
    /// Receives git pushes.
    pub repositories: Arc<dyn Repositories>,
    /// Tokens of the pushes in progress on this node.
    pub push_tokens: Arc<PushTokens>,
    pub build_logs: Arc<dyn BuildLogs>,
    pub images: Arc<dyn Images>,
    pub volumes: Arc<dyn Volumes>,
    /// Checks this node's container engine for problems. `None` on a node that runs applications as local
    /// processes.
    pub engine_check: Option<Arc<dyn EngineCheck>>,
    /// Returns the build context of the image of managed databases.
    pub database_image: fn(temps_core::model::DatabaseEngine) -> Vec<u8>,
    /// The networks whose forwarding headers this node's edge trusts.
    pub trusted_proxies: Arc<[String]>,
    /// Records who uploaded each bundle.
    pub uploads: Arc<UploadRecords>,
    /// Metrics history recorded by this node's edge.
    pub history: Arc<dyn MetricsHistory>,
    pub followers: Arc<Followers>,
    pub sign_in_limiter: Arc<SignInLimiter>,
    pub pending_sign_outs: Arc<PendingSignOuts>,
    pub refusals: Arc<RefusalLog>,
    /// The latest report from this node's edge. Holds the default value until the first report arrives.
    pub edge: watch::Receiver<EdgeReport>,
    /// Whether this node has reported the state of its instances since its server started.
    pub has_reported: watch::Receiver<bool>,
    /// Whether there was a quorum when the request arrived; see [`ApiContext::for_read_request`]. `None` in
    /// the shared context.
    pub has_quorum: Option<bool>,
}

impl fmt::Debug for ApiContext {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ApiContext").field("node", &self.ledger.node()).finish_non_exhaustive()
    }
}

/// A snapshot of the cluster state. `is_fresh` is set if the snapshot reflects every write acknowledged
/// before the read.
pub(crate) struct StateSnapshot {
    pub(crate) state: Arc<ClusterState>,
    pub(crate) is_fresh: bool,
}

impl ApiContext {
    /// Checks the quorum once and returns a context for a single read-only request. Without a quorum, reads
    /// return this node's local state, and the caller must mark the result as stale.
    pub(crate) async fn for_read_request(&self) -> Self {
        let has_quorum = Some(self.read_best_effort().await.is_fresh);
        Self { has_quorum, ..self.clone() }
    }

    /// Returns a cluster state that reflects every acknowledged write. On a context created by
    /// [`ApiContext::for_read_request`], returns the local state without checking the quorum again.
    pub(crate) async fn read_fresh(&self) -> ApiResult<Arc<ClusterState>> {
        if self.has_quorum.is_some() {
            return Ok(self.ledger.state());
        }
        self.ledger.barrier().await.map_err(|e| ledger_status(&e))?;
        Ok(self.ledger.state())
    }

    /// Returns an up-to-date cluster state if there is a quorum. Otherwise, falls back to this node's local
    /// state after at most a short timeout.
    pub(crate) async fn read_best_effort(&self) -> StateSnapshot {
        if let Some(is_fresh) = self.has_quorum {
            return StateSnapshot { state: self.ledger.state(), is_fresh };
        }
        let has_leader = self.ledger.leadership().borrow().leader.is_some();
        let is_fresh = has_leader
            && tokio::time::timeout(QUORUM_TIMEOUT, self.ledger.barrier()).await.is_ok_and(|b| b.is_ok());
        if !is_fresh {
            // The task-local is not set for streams and dashboard pages, which report staleness themselves.
            let _ = STALENESS.try_with(|staleness| staleness.set(Some(self.ledger.time_without_quorum())));
        }
        StateSnapshot { state: self.ledger.state(), is_fresh }
    }

    /// Waits briefly for this node's first report on its instances after startup. Does not wait if there is
    /// no leader.
    pub(crate) async fn await_first_report(&self) {
        let mut has_reported = self.has_reported.clone();
        if self.ledger.leadership().borrow().leader.is_some() {
            let _ = tokio::time::timeout(FIRST_REPORT_TIMEOUT, has_reported.wait_for(|is_set| *is_set)).await;
        }
    }

    /// Returns the fingerprint of the newest CA, which is embedded in new tokens.
    pub(crate) fn newest_ca(&self) -> ApiResult<Fingerprint> {
        authority::newest_fingerprint(&self.identity, &self.ledger.state().authorities)
            .map_err(|e| Status::internal(e.to_string()))
    }

    /// Returns whether a fingerprint from a token, code or session matches one of this cluster's trusted CAs
    /// or its original CA.
    pub(crate) fn is_cluster_ca(&self, fingerprint: Fingerprint) -> bool {
        let state = self.ledger.state();
        let mut trusted_certs = authority::trusted_certs(&self.identity, &state.authorities);
        trusted_certs.push(&self.identity.ca_pem);
        trusted_certs.into_iter().any(|ca| ca_fingerprint(ca).is_ok_and(|candidate| candidate == fingerprint))
    }

    pub(crate) fn node_name(&self, state: &ClusterState) -> String {
        let id = self.ledger.node();
        state.nodes.get(&id).map_or_else(|| id.to_string(), |node| node.name.clone())
    }

    /// Returns all other nodes that are up.
    pub(crate) fn live_peers<'a>(&self, state: &'a ClusterState) -> impl Iterator<Item = &'a Node> {
        let local_id = self.ledger.node();
        state.up_nodes().filter(move |node| node.id != local_id)
    }

    /// Proposes a command on behalf of the caller, using the caller's idempotency key.
    pub(crate) async fn propose(&self, caller: &Caller, command: Command) -> ApiResult<Reply> {
        let reply = self.write(caller, command).await?;
        reply.result().map_err(|e| rejection_status(&e))?;
        Ok(reply)
    }

    /// Like [`ApiContext::propose`], but also returns the reply of a rejected command.
    pub(crate) async fn write(&self, caller: &Caller, command: Command) -> ApiResult<Reply> {
        temps_core::limits::check(&self.ledger.state(), &command).map_err(Status::invalid_argument)?;
        // This node may not have heard of a name that was created a moment ago.
        if names::check_request(&self.ledger.state(), &caller.name, &command).is_err() {
            let state = self.read_fresh().await?;
            names::check_request(&state, &caller.name, &command).map_err(|e| rejection_status(&e))?;
        }
        self.write_unchecked(caller, command).await
    }

    /// Like [`ApiContext::write`], but leaves all checks to `apply`.
    pub(crate) async fn write_unchecked(&self, caller: &Caller, command: Command) -> ApiResult<Reply> {
        let proposal = Proposal { key: caller.ledger_idempotency_key(), actor: caller.actor(), command };
        self.ledger.propose(proposal).await.map_err(|e| ledger_status(&e))
    }

    /// Proposes a command that does not create a resource. Returns `true` if the command changed nothing.
    pub(crate) async fn propose_change(&self, caller: &Caller, command: Command) -> ApiResult<bool> {
        is_unchanged(&self.write(caller, command).await?)
    }

    /// Generates a secret. If the caller has an idempotency key, the secret is derived from that key, so that
    /// a retry on any node returns the secret that the first attempt stored.
    pub(crate) fn new_secret<T>(
        &self,
        caller: &Caller,
        generate_random: fn(Fingerprint) -> T,
        derive_from_key: fn(Fingerprint, &[u8], &str) -> T,
    ) -> ApiResult<T> {
        let fingerprint = self.newest_ca()?;
        Ok(match caller.ledger_idempotency_key() {
            None => generate_random(fingerprint),
            Some(key) => derive_from_key(fingerprint, self.identity.ca_key_pem.as_bytes(), &key),
        })
    }
}
