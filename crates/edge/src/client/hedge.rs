//! A repeatable request that waits at a silent peer or a hung instance is also sent elsewhere. The first response wins.
//!
//! The first attempt stays open, as the peer or the instance may only be slow. No budget is needed: new requests avoid them,
//! so only those that were under way are sent twice.

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use temps_core::model::NodeId;
use tokio::time::sleep;

use crate::client::answer::fault_of;
use crate::client::search::{Found, Search};
use crate::process::worker::{Chosen, Forward, Worker};
use crate::routing::access::Visitor;
use crate::routing::pick::{Ask, Tried};
use crate::routing::reach::Liveness;
use crate::routing::table::Peer;
use crate::upstream::call::Call;
use crate::upstream::instance::Lease;

/// Most responses come sooner, and then nothing is spent on a second attempt. Also the interval between searches for one.
const DELAY: Duration = Duration::from_millis(100);
/// How much longer a request waits on a node with a hung instance, as it may be at a healthy one beside that.
const HUNG_DELAY: Duration = Duration::from_millis(700);

/// Where a request asked to go, to choose for it again.
pub(crate) struct Hedge<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    pub(crate) visitor: &'a Visitor<'a>,
    /// Host name and path.
    pub(crate) route: (&'a str, &'a str),
}

/// The peer at which the first attempt waits, and what it was asked for. `None` is an instance of this node.
type Remote<'a> = Option<(&'a Peer, Ask)>;

impl Hedge<'_> {
    /// As [`Search::at_instance`].
    pub(crate) async fn at_instance(&self, search: &mut Search, lease: Lease, call: &Call) -> Option<Found> {
        tokio::select! {
            biased;
            found = search.at_instance(self.worker, lease, call) => found,
            found = self.second_attempt(None, call), if call.may_repeat() => Some(found),
        }
    }

    /// As [`Search::at_peer`].
    pub(crate) async fn at_peer(&self, search: &mut Search, forward: Forward, call: &Call) -> Option<Found> {
        let (peer, ask) = (Arc::clone(&forward.link.peer), forward.ask);
        tokio::select! {
            biased;
            found = search.at_peer(self.worker, forward, call) => found,
            found = self.second_attempt(Some((&peer, ask)), call), if call.may_repeat() => Some(found),
        }
    }

    /// Never completes unless a second attempt is made and succeeds.
    async fn second_attempt(&self, first: Remote<'_>, call: &Call) -> Found {
        sleep(DELAY).await;
        let Some(found) = Box::pin(self.elsewhere(first, call)).await else { return pending().await };
        self.worker.shared.retries.add(self.worker.index, 1);
        call.note_retry();
        found
    }

    /// The response of another instance, once the first attempt is stuck and there is one.
    async fn elsewhere(&self, first: Remote<'_>, call: &Call) -> Option<Found> {
        let (name, path) = self.route;
        let mut search = Search::default();
        search.tried = self.stuck(first, call).await;
        let copy = call.duplicate()?;
        while search.lost.is_none() {
            let found = match self.worker.choose(name, path, (&copy, self.visitor), &mut search.tried) {
                Chosen::Local(_, lease) => search.at_instance(self.worker, lease, &copy).await,
                Chosen::Remote(_, forward) if !forward.link.peer.is_avoided() => {
                    search.at_peer(self.worker, forward, &copy).await
                }
                unavailable => {
                    drop(unavailable);
                    sleep(DELAY).await;
                    search.tried = self.stuck(first, call).await;
                    None
                }
            };
            if let Some(found) = found {
                return fault_of(found.response.headers()).is_none().then_some(found);
            }
        }
        None
    }

    /// Waits until the first attempt is stuck, and returns what the second has to avoid. The table avoids a hung instance.
    async fn stuck(&self, first: Remote<'_>, call: &Call) -> Tried {
        let Some((peer, ask)) = first else {
            self.hangs(self.worker.node()).await;
            return Tried::default();
        };
        // A client that is tied to its instance gets nothing useful from another, so it waits longer.
        let silence = if call.client.is_some() { Liveness::Silent } else { Liveness::Suspect };
        tokio::select! {
            () = peer.reach.wait_for(silence) => Tried { asked: vec![(peer.node, ask), (peer.node, Ask::Any)], ..Tried::default() },
            () = self.hangs(Some(peer.node)) => Tried::default(),
        }
    }

    async fn hangs(&self, node: Option<NodeId>) {
        let (name, path) = self.route;
        sleep(HUNG_DELAY).await;
        loop {
            let changed = self.worker.changed.notified();
            if node.and_then(|node| self.worker.route(name, path, |route| route.hung.contains(&node)))
                == Some(true)
            {
                return;
            }
            changed.await;
        }
    }
}
