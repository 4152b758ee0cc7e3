//! The routing table that a server sends to its edge, and the report that the edge sends back. The edge knows
//! nothing else about the cluster.

mod by_environment;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub use self::by_environment::{ByEnvironment, EnvironmentScoped};
pub use crate::model::Protocol;
use crate::model::{
    Endpoint, EnvironmentId, Index, InstanceId, Maintenance, Millis, NodeId, ReleaseId, RequestLimits,
    SharedMap, TrafficStats,
};

/// The complete routing configuration of one node's edge.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Table {
    /// Log index that the table reflects.
    pub index: Index,
    /// Sequence number, counted from the start of this node's server. It orders local changes, which have no
    /// log index.
    pub version: u64,
    pub node: NodeId,
    pub routes: ByEnvironment<Route>,
    /// Edges of the other nodes.
    pub peers: BTreeMap<NodeId, Peer>,
    /// Whether `peers` lists every other node with its key, so that unlisted keys can be rejected. Older
    /// servers omit this field.
    #[serde(rename = "names_all_peers", default)]
    pub peers_complete: bool,
    /// Pending ACME challenges.
    #[serde(default)]
    pub challenges: Vec<Challenge>,
    /// Internal host names by which containers reach each other.
    #[serde(default)]
    pub names: ByEnvironment<InternalHostname>,
    /// Non-HTTP processes that are reachable by an internal host name.
    #[serde(default)]
    pub services: ByEnvironment<Service>,
    /// Set if the node is draining or cut off from a peer. Load balancers should then send traffic to other
    /// nodes.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub out_of_service: bool,
    /// The peer edges whose nodes are lost. When such a peer connects, this edge notifies it that its routing
    /// table is outdated.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub lost_peers: BTreeSet<NodeId>,
    /// The log index at which a deployment last asked for the edges' final request counts. When this index
    /// changes, the edge acknowledges the table and sends its current counts.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub report_request: Option<Index>,
}

impl Table {
    /// Whether two tables are the same to an edge, ignoring `index` and `version`.
    #[must_use]
    pub fn is_equivalent(&self, other: &Self) -> bool {
        let Self {
            index: _,
            version: _,
            node,
            routes,
            peers,
            peers_complete,
            challenges,
            names,
            services,
            out_of_service,
            lost_peers,
            report_request,
        } = self;
        (node, peers_complete, routes, peers)
            == (&other.node, &other.peers_complete, &other.routes, &other.peers)
            && (*out_of_service, *report_request) == (other.out_of_service, other.report_request)
            && *lost_peers == other.lost_peers
            && (challenges, names, services) == (&other.challenges, &other.names, &other.services)
    }
}

/// An internal host name by which the containers of an environment reach other containers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct InternalHostname {
    /// The environment in whose network the name resolves.
    pub environment: EnvironmentId,
    pub name: String,
    /// Ports on which the name is reachable.
    pub ports: BTreeSet<u16>,
    /// The environment that the name points to.
    #[serde(rename = "of")]
    pub target: EnvironmentId,
    /// The target process, if it does not serve HTTP.
    pub process: Option<String>,
    /// Further ports, each with the [`Service::process`] that it leads to. They are not in `ports`, because
    /// older edges would send their connections to the main port.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub extra_ports: BTreeMap<u16, String>,
}

/// Returns the host of an environment's internal route. It is not a valid host name, so no client can request
/// it.
#[must_use]
pub fn internal_host(environment: EnvironmentId) -> String {
    format!("{} by name", environment.0)
}

/// A non-HTTP process, or an extra port of any process, that is reachable by an internal host name.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    pub environment: EnvironmentId,
    /// The name of the process, followed by `:PORT` for an extra port.
    pub process: String,
    /// The extra port, which replaces the port of each target's endpoint.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub port: Option<u16>,
    /// Instances on this node.
    #[serde(rename = "local")]
    pub local_targets: Vec<Target>,
    /// Other nodes that run instances of the process.
    pub nodes: BTreeSet<NodeId>,
    /// Whether the service is a role that one instance has at a time. Connections end when their instance loses it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_singleton: bool,
    /// Whether a connection is closed at once if no instance accepts it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub fails_fast: bool,
}

/// An ACME challenge and its response (RFC 8555 section 8.3, RFC 8737).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Challenge {
    pub host: String,
    /// Last path segment of the HTTP challenge URL.
    pub token: String,
    /// The ACME key authorization, which is the response to the challenge.
    #[serde(rename = "authorization")]
    pub key_authorization: String,
}

