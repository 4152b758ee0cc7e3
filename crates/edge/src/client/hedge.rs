//! A repeatable request that waits at a peer that has stopped responding is also sent elsewhere. The first response wins.
//!
//! The first attempt stays open, as the peer may only be slow. No budget is needed: new requests avoid that peer, so only
//! those that were under way are sent twice.

use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::time::sleep;

use crate::client::answer::fault_of;
use crate::client::search::{Found, Search};
use crate::process::worker::{Chosen, Forward, Worker};
use crate::routing::access::Visitor;
use crate::routing::pick::{Ask, Tried};
use crate::routing::reach::Liveness;
use crate::routing::table::Peer;
use crate::upstream::call::Call;

/// Most responses come sooner, and then nothing is spent on a second attempt. Also the interval between searches for one.
const DELAY: Duration = Duration::from_millis(100);

/// Where a request asked to go, to choose for it again.
pub(crate) struct Hedge<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    pub(crate) visitor: &'a Visitor<'a>,
    /// Host name and path.
    pub(crate) route: (&'a str, &'a str),
}

impl Hedge<'_> {
    /// As [`Search::at_peer`].
    pub(crate) async fn at_peer(
        &self,
        search: &mut Search,
        forward: Forward,
        call: &mut Call,
    ) -> Option<Found> {
        let (peer, ask) = (Arc::clone(&forward.link.peer), forward.ask);
        let second = async {
            sleep(DELAY).await;
            // A client that is tied to its instance gets nothing useful from another, so it waits longer.
            peer.reach
                .wait_for(if call.client.is_some() { Liveness::Silent } else { Liveness::Suspect })
                .await;
            match call.duplicate() {
                Some(copy) => Box::pin(self.elsewhere(&peer, ask, copy)).await,
                None => std::future::pending().await,
            }
        };
        let reply = tokio::select! {
            biased;
            reply = forward.link.send(call, &forward) => Ok(reply),
            found = second => Err(found),
        };
        match reply {
            Ok(reply) => search.replied(self.worker, &forward, reply, call),
            Err(found) => {
                self.worker.shared.retries.add(self.worker.index, 1);
                call.note_repeat();
                call.retries += 1;
                Some(found)
            }
        }
    }

    /// The response of another instance, as soon as there is one. Never completes if the second attempt fails.
    async fn elsewhere(&self, peer: &Peer, ask: Ask, mut call: Call) -> Found {
        let (name, path) = self.route;
        let fresh = || Tried { asked: vec![(peer.node, ask), (peer.node, Ask::Any)], ..Tried::default() };
        let mut search = Search::default();
        search.tried = fresh();
        while search.lost.is_none() {
            let found = match self.worker.choose(name, path, (&call, self.visitor), &mut search.tried) {
                Chosen::Local(_, lease) => search.at_instance(self.worker, lease, &mut call).await,
                Chosen::Remote(_, forward) if !forward.link.peer.is_avoided() => {
                    search.at_peer(self.worker, forward, &mut call).await
                }
                unavailable => {
                    drop(unavailable);
                    sleep(DELAY).await;
                    peer.reach.wait_for(Liveness::Suspect).await;
                    search.tried = fresh();
                    None
                }
            };
            match found {
                Some(found) if fault_of(found.response.headers()).is_none() => return found,
                Some(_) => break,
                None => {}
            }
        }
        std::future::pending().await
    }
}
