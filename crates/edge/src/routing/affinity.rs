//! Clients that keep their instance, such as those of Socket.IO, whose conversation one instance knows.
//!
//! A cookie names a client. Every node ranks instances for it alike, and the first that can answer does; so only those
//! clients move whose instance is gone.

use http::header::{HeaderMap, HeaderName, HeaderValue, SET_COOKIE};
use temps_core::model::ReleaseId;

use crate::process::worker::Worker;
use crate::routing::pick::{Ask, Pick, Tier, Tried, takes_new};
use crate::routing::sticky::{cookie, mixed};
use crate::routing::table::{Choice, Compiled, Instance, Route};

/// Tells the edge of another node which client asks.
pub(crate) const CLIENT: HeaderName = HeaderName::from_static("temps-client");
const NAME: &str = "temps_client";

/// A client that keeps its instance.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Place {
    pub(crate) client: u64,
    is_new: bool,
}

impl Place {
    /// `None` where an application does not want it.
    pub(crate) fn of(worker: &Worker, host: &str, path: &str, headers: &HeaderMap) -> Option<Self> {
        let keeps = |route: &Route| route.entry.as_ref().is_some_and(|entry| entry.keeps);
        worker.route(host, path, keeps).filter(|keeps| *keeps)?;
        let shown = cookie(headers, NAME.as_bytes()).and_then(|value| std::str::from_utf8(value).ok());
        let known = shown.and_then(|value| u64::from_str_radix(value, 16).ok());
        Some(Self { client: known.unwrap_or_else(rand::random), is_new: known.is_none() })
    }

    /// Has the client come back as the same.
    pub(crate) fn tell(self, headers: &mut HeaderMap) {
        let line = format!("{NAME}={:016x}; Path=/; HttpOnly; SameSite=Lax", self.client);
        if let Some(line) = HeaderValue::try_from(line).ok().filter(|_| self.is_new) {
            headers.append(SET_COOKIE, line);
        }
    }
}

/// Who another edge says that asks.
pub(crate) fn told(headers: &HeaderMap) -> Option<u64> {
    headers.get(CLIENT)?.to_str().ok()?.parse().ok()
}

/// The first instance, or the node with it, that can answer this client now.
pub(crate) fn pick<'t>(
    table: &'t Compiled,
    route: &'t Route,
    client: u64,
    is_wanted: impl Fn(ReleaseId) -> bool,
    tried: &Tried,
) -> Option<Pick<'t>> {
    let usable = |choice: &&Choice| {
        tried.permit.weight(choice) > 0
            && is_wanted(choice.release)
            && if choice.node == table.node {
                here(route, choice.release, client, tried).is_some()
            } else {
                !tried.asked(choice.node, Ask::Release(choice.release))
                    && table.peers.get(&choice.node).is_some_and(|peer| !peer.down.is_down())
            }
    };
    let rank = |choice: &&Choice| rank(client, choice, tried.permit.weight(choice));
    let choice =
        route.choices.iter().filter(usable).max_by(|one, other| rank(one).total_cmp(&rank(other)))?;
    if choice.node == table.node {
        return here(route, choice.release, client, tried).map(Pick::Local);
    }
    let peer = table.peers.get(&choice.node)?;
    Some(Pick::Remote(peer, Ask::Release(choice.release), Some(&choice.awaiting)))
}

/// The first instance of a release on this node.
pub(crate) fn here<'t>(
    route: &'t Route,
    release: ReleaseId,
    client: u64,
    tried: &Tried,
) -> Option<&'t std::sync::Arc<Instance>> {
    let takes = route.local.iter().filter(|local| takes_new(local, Some(release), tried, Tier::Up));
    takes.map(|local| &local.instance).max_by_key(|instance| mixed(client ^ mixed(instance.id.0)))
}

/// Ranks among which each choice is the greatest for its share of all clients: a point of the exponential distribution
/// of that rate.
fn rank(client: u64, choice: &Choice, weight: u64) -> f64 {
    let point = mixed(client ^ mixed(choice.node.0 ^ choice.release.0.rotate_left(32)));
    // 53 bits are what such a number holds; it is never 0 or 1.
    #[expect(clippy::cast_precision_loss, reason = "no more bits are there")]
    let (point, weight) = (((point >> 11) as f64 + 0.5) / (1_u64 << 53) as f64, weight as f64);
    -weight / point.ln()
}

#[cfg(test)]
mod tests {
    use temps_core::model::EnvironmentId;
    use temps_core::table::Options;

    use super::{here, pick};
    use crate::routing::compile::tests::{Sketch, choice, compiler, target};
    use crate::routing::pick::{Pick, Tried};
    use crate::routing::table::Compiled;

    fn table(instances: &[u64]) -> std::sync::Arc<Compiled> {
        let sketch = Sketch {
            choices: vec![choice(1, 1, u32::try_from(instances.len()).unwrap()), choice(1, 2, 2)],
            local: instances.iter().map(|id| target(*id, 1)).collect(),
            peers: vec![2],
        };
        let mut table = sketch.table();
        table.routes.of_mut(EnvironmentId(1))[0].options = Options { affinity: true, ..Options::default() };
        compiler().compile(&table).table
    }

    /// The instance here that a client has, 0 for one on the other node.
    fn of(table: &Compiled, client: u64) -> u64 {
        let route = table.find("a.test", "/").unwrap();
        match pick(table, route, client, |_| true, &Tried::default()).unwrap() {
            Pick::Local(instance) => instance.id.0,
            Pick::Remote(..) => 0,
            Pick::Nobody => unreachable!(),
        }
    }

    #[test]
    fn clients_are_spread_by_weight_and_keep_their_instance() {
        let both = table(&[1, 2]);
        let before: Vec<_> = (0..4_000).map(|client| of(&both, client)).collect();
        let counts = [0, 1, 2].map(|id| before.iter().filter(|has| **has == id).count());
        assert!(counts[0].abs_diff(2_000) < 200 && counts[1].abs_diff(1_000) < 200, "{counts:?}");
        assert_eq!(before, (0..4_000).map(|client| of(&both, client)).collect::<Vec<_>>());

        // The other node ranks them alike.
        let route = both.find("a.test", "/").unwrap();
        let release = temps_core::model::ReleaseId(1);
        let asked = here(route, release, 7, &Tried::default()).unwrap();
        assert_eq!(here(route, release, 7, &Tried::default()).unwrap().id, asked.id);
    }
}
