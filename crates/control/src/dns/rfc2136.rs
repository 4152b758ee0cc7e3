//! DNS records at a name server that accepts dynamic updates.

use aws_lc_rs::hmac;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::text::parse::dns as parse;
use temps_ledger::wall_clock;

use super::update::{self, Request, TsigKey, UpdateError};
use super::{Action, Alias, RecordValue, candidate_zones, query};
use crate::provider::Provider;

impl Provider {
    pub(super) async fn alias_at_rfc2136(&self, record: &str) -> Result<Alias, String> {
        // Unlike a query, this check is signed and does not match wildcards.
        let Err(refusal) = self.send_update(record, Request::RequireNoAlias).await? else {
            return Ok(Alias::Absent);
        };
        // The server may answer queries for a zone that it does not let us change.
        Ok(match query::query_alias(&self.update_server(), record).await {
            Ok(None) => Alias::Absent,
            Ok(Some(target)) if refusal == UpdateError::HasAlias => Alias::Target(target),
            Ok(Some(target)) => Alias::ForeignTarget(target),
            Err(_) => Alias::Unknown,
        })
    }

    pub(super) async fn change_via_rfc2136(
        &self,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let result =
            self.send_update(record, Request::Change { value, action, ttl: self.ttl(value) }).await?;
        let server = self.update_server();
        result.map_err(|error| match error {
            UpdateError::NotZone => {
                format!("{server} has no zone for {record}, or does not recognize the TSIG key")
            }
            UpdateError::HasAlias => format!("{server}: {record} has a CNAME record"),
            UpdateError::Other(reason) => format!("{server}: {reason}"),
        })
    }

    /// Sends `request` to the zone that contains `record`. The inner result is the server's verdict.
    async fn send_update(
        &self,
        record: &str,
        request: Request<'_>,
    ) -> Result<Result<(), UpdateError>, String> {
        let (server, key) = (self.update_server(), self.tsig_key()?);
        let zones: Vec<_> = match self.setting("zone") {
            "" => candidate_zones(record).collect(),
            zone => vec![zone],
        };
        let mut verdict = Err(UpdateError::NotZone);
        for zone in zones {
            let id = rand::random();
            let message = update::encode(id, zone, record, request, key.as_ref(), wall_clock() / 1_000);
            let response =
                query::exchange(&server, &message).await.map_err(|error| format!("{server}: {error}"))?;
            match update::parse_response(&response, id) {
                Err(UpdateError::NotZone) => {}
                // The challenge's name is rarely a zone, and servers differ in how they say so.
                Err(error) if zone == record && record.starts_with('_') => verdict = Err(error),
                result => return Ok(result),
            }
        }
        Ok(verdict)
    }

    /// Returns the `server` setting as `HOST:PORT`. Earlier versions stored it without checking it.
    fn update_server(&self) -> String {
        let server = self.setting("server");
        parse::server(server).unwrap_or_else(|_| server.to_owned())
    }

    fn tsig_key(&self) -> Result<Option<TsigKey>, String> {
        let name = self.setting("key_name");
        if name.is_empty() {
            return Ok(None);
        }
        let secret =
            STANDARD.decode(self.setting("key_secret")).map_err(|_| "`key_secret` is not valid base64")?;
        let (algorithm_name, algorithm) = match self.setting("key_algorithm") {
            "" | "hmac-sha256" => ("hmac-sha256", hmac::HMAC_SHA256),
            "hmac-sha512" => ("hmac-sha512", hmac::HMAC_SHA512),
            other => {
                return Err(format!("`key_algorithm` must be `hmac-sha256` or `hmac-sha512`, not `{other}`"));
            }
        };
        Ok(Some(TsigKey { name: name.to_owned(), secret, algorithm_name, algorithm }))
    }
}
