//! A request that another edge is to answer.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;

use http::HeaderValue;
use temps_core::model::{EnvironmentId, ReleaseId};

use super::{Hold, Worker};
use crate::routing::pick::Ask;
use crate::routing::table::Awaiting;
use crate::upstream::peer_client::PeerLink;

/// A request on its way to another edge. The table after the one it chose by is not acknowledged before
/// it has arrived there, or this is dropped.
#[derive(Debug)]
pub(crate) struct Forward {
    pub(crate) link: Rc<PeerLink>,
    pub(crate) environment: EnvironmentId,
    pub(crate) ask: Ask,
    /// Limits [`Ask::Any`] to these releases.
    pub(crate) releases: Option<Vec<ReleaseId>>,
    /// See [`crate::routing::access::PASSED`].
    pub(crate) passed: Option<HeaderValue>,
    pub(super) waiting: Option<(Rc<Worker>, Arc<Awaiting>)>,
    pub(super) arrived: Cell<bool>,
}

impl Forward {
    /// Waits until a table is not acknowledged because of this request.
    pub(crate) async fn holds_up(&self) {
        let Some((worker, awaiting)) = &self.waiting else { return std::future::pending().await };
        loop {
            let changed = worker.changed.notified();
            let is_own = |hold: &Hold| hold.waits.iter().any(|waits| Arc::ptr_eq(waits, awaiting));
            if worker.holds.borrow().iter().any(is_own) {
                return;
            }
            changed.await;
        }
    }

    /// The other edge has it, and counts it.
    pub(crate) fn arrive(&self) {
        if let Some((worker, awaiting)) = self.waiting.as_ref().filter(|_| !self.arrived.replace(true))
            && awaiting.0.take(worker.index) == 0
            && !worker.holds.borrow().is_empty()
        {
            worker.settling.notify_one();
        }
    }
}

impl Drop for Forward {
    fn drop(&mut self) {
        self.arrive();
    }
}
