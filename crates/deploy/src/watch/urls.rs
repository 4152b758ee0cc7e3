//! Looks up the URLs of an application.

use std::time::Duration;

use temps_core::text;
use temps_wire::client::Client;
use temps_wire::proto::{
    Deployment, Domain, ListDomainsRequest, ListDomainsResponse, ListNodesRequest, Node, StatusRequest,
};
use temps_wire::states::NodeState;
use tokio::time::timeout;

use crate::timeline::now_ms;

/// Kept short because the URLs are only informational.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(3);
/// The default HTTP port, which URLs omit.
const HTTP_PORT: u16 = 80;
const MINUTE_MS: u64 = 60_000;

/// An environment that serves HTTP.
#[derive(Clone, Copy, Debug)]
pub struct Site<'a> {
    pub project: &'a str,
    pub environment: &'a str,
    pub path_prefix: &'a str,
}

/// The public URLs of a site, and notes on its pending certificates.
#[derive(Clone, Debug)]
pub struct Addresses {
    /// The URLs, joined by "and".
    pub urls: String,
    /// One message for each host name whose TLS certificate has not been issued yet.
    pub pending_certificates: Vec<String>,
}

impl<'a> Site<'a> {
    /// Returns the site that a deployment changes, or `None` if its release does not serve HTTP.
    pub(super) fn of(deployment: &'a Deployment) -> Option<Self> {
        let Deployment { project, environment, path_prefix, .. } = deployment;
        Some(Self { project, environment, path_prefix: path_prefix.as_deref()? })
    }

    /// Fetches the site's public URLs. Returns `None` if the site has no URL, or if the lookup fails or times
    /// out.
    pub async fn addresses(self, client: &Client) -> Option<Addresses> {
        timeout(LOOKUP_TIMEOUT, fetch_addresses(client, self))
            .await
            .ok()?
            .filter(|found| !found.urls.is_empty())
    }
}

async fn fetch_addresses(client: &Client, site: Site<'_>) -> Option<Addresses> {
    let Site { project, environment, path_prefix } = site;
    let status_call = client.call(|mut api| {
        let request = StatusRequest { project: project.to_owned(), environment: environment.to_owned() };
        async move { api.status(request).await }
    });
    let nodes_call = client.call(|mut api| async move { api.list_nodes(ListNodesRequest {}).await });
    let domains_call = client.call(|mut api| {
        let request = ListDomainsRequest { project: project.to_owned(), environment: environment.to_owned() };
        async move { api.list_domains(request).await }
    });
    let (status, nodes, domains) = tokio::join!(status_call, nodes_call, domains_call);
    let hosts = status.ok()?.environments.into_iter().next()?.hosts;
    let domains = domains.unwrap_or_default();
    let urls = build_urls(&hosts, path_prefix, &nodes.ok()?.nodes, &domains).join(" and ");
    Some(Addresses { urls, pending_certificates: pending_certificates(&domains, now_ms()) })
}

/// Returns one sentence per missing certificate, which says when the certificate will be ordered. The cause
/// of a failed order is omitted, because the list of problems already reports it.
fn pending_certificates(domains: &ListDomainsResponse, now_ms: u64) -> Vec<String> {
    let is_pending =
        |domain: &&Domain| domains.acme.is_some() && domain.certifiable && domain.certificate.is_none();
    let describe = |domain: &Domain| {
        let retry_ms = domain.order.as_ref().and_then(|order| order.retry_ms);
        let when = match retry_ms.map(|at| at.saturating_sub(now_ms).div_ceil(MINUTE_MS)) {
            None => "is being ordered".to_owned(),
            Some(0) => "is being ordered again".to_owned(),
            Some(minutes) => format!("is ordered again in {}", text::duration(minutes * MINUTE_MS)),
        };
        format!("{} has no HTTPS yet: its certificate {when}. Check it with  temps domains list", domain.name)
    };
    domains.domains.iter().filter(is_pending).map(describe).collect()
}

/// Builds the URLs to open in a browser. A URL uses `https://` if the edge listens on port 80 and the host
/// has a certificate. On other ports, the URL uses `http://` and the edge redirects to HTTPS.
fn build_urls(hosts: &[String], path: &str, nodes: &[Node], domains: &ListDomainsResponse) -> Vec<String> {
    let http_port = |node: &Node| node.edge_http.rsplit(':').next()?.parse::<u16>().ok();
    let Some(port) = nodes.iter().filter(|node| node.status() == Some(NodeState::Up)).find_map(http_port)
    else {
        return Vec::new();
    };
    let has_certificate =
        |host: &str| domains.domains.iter().any(|domain| domain.name == host && domain.certificate.is_some());
    let path = if path.starts_with('/') { path } else { "/" };
    let to_url = |host: &String| match port {
        HTTP_PORT if has_certificate(host) => format!("https://{host}{path}"),
        HTTP_PORT => format!("http://{host}{path}"),
        port => format!("http://{host}:{port}{path}"),
    };
    hosts.iter().map(to_url).collect()
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Acme, Certificate, CertificateOrder, Domain, ListDomainsResponse, Node};

    use super::{build_urls, pending_certificates};

    #[test]
    fn names_that_wait_for_a_certificate_are_listed() {
        let domain = |name: &str, retry_ms: Option<u64>| Domain {
            name: name.to_owned(),
            certifiable: true,
            order: retry_ms.map(|_| CertificateOrder { retry_ms, ..CertificateOrder::default() }),
            ..Domain::default()
        };
        let domains = vec![
            Domain { certificate: Some(Certificate::default()), ..domain("issued.test", None) },
            Domain { certifiable: false, ..domain("shop.localhost", None) },
            domain("new.test", None),
            domain("due.test", Some(500)),
            domain("later.test", Some(700_000)),
        ];
        let mut response = ListDomainsResponse { domains, acme: None };
        assert!(pending_certificates(&response, 1_000).is_empty(), "this cluster orders no certificates");
        response.acme = Some(Acme::default());
        let lines = pending_certificates(&response, 1_000);
        assert_eq!(
            lines.iter().map(|line| line.split(". ").next().unwrap()).collect::<Vec<_>>(),
            [
                "new.test has no HTTPS yet: its certificate is being ordered",
                "due.test has no HTTPS yet: its certificate is being ordered again",
                "later.test has no HTTPS yet: its certificate is ordered again in 12m",
            ]
        );
    }

    #[test]
    fn urls_use_edge_port_and_https_when_available() {
        let hosts = ["shop.test".to_owned(), "shop.localhost".to_owned()];
        let domain_with_cert = Domain {
            name: "shop.test".to_owned(),
            certificate: Some(Certificate::default()),
            ..Domain::default()
        };
        let domains =
            ListDomainsResponse { domains: vec![domain_with_cert], ..ListDomainsResponse::default() };
        let node = |status: &str, edge: &str| Node {
            status: status.to_owned(),
            edge_http: edge.to_owned(),
            ..Node::default()
        };
        for (edge, path, expected) in [
            ("0.0.0.0:80", "/", ["https://shop.test/", "http://shop.localhost/"]),
            ("[::]:8081", "/api", ["http://shop.test:8081/api", "http://shop.localhost:8081/api"]),
        ] {
            let nodes = [node("lost", "0.0.0.0:1"), node("up", edge)];
            assert_eq!(build_urls(&hosts, path, &nodes, &domains), expected);
        }
        assert!(build_urls(&hosts, "/", &[node("up", "")], &domains).is_empty());
    }
}
