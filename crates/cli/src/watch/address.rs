//! The URLs of an application.

use std::time::Duration;

use temps_wire::client::Client;
use temps_wire::proto::{ListDomainsRequest, ListDomainsResponse, ListNodesRequest, Node, StatusRequest};
use tokio::time::timeout;

/// The longest time to wait for the URLs, which are not essential.
const PATIENCE: Duration = Duration::from_secs(3);
/// The port of addresses that name none.
const HTTP: u16 = 80;

/// An environment that serves HTTP.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Site<'a> {
    pub(crate) project: &'a str,
    pub(crate) environment: &'a str,
    pub(crate) path_prefix: &'a str,
}

impl Site<'_> {
    /// Its URLs, joined by "and"; `None` if it has none or the cluster does not respond in time.
    pub(crate) async fn urls(self, client: &Client) -> Option<String> {
        let urls = timeout(PATIENCE, ask(client, self)).await.ok()??;
        (!urls.is_empty()).then(|| urls.join(" and "))
    }
}

async fn ask(client: &Client, site: Site<'_>) -> Option<Vec<String>> {
    let Site { project, environment, path_prefix } = site;
    let status = client.call(|mut api| {
        let request = StatusRequest { project: project.to_owned(), environment: environment.to_owned() };
        async move { api.status(request).await }
    });
    let nodes = client.call(|mut api| async move { api.list_nodes(ListNodesRequest {}).await });
    let domains = client.call(|mut api| {
        let request = ListDomainsRequest { project: project.to_owned(), environment: environment.to_owned() };
        async move { api.list_domains(request).await }
    });
    let (status, nodes, domains) = tokio::join!(status, nodes, domains);
    let hosts = status.ok()?.environments.into_iter().next()?.hosts;
    Some(addresses(&hosts, path_prefix, &nodes.ok()?.nodes, &domains.unwrap_or_default()))
}

/// The URLs for a browser. They begin with `https://` where the edge listens on port 80 and the host has a
/// certificate; on other ports, the edge itself redirects to HTTPS.
fn addresses(hosts: &[String], path: &str, nodes: &[Node], domains: &ListDomainsResponse) -> Vec<String> {
    let port = |node: &Node| node.edge_http.rsplit(':').next()?.parse::<u16>().ok();
    let Some(port) = nodes.iter().filter(|node| node.status == "up").find_map(port) else {
        return Vec::new();
    };
    let certified =
        |host: &str| domains.domains.iter().any(|domain| domain.name == host && domain.certificate.is_some());
    let path = if path.starts_with('/') { path } else { "/" };
    let address = |host: &String| match port {
        HTTP if certified(host) => format!("https://{host}{path}"),
        HTTP => format!("http://{host}{path}"),
        port => format!("http://{host}:{port}{path}"),
    };
    hosts.iter().map(address).collect()
}

#[cfg(test)]
mod tests {
    use temps_wire::proto::{Certificate, Domain, ListDomainsResponse, Node};

    use super::addresses;

    #[test]
    fn an_address_can_be_opened() {
        let hosts = ["shop.test".to_owned(), "shop.localhost".to_owned()];
        let certified = Domain {
            name: "shop.test".to_owned(),
            certificate: Some(Certificate::default()),
            ..Domain::default()
        };
        let domains = ListDomainsResponse { domains: vec![certified], ..ListDomainsResponse::default() };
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
            assert_eq!(addresses(&hosts, path, &nodes, &domains), expected);
        }
        assert!(addresses(&hosts, "/", &[node("up", "")], &domains).is_empty());
    }
}
