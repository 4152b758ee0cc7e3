//! Resolves the placeholders for an environment's public addresses in derived variables.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::template::split_port;
use crate::model::{Certificate, CertificateId, ClusterState, Environment, Spec};
use crate::routing::{domains, routes};

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Address {
    Url,
    Host,
    Hosts,
    Origins,
}

/// The inputs from which a release's public addresses are computed.
#[derive(Clone, Copy)]
pub(crate) struct Site<'a> {
    pub(crate) state: &'a ClusterState,
    /// The release's environment. `None` while the first deployment is validated, because the environment
    /// does not exist yet.
    pub(crate) environment: Option<&'a Environment>,
    pub(crate) spec: &'a Spec,
}

/// The cluster settings and certificates that determine the scheme and the port of every public address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct OriginRules {
    orders_certificates: bool,
    certificates: Arc<BTreeMap<CertificateId, Certificate>>,
    http_port: Option<u16>,
}

impl Address {
    pub(super) fn from_name(name: &str) -> Option<Self> {
        match name {
            "TEMPS_URL" => Some(Self::Url),
            "TEMPS_HOST" => Some(Self::Host),
            "TEMPS_HOSTS" => Some(Self::Hosts),
            "TEMPS_ORIGINS" => Some(Self::Origins),
            _ => None,
        }
    }

    pub(super) fn of(self, Site { state, environment, spec }: Site<'_>) -> String {
        let mut hosts = environment
            .map_or_else(|| spec.routes.domains.clone(), |e| routes::own_hosts(state, e, &spec.routes));
        let main_host = hosts.iter().find(|host| !host.starts_with("*.")).cloned().unwrap_or_default();
        let health_host = spec.health.host.as_deref().map(|host| split_port(host).0.to_owned());
        let health_host = health_host.filter(|host| !hosts.contains(host));
        hosts.extend(health_host);
        let rules = OriginRules::of(state);
        let certificate_for = std::cell::LazyCell::new(|| state.tls.certificates_by_name());
        let origin = |host: &str| rules.origin(host, || (*certificate_for)(host).is_some());
        match self {
            Self::Url => origin(&main_host) + spec.routes.path_prefix.trim_end_matches('/'),
            Self::Host => main_host,
            Self::Hosts => hosts.join(","),
            Self::Origins => hosts.iter().map(|host| origin(host)).collect::<Vec<_>>().join(","),
        }
    }
}

impl OriginRules {
    pub(crate) fn of(state: &ClusterState) -> Self {
        Self {
            orders_certificates: state.tls.acme.is_some(),
            certificates: Arc::clone(&state.tls.certificates),
            // Take the port from any node, even a lost one, so that a node failure does not change a public
            // address.
            http_port: state.nodes.values().find_map(|node| split_port(&node.edge_http).1.parse().ok()),
        }
    }

    fn origin(&self, host: &str, has_certificate: impl FnOnce() -> bool) -> String {
        let is_secure = self.orders_certificates
            && domains::can_get_certificate(host.trim_start_matches("*."))
            || has_certificate();
        match self.http_port {
            _ if is_secure => format!("https://{host}"),
            None | Some(80) => format!("http://{host}"),
            Some(port) => format!("http://{host}:{port}"),
        }
    }
}
