//! Validates and encrypts the settings of DNS and hosting providers.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::model::{AcmeDns, Redacted};
use temps_core::routing::host;
use temps_identity::seal::{DNS_PURPOSE, Seal};
use temps_wire::proto;
use tonic::Status;

use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

/// Provider names accepted for DNS records and for floating IPs.
pub(crate) const DNS_PROVIDERS: &[&str] = &["cloudflare", "command", "hetzner", "rfc2136", "route53"];
pub(crate) const FLOATING_PROVIDERS: &[&str] = &["command", "digitalocean", "hetzner"];
/// Maximum length of a setting's value.
const MAX_VALUE_BYTES: usize = 4 << 10;

/// Returns the required and the optional settings of a provider.
fn setting_keys(provider: &str) -> Option<(&'static [&'static str], &'static [&'static str])> {
    Some(match provider {
        "cloudflare" | "hetzner" => (&["token"], &["wait", "url"]),
        "digitalocean" => (&["token"], &["url"]),
        "route53" => (&["access_key", "secret_key"], &["wait", "url"]),
        "rfc2136" => (&["server"], &["key_name", "key_secret", "key_algorithm", "zone", "wait"]),
        // The command runs on the current leader and receives these settings as environment variables.
        "command" => (&["run"], &["wait"]),
        _ => return None,
    })
}

pub(crate) fn parse_acme_dns(context: &ApiContext, request: proto::AcmeDns) -> ApiResult<AcmeDns> {
    let proto::AcmeDns { provider, zones, settings } = request;
    let secret = encrypt_settings(context, ("DNS provider", DNS_PROVIDERS), &provider, settings)?;
    let parse_zone = |zone: &String| {
        host::normalise(zone).map_err(|error| {
            Status::invalid_argument(format!("invalid domain {zone:?}: {error}; use the form example.com"))
        })
    };
    Ok(AcmeDns { provider, zones: zones.iter().map(parse_zone).collect::<ApiResult<BTreeSet<_>>>()?, secret })
}

/// Validates and encrypts a provider's settings. `provider` must be in `supported`; `kind` names the type of
/// provider in error messages.
pub(crate) fn encrypt_settings(
    context: &ApiContext,
    (kind, supported): (&str, &[&str]),
    provider: &str,
    settings: BTreeMap<String, String>,
) -> ApiResult<Redacted> {
    let invalid_argument = Status::invalid_argument;
    let Some((required_keys, optional_keys)) =
        setting_keys(provider).filter(|_| supported.contains(&provider))
    else {
        return Err(invalid_argument(format!(
            "there is no {kind} {provider:?}; expected one of {}",
            supported.join(", ")
        )));
    };
    limits::check_names("setting", settings.keys())?;
    let settings: BTreeMap<_, _> = settings.into_iter().filter(|(_, value)| !value.is_empty()).collect();
    for (name, value) in &settings {
        limits::check_max_len("the setting", value, MAX_VALUE_BYTES)?;
        let is_env_var = provider == "command"
            && name.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit() || b == b'_');
        if !required_keys.contains(&name.as_str()) && !optional_keys.contains(&name.as_str()) && !is_env_var {
            let valid_keys =
                required_keys.iter().chain(optional_keys).copied().collect::<Vec<_>>().join(", ");
            let env_var_hint =
                if provider == "command" { ", and upper-case environment variables" } else { "" };
            return Err(invalid_argument(format!(
                "the `{provider}` provider has no setting {name:?}; valid settings: {valid_keys}{env_var_hint}"
            )));
        }
    }
    if let Some(missing_key) = required_keys.iter().find(|name| !settings.contains_key(**name)) {
        return Err(invalid_argument(format!(
            "the `{provider}` provider needs the setting `{missing_key}`; add `{missing_key}=VALUE`"
        )));
    }
    if let Some(program) = settings.get("run").filter(|program| !program.starts_with('/')) {
        return Err(invalid_argument(format!(
            "the `run` setting must be the absolute path of a program, not {program:?}"
        )));
    }
    let json = serde_json::to_string(&settings).map_err(|error| Status::internal(error.to_string()))?;
    Seal::from_identity(&context.identity)
        .seal(DNS_PURPOSE, &json)
        .map_err(|error| Status::internal(error.to_string()))
}
