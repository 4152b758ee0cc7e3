//! Manages DNS records at a provider: TXT records for ACME challenges (RFC 8555, section 8.4) and address
//! records for nodes.

mod route53;
#[cfg(test)]
mod tests;
mod update;

use std::net::IpAddr;
use std::time::Duration;

use aws_lc_rs::rand;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{Method, StatusCode};
use serde_json::{Value, json};
use temps_core::nodes::public_addresses;
use temps_ledger::wall_clock;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tracing::warn;

use crate::provider::{Provider, api_error};
use update::{Algorithm, TsigKey, UpdateError};

pub(crate) use update::Action;

const CHANGE_TIMEOUT: Duration = Duration::from_secs(30);
/// The DNS label that the ACME server queries.
const CHALLENGE_LABEL: &str = "_acme-challenge";

/// TTL of challenge records, in seconds.
const CHALLENGE_TTL: u32 = 60;

#[derive(Clone, Copy, Debug)]
pub(crate) enum RecordValue<'a> {
    Text(&'a str),
    Address(IpAddr),
}

impl RecordValue<'_> {
    fn kind(self) -> &'static str {
        match self {
            Self::Text(_) => "TXT",
            Self::Address(IpAddr::V4(_)) => "A",
            Self::Address(IpAddr::V6(_)) => "AAAA",
        }
    }

    /// Returns the TTL to use at `provider`, in seconds.
    fn ttl(self, provider: &str) -> u32 {
        match self {
            Self::Text(_) => CHALLENGE_TTL,
            Self::Address(_) => {
                u32::try_from(public_addresses::ttl(provider) / 1_000).unwrap_or(CHALLENGE_TTL)
            }
        }
    }

    /// Formats the value as in a zone file.
    fn content(self) -> String {
        match self {
            Self::Text(text) => format!("\"{text}\""),
            Self::Address(ip) => ip.to_string(),
        }
    }

    /// Returns whether this value equals `listed`, a value from the provider's API. Ignores formatting
    /// differences.
    fn matches(self, listed: &str) -> bool {
        match self {
            Self::Text(text) => listed.trim_matches('"') == text,
            Self::Address(ip) => listed.parse() == Ok(ip),
        }
    }
}

impl Provider {
    /// Time for a new record to reach all of the provider's name servers. The `wait` setting overrides the
    /// default.
    pub(crate) fn propagation_delay(&self) -> Duration {
        let default_secs = match self.name.as_str() {
            "rfc2136" => 2,
            "cloudflare" => 10,
            _ => 30,
        };
        let configured_secs = self.setting("wait").trim_end_matches('s').parse().ok();
        Duration::from_secs(configured_secs.unwrap_or(default_secs).min(600))
    }

    /// Adds or removes the challenge record for a name such as `*.example.com` or `www.example.com`.
    pub(crate) async fn change_challenge_record(
        &self,
        name: &str,
        value: &str,
        action: Action,
    ) -> Result<(), String> {
        let domain = name.strip_prefix("*.").unwrap_or(name);
        self.change_record(domain, &format!("{CHALLENGE_LABEL}.{domain}"), RecordValue::Text(value), action)
            .await
    }

    /// Adds or removes one DNS record, leaving the others unchanged. Idempotent. The record's zone is
    /// `domain` or one of its parent domains.
    pub(crate) async fn change_record(
        &self,
        domain: &str,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let request = async {
            match self.name.as_str() {
                "rfc2136" => self.change_via_rfc2136(domain, record, value, action).await,
                "cloudflare" => self.change_via_cloudflare(domain, record, value, action).await,
                "hetzner" => self.change_via_hetzner(domain, record, value, action).await,
                "route53" => self.change_via_route53(domain, record, value, action).await,
                "command" => self.change_via_command(record, value, action).await,
                other => Err(format!("this version does not support the DNS provider {other:?}")),
            }
        };
        let result = tokio::time::timeout(CHANGE_TIMEOUT, request).await;
        let result = result.unwrap_or_else(|_| Err("the request timed out".to_owned()));
        result.map_err(|error| format!("DNS provider {}: {error}", self.name))
    }

    /// Removes a challenge record. Failures are only logged, because a leftover record is harmless.
    pub(crate) async fn remove_challenge_record(&self, name: &str, value: &str) {
        if let Err(error) = self.change_challenge_record(name, value, Action::Remove).await {
            warn!(name, error, "failed to remove the DNS challenge record");
        }
    }

    async fn change_via_rfc2136(
        &self,
        domain: &str,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let server = self.setting("server");
        let server = if server.rsplit_once(':').is_some_and(|(_, port)| port.parse::<u16>().is_ok()) {
            server.to_owned()
        } else {
            format!("{server}:53")
        };
        let key = match self.setting("key_name") {
            "" => None,
            name => Some(TsigKey {
                name: name.to_owned(),
                secret: STANDARD
                    .decode(self.setting("key_secret"))
                    .map_err(|_| "`key_secret` is not valid base64")?,
                algorithm: match self.setting("key_algorithm") {
                    "" | "hmac-sha256" => Algorithm::Sha256,
                    "hmac-sha512" => Algorithm::Sha512,
                    other => {
                        return Err(format!(
                            "`key_algorithm` must be `hmac-sha256` or `hmac-sha512`, not `{other}`"
                        ));
                    }
                },
            }),
        };
        for zone in candidate_zones(domain, self.setting("zone")) {
            let mut id = [0; 2];
            rand::fill(&mut id).map_err(|_| "cannot generate random bytes")?;
            let id = u16::from_be_bytes(id);
            let message =
                update::encode(id, zone, (record, value), action, key.as_ref(), wall_clock() / 1_000);
            let response =
                send_dns_message(&server, &message).await.map_err(|error| format!("{server}: {error}"))?;
            match update::parse_response(&response, id) {
                Ok(()) => return Ok(()),
                Err(UpdateError::NotZone) => {}
                Err(UpdateError::Other(error)) => return Err(format!("{server}: {error}")),
            }
        }
        Err(format!("{server} has no zone for {domain}, or does not recognize the TSIG key"))
    }