/// Matching rules for one environment's requests, and the backends that may serve them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Route {
    pub environment: EnvironmentId,
    /// Normalised host names.
    pub hosts: Vec<String>,
    /// `/` or a prefix such as `/api`, matched at path segment boundaries. The longest prefix wins.
    pub path_prefix: String,
    /// Backends that may receive a request, including local ones. Each backend is one release on one node.
    #[serde(rename = "choices")]
    pub backends: Vec<Backend>,
    /// If set, a cookie selects the client's release, instead of the weights.
    #[serde(default)]
    pub sticky: Option<StickyCookie>,
    /// If set, every request gets this response and none is forwarded.
    #[serde(default)]
    pub maintenance: Option<Maintenance>,
    /// Instances on this node, including draining ones.
    #[serde(rename = "local")]
    pub local_targets: Vec<Target>,
    /// Whether plain HTTP requests are redirected to HTTPS if the edge has a certificate.
    #[serde(default)]
    pub redirect: bool,
    /// HSTS `max-age` for responses over TLS, in seconds.
    #[serde(default)]
    pub hsts: Option<u64>,
    #[serde(default)]
    pub options: Options,
    /// Per-release access rules, set only while they differ between releases. They take precedence over
    /// [`Options::allow`] and [`Options::login`], which then refuse every request.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub guards: Vec<Guard>,
    /// Asset archives to fall back on when a release lacks a file. The newest release's archive is first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub archives: Vec<Archive>,
    /// The release being rolled out. New long-lived connections go to this release, so that the rollout does
    /// not close them a second time.
    #[serde(rename = "incoming", default, skip_serializing_if = "Option::is_none")]
    pub incoming_release: Option<ReleaseId>,
    /// Nodes with a hung instance, listed only while other instances are serving. A retryable request that is
    /// waiting on such a node is also sent to another node.
    #[serde(rename = "hung", default, skip_serializing_if = "BTreeSet::is_empty")]
    pub hung_nodes: BTreeSet<NodeId>,
    /// Longest time that a request may wait for its response, from [`RequestLimits::longest_wait`]. If a
    /// client disconnects before that time, its request counts as cancelled rather than failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub longest_wait: Option<Millis>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Archive {
    pub release: ReleaseId,
    /// The archive's file name in the node's artifact store.
    pub digest: String,
}

/// The password and allowlist of one release on a route.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Guard {
    pub release: ReleaseId,
    /// See [`Options::allow`].
    pub allow: Vec<String>,
    /// See [`Options::login`].
    pub login: Option<String>,
    /// See [`Options::login_cookie`].
    #[serde(default)]
    pub login_cookie: bool,
    /// Whether the release's domains and path prefix cover the route. A request must pass at least one guard
    /// that has this flag set.
    pub owns_route: bool,
}

/// Placeholder for the hash of a project's preview password, which is not stored in the cluster state. The
/// server substitutes the real hash before sending the routing table. The placeholder matches no password.
pub const PREVIEW_LOGIN_PLACEHOLDER: &str = "preview";

/// Per-route request handling that applies before forwarding to an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Options {
    /// The canonical host, and the hosts that redirect to it.
    pub redirect: Option<(String, Vec<String>)>,
    /// Whether the path prefix is removed before forwarding.
    pub strip_prefix: bool,
    /// Networks that may access the route. If empty, all clients may.
    pub allow: Vec<String>,
    /// Hex SHA-256 of the `user:password` that clients must present.
    pub login: Option<String>,
    /// Whether each client sticks to one instance.
    pub affinity: bool,
    /// Whether text responses are compressed for clients that support compression.
    #[serde(default)]
    pub compress: bool,
    /// Whether the route serves a preview: search engines are told not to index it, clients enter the
    /// password only once, and requests wait for it to wake.
    #[serde(default)]
    pub preview: bool,
    /// Whether the password is withheld from the application, and a cookie admits the browser afterwards.
    /// Previews do both regardless of this flag.
    #[serde(default)]
    pub login_cookie: bool,
    /// Whether CORS preflight requests need no password.
    #[serde(default)]
    pub allow_preflight: bool,
    /// Whether a stripped prefix is added to the `Location` of responses.
    #[serde(default)]
    pub rewrite_redirects: bool,
    /// Whether more requests may wait for an instance, and for longer, because the application is paused for its
    /// volumes or is about to be.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub long_wait: bool,
    /// Whether the edge reads a request's body before it picks an instance. See
    /// [`RequestLimits::buffer_uploads`].
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub buffer_uploads: bool,
    /// Whether the edge reads a request body of unknown length to its end, and forwards it with a
    /// `Content-Length`. Some HTTP/1 applications, such as Django, take any other body for an empty one.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub add_content_length: bool,
}

/// Pins each client to one of two releases. A client whose cookie hash is below `share` goes to `release`,
/// and stays there as `share` grows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct StickyCookie {
    /// Name of the cookie whose value selects the release.
    pub cookie: String,
    /// The release that receives `share` of the traffic.
    pub release: ReleaseId,
    /// The release's share of the traffic, out of [`TOTAL_SHARES`].
    pub share: u32,
}

/// The value of [`StickyCookie::share`] that represents 100% of requests.
pub const TOTAL_SHARES: u32 = 10_000;

