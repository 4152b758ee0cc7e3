//! Request hedging: a retryable request that is stuck at an unresponsive peer or a hung instance is also sent
//! elsewhere. The first response wins.
//!
//! The first attempt stays open, because the peer or instance may only be slow. No hedging budget is needed:
//! new requests avoid stuck targets, so only requests already in flight are sent twice.

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use temps_core::model::NodeId;
use tokio::time::sleep;

use super::attempts::{Attempts, UpstreamResponse};
use super::local_reply::peer_fault;
use crate::routing::access::Requester;
use crate::routing::pick::{Exclusions, Selector};
use crate::routing::reach::Liveness;
use crate::routing::table::Peer;
use crate::upstream::call::Call;
use crate::upstream::instance::Lease;
use crate::worker::{Forward, RouteDecision, Worker};

/// Delay before hedging is considered, so that fast responses incur no overhead. Also the interval between
/// attempts to find another target.
const HEDGE_DELAY: Duration = Duration::from_millis(100);
/// Extra delay before hedging away from a node with a hung instance, because a healthy instance on that node
/// may be handling the request.
const HUNG_NODE_HEDGE_DELAY: Duration = Duration::from_millis(700);

/// The routing inputs needed to pick a target for a second attempt.
pub(crate) struct Hedge<'a> {
    pub(crate) worker: &'a Rc<Worker>,
    pub(crate) requester: &'a Requester<'a>,
    /// Host name and path.
    pub(crate) route: (&'a str, &'a str),
}

/// The peer that received the first attempt, and the release requested from it. `None` for a local instance.
type FirstTarget<'a> = Option<(&'a Peer, Selector)>;

/// Returns how long to wait before checking whether the first attempt is stuck. A local attempt waits both delays
/// at once: setting a timer that expires before the worker's next tick costs system calls.
fn hedge_delay(first_target: FirstTarget<'_>) -> Duration {
    if first_target.is_some() { HEDGE_DELAY } else { HEDGE_DELAY + HUNG_NODE_HEDGE_DELAY }
}

impl Hedge<'_> {
    /// Like [`Attempts::try_instance`], with hedging.
    pub(crate) async fn try_instance(
        &self,
        attempts: &mut Attempts,
        lease: Lease,
        call: &Call,
    ) -> Option<UpstreamResponse> {
        tokio::select! {
            biased;
            upstream = attempts.try_instance(self.worker, lease, call) => upstream,
            upstream = self.second_attempt(None, call), if call.can_replay() => Some(upstream),
        }
    }

    /// Like [`Attempts::try_peer`], with hedging.
    pub(crate) async fn try_peer(
        &self,
        attempts: &mut Attempts,
        forward: Forward,
        call: &Call,
    ) -> Option<UpstreamResponse> {
        let (peer, selector) = (Arc::clone(&forward.link.peer), forward.selector);
        tokio::select! {
            biased;
            upstream = attempts.try_peer(self.worker, forward, call) => upstream,
            upstream = self.second_attempt(Some((&peer, selector)), call), if call.can_replay() => Some(upstream),
        }
    }

    /// Returns the response of a hedged second attempt. Never completes if no such attempt is made or the
    /// attempt fails.
    async fn second_attempt(&self, first_target: FirstTarget<'_>, call: &Call) -> UpstreamResponse {
        sleep(hedge_delay(first_target)).await;
        let Some(upstream) = Box::pin(self.try_other_target(first_target, call)).await else {
            return pending().await;
        };
        self.worker.shared.retries.add(self.worker.index, 1);
        call.record_retry();
        upstream
    }

    /// Waits until the first attempt is stuck and another target is available, then returns that target's
    /// response.
    async fn try_other_target(&self, first_target: FirstTarget<'_>, call: &Call) -> Option<UpstreamResponse> {
        let (host, path) = self.route;
        let mut attempts = Attempts::default();
        attempts.tried_targets = self.wait_until_stalled(first_target, call).await;
        let hedged_call = call.duplicate()?;
        while attempts.failure.is_none() {
            let upstream = match self.worker.choose(
                host,
                path,
                (&hedged_call, self.requester),
                &mut attempts.tried_targets,
            ) {
                RouteDecision::Local(_, lease) => {
                    attempts.try_instance(self.worker, lease, &hedged_call).await
                }
                RouteDecision::Remote(_, forward) if !forward.link.peer.should_avoid() => {
                    attempts.try_peer(self.worker, forward, &hedged_call).await
                }
                unusable_decision => {
                    drop(unusable_decision);
                    sleep(hedge_delay(first_target)).await;
                    attempts.tried_targets = self.wait_until_stalled(first_target, call).await;
                    None
                }
            };
            if let Some(upstream) = upstream {
                return peer_fault(upstream.response.headers()).is_none().then_some(upstream);
            }
        }
        None
    }

    /// Waits until the first attempt is stuck and returns the targets to exclude. The routing table already
    /// excludes hung instances.
    async fn wait_until_stalled(&self, first_target: FirstTarget<'_>, call: &Call) -> Exclusions {
        let Some((peer, selector)) = first_target else {
            self.wait_for_hung_instance(self.worker.node()).await;
            return Exclusions::default();
        };
        // With session affinity, another instance lacks the client's session, so wait longer before hedging.
        let threshold = if call.client.is_some() { Liveness::Silent } else { Liveness::Suspect };
        let hung_instance = async {
            sleep(HUNG_NODE_HEDGE_DELAY).await;
            self.wait_for_hung_instance(Some(peer.node)).await;
        };
        tokio::select! {
            () = peer.reachability.wait_for(threshold) => Exclusions { peers: vec![(peer.node, selector), (peer.node, Selector::Any)], ..Exclusions::default() },
            () = hung_instance => Exclusions::default(),
        }
    }

    async fn wait_for_hung_instance(&self, node: Option<NodeId>) {
        let (host, path) = self.route;
        loop {
            let table_change = self.worker.table_changed.notified();
            if node
                .and_then(|node| self.worker.with_route(host, path, |route| route.hung_nodes.contains(&node)))
                == Some(true)
            {
                return;
            }
            table_change.await;
        }
    }
}