    async fn change_via_cloudflare(
        &self,
        domain: &str,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let base_url = self.api_url("https://api.cloudflare.com/client/v4");
        for zone in candidate_zones(domain, "") {
            let (status, listing) =
                self.call_json(Method::GET, &format!("{base_url}/zones?name={zone}"), None).await?;
            if !status.is_success() {
                return Err(api_error(status, &listing["errors"][0]["message"]));
            }
            let Some(zone_id) = listing["result"][0]["id"].as_str() else { continue };
            let records_url = format!("{base_url}/zones/{zone_id}/dns_records");
            let (status, response) = match action {
                Action::Add => {
                    let body = json!({ "type": value.kind(), "name": record, "content": value.content(), "ttl": value.ttl(&self.name) });
                    self.call_json(Method::POST, &records_url, Some(body)).await?
                }
                Action::Remove => {
                    let (status, listing) = self
                        .call_json(
                            Method::GET,
                            &format!("{records_url}?type={}&name={record}", value.kind()),
                            None,
                        )
                        .await?;
                    if !status.is_success() {
                        return Err(api_error(status, &listing["errors"][0]["message"]));
                    }
                    let is_match =
                        |entry: &&Value| entry["content"].as_str().is_some_and(|text| value.matches(text));
                    let matching_record = listing["result"].as_array().into_iter().flatten().find(is_match);
                    let Some(record_id) = matching_record.and_then(|entry| entry["id"].as_str()) else {
                        return Ok(());
                    };
                    self.call_json(Method::DELETE, &format!("{records_url}/{record_id}"), None).await?
                }
            };
            // These error codes mean that an identical record already exists.
            let already_exists = matches!(response["errors"][0]["code"].as_u64(), Some(81057 | 81058));
            return if status.is_success() || already_exists {
                Ok(())
            } else {
                Err(api_error(status, &response["errors"][0]["message"]))
            };
        }
        Err(format!("the token has no access to a zone for {domain}"))
    }

    async fn change_via_hetzner(
        &self,
        domain: &str,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let base_url = self.api_url("https://api.hetzner.cloud/v1");
        for zone in candidate_zones(domain, "") {
            let (status, listing) =
                self.call_json(Method::GET, &format!("{base_url}/zones/{zone}"), None).await?;
            if status == StatusCode::NOT_FOUND {
                continue;
            }
            if !status.is_success() {
                return Err(api_error(status, &listing["error"]["message"]));
            }
            let name = record.strip_suffix(zone).unwrap_or(record).trim_end_matches('.');
            let name = if name.is_empty() { "@" } else { name };
            let records = json!([{ "value": value.content() }]);
            let (verb, body) = match action {
                Action::Add => ("add_records", json!({ "ttl": value.ttl(&self.name), "records": records })),
                Action::Remove => ("remove_records", json!({ "records": records })),
            };
            let url = format!("{base_url}/zones/{zone}/rrsets/{name}/{}/actions/{verb}", value.kind());
            let (status, response) = self.call_json(Method::POST, &url, Some(body)).await?;
            let already_removed = action == Action::Remove && status == StatusCode::NOT_FOUND;
            return if status.is_success() || already_removed {
                Ok(())
            } else {
                Err(api_error(status, &response["error"]["message"]))
            };
        }
        Err(format!("the token has no access to a zone for {domain}"))
    }

    /// Runs the user's program, which must be at the same path on every node. No shell is involved.
    async fn change_via_command(
        &self,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let verb = if action == Action::Add { "add" } else { "remove" };
        match value {
            RecordValue::Text(text) => self.run_program(&[verb, record, text]).await,
            // Address records use different verbs than challenges. Otherwise a program that only handles
            // challenges would create TXT records for addresses.
            RecordValue::Address(ip) => {
                self.run_program(&[&format!("{verb}-address"), record, &ip.to_string()]).await
            }
        }
    }
}

/// Returns the zones that may contain `domain`: the configured zone if there is one, otherwise `domain` and
/// all its parents.
fn candidate_zones<'a>(domain: &'a str, configured_zone: &'a str) -> Vec<&'a str> {
    if !configured_zone.is_empty() {
        return vec![configured_zone.trim_end_matches('.')];
    }
    let parent_domains = domain.match_indices('.').map(|(i, _)| &domain[i + 1..]);
    [domain].into_iter().chain(parent_domains).collect()
}

/// Sends one message to a name server over TCP and returns the response.
async fn send_dns_message(server: &str, message: &[u8]) -> std::io::Result<Vec<u8>> {
    let mut stream = TcpStream::connect(server).await?;
    let length = u16::try_from(message.len()).map_err(std::io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes()[..], message].concat()).await?;
    let length = stream.read_u16().await?;
    let mut response = vec![0; usize::from(length)];
    stream.read_exact(&mut response).await?;
    Ok(response)
}
