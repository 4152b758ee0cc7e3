//! Session affinity, for clients such as Socket.IO whose session lives on a single instance.
//!
//! A cookie pins a client to the instance that served it last. Without a usable pin, every node ranks the
//! instances identically for the client's ID and picks the first available one.

use http::Uri;
use http::header::{HeaderMap, HeaderName, HeaderValue};
use temps_core::model::{EnvironmentId, InstanceId, NodeId, ReleaseId};

use crate::client::responses::cookies;
use crate::routing::pick::{Exclusions, Pick, Selector, Tier, is_candidate};
use crate::routing::reach::Liveness;
use crate::routing::sticky::{cookie, fingerprint, is_browser, splitmix64};
use crate::routing::table::{Backend, CompiledTable, Instance, LocalInstance, Route};

/// Headers that pass an [`AffinityClient`] to a peer edge.
const CLIENT_HEADER: HeaderName = HeaderName::from_static("temps-client");
const PIN_HEADER: HeaderName = HeaderName::from_static("temps-pin");
const CLIENT_COOKIE: &str = "temps_client";

/// A client with session affinity.
#[derive(Clone, Copy, Debug)]
pub(crate) struct AffinityClient {
    pub(crate) id: u64,
    pub(crate) pin: Option<InstancePin>,
}

/// The instance that a client is pinned to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct InstancePin {
    pub(crate) node: NodeId,
    pub(crate) release: ReleaseId,
    pub(crate) instance: InstanceId,
}

/// A request's affinity state, read from its cookies.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Session {
    pub(crate) client: AffinityClient,
    environment: EnvironmentId,
    is_new: bool,
}

impl Session {
    /// Returns `None` if the route does not use affinity. `headers` must already be sanitized.
    pub(crate) fn from_request(route: &Route, uri: &Uri, headers: &HeaderMap) -> Option<Self> {
        route.options.as_ref().filter(|options| options.affinity)?;
        let environment = route.environment;
        let cookie_value = |name: &str| std::str::from_utf8(cookie(headers, name.as_bytes())?).ok();
        let cookie_id = cookie_value(CLIENT_COOKIE).and_then(|value| u64::from_str_radix(value, 16).ok());
        // Cross-origin and non-browser Socket.IO clients do not send cookies back.
        let is_engine_io = uri.query().is_some_and(|query| query.contains("EIO="));
        let id = cookie_id.unwrap_or_else(|| match is_browser(headers) || is_engine_io {
            true => fingerprint(headers),
            false => rand::random(),
        });
        let pin = cookie_value(&pin_cookie_name(environment)).and_then(InstancePin::parse);
        Some(Self { client: AffinityClient { id, pin }, environment, is_new: cookie_id.is_none() })
    }

    /// Adds any missing affinity cookies to the response, unless it is meant for shared caches.
    pub(crate) fn set_cookies(self, served_by: Option<InstancePin>, is_read: bool, headers: &mut HeaderMap) {
        let id_cookie = self.is_new.then(|| format!("{CLIENT_COOKIE}={:016x}", self.client.id));
        let pin = served_by.filter(|pin| self.client.pin != Some(*pin));
        let pin_cookie =
            pin.map(|pin_cookie| format!("{}={}", pin_cookie_name(self.environment), pin_cookie.encode()));
        if id_cookie.is_none() && pin_cookie.is_none() || is_read && cookies::is_publicly_cacheable(headers) {
            return;
        }
        for pair in id_cookie.into_iter().chain(pin_cookie) {
            if let Ok(value) = HeaderValue::try_from(format!("{pair}; Path=/; HttpOnly; SameSite=Lax")) {
                cookies::add_private_cookie(headers, value);
            }
        }
    }
}

/// Returns the pin cookie's name. It includes the environment ID because environments can share a host.
fn pin_cookie_name(environment: EnvironmentId) -> String {
    format!("temps_instance_{}", environment.0)
}

impl InstancePin {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.');
        let mut next_number = || numbers.next()?.parse().ok();
        Some(Self {
            node: NodeId(next_number()?),
            release: ReleaseId(next_number()?),
            instance: InstanceId(next_number()?),
        })
    }

    fn encode(self) -> String {
        format!("{}.{}.{}", self.node.0, self.release.0, self.instance.0)
    }
}

impl AffinityClient {
    /// Reads the client from the headers of a request forwarded by another edge.
    pub(crate) fn from_headers(headers: &HeaderMap) -> Option<Self> {
        let header_value = |name| headers.get(name).and_then(|value: &HeaderValue| value.to_str().ok());
        Some(Self {
            id: header_value(CLIENT_HEADER)?.parse().ok()?,
            pin: header_value(PIN_HEADER).and_then(InstancePin::parse),
        })
    }

    pub(crate) fn insert_headers(self, headers: &mut HeaderMap) {
        headers.insert(CLIENT_HEADER, HeaderValue::from(self.id));
        if let Some(pin) = self.pin.and_then(|pin| HeaderValue::try_from(pin.encode()).ok()) {
            headers.insert(PIN_HEADER, pin);
        }
    }
}

/// Picks the client's pinned instance if it still accepts requests. For a remote instance, picks its node. A
/// pin never selects a release with zero weight.
pub(crate) fn pick_pinned<'t>(
    table: &'t CompiledTable,
    route: &'t Route,
    client: AffinityClient,
    exclusions: &Exclusions,
) -> Option<Pick<'t>> {
    let pin = client.pin.filter(|pin| exclusions.allows_release(pin.release))?;
    let backend =
        route.backends.iter().find(|backend| (backend.node, backend.release) == (pin.node, pin.release));
    resolve_backend(
        table,
        route,
        backend.filter(|choice| is_usable(table, route, choice, client, exclusions))?,
        client,
        exclusions,
    )
}

