//! DNS records in the Hetzner Cloud API, which applies each change in the background as an *action*.

use http::{Method, StatusCode};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::{Action, Alias, RecordValue, STATUS_POLL_INTERVAL, candidate_domains};
use crate::provider::{HETZNER_API_URL, Provider, api_error};

/// The records of one name and type.
struct RecordSet<'a> {
    zone: &'a str,
    /// Path below the API's URL.
    path: String,
    values: Vec<String>,
    /// In seconds. `None` if the set has the zone's default.
    ttl: Option<u64>,
}

impl Provider {
    pub(super) async fn alias_at_hetzner(&self, record: &str) -> Result<Alias, String> {
        let Some(set) = self.hetzner_record_set(record, "CNAME").await? else { return Ok(Alias::Unknown) };
        // As in a zone file, a name without a final dot is relative to the zone.
        Ok(match set.values.first().map(String::as_str) {
            None => Alias::Absent,
            Some("@") => Alias::Target(set.zone.to_owned()),
            Some(target) if target.ends_with('.') => Alias::Target(target.to_owned()),
            Some(target) => Alias::Target(format!("{target}.{}", set.zone)),
        })
    }

    pub(super) async fn change_via_hetzner(
        &self,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let set = self.hetzner_record_set(record, value.kind()).await?;
        let set = set.ok_or_else(|| format!("the token has no access to a zone for {record}"))?;
        let ttl = self.ttl(value);
        // `add_records` refuses a TTL that differs from the set's own.
        if action == Action::Add && !set.values.is_empty() && set.ttl != Some(ttl.into()) {
            self.run_hetzner_action(&set, "change_ttl", json!({ "ttl": ttl })).await?;
        }
        let (verb, body) = match (action, set.values.iter().find(|listed| value.matches(listed))) {
            (Action::Add, None) => {
                ("add_records", json!({ "ttl": ttl, "records": [{ "value": value.content() }] }))
            }
            (Action::Remove, Some(listed)) => ("remove_records", json!({ "records": [{ "value": listed }] })),
            (Action::Add, Some(_)) | (Action::Remove, None) => return Ok(()),
        };
        self.run_hetzner_action(&set, verb, body).await
    }

    async fn run_hetzner_action(&self, set: &RecordSet<'_>, verb: &str, body: Value) -> Result<(), String> {
        let url = format!("{}/{}/actions/{verb}", self.api_url(HETZNER_API_URL), set.path);
        let response = self.call(&url, Some(body)).await?;
        self.wait_for_hetzner_action(response).await
    }

    /// Polls the action in `response` until it has finished. The caller must apply a timeout.
    pub(crate) async fn wait_for_hetzner_action(&self, mut response: Value) -> Result<(), String> {
        while response["action"]["status"] == "running" {
            sleep(STATUS_POLL_INTERVAL).await;
            let url = format!("{}/actions/{}", self.api_url(HETZNER_API_URL), response["action"]["id"]);
            response = self.call(&url, None).await?;
        }
        let action = &response["action"];
        if action["status"] == "success" {
            return Ok(());
        }
        Err(format!(
            "the change failed: {}",
            action["error"]["message"].as_str().unwrap_or("no reason was given")
        ))
    }

    /// Returns `None` if no zone contains `record`.
    async fn hetzner_record_set<'a>(
        &self,
        record: &'a str,
        kind: &str,
    ) -> Result<Option<RecordSet<'a>>, String> {
        for zone in candidate_domains(record) {
            if self.get_from_hetzner(&format!("zones/{zone}")).await?.is_none() {
                continue;
            }
            let name = record.strip_suffix(zone).and_then(|name| name.strip_suffix('.')).unwrap_or("@");
            let path = format!("zones/{zone}/rrsets/{name}/{kind}");
            let response = self.get_from_hetzner(&path).await?.unwrap_or_default();
            let records = response["rrset"]["records"].as_array().into_iter().flatten();
            let values = records.filter_map(|entry| entry["value"].as_str()).map(str::to_owned).collect();
            return Ok(Some(RecordSet { zone, path, values, ttl: response["rrset"]["ttl"].as_u64() }));
        }
        Ok(None)
    }

    /// Returns `None` if the resource does not exist.
    async fn get_from_hetzner(&self, path: &str) -> Result<Option<Value>, String> {
        let url = format!("{}/{path}", self.api_url(HETZNER_API_URL));
        match self.call_json(Method::GET, &url, None).await? {
            (StatusCode::NOT_FOUND, _) => Ok(None),
            (status, response) if status.is_success() => Ok(Some(response)),
            (status, response) => Err(api_error(status, &response["error"]["message"])),
        }
    }
}
