//! Assigns a floating IP to a node's server through the hosting provider's API.

use std::net::IpAddr;
use std::time::Duration;

use http::Method;
use serde_json::{Value, json};
use temps_core::model::Node;
use tokio::time::sleep;

use crate::provider::{Provider, api_error};

/// Node label that holds the provider's server id. If the label is missing, the server is looked up by node
/// name.
const SERVER_ID_LABEL: &str = "server_id";
/// Polling interval while waiting for the provider to move a floating IP.
const POLL_INTERVAL: Duration = Duration::from_secs(1);

impl Provider {
    /// Routes a floating IP to a node and waits for the provider to confirm the change. Idempotent. The
    /// caller must apply a timeout.
    pub(crate) async fn assign_floating_ip(&self, ip: IpAddr, node: &Node) -> Result<(), String> {
        match self.name.as_str() {
            "hetzner" => self.assign_via_hetzner(ip, node).await,
            "digitalocean" => self.assign_via_digitalocean(ip, node).await,
            "command" => {
                let server = node.facts.labels.get(SERVER_ID_LABEL).unwrap_or(&node.name);
                self.run_program(&["assign", &ip.to_string(), server]).await
            }
            other => Err(format!("this version does not support the floating IP provider {other:?}")),
        }
    }

    async fn assign_via_hetzner(&self, ip: IpAddr, node: &Node) -> Result<(), String> {
        let base_url = self.api_url("https://api.hetzner.cloud/v1");
        let server = self.server_id(&base_url, "servers", node).await?;
        let mut page = Some(1);
        while let Some(page_number) = page {
            let listing =
                self.call(&format!("{base_url}/floating_ips?page={page_number}&per_page=50"), None).await?;
            let is_match =
                |entry: &&Value| entry["ip"].as_str().is_some_and(|listed| matches_floating_ip(listed, ip));
            if let Some(entry) = listing["floating_ips"].as_array().into_iter().flatten().find(is_match) {
                let url = format!("{base_url}/floating_ips/{}", entry["id"]);
                let request = (format!("{url}/actions/assign"), json!({ "server": server }));
                return self.assign_and_wait(&url, "/floating_ip/server", server, request).await;
            }
            page = listing["meta"]["pagination"]["next_page"].as_u64().filter(|next| *next > page_number);
        }
        Err(format!("the token has no access to the floating IP {ip}"))
    }

    async fn assign_via_digitalocean(&self, ip: IpAddr, node: &Node) -> Result<(), String> {
        let base_url = self.api_url("https://api.digitalocean.com/v2");
        let server = self.server_id(&base_url, "droplets", node).await?;
        let url = format!("{base_url}/reserved_ips/{ip}");
        let request = (format!("{url}/actions"), json!({ "type": "assign", "droplet_id": server }));
        self.assign_and_wait(&url, "/reserved_ip/droplet/id", server, request).await
    }

    /// Assigns a floating IP to `server_id` by sending `request`, then polls `url` until the field at the
    /// JSON `pointer` holds that id. Sends nothing if the IP is already assigned to that server.
    async fn assign_and_wait(
        &self,
        url: &str,
        pointer: &str,
        server_id: u64,
        request: (String, Value),
    ) -> Result<(), String> {
        let mut request = Some(request);
        while self.call(url, None).await?.pointer(pointer).and_then(Value::as_u64) != Some(server_id) {
            match request.take() {
                Some((url, body)) => drop(self.call(&url, Some(body)).await?),
                None => sleep(POLL_INTERVAL).await,
            }
        }
        Ok(())
    }

    async fn server_id(&self, api: &str, collection: &str, node: &Node) -> Result<u64, String> {
        let name = &node.name;
        if let Some(id) = node.facts.labels.get(SERVER_ID_LABEL) {
            return id
                .parse()
                .map_err(|_| format!("the `{SERVER_ID_LABEL}` label of node {name} is not a number"));
        }
        let listing = self.call(&format!("{api}/{collection}?name={name}"), None).await?;
        let single_match = listing[collection].as_array().filter(|servers| servers.len() == 1);
        single_match.and_then(|servers| servers[0]["id"].as_u64()).ok_or_else(|| {
            format!("the provider does not list exactly one server named {name}; to identify the server, set `{SERVER_ID_LABEL}` under `[labels]` in that node's server.toml")
        })
    }

    /// Sends a GET, or a POST if there is a `body`. Any status other than 2xx is an error.
    async fn call(&self, url: &str, body: Option<Value>) -> Result<Value, String> {
        let method = if body.is_some() { Method::POST } else { Method::GET };
        let (status, response) = self.call_json(method, url, body).await?;
        let message = response.pointer("/error/message").unwrap_or(&response["message"]);
        if status.is_success() { Ok(response) } else { Err(api_error(status, message)) }
    }
}

/// Returns whether `listed`, a floating IP from the provider's API, equals `ip` or is an IPv6 /64 network
/// containing `ip`.
fn matches_floating_ip(listed: &str, ip: IpAddr) -> bool {
    match (listed.strip_suffix("/64").unwrap_or(listed).parse(), ip) {
        (Ok(IpAddr::V6(network)), IpAddr::V6(ip)) => network.segments()[..4] == ip.segments()[..4],
        (listed, ip) => listed == Ok(ip),
    }
}

#[cfg(test)]
mod tests;
