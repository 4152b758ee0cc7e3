//! Merges, validates and encrypts the settings of DNS and hosting providers.

use std::collections::BTreeMap;
use std::net::Ipv6Addr;

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use temps_core::model::{AcmeDns, Provider};
use temps_core::routing::host;
use temps_core::text::{self, parse::dns};
use temps_identity::seal::DNS_PURPOSE;
use temps_wire::proto;
use tonic::Status;
use url::Url;

use crate::context::ApiContext;
use crate::handlers::merge;
use crate::limits;
use crate::result::ApiResult;

/// Provider names accepted for DNS records and for floating IPs.
pub(crate) const DNS_PROVIDERS: &[&str] = &["cloudflare", "command", "hetzner", "rfc2136", "route53"];
pub(crate) const FLOATING_PROVIDERS: &[&str] = &["command", "digitalocean", "hetzner"];
/// Maximum length of a setting's value.
const MAX_VALUE_BYTES: usize = 4 << 10;

type Settings = BTreeMap<String, String>;

/// Returns the required and the optional settings of a provider.
fn setting_keys(provider: &str) -> Option<(&'static [&'static str], &'static [&'static str])> {
    Some(match provider {
        "cloudflare" | "hetzner" => (&["token"], &["wait", "delegation", "resolver", "url"]),
        "digitalocean" => (&["token"], &["url"]),
        "route53" => (&["access_key", "secret_key"], &["zone_id", "wait", "delegation", "resolver", "url"]),
        "rfc2136" => (
            &["server"],
            &["key_name", "key_secret", "key_algorithm", "zone", "wait", "delegation", "resolver"],
        ),
        // The command runs on the current leader and receives these settings as environment variables.
        "command" => (&["run"], &["wait", "delegation", "resolver"]),
        _ => return None,
    })
}

/// Merges the DNS settings of a request with the stored ones. The zones are also kept for another provider.
pub(crate) fn merge_acme_dns(
    context: &ApiContext,
    request: &proto::AcmeDns,
    stored: Option<&AcmeDns>,
) -> ApiResult<AcmeDns> {
    let stored_provider =
        stored.map(|dns| Provider { name: dns.provider.clone(), secret: dns.secret.clone() });
    let kind = ("DNS provider", DNS_PROVIDERS);
    let provider =
        merge_provider(context, kind, &request.provider, &request.settings, stored_provider.as_ref())?;
    let parse_zone = |zone: &String| {
        host::normalise(zone).map_err(|error| {
            Status::invalid_argument(format!("invalid domain {zone:?}: {error}; use the form example.com"))
        })
    };
    let zones = match stored {
        Some(stored) if request.zones.is_empty() => stored.zones.clone(),
        _ => request.zones.iter().map(parse_zone).collect::<ApiResult<_>>()?,
    };
    Ok(AcmeDns { provider: provider.name, zones, secret: provider.secret })
}

