//! Validates domains and the options of routes.

use std::collections::BTreeSet;

use super::invalid;
use crate::command::Rejection;
use crate::model::{Redacted, RouteOptions, RouteRules, Spec, Variables};
use crate::routing::network::Network;
use crate::version::LogFormat;

pub(super) fn check_route_options(routes: &RouteRules, format: LogFormat) -> Result<(), Rejection> {
    let RouteOptions { redirect_from, strip_prefix, allow, .. } = &routes.options;
    if !redirect_from.is_empty() && routes.domains.first().is_none_or(|first| first.starts_with('*')) {
        return Err(invalid(
            "routes.redirect_from needs routes.domains: clients are redirected to the first domain",
        ));
    }
    let domains: BTreeSet<_> = routes.domains.iter().collect();
    for name in redirect_from {
        check_domain(name, format)?;
        if domains.contains(name) {
            return Err(invalid(format!(
                "{name} is in both routes.domains and routes.redirect_from; remove it from one of the lists"
            )));
        }
    }
    if *strip_prefix && routes.path_prefix == "/" {
        return Err(invalid("routes.strip_prefix needs a routes.path_prefix such as \"/api\""));
    }
    match allow.iter().find(|text| Network::parse(text).is_none()) {
        Some(text) => Err(invalid(format!(
            "routes.allow: {text:?} is not a valid network; use an IP address or a range such as \"10.0.0.0/8\""
        ))),
        None => Ok(()),
    }
}

/// Checks that the variable named by `routes.basic_auth` is set to `user:password`.
pub(in crate::apply) fn check_basic_auth(
    spec: &Spec,
    (project, environment): (&str, &str),
    variables: &Variables,
    format: LogFormat,
) -> Result<(), Rejection> {
    let Some(name) = &spec.routes.options.basic_auth else { return Ok(()) };
    let environment = if spec.preview.is_some() { crate::model::PREVIEW_ENVIRONMENT } else { environment };
    let command = format!("temps secrets set {name} {}", crate::text::flags(project, environment));
    if format.refuses_password_hashes() && variables.get(name).is_some_and(|login| is_htpasswd_line(&login.0))
    {
        return Err(invalid(format!(
            "routes.basic_auth: the variable {name} holds a password hash as in an htpasswd file, so no visitor could log in; set `USER:PASSWORD` itself with `{command}`"
        )));
    }
    let is_login = |value: &Redacted| value.0.split_once(':').is_some_and(|(user, _)| !user.is_empty());
    if variables.get(name).is_some_and(is_login) {
        return Ok(());
    }
    Err(invalid(format!(
        "routes.basic_auth names the variable {name}, which must have a value of the form `user:password`; set it with `{command}`"
    )))
}

/// Whether `login` is a user name and a password hash. Compose files double each `$`.
fn is_htpasswd_line(login: &str) -> bool {
    const SCHEMES: [&str; 8] = ["$apr1$", "$1$", "$2a$", "$2b$", "$2y$", "$5$", "$6$", "{SHA}"];
    /// MD5 with a salt of one character.
    const MIN_HASH_LEN: usize = 27;
    let hash = login.split_once(':').map_or("", |(_, hash)| hash).replace("$$", "$");
    hash.len() >= MIN_HASH_LEN && SCHEMES.iter().any(|scheme| hash.starts_with(scheme))
}

/// Validates a domain: either a normalised host name, or a wildcard such as `*.example.com`, which matches
/// direct subdomains.
pub(in crate::apply) fn check_domain(name: &str, format: LogFormat) -> Result<(), Rejection> {
    let base_domain = name
        .strip_prefix("*.")
        .filter(|base| format.has_wildcard_domains() && base.contains('.'))
        .unwrap_or(name);
    match crate::routing::host::normalise(base_domain) {
        Ok(canonical_name) if canonical_name == *base_domain => Ok(()),
        Ok(canonical_name) => Err(invalid(format!("the domain {name:?} must be written {canonical_name:?}"))),
        Err(e) => Err(invalid(format!("invalid domain {name:?}: {e}"))),
    }
}