/// A weighted backend that the edge can pick for a request: one release on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Backend {
    pub release: ReleaseId,
    pub node: NodeId,
    /// Relative share of traffic. A backend with weight 0 is never picked.
    pub weight: u32,
    /// Number of instances behind this backend.
    #[serde(default)]
    pub instances: u32,
}

/// An instance on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Target {
    pub instance: InstanceId,
    pub release: ReleaseId,
    /// The instance's address and incarnation.
    pub endpoint: Endpoint,
    #[serde(default)]
    pub protocol: Protocol,
    /// Whether the instance has been removed from routing. A draining instance serves only requests that
    /// other edges forward for its release, and only if no other local instance can serve them.
    pub draining: bool,
    /// Schedule for closing the instance's WebSockets. Set if the instance is about to be stopped.
    #[serde(rename = "closing", default, skip_serializing_if = "Option::is_none")]
    pub close_schedule: Option<CloseSchedule>,
    #[serde(default, skip_serializing_if = "RequestLimits::is_default")]
    pub limits: RequestLimits,
}

/// Schedule for closing the WebSockets of a draining instance, relative to the start of the drain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct CloseSchedule {
    /// Period over which the WebSockets are gradually closed.
    #[serde(rename = "spread")]
    pub close_period: Millis,
    /// Deadline for closing recently opened WebSockets, which may stay open beyond `close_period`.
    #[serde(rename = "latest")]
    pub deadline: Millis,
}

/// The edge of another node.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Peer {
    /// `host:port` of the edge's peer listener.
    pub address: String,
    /// Hex SHA-256 of the node's public key; see [`Table::peers_complete`].
    #[serde(default)]
    pub key: String,
}

/// Certificates presented to clients. They are separate from the table because they change rarely and contain
/// private keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Certificates(pub Vec<ServerCertificate>);

/// A certificate with its private key and the hosts it covers.
#[derive(Clone, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct ServerCertificate {
    /// Names in the certificate. `*.example.com` covers all direct subdomains.
    pub names: Vec<String>,
    /// PEM-encoded.
    pub chain: String,
    /// PEM-encoded.
    pub key: String,
    /// Expiry time, in Unix milliseconds.
    pub not_after: u64,
}

impl std::fmt::Debug for ServerCertificate {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("ServerCertificate").field("names", &self.names).finish_non_exhaustive()
    }
}

/// Status that an edge sends to its server several times a second, and immediately when a drain finishes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EdgeReport {
    /// Log index of the routing table that all workers use. Every request routed by an older table has
    /// reached its instance.
    pub index: Index,
    /// [`Table::version`] of the routing table that all workers use.
    pub version: u64,
    /// Number of in-flight requests and streams by local instance. Idle instances are omitted.
    pub in_flight: BTreeMap<InstanceId, u64>,
    /// In-flight counts by environment and release. Includes every release with a local instance, even if its
    /// count is 0, and releases that still have requests after their instances were removed. Empty for older
    /// edges.
    #[serde(rename = "by_release", default)]
    pub in_flight_by_release: SharedMap<EnvironmentId, BTreeMap<ReleaseId, u64>>,
    /// Cumulative counters by environment since the edge started.
    pub traffic: SharedMap<EnvironmentId, TrafficStats>,
    /// Number of requests waiting for an instance, by environment. Zero counts are omitted.
    #[serde(rename = "waiting", default)]
    pub waiting_requests: BTreeMap<EnvironmentId, u64>,
    pub pid: u32,
    /// Lets the server detect that the edge was started from a different binary or configuration.
    #[serde(rename = "mark", default)]
    pub fingerprint: u64,
    /// Identifies the series of counters in `traffic`. The value survives a handover to a new edge process
    /// and changes on a fresh start. 0 for older edges.
    #[serde(rename = "counting", default)]
    pub counter_epoch: u64,
    /// Whether the edge accepts a delta instead of a full table. Older edges do not.
    #[serde(rename = "takes_patches", default)]
    pub accepts_patches: bool,
    /// Peers whose edges have not responded for some seconds.
    #[serde(rename = "unreachable", default)]
    pub unreachable_peers: BTreeSet<NodeId>,
    /// Peers that are late to respond or have never responded, but do not yet count as unreachable.
    #[serde(rename = "suspect", default)]
    pub suspect_peers: BTreeSet<NodeId>,
    /// Local instances that have waiting requests and have sent no response for a while.
    #[serde(rename = "stalled", default)]
    pub stalled_instances: BTreeSet<InstanceId>,
    /// Local instances that are working through a backlog: their latest responses were successful, but late.
    #[serde(rename = "busy", default)]
    pub busy_instances: BTreeSet<InstanceId>,
    /// Describes the files, such as the access log, that the edge failed to write on its last attempt.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub write_errors: Option<String>,
    /// Why the edge cannot listen for connections to internal host names. Set only if its routing table
    /// contains such names.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub names_error: Option<String>,
}
