//! What an edge serves, and what it tells about that. An edge knows nothing else.

mod by_environment;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::by_environment::{ByEnvironment, OfEnvironment};
pub use crate::model::Protocol;
use crate::model::{
    Endpoint, EnvironmentId, Index, InstanceId, Maintenance, Measured, Millis, NodeId, ReleaseId, SharedMap,
};

/// Everything one node's edge needs.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// The log index that it reflects.
    pub index: Index,
    /// Counts the tables of this node's server since its start, for changes seen only locally.
    pub version: u64,
    /// Whose edge this is for.
    pub node: NodeId,
    /// Routes, by environment.
    pub routes: ByEnvironment<Route>,
    /// Edges of the other nodes.
    pub peers: BTreeMap<NodeId, Peer>,
    /// Whether `peers` has every other node with its key, so that nobody else is one. Older servers do not say.
    #[serde(default)]
    pub names_all_peers: bool,
    /// What a server of ACME asks to see whether a host is ours.
    #[serde(default)]
    pub challenges: Vec<Challenge>,
    /// Host names by which containers reach others.
    #[serde(default)]
    pub names: ByEnvironment<Name>,
    /// Processes without HTTP that are reached so.
    #[serde(default)]
    pub services: ByEnvironment<Service>,
    /// The node is draining or cut off from a peer, so load balancers should send visitors elsewhere.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub out_of_service: bool,
}

impl Table {
    /// Whether an edge does the same with both, whatever their numbers are.
    #[must_use]
    pub fn is_as(&self, other: &Self) -> bool {
        let Self {
            index: _,
            version: _,
            node,
            routes,
            peers,
            names_all_peers,
            challenges,
            names,
            services,
            out_of_service,
        } = self;
        (node, names_all_peers, routes, peers)
            == (&other.node, &other.names_all_peers, &other.routes, &other.peers)
            && *out_of_service == other.out_of_service
            && (challenges, names, services) == (&other.challenges, &other.names, &other.services)
    }
}

/// A host name by which containers of an environment reach others.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Name {
    /// In whose network it is known.
    pub environment: EnvironmentId,
    /// The host name.
    pub name: String,
    /// At which ports.
    pub ports: BTreeSet<u16>,
    /// Which environment answers.
    pub of: EnvironmentId,
    /// Which process of it, where that does not answer HTTP.
    pub process: Option<String>,
}

/// The host by which an edge finds the route of an environment that is reached by name. No client can ask for it.
#[must_use]
pub fn inner_host(environment: EnvironmentId) -> String {
    format!("{} by name", environment.0)
}

/// A process without HTTP that is reached by name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Of which environment.
    pub environment: EnvironmentId,
    /// Which process.
    pub process: String,
    /// Its instances on this node.
    pub local: Vec<Target>,
    /// Other nodes that have some.
    pub nodes: BTreeSet<NodeId>,
}

/// What a server of ACME asks (RFC 8555 section 8.3, RFC 8737), and what it is answered.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    /// Of which host.
    pub host: String,
    /// The last part of the path, by HTTP.
    pub token: String,
    /// The key authorization.
    pub authorization: String,
}

/// The requests of one environment, and who may answer them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    /// Which environment.
    pub environment: EnvironmentId,
    /// Normalised host names.
    pub hosts: Vec<String>,
    /// `/` or a prefix such as `/api`, matched at path segment borders; the longest wins.
    pub path_prefix: String,
    /// Where a request may go; this node included.
    pub choices: Vec<Choice>,
    /// Which clients go to which release, where that is not left to the weights.
    #[serde(default)]
    pub sticky: Option<Sticky>,
    /// What every request is answered, and no instance is asked.
    #[serde(default)]
    pub maintenance: Option<Maintenance>,
    /// Instances on this node, those that only finish requests included.
    pub local: Vec<Target>,
    /// Whether requests without TLS are sent to the same place with TLS, where the edge has a certificate.
    #[serde(default)]
    pub redirect: bool,
    /// What answers by TLS tell browsers: for so many seconds to come by TLS alone.
    #[serde(default)]
    pub hsts: Option<u64>,
    /// What else is done before an instance is asked.
    #[serde(default)]
    pub options: Options,
    /// The access rules of each release while they differ. They replace [`Options::allow`] and [`Options::login`], which then
    /// hold the strictest combination, for edges that do not know this field.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<Guard>,
    /// Asset archives to serve from when a release lacks a file, the newest release first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<Archive>,
    /// The release that is replacing the others now. Long-lived connections go there, so they are closed only once.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incoming: Option<ReleaseId>,
    /// Nodes with an instance that hangs while others serve. Repeatable requests that wait there are also sent elsewhere.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hung: BTreeSet<NodeId>,
}

/// The asset archive of a release.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    /// Of which release.
    pub release: ReleaseId,
    /// Name of its file among the node's artifacts.
    pub digest: String,
}

/// The password and allowlist of one release on a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Guard {
    /// The release that they protect.
    pub release: ReleaseId,
    /// See [`Options::allow`].
    pub allow: Vec<String>,
    /// See [`Options::login`].
    pub login: Option<String>,
    /// The release's own domains and path prefix cover the route. A request must pass at least one such guard.
    pub owns_route: bool,
}

