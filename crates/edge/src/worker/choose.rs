//! Routes a request to a local instance or a peer edge, using the worker's current routing table.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::HeaderMap;
use temps_core::model::{EnvironmentId, Maintenance};

use super::{Forward, Worker};
use crate::client::responses::maintenance;
use crate::counters::CounterHandle;
use crate::routing::access::{self, Denial, ForwardedAccess, NO_RULES, Requester};
use crate::routing::affinity;
use crate::routing::lookup::RouteLookup;
use crate::routing::pick::{self, Exclusions, Freshness, Pick, Selector};
use crate::routing::sticky::Preference;
use crate::routing::table::{CompiledTable, Route};
use crate::upstream::call::Call;
use crate::upstream::event_stream::is_subscription;
use crate::upstream::lease::Lease;

/// The outcome of routing a request.
#[derive(Debug)]
pub(crate) enum RouteDecision {
    NotReady,
    NoRoute,
    Denied(Denial),
    Maintenance(Arc<Maintenance>),
    Unavailable(Rc<CounterHandle>),
    Local(Rc<CounterHandle>, Lease),
    Remote(Rc<CounterHandle>, Forward),
}

impl Worker {
    /// Routes a request by host and path. There is no await point between picking a target and counting the
    /// request as in flight.
    pub(crate) fn choose(
        self: &Rc<Self>,
        lookup: &RouteLookup<'_>,
        (call, requester): (&Call, &Requester<'_>),
        exclusions: &mut Exclusions,
    ) -> RouteDecision {
        let table = self.table.borrow();
        let Some(table) = table.as_ref() else { return RouteDecision::NotReady };
        let Some(route) = lookup.route(table) else { return RouteDecision::NoRoute };
        exclusions.permit = match access::authorize(route, requester, &call.headers) {
            Ok(permit) => permit,
            Err(denial) => return RouteDecision::Denied(denial),
        };
        let exclusions = &*exclusions;
        if let Some(maintenance) =
            route.maintenance.as_ref().filter(|_| !maintenance::bypasses_maintenance(lookup.path))
        {
            return RouteDecision::Maintenance(Arc::clone(maintenance));
        }
        let freshness = if self.shared.server_connected.load(Ordering::Relaxed) {
            Freshness::Fresh
        } else {
            Freshness::Stale
        };
        let canary_preference =
            route.sticky.as_ref().and_then(|sticky| Preference::from_cookie(sticky, &call.headers));
        // Ignore a canary cookie that points to a release whose access rules reject the request.
        let canary_preference = canary_preference.filter(|preference| {
            exclusions.permit.releases().is_none()
                || route
                    .backends
                    .iter()
                    .any(|c| preference.allows(c.release) && exclusions.permit.weight(c) > 0)
        });
        let preference = canary_preference.or_else(|| preferred_release(table, route, call, exclusions));
        let sticky_pick = call.client.and_then(|client| {
            let is_wanted = |release| {
                preference.is_none_or(|preference: Preference| preference.allows(release))
                    && exclusions.allows_release(release)
            };
            let pin_matches_canary = client
                .pin
                .is_some_and(|pin| canary_preference.is_none_or(|preference| preference.allows(pin.release)));
            let pinned_pick =
                pin_matches_canary.then(|| affinity::pick_pinned(table, route, client, exclusions)).flatten();
            pinned_pick.or_else(|| affinity::pick(table, route, client, is_wanted, exclusions))
        });
        let pick = sticky_pick
            .unwrap_or_else(|| pick::pick(table, route, preference, exclusions, freshness, self.index));
        self.decision_for(route, pick, exclusions)
    }

    /// Picks another release's target for an asset that was not found in the releases in
    /// [`Exclusions::releases`].
    pub(crate) fn choose_other_release(
        self: &Rc<Self>,
        lookup: &RouteLookup<'_>,
        (headers, requester): (&HeaderMap, &Requester<'_>),
        exclusions: &mut Exclusions,
    ) -> Option<RouteDecision> {
        let table = self.table.borrow();
        let table = table.as_ref()?;
        let route = lookup.route(table).filter(|route| route.maintenance.is_none())?;
        exclusions.permit = access::authorize(route, requester, headers).ok()?;
        Some(self.decision_for(
            route,
            pick::pick_other_release(table, route, exclusions, self.index)?,
            exclusions,
        ))
    }

    fn decision_for(
        self: &Rc<Self>,
        route: &Route,
        pick: Pick<'_>,
        exclusions: &Exclusions,
    ) -> RouteDecision {
        let counters = self.counters_for(route);
        match pick {
            Pick::Local(instance) => RouteDecision::Local(counters, self.lease(route, instance)),
            Pick::Remote(peer, selector, pending_forwards) => {
                let ack_tracker = pending_forwards.map(|pending_forwards| {
                    pending_forwards.0.add(self.index, 1);
                    (Rc::clone(self), Arc::clone(pending_forwards))
                });
                let mut passed_rules = route.access.passed_rules_header(&exclusions.permit);
                let mut releases = None;
                // Send the permitted releases along, because the peer may run releases that are not in this
                // edge's routing table.
                if selector == Selector::Any {
                    passed_rules = passed_rules.or(Some(NO_RULES));
                    releases = exclusions.permit.releases().map(<[_]>::to_vec);
                }
                let link = self.link(peer);
                let environment = route.environment;
                RouteDecision::Remote(
                    counters,
                    Forward {
                        link,
                        environment,
                        selector,
                        releases,
                        passed_rules,
                        ack_tracker,
                        has_arrived: Cell::new(false),
                    },
                )
            }
            Pick::Unavailable => RouteDecision::Unavailable(counters),
        }
    }

    /// Picks a local instance for a request forwarded by another edge.
    pub(crate) fn choose_for_peer(
        &self,
        environment: EnvironmentId,
        (selector, client): (Selector, Option<affinity::AffinityClient>),
        (headers, forwarded_access): (&HeaderMap, &ForwardedAccess),
        exclusions: &mut Exclusions,
    ) -> Option<Lease> {
        let table = self.table.borrow();
        let table = table.as_ref()?;
        exclusions.permit = forwarded_access.permit(table, environment, headers);
        let exclusions = &*exclusions;
        table.routes(environment).iter().find_map(|route| {
            let sticky_pick = match (client, selector) {
                (Some(client), Selector::Release(release)) => {
                    affinity::pick_local(route, release, client, exclusions)
                }
                (_, _) => None,
            };
            let instance =
                sticky_pick.or_else(|| pick::pick_for_peer(route, selector, exclusions, self.index))?;
            Some(self.lease(route, instance))
        })
    }
}

/// Returns the release that this request should prefer, if several releases are serving and that one is
/// reachable.
fn preferred_release(
    table: &CompiledTable,
    route: &Route,
    call: &Call,
    exclusions: &Exclusions,
) -> Option<Preference> {
    if !route.has_multiple_releases() {
        return None;
    }
    let is_reachable = |preference: &Preference| {
        let mut backends =
            route.backends.iter().filter(|c| preference.allows(c.release) && exclusions.permit.weight(c) > 0);
        backends.any(|choice| table.peers.get(&choice.node).is_none_or(|peer| !peer.should_avoid()))
    };
    // Prefer the release being rolled out for new WebSockets and for clients whose pinned instance was
    // removed. An old instance would soon interrupt them again. With affinity, a WebSocket must go to the
    // same instance as the client's other requests.
    let is_long_lived =
        call.client.map_or(call.upgrade.is_some() || is_subscription(call), |client| client.pin.is_some());
    let incoming_preference =
        route.incoming_release.filter(|_| is_long_lived).map(Preference::Release).filter(is_reachable);
    incoming_preference
        .or_else(|| Preference::from_browser(route, &exclusions.permit, &call.headers).filter(is_reachable))
}
