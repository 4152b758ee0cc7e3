//! Manages DNS records at a provider: TXT records for ACME challenges (RFC 8555, section 8.4) and address
//! records for nodes.

mod cloudflare;
mod hetzner;
mod query;
mod rfc2136;
mod route53;
#[cfg(test)]
mod tests;
mod update;

use std::net::IpAddr;
use std::time::Duration;

use temps_core::nodes::public_addresses;
use temps_core::text::parse::dns as parse;

use crate::provider::Provider;

pub(crate) use update::Action;

/// Time limit for the requests of one lookup or change.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Time limit for a change at a provider that applies changes in the background.
const BACKGROUND_CHANGE_TIMEOUT: Duration = Duration::from_secs(180);
/// Interval between requests for the status of such a change.
const STATUS_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The DNS label that the ACME server queries.
const CHALLENGE_LABEL: &str = "_acme-challenge";
/// Longest chain of CNAME records that is followed.
const MAX_ALIASES: usize = 8;

/// What a provider knows about the CNAME record of a name.
enum Alias {
    Absent,
    /// A record in one of the provider's zones.
    Target(String),
    /// A record in a zone that somebody else may control.
    ForeignTarget(String),
    /// The name is in none of the provider's zones.
    Unknown,
}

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
    /// Time from the provider's confirmation of a new record until all its name servers have the record. The
    /// `wait` setting overrides the default.
    pub(crate) fn propagation_delay(&self) -> Duration {
        let default_ms = match self.name.as_str() {
            "rfc2136" | "route53" => 2_000,
            "cloudflare" => 10_000,
            _ => 30_000,
        };
        // Earlier versions stored this setting without checking it.
        Duration::from_millis(parse::wait(self.setting("wait")).unwrap_or(default_ms).min(parse::MAX_WAIT))
    }

    /// TTL of challenge records, in seconds. Cloudflare and Hetzner allow no less than a minute, and a user's
    /// program is expected to set no more.
    pub(crate) fn challenge_ttl(&self) -> u32 {
        if matches!(self.name.as_str(), "rfc2136" | "route53") { 1 } else { 60 }
    }

    /// Returns where the ACME server looks for the challenge of a name such as `*.example.com`: at
    /// `_acme-challenge.example.com`, or at the end of the CNAME records that start there.
    pub(crate) async fn challenge_record(&self, name: &str) -> Result<String, String> {
        let first_record = format!("{CHALLENGE_LABEL}.{}", name.strip_prefix("*.").unwrap_or(name));
        let mut record = first_record.clone();
        let mut is_trusted = true;
        for _ in 0..=MAX_ALIASES {
            let target = match self.with_timeout(REQUEST_TIMEOUT, self.find_alias(&record)).await? {
                Alias::Target(target) => target,
                Alias::ForeignTarget(target) => {
                    is_trusted = false;
                    target
                }
                Alias::Absent | Alias::Unknown if is_trusted || self.is_delegated(&record) => {
                    return Ok(record);
                }
                Alias::Absent | Alias::Unknown if self.name == "command" => return Ok(first_record),
                Alias::Absent | Alias::Unknown => {
                    return Err(format!(
                        "{first_record} points to {record}; to allow that, set the DNS provider's `delegation` to a domain that contains this name"
                    ));
                }
            };
            record =
                parse::name(&target).map_err(|error| format!("invalid CNAME record at {record}: {error}"))?;
        }
        Err(format!("the CNAME records at {first_record} form a loop, or a chain of more than {MAX_ALIASES}"))
    }

    /// Adds or removes one DNS record, and keeps the other values of its name. After an addition, the records of
    /// that name and type have the short TTL, even if this one existed before. Idempotent.
    pub(crate) async fn change_record(
        &self,
        record: &str,
        value: RecordValue<'_>,
        action: Action,
    ) -> Result<(), String> {
        let request = async {
            match self.name.as_str() {
                "rfc2136" => self.change_via_rfc2136(record, value, action).await,
                "cloudflare" => self.change_via_cloudflare(record, value, action).await,
                "hetzner" => self.change_via_hetzner(record, value, action).await,
                "route53" => self.change_via_route53(record, value, action).await,
                "command" => self.change_via_command(record, value, action).await,
                other => Err(format!("this version does not support the DNS provider {other:?}")),
            }
        };
        let limit = match (self.name.as_str(), value) {
            ("hetzner", _) | ("route53", RecordValue::Text(_)) => BACKGROUND_CHANGE_TIMEOUT,
            _ => REQUEST_TIMEOUT,
        };
        self.with_timeout(limit, request).await
    }

    /// Whether other zones may point their challenges at `record`. Without this limit, the owner of any domain
    /// could have a record created at an application's name, and so hide that name from a wildcard.
    fn is_delegated(&self, record: &str) -> bool {
        parse::name(self.setting("delegation"))
            .is_ok_and(|domain| candidate_zones(record).any(|zone| zone == domain))
    }

    /// Looks up the CNAME record at `record`.
    ///
    /// A resolver is asked only about names that the provider does not have. It could not tell a CNAME record
    /// from a wildcard that the TXT record would override, and it would cache that the name does not exist.
    async fn find_alias(&self, record: &str) -> Result<Alias, String> {
        let alias = match self.name.as_str() {
            "rfc2136" => self.alias_at_rfc2136(record).await?,
            "cloudflare" => self.alias_at_cloudflare(record).await?,
            "hetzner" => self.alias_at_hetzner(record).await?,
            "route53" => self.alias_at_route53(record).await?,
            // A user's program may do its own delegation, by the original name.
            _ if self.setting("delegation").is_empty() => Alias::Absent,
            _ => Alias::Unknown,
        };
        if !matches!(alias, Alias::Unknown) {
            return Ok(alias);
        }
        let target = query::resolve_alias(self.setting("resolver"), record).await.map_err(|error| {
            format!(
                "found no zone with access for {record}, and cannot look up a CNAME record there: {error}"
            )
        })?;
        Ok(target.map_or(Alias::Absent, Alias::ForeignTarget))
    }

    async fn with_timeout<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<T, String>>,
    ) -> Result<T, String> {
        let result = tokio::time::timeout(limit, request).await;
        let result = result.unwrap_or_else(|_| Err("the request timed out".to_owned()));
        result.map_err(|error| format!("DNS provider {}: {error}", self.name))
    }

    /// Returns the TTL of a record, in seconds.
    fn ttl(&self, value: RecordValue<'_>) -> u32 {
        match value {
            RecordValue::Text(_) => self.challenge_ttl(),
            RecordValue::Address(_) => {
                u32::try_from(public_addresses::ttl(&self.name) / 1_000).unwrap_or(u32::MAX)
            }
        }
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

/// Returns the zones that may contain `record`: the name itself and all its parents, longest first.
fn candidate_zones(record: &str) -> impl Iterator<Item = &str> {
    [record].into_iter().chain(record.match_indices('.').map(|(i, _)| &record[i + 1..]))
}

/// Like [`candidate_zones`], for providers whose zones must be registrable domains or ordinary subdomains.
fn candidate_domains(record: &str) -> impl Iterator<Item = &str> {
    candidate_zones(record).filter(|zone| zone.contains('.') && !zone.contains('_'))
}