/// Merges a provider's settings with those stored for the same provider, and validates and encrypts them. The
/// provider must be in `supported`; `kind` names the type of provider in error messages.
pub(crate) fn merge_provider(
    context: &ApiContext,
    (kind, supported): (&str, &[&str]),
    provider: &str,
    given: &Settings,
    stored: Option<&Provider>,
) -> ApiResult<Provider> {
    let stored = stored.filter(|stored| provider.is_empty() || stored.name == provider);
    let provider = stored.map_or(provider, |stored| &stored.name);
    let stored = stored.map(|stored| &stored.secret);
    let invalid_argument = Status::invalid_argument;
    let Some((required_keys, optional_keys)) =
        setting_keys(provider).filter(|_| supported.contains(&provider))
    else {
        return Err(invalid_argument(format!(
            "there is no {kind} {provider:?}; expected one of {}",
            supported.join(", ")
        )));
    };
    let stored_settings = stored.and_then(|stored| merge::open(context, DNS_PURPOSE, stored));
    let settings = merge_settings(stored_settings.unwrap_or_default(), given).map_err(invalid_argument)?;
    limits::check_names("setting", settings.keys())?;
    for (name, value) in &settings {
        limits::check_max_len("the setting", value, MAX_VALUE_BYTES)?;
        let is_env_var = provider == "command" && dns::is_variable(name);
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
    check_values(&settings).map_err(invalid_argument)?;
    let json = serde_json::to_string(&settings).map_err(|error| Status::internal(error.to_string()))?;
    Ok(Provider { name: provider.to_owned(), secret: merge::seal(context, DNS_PURPOSE, &json, stored)? })
}

/// Overlays the stored settings with the given ones, where an empty value clears a setting. Fails if a stored
/// secret would be sent to a new receiver. A command's variable may be either of the two.
fn merge_settings(mut stored: Settings, given: &Settings) -> Result<Settings, String> {
    let is_receiver = |name: &str| matches!(name, "url" | "server" | "run") || dns::is_variable(name);
    let is_secret =
        |name: &str| matches!(name, "token" | "secret_key" | "key_secret") || dns::is_variable(name);
    let changed_receiver = given
        .iter()
        .find(|(name, value)| is_receiver(name) && stored.get(*name).map_or("", String::as_str) != *value);
    let kept_secret = stored.keys().find(|name| is_secret(name) && !given.contains_key(*name));
    if let Some(((receiver, _), secret)) = changed_receiver.zip(kept_secret) {
        return Err(format!(
            "`{receiver}` changes, so the stored `{secret}` could reach another server; give `{secret}` again, or clear it with `{secret}=`"
        ));
    }
    stored.extend(given.clone());
    stored.retain(|_, value| !value.is_empty());
    Ok(stored)
}

/// Checks the form of each value. Errors never repeat a secret.
fn check_values(settings: &Settings) -> Result<(), String> {
    for (name, value) in settings {
        check_value(name, value).map_err(|reason| format!("invalid setting `{name}`: {reason}"))?;
    }
    if settings.contains_key("key_name") != settings.contains_key("key_secret") {
        return Err(
            "signed updates need both `key_name` and `key_secret`; add the missing setting".to_owned()
        );
    }
    Ok(())
}

fn check_value(name: &str, value: &str) -> Result<(), String> {
    let expect = |is_valid: bool, form: &str| if is_valid { Ok(()) } else { Err(format!("expected {form}")) };
    match name {
        "server" | "resolver" => {
            let server = dns::server(value)?;
            // `2001:db8::1:53` is both an address, and an address with a port.
            let is_ambiguous = value.parse::<Ipv6Addr>().is_ok_and(|ip| server != format!("[{ip}]:53"));
            expect(!is_ambiguous, "brackets around this IPv6 address, as in [2001:db8::1]:53")
        }
        "zone" | "delegation" => dns::name(value).map(drop),
        "wait" => {
            expect(dns::wait(value)? <= dns::MAX_WAIT, &format!("at most {}", text::duration(dns::MAX_WAIT)))
        }
        "zone_id" => expect(
            value.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit()),
            "the ID of a hosted zone, such as Z0123456789ABCDEFGHIJ",
        ),
        "key_secret" => expect(STANDARD.decode(value).is_ok(), "the key in base64"),
        "key_algorithm" => {
            expect(matches!(value, "hmac-sha256" | "hmac-sha512"), "hmac-sha256 or hmac-sha512")
        }
        "key_name" | "token" | "access_key" | "secret_key" => {
            expect(value.trim().bytes().all(|b| b.is_ascii_graphic()), "printable ASCII without spaces")
        }
        "url" => expect(
            Url::parse(value).is_ok_and(|url| matches!(url.scheme(), "http" | "https")),
            "a URL that begins with https:// or http://",
        ),
        "run" => expect(value.starts_with('/'), &format!("the absolute path of a program, not {value:?}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use temps_wire::wording::address::parse_settings;

    use super::{check_values, merge_settings};

    #[test]
    fn keeps_stored_settings_but_sends_no_stored_secret_to_a_new_receiver() {
        let parse = |text: &str| parse_settings(&text.replace(' ', "\n")).unwrap();
        for (stored, given, expected) in [
            ("token=a url=x wait=5", "token=b", Ok("token=b url=x wait=5")),
            ("token=a url=x wait=5", "wait= url=x", Ok("token=a url=x")),
            ("token=a url=x wait=5", "token=b url=y", Ok("token=b url=y wait=5")),
            ("run=/a KEY=k", "run=/b KEY=", Ok("run=/b")),
            ("token=a url=x", "url=y", Err("give `token` again")),
            ("token=a url=x", "url=", Err("give `token` again")),
            ("access_key=a secret_key=b", "url=y", Err("give `secret_key` again")),
            ("server=a key_name=n key_secret=s", "server=b", Err("give `key_secret` again")),
            ("run=/a KEY=k", "run=/b", Err("give `KEY` again")),
            ("run=/a KEY=k HOST=x", "HOST=y", Err("give `KEY` again")),
        ] {
            match (merge_settings(parse(stored), &parse(given)), expected) {
                (Err(error), Err(expected)) => assert!(error.contains(expected), "{given}: {error}"),
                (merged, expected) => assert_eq!(merged.ok(), expected.ok().map(parse), "{given}"),
            }
        }
    }

    #[test]
    fn refuses_malformed_values_without_repeating_secrets() {
        let check = |text: &str| check_values(&parse_settings(text).unwrap());
        check("server=::1\nwait=2m\nzone=Example.com.\nkey_name=temps\nkey_secret=YQ==\nzone_id=Z1").unwrap();
        check("wait=45\nresolver=192.0.2.1:5353\nrun=/bin/dns\nPASSWORD=a b").unwrap();
        for (text, expected) in [
            ("wait=soon", "`wait`: \"soon\" is not a duration"),
            ("wait=2h", "at most 1h"),
            ("server=ns:dns", "is not a server"),
            ("server=2001:db8::1:53", "brackets"),
            ("resolver=https://dns.example", "is not a server"),
            ("zone=*.example.com", "is not a DNS name"),
            ("zone_id=example.com", "hosted zone"),
            ("key_name=temps\nkey_secret=CANARY!", "base64"),
            ("key_secret=YQ==", "both `key_name` and `key_secret`"),
            ("key_algorithm=hmac-md5", "hmac-sha256 or"),
            ("token=Bearer CANARY", "without spaces"),
            ("url=api.example.com", "a URL"),
            ("run=dns.sh", "absolute path"),
        ] {
            let error = check(text).unwrap_err();
            assert!(error.contains(expected) && !error.contains("CANARY"), "{text}: {error}");
        }
    }
}
