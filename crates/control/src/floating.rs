//! Assigns a floating IP to a node's server through the hosting provider's API.

use std::net::IpAddr;
use std::time::Duration;

use serde_json::{Value, json};
use temps_core::model::Node;
use tokio::time::sleep;

use crate::provider::{HETZNER_API_URL, Provider};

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
        let base_url = self.api_url(HETZNER_API_URL);
        let server = self.server_id(&base_url, "servers", node).await?;
        let mut page = Some(1);
        while let Some(page_number) = page {
            let listing =
                self.call(&format!("{base_url}/floating_ips?page={page_number}&per_page=50"), None).await?;
            let is_match =
                |entry: &&Value| entry["ip"].as_str().is_some_and(|listed| matches_floating_ip(listed, ip));
            if let Some(entry) = listing["floating_ips"].as_array().into_iter().flatten().find(is_match) {
                let url = format!("{base_url}/floating_ips/{}", entry["id"]);
                if self.call(&url, None).await?["floating_ip"]["server"] == server {
                    return Ok(());
                }
                let response =
                    self.call(&format!("{url}/actions/assign"), Some(json!({ "server": server }))).await?;
                return self.wait_for_hetzner_action(response).await;
            }
            page = listing["meta"]["pagination"]["next_page"].as_u64().filter(|next| *next > page_number);
        }
        Err(format!("the token has no access to the floating IP {ip}"))
    }

    async fn assign_via_digitalocean(&self, ip: IpAddr, node: &Node) -> Result<(), String> {
        let base_url = self.api_url("https://api.digitalocean.com/v2");
        let server = self.server_id(&base_url, "droplets", node).await?;
        let (collection, field) =
            if ip.is_ipv4() { ("reserved_ips", "reserved_ip") } else { ("reserved_ipv6", "reserved_ipv6") };
        let url = format!("{base_url}/{collection}/{ip}");
        // Only an IPv4 address lists its own actions.
        let actions_url = format!("{}/actions", if ip.is_ipv4() { &url } else { &base_url });
        let mut action_id = None;
        while self.call(&url, None).await?[field]["droplet"]["id"] != server {
            let response = match &action_id {
                None => {
                    let body = json!({ "type": "assign", "droplet_id": server });
                    self.call(&format!("{url}/actions"), Some(body)).await?
                }
                Some(id) => {
                    sleep(POLL_INTERVAL).await;
                    self.call(&format!("{actions_url}/{id}"), None).await?
                }
            };
            let action = &response["action"];
            if action["status"] == "errored" {
                return Err(format!(
                    "the action {} that assigns {ip} to droplet {server} failed",
                    action["id"]
                ));
            }
            action_id = Some(action["id"].clone());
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