/// Placeholder for the hash of a project's preview password, which is not part of the state. The server replaces it before an
/// edge gets the table. It matches no password.
pub const PREVIEW_LOGIN: &str = "preview";

/// What is done for an application before an instance is asked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The name to which clients of some names are sent, and these.
    pub redirect: Option<(String, Vec<String>)>,
    /// The application is asked without the path prefix.
    pub strip_prefix: bool,
    /// Networks whose clients are let in; all where there are none.
    pub allow: Vec<String>,
    /// SHA-256 in hex of the `user:password` that clients have to show.
    pub login: Option<String>,
    /// Each client keeps its instance.
    pub affinity: bool,
    /// Answers that are text are compressed for clients that take that.
    #[serde(default)]
    pub compress: bool,
    /// It is a preview: search engines leave it out, whoever has shown the password once is let in, and a request waits until it
    /// is awake.
    #[serde(default)]
    pub preview: bool,
}

/// Sends each client to one of two releases for as long as the shares let it: a client whose cookie falls below
/// the share goes to the release, and one who went there stays when the share grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sticky {
    /// The name of the cookie whose value decides.
    pub cookie: String,
    /// The release that gets the share.
    pub release: ReleaseId,
    /// The share, of [`SHARES`].
    pub share: u32,
}

/// All requests, in the unit of [`Sticky::share`].
pub const SHARES: u32 = 10_000;

/// A release on a node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Choice {
    /// Which release.
    pub release: ReleaseId,
    /// On which node.
    pub node: NodeId,
    /// Relative share; 0 is never chosen.
    pub weight: u32,
    /// Of how many instances that is the share.
    #[serde(default)]
    pub instances: u32,
}

/// An instance on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    /// Which instance.
    pub instance: InstanceId,
    /// Of which release.
    pub release: ReleaseId,
    /// Where it listens, and which start of it.
    pub endpoint: Endpoint,
    /// What it speaks there.
    #[serde(default)]
    pub protocol: Protocol,
    /// Withdrawn: it only serves what others forward for its release while no other instance here can.
    pub draining: bool,
    /// It is about to be stopped, and its WebSockets are to be closed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub closing: Option<Closing>,
}

/// When the WebSockets of a draining instance are closed, counted from the start of the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Closing {
    /// They are spread over this time.
    pub spread: Millis,
    /// Those that were opened just before may stay longer, but not beyond this.
    pub latest: Millis,
}

/// The edge of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` of its listener for edges.
    pub address: String,
    /// SHA-256 of its node's public key, in hex; see [`Table::names_all_peers`].
    #[serde(default)]
    pub key: String,
}

/// Certificates for clients, which an edge keeps apart from its table: they change rarely, and hold keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates(pub Vec<Certified>);

/// A certificate, and for which hosts it is shown.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Certified {
    /// Names in it; `*.example.com` for all names right below.
    pub names: Vec<String>,
    /// It and those up to the root, in PEM.
    pub chain: String,
    /// Its key, in PEM.
    pub key: String,
    /// Until when it is valid, in Unix milliseconds.
    pub not_after: u64,
}

impl std::fmt::Debug for Certified {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Certified").field("names", &self.names).finish_non_exhaustive()
    }
}

/// What an edge tells its server, several times a second and at once when a drain ends.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeReport {
    /// Index of the table that all its workers serve, with no request left that chose by an older one
    /// and has not reached its instance.
    pub index: Index,
    /// Version of that table.
    pub version: u64,
    /// Requests and streams in flight by local instance; absent means none.
    pub in_flight: BTreeMap<InstanceId, u64>,
    /// The same by environment and release, 0 included: those that have an instance here, and those of which
    /// something is in flight although theirs are gone. Empty of edges that do not tell.
    #[serde(default)]
    pub by_release: SharedMap<EnvironmentId, BTreeMap<ReleaseId, u64>>,
    /// Cumulative counters by environment since the edge started.
    pub traffic: SharedMap<EnvironmentId, Measured>,
    /// Requests that wait for an instance, by environment; absent means none.
    #[serde(default)]
    pub waiting: BTreeMap<EnvironmentId, u64>,
    /// The edge's process id.
    pub pid: u32,
    /// By which its server tells it from one that another program or configuration started.
    #[serde(default)]
    pub mark: u64,
    /// Who began to count what is in `traffic`: an edge and those that took over from it have the same number, and
    /// one that starts anew has another. 0 of edges that do not tell.
    #[serde(default)]
    pub counting: u64,
    /// Whether it can be sent what has changed in place of a whole table. Older edges cannot.
    #[serde(default)]
    pub takes_patches: bool,
    /// Peers whose edges have not responded for some seconds.
    #[serde(default)]
    pub unreachable: BTreeSet<NodeId>,
    /// Peers that do not respond now, or have not yet, and are not unreachable.
    #[serde(default)]
    pub suspect: BTreeSet<NodeId>,
    /// Local instances for which requests wait, and that have sent no response for a while.
    #[serde(default)]
    pub stalled: BTreeSet<InstanceId>,
}
