//! Request hedging: a [replayable](crate::upstream::call) request that is stuck at an unresponsive peer or a
//! hung instance is also sent elsewhere. The first response wins.
//!
//! The first attempt stays open, because the peer or instance may only be slow. A request that may have
//! caused its instance to hang is never hedged. Hedging of all other requests is limited by a
//! [budget](super::hedge_limits).

use std::future::pending;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};

use temps_core::model::NodeId;
use tokio::time::sleep;

use super::hedge_limits::Suspect;
use super::{Attempts, UpstreamResponse};
use crate::assets::recent::Pace;
use crate::client::responses::local_reply::peer_fault;
use crate::counters::EnvironmentMeter;
use crate::routing::access::Requester;
use crate::routing::lookup::RouteLookup;
use crate::routing::pick::{Exclusions, Selector};
use crate::routing::reach::Liveness;
use crate::routing::table::Peer;
use crate::upstream::call::Call;
use crate::upstream::lease::Lease;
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
    pub(crate) lookup: &'a RouteLookup<'a>,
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
        let peer = Arc::clone(&forward.link.peer);
        let selector = forward.selector;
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
        let hedged_call = call.duplicate()?;
        let meter = self.worker.with_route(self.lookup, |route| Arc::clone(&route.meter))?;
        let tried_targets = self.wait_until_stalled(first_target, call, &meter).await;
        let mut attempts = Attempts { tried_targets, ..Attempts::default() };
        let mut is_paid = false;
        while attempts.failure.is_none() {
            // Do not charge the hedging budget if the first peer seems dead, because the first attempt then
            // puts no load on the application.
            let is_free =
                first_target.is_some_and(|(peer, _)| peer.reachability.is_at_least(Liveness::Silent));
            is_paid = is_paid || is_free || meter.hedge_limits.try_spend(Instant::now());
            let decision = is_paid.then(|| {
                self.worker.choose(self.lookup, (&hedged_call, self.requester), &mut attempts.tried_targets)
            });
            let upstream = match decision {
                Some(RouteDecision::Local(_, lease)) => {
                    attempts.try_instance(self.worker, lease, &hedged_call).await
                }
                Some(RouteDecision::Remote(_, forward)) if !forward.link.peer.should_avoid() => {
                    attempts.try_peer(self.worker, forward, &hedged_call).await
                }
                unusable_decision => {
                    drop(unusable_decision);
                    sleep(hedge_delay(first_target)).await;
                    attempts.tried_targets = self.wait_until_stalled(first_target, call, &meter).await;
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
    async fn wait_until_stalled(
        &self,
        first_target: FirstTarget<'_>,
        call: &Call,
        meter: &EnvironmentMeter,
    ) -> Exclusions {
        let Some((peer, selector)) = first_target else {
            self.wait_for_hung_instance(self.worker.node().unwrap_or_default(), call, meter).await;
            return Exclusions::default();
        };
        // With session affinity, another instance lacks the client's session, so wait longer before hedging.
        let threshold = if call.client.is_some() { Liveness::Silent } else { Liveness::Suspect };
        let hung_instance = async {
            sleep(HUNG_NODE_HEDGE_DELAY).await;
            self.wait_for_hung_instance(peer.node, call, meter).await;
        };
        tokio::select! {
            () = peer.reachability.wait_for(threshold) => Exclusions { peers: vec![(peer.node, selector), (peer.node, Selector::Any)], ..Exclusions::default() },
            () = hung_instance => Exclusions::default(),
        }
    }

    /// Waits until it is safe to hedge the request: `node` has a hung instance, and this request is unlikely
    /// to have caused the hang.
    async fn wait_for_hung_instance(&self, node: NodeId, call: &Call, meter: &EnvironmentMeter) {
        let pace = || meter.recent_urls.pace(self.lookup.host, call.path());
        let first_pace = pace();
        let suspect = first_pace.is_none().then(|| meter.hedge_limits.add_suspect(node, call.path()));
        let is_harmless = || {
            pace().or(first_pace).map_or_else(
                || !suspect.as_ref().is_none_or(Suspect::is_likely_cause),
                |pace| pace == Pace::Prompt,
            )
        };
        loop {
            let table_change = self.worker.table_changed.notified();
            if self.worker.with_route(self.lookup, |route| route.hung_nodes.contains(&node)) != Some(true) {
                table_change.await;
            } else if is_harmless() {
                return;
            } else {
                // Do not hedge yet, because this request may have caused the hang. Check again later: a fast
                // response to another request for the same URL would rule that out.
                sleep(HUNG_NODE_HEDGE_DELAY).await;
            }
        }
    }
}
