//! DNS records at Cloudflare.

use http::Method;
use serde_json::{Value, json};

use super::{Action, Alias, RecordValue, candidate_domains};
use crate::provider::{Provider, api_error};

const API_URL: &str = "https://api.cloudflare.com/client/v4";
/// The TTL that the API calls "automatic". Proxied records can have no other.
const AUTOMATIC_TTL: u32 = 1;

impl Provider {
    pub(super) async fn alias_at_cloudflare(&self, record: &str) -> Result<Alias, String> {
        let Some(zone) = self.cloudflare_zone(record).await? else { return Ok(Alias::Unknown) };
        let listing = self.cloudflare_records(&zone, record, "CNAME").await?;
        let target = listing.first().and_then(|entry| entry["content"].as_str());
        Ok(target.map_or(Alias::Absent, |target| Alias::Target(target.to_owned())))
    }

    pub(super) async fn change_via_cloudflare(
        &self,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let zone = self.cloudflare_zone(record).await?;
        let zone = zone.ok_or_else(|| format!("the token has no access to a zone for {record}"))?;
        let path = format!("zones/{zone}/dns_records");
        let records = self.cloudflare_records(&zone, record, value.kind()).await?;
        let record_path = |entry: &Value| format!("{path}/{}", entry["id"].as_str().unwrap_or_default());
        let existing =
            records.iter().find(|entry| entry["content"].as_str().is_some_and(|text| value.matches(text)));
        if action == Action::Remove {
            let Some(entry) = existing else { return Ok(()) };
            return self.call_cloudflare(Method::DELETE, &record_path(entry), None).await.map(drop);
        }
        // The TTL of a proxied record is fixed, and delays no failover: resolvers only see Cloudflare's addresses.
        let ttl = self.ttl(value);
        for entry in records.iter().filter(|entry| !is_proxied(entry) && entry["ttl"] != ttl) {
            self.call_cloudflare(Method::PATCH, &record_path(entry), Some(json!({ "ttl": ttl }))).await?;
        }
        if existing.is_some() {
            return Ok(());
        }
        let mut body =
            json!({ "type": value.kind(), "name": record, "content": value.content(), "ttl": ttl });
        if matches!(value, RecordValue::Address(_)) && self.is_proxied_at_cloudflare(&zone, record).await? {
            (body["proxied"], body["ttl"]) = (true.into(), AUTOMATIC_TTL.into());
        }
        self.call_cloudflare(Method::POST, &path, Some(body)).await.map(drop)
    }

    /// Cloudflare proxies a name as long as one of its A or AAAA records asks for that. New records must ask for it
    /// too, or the name would leave the proxy when the last of the older records is removed.
    async fn is_proxied_at_cloudflare(&self, zone: &str, record: &str) -> Result<bool, String> {
        for kind in ["A", "AAAA"] {
            if self.cloudflare_records(zone, record, kind).await?.iter().any(is_proxied) {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Returns the ID of the zone that contains `record`.
    async fn cloudflare_zone(&self, record: &str) -> Result<Option<String>, String> {
        for zone in candidate_domains(record) {
            let listing = self.call_cloudflare(Method::GET, &format!("zones?name={zone}"), None).await?;
            if let Some(id) = listing[0]["id"].as_str() {
                return Ok(Some(id.to_owned()));
            }
        }
        Ok(None)
    }

    async fn cloudflare_records(&self, zone: &str, record: &str, kind: &str) -> Result<Vec<Value>, String> {
        let path = format!("zones/{zone}/dns_records?type={kind}&name={record}");
        Ok(self.call_cloudflare(Method::GET, &path, None).await?.as_array().cloned().unwrap_or_default())
    }

    /// Returns the `result` of a call.
    async fn call_cloudflare(
        &self,
        method: Method,
        path: &str,
        body: Option<Value>,
    ) -> Result<Value, String> {
        let (status, response) =
            self.call_json(method, &format!("{}/{path}", self.api_url(API_URL)), body).await?;
        if status.is_success() {
            return Ok(response["result"].clone());
        }
        Err(api_error(status, &response["errors"][0]["message"]))
    }
}

fn is_proxied(record: &Value) -> bool {
    record["proxied"] == true
}