/// Picks the available instance that ranks highest for this client. For a remote instance, picks its node.
pub(crate) fn pick<'t>(
    table: &'t CompiledTable,
    route: &'t Route,
    client: AffinityClient,
    is_wanted: impl Fn(ReleaseId) -> bool,
    exclusions: &Exclusions,
) -> Option<Pick<'t>> {
    let is_eligible =
        |choice: &&Backend| is_wanted(choice.release) && is_usable(table, route, choice, client, exclusions);
    let score = |choice: &&Backend| rendezvous_score(client.id, choice, exclusions.permit.weight(choice));
    let backend = route.backends.iter().filter(is_eligible).max_by(|a, b| score(a).total_cmp(&score(b)))?;
    resolve_backend(table, route, backend, client, exclusions)
}

fn is_usable(
    table: &CompiledTable,
    route: &Route,
    choice: &Backend,
    client: AffinityClient,
    exclusions: &Exclusions,
) -> bool {
    exclusions.permit.weight(choice) > 0
        && if choice.node == table.node {
            pick_local(route, choice.release, client, exclusions).is_some()
        } else {
            !exclusions.has_tried_peer(choice.node, Selector::Release(choice.release))
                && table.peers.get(&choice.node).is_some_and(|peer| {
                    !peer.down_marker.is_down() && !peer.reachability.is_at_least(Liveness::Silent)
                })
        }
}

fn resolve_backend<'t>(
    table: &'t CompiledTable,
    route: &'t Route,
    choice: &'t Backend,
    client: AffinityClient,
    exclusions: &Exclusions,
) -> Option<Pick<'t>> {
    if choice.node == table.node {
        return pick_local(route, choice.release, client, exclusions).map(Pick::Local);
    }
    let peer = table.peers.get(&choice.node)?;
    Some(Pick::Remote(peer, Selector::Release(choice.release), Some(&choice.pending_forwards)))
}

/// Returns the client's pinned local instance of `release`, or else its highest-ranked one.
pub(crate) fn pick_local<'t>(
    route: &'t Route,
    release: ReleaseId,
    client: AffinityClient,
    exclusions: &Exclusions,
) -> Option<&'t std::sync::Arc<Instance>> {
    let candidates = route
        .local_instances
        .iter()
        .filter(|local| is_candidate(local, Some(release), exclusions, Tier::Preferred));
    let score = |local: &&LocalInstance| {
        let id = local.instance.id;
        (client.pin.is_some_and(|pin| pin.instance == id), splitmix64(client.id ^ splitmix64(id.0)))
    };
    candidates.max_by_key(score).map(|local| &local.instance)
}

/// Weighted rendezvous hashing: each backend scores highest for a share of clients proportional to its
/// weight. The score is the reciprocal of an exponentially distributed value.
fn rendezvous_score(client_id: u64, choice: &Backend, weight: u64) -> f64 {
    let hash = splitmix64(client_id ^ splitmix64(choice.node.0 ^ choice.release.0.rotate_left(32)));
    // An `f64` has 53 bits of precision. `point` is mapped into the open interval (0, 1).
    #[expect(clippy::cast_precision_loss, reason = "the values fit in 53 bits")]
    let (point, weight) = (((hash >> 11) as f64 + 0.5) / (1_u64 << 53) as f64, weight as f64);
    -weight / point.ln()
}

#[cfg(test)]
mod tests {
    use temps_core::model::EnvironmentId;
    use temps_core::routing::table::Options;

    use super::{AffinityClient, pick, pick_local};
    use crate::routing::compile::tests::{TableSpec, choice, compiler, target};
    use crate::routing::pick::{Exclusions, Pick};
    use crate::routing::table::CompiledTable;

    fn table(instances: &[u64]) -> std::sync::Arc<CompiledTable> {
        let spec = TableSpec {
            backends: vec![choice(1, 1, u32::try_from(instances.len()).unwrap()), choice(1, 2, 2)],
            local_targets: instances.iter().map(|id| target(*id, 1)).collect(),
            peers: vec![2],
        };
        let mut table = spec.table();
        table.routes.get_mut(EnvironmentId(1))[0].options = Options { affinity: true, ..Options::default() };
        compiler().compile(&table).table
    }

    /// Returns the ID of the local instance picked for `client`, or 0 if the other node is picked.
    fn instance_for(table: &CompiledTable, client: u64) -> u64 {
        let route = table.find("a.test", "/").unwrap();
        match pick(table, route, AffinityClient { id: client, pin: None }, |_| true, &Exclusions::default())
            .unwrap()
        {
            Pick::Local(instance) => instance.id.0,
            Pick::Remote(..) => 0,
            Pick::Unavailable => unreachable!(),
        }
    }

    #[test]
    fn spreads_clients_by_weight_and_picks_consistently() {
        let compiled_table = table(&[1, 2]);
        let first_picks: Vec<_> = (0..4_000).map(|client| instance_for(&compiled_table, client)).collect();
        let counts = [0, 1, 2].map(|id| first_picks.iter().filter(|picked_id| **picked_id == id).count());
        assert!(counts[0].abs_diff(2_000) < 200 && counts[1].abs_diff(1_000) < 200, "{counts:?}");
        assert_eq!(
            first_picks,
            (0..4_000).map(|client| instance_for(&compiled_table, client)).collect::<Vec<_>>()
        );

        // The ranking is deterministic, so the other node picks the same instance.
        let route = compiled_table.find("a.test", "/").unwrap();
        let release = temps_core::model::ReleaseId(1);
        let client = AffinityClient { id: 7, pin: None };
        let instance = pick_local(route, release, client, &Exclusions::default()).unwrap();
        assert_eq!(pick_local(route, release, client, &Exclusions::default()).unwrap().id, instance.id);
    }
}
