//! Expires the Consul-style sessions that database copies have stopped renewing. Renewals are not written to
//! the cluster's log, so each node tracks the timeouts of its own copies. If a node is lost, the cluster's
//! leader ends the sessions of that node's copies.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use temps_core::command::StoreWrite;
use temps_core::model::{CopySession, Index};
use tracing::warn;

use crate::server::DatabaseServer;

pub(crate) const SESSION_TTL: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
const MAX_STALL: Duration = Duration::from_secs(3);

/// When each session of this node was last renewed, or first seen by this process.
#[derive(Default)]
pub(crate) struct Renewals(Mutex<BTreeMap<Index, Instant>>);

impl Renewals {
    pub(crate) fn record(&self, session: Index) {
        self.0.lock().insert(session, Instant::now());
    }

    fn restart_all(&self) {
        self.0.lock().clear();
    }

    /// Returns the expired ones of `sessions`, and forgets all others than `sessions`.
    fn expired(&self, mut sessions: Vec<CopySession>) -> Vec<CopySession> {
        let mut times = self.0.lock();
        times.retain(|id, _| sessions.iter().any(|session| session.id == *id));
        sessions
            .retain(|session| times.entry(session.id).or_insert_with(Instant::now).elapsed() >= SESSION_TTL);
        sessions
    }
}

impl DatabaseServer {
    pub(crate) async fn expire_sessions(&self) {
        let mut checked_at = Instant::now();
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            // Restart the timers if this server has stalled or has no quorum, because copies cannot renew
            // their sessions then.
            if std::mem::replace(&mut checked_at, Instant::now()).elapsed() > MAX_STALL
                || !self.ledger.time_without_quorum().is_zero()
            {
                self.renewals.restart_all();
            }
            for CopySession { id, instance } in self.renewals.expired(self.local_sessions()) {
                if self.write(instance, StoreWrite::EndSession(id)).await.is_ok() {
                    warn!(%instance, "ended the session of a database's copy, because it did not renew it");
                }
            }
        }
    }

    fn local_sessions(&self) -> Vec<CopySession> {
        let state = self.ledger.state();
        let copies = state.databases.values().flat_map(|database| database.copies.values());
        copies.filter(|copy| copy.node == self.ledger.node()).filter_map(|copy| copy.session).collect()
    }
}
