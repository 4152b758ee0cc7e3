//! DNS records at Cloudflare.

use http::Method;
use serde_json::{Value, json};

use super::{Action, Alias, RecordValue, candidate_domains};
use crate::provider::{Provider, api_error};

const API_URL: &str = "https://api.cloudflare.com/client/v4";

impl Provider {
    pub(super) async fn alias_at_cloudflare(&self, record: &str) -> Result<Alias, String> {
        let Some(zone) = self.cloudflare_zone(record).await? else { return Ok(Alias::Unknown) };
        let listing = self.cloudflare_records(&zone, record, "CNAME").await?;
        Ok(listing[0]["content"].as_str().map_or(Alias::Absent, |target| Alias::Target(target.to_owned())))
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
        if action == Action::Add {
            let body = json!({ "type": value.kind(), "name": record, "content": value.content(), "ttl": self.ttl(value) });
            return self.call_cloudflare(Method::POST, &path, Some(body)).await.map(drop);
        }
        let listing = self.cloudflare_records(&zone, record, value.kind()).await?;
        let is_match = |entry: &&Value| entry["content"].as_str().is_some_and(|text| value.matches(text));
        let entry = listing.as_array().into_iter().flatten().find(is_match);
        let Some(id) = entry.and_then(|entry| entry["id"].as_str()) else { return Ok(()) };
        self.call_cloudflare(Method::DELETE, &format!("{path}/{id}"), None).await.map(drop)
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

    async fn cloudflare_records(&self, zone: &str, record: &str, kind: &str) -> Result<Value, String> {
        self.call_cloudflare(
            Method::GET,
            &format!("zones/{zone}/dns_records?type={kind}&name={record}"),
            None,
        )
        .await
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
        let error = &response["errors"][0];
        // These error codes mean that an identical record already exists.
        if status.is_success() || matches!(error["code"].as_u64(), Some(81057 | 81058)) {
            return Ok(response["result"].clone());
        }
        Err(api_error(status, &error["message"]))
    }
}
