//! Choosing an instance or another edge for a request, by the current table.

use std::cell::Cell;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use http::HeaderMap;
use temps_core::model::{EnvironmentId, Maintenance};

use super::{Forward, Worker};
use crate::client::maintenance;
use crate::process::counters::Account;
use crate::routing::access::{self, Denial, Forwarded, NO_RULES, Visitor};
use crate::routing::affinity;
use crate::routing::pick::{self, Ask, Pick, Tried, Trust};
use crate::routing::sticky::Lean;
use crate::routing::table::{Compiled, Route};
use crate::upstream::call::Call;
use crate::upstream::instance::Lease;

/// Who answers a request.
#[derive(Debug)]
pub(crate) enum Chosen {
    NotReady,
    Unknown,
    Denied(Denial),
    Maintenance(Arc<Maintenance>),
    Nobody(Rc<Account>),
    Local(Rc<Account>, Lease),
    Remote(Rc<Account>, Forward),
}

impl Worker {
    /// Who answers a request for a path of a host. Choosing and counting happen without a pause.
    pub(crate) fn choose(
        self: &Rc<Self>,
        name: &str,
        path: &str,
        (call, visitor): (&Call, &Visitor<'_>),
        tried: &mut Tried,
    ) -> Chosen {
        let table = self.table.borrow();
        let Some(table) = table.as_ref() else { return Chosen::NotReady };
        let Some(route) = table.find(name, path) else { return Chosen::Unknown };
        tried.permit = match access::admit(route, visitor, &call.headers) {
            Ok(permit) => permit,
            Err(denial) => return Chosen::Denied(denial),
        };
        let tried = &*tried;
        if let Some(maintenance) = route.maintenance.as_ref().filter(|_| !maintenance::passes(path)) {
            return Chosen::Maintenance(Arc::clone(maintenance));
        }
        let trust = if self.shared.heard.load(Ordering::Relaxed) { Trust::Fresh } else { Trust::Stale };
        let canary = route.sticky.as_ref().and_then(|sticky| Lean::of(sticky, &call.headers));
        // The cookie of a canary does not count if it points to a release that does not admit the request.
        let canary = canary.filter(|lean| {
            tried.permit.releases().is_none()
                || route.choices.iter().any(|c| lean.takes(c.release) && tried.permit.weight(c) > 0)
        });
        let lean = canary.or_else(|| preferred(table, route, call, tried));
        let kept = call.client.and_then(|client| {
            let leans = |release| lean.is_none_or(|lean: Lean| lean.takes(release)) && tried.stays(release);
            let obeys_canary =
                client.pin.is_some_and(|pin| canary.is_none_or(|lean| lean.takes(pin.release)));
            let pinned = obeys_canary.then(|| affinity::pinned(table, route, client, tried)).flatten();
            pinned.or_else(|| affinity::pick(table, route, client, leans, tried))
        });
        let pick = kept.unwrap_or_else(|| pick::pick(table, route, lean, tried, trust, self.index));
        self.chosen(route, pick, tried)
    }

    /// Who is asked for a file that the releases in [`Tried::leaving`] do not have.
    pub(crate) fn choose_other(
        self: &Rc<Self>,
        (name, path): (&str, &str),
        (headers, visitor): (&HeaderMap, &Visitor<'_>),
        tried: &mut Tried,
    ) -> Option<Chosen> {
        let table = self.table.borrow();
        let table = table.as_ref()?;
        let route = table.find(name, path).filter(|route| route.maintenance.is_none())?;
        tried.permit = access::admit(route, visitor, headers).ok()?;
        Some(self.chosen(route, pick::other_release(table, route, tried, self.index)?, tried))
    }

    fn chosen(self: &Rc<Self>, route: &Route, pick: Pick<'_>, tried: &Tried) -> Chosen {
        let account = self.account(route);
        match pick {
            Pick::Local(instance) => Chosen::Local(account, self.lease(route, instance)),
            Pick::Remote(peer, ask, awaiting) => {
                let waiting = awaiting.map(|awaiting| {
                    awaiting.0.add(self.index, 1);
                    (Rc::clone(self), Arc::clone(awaiting))
                });
                let mut passed = route.access.passed(&tried.permit);
                let mut releases = None;
                // The other edge may have releases that this table does not know.
                if ask == Ask::Any {
                    passed = passed.or(Some(NO_RULES));
                    releases = tried.permit.releases().map(<[_]>::to_vec);
                }
                let (link, environment) = (self.link(peer), route.environment);
                Chosen::Remote(
                    account,
                    Forward { link, environment, ask, releases, passed, waiting, arrived: Cell::new(false) },
                )
            }
            Pick::Nobody => Chosen::Nobody(account),
        }
    }

    /// Which instance answers what another edge forwards.
    pub(crate) fn choose_for_peer(
        &self,
        environment: EnvironmentId,
        (ask, client): (Ask, Option<affinity::Client>),
        (headers, forwarded): (&HeaderMap, &Forwarded),
        tried: &mut Tried,
    ) -> Option<Lease> {
        let table = self.table.borrow();
        let table = table.as_ref()?;
        tried.permit = forwarded.permit(table, environment, headers);
        let tried = &*tried;
        table.routes(environment).iter().find_map(|route| {
            let kept = match (client, ask) {
                (Some(client), Ask::Release(release)) => affinity::here(route, release, client, tried),
                (_, _) => None,
            };
            let instance = kept.or_else(|| pick::pick_for_peer(route, ask, tried, self.index))?;
            Some(self.lease(route, instance))
        })
    }
}

/// The release that a request should get while several serve, if one is preferable and can be reached.
fn preferred(table: &Compiled, route: &Route, call: &Call, tried: &Tried) -> Option<Lean> {
    if !route.is_mixed() {
        return None;
    }
    let is_reachable = |lean: &Lean| {
        let mut own = route.choices.iter().filter(|c| lean.takes(c.release) && tried.permit.weight(c) > 0);
        own.any(|choice| table.peers.get(&choice.node).is_none_or(|peer| !peer.is_avoided()))
    };
    // On an old instance, a new socket or a client that has lost its pin would soon be interrupted again. With affinity, a
    // socket must follow the client's other requests.
    let is_lasting = call.client.map_or(call.upgrade.is_some(), |client| client.pin.is_some());
    let incoming = route.incoming.filter(|_| is_lasting).map(Lean::To).filter(is_reachable);
    incoming.or_else(|| Lean::of_browser(route, &tried.permit, &call.headers).filter(is_reachable))
}
