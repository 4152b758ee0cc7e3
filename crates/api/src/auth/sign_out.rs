//! Ends sessions, even while there is no quorum.

use std::collections::BTreeSet;
use std::time::Duration;

use parking_lot::Mutex;
use temps_core::command::{Access, Command};
use temps_core::model::SessionId;
use temps_ledger::{LedgerError, Proposal};

use super::caller::{Caller, Principal};
use crate::context::{ApiContext, QUORUM_TIMEOUT};

const RETRY_INTERVAL: Duration = Duration::from_millis(500);

/// The sessions whose sign-out is not in the replicated log yet. This node already rejects them. The set is
/// lost if the server restarts, and such a session then ends by its idle timeout.
#[derive(Debug, Default)]
pub struct PendingSignOuts(Mutex<BTreeSet<SessionId>>);

impl PendingSignOuts {
    pub(super) fn contains(&self, session: SessionId) -> bool {
        self.0.lock().contains(&session)
    }
}

/// Ends the caller's session on this node, and in the cluster as soon as there is a quorum. Returns whether the
/// session has ended in the cluster.
pub(crate) async fn sign_out(context: &ApiContext, caller: &Caller) -> bool {
    let Principal::User(_, session) = caller.principal else { return true };
    context.pending_sign_outs.0.lock().insert(session);
    let command = Command::Access(Access::SignOut { session });
    let proposal = Proposal { key: Some(format!("sign out {session}")), actor: caller.actor(), command };
    let (ledger, pending) = (context.ledger.clone(), context.pending_sign_outs.clone());
    let task = tokio::spawn(async move {
        loop {
            // Check the quorum first. A leader that is cut off would append every attempt to its log.
            let attempt = async {
                ledger.barrier().await?;
                ledger.propose(proposal.clone()).await
            };
            match attempt.await {
                Ok(_) => break,
                Err(LedgerError::ShuttingDown) => return,
                Err(LedgerError::NoQuorum { .. }) => tokio::time::sleep(RETRY_INTERVAL).await,
            }
        }
        pending.0.lock().remove(&session);
    });
    if context.ledger.leadership().borrow().leader.is_some() {
        let _ = tokio::time::timeout(QUORUM_TIMEOUT, task).await;
    }
    !context.pending_sign_outs.contains(session)
}
