//! Reads `[routes]`: which requests reach an environment, and how the edge handles them.

use std::collections::BTreeSet;

use temps_core::model::{Https, RouteOptions, RouteRules};
use temps_core::routing::host;
use temps_core::text::parse;

use super::entry::Entry;
use crate::invisible;

const MAX_HSTS_SECONDS: u64 = 3 * 365 * 24 * 60 * 60;

/// Applies the file's route settings on top of `base`.
pub(super) fn merge_routes(mut base: RouteRules, section: Entry<'_>) -> RouteRules {
    let public = section.at("public");
    if public.read() == Some(false) {
        if section.at("domains").items().next().is_some() {
            public.report(
                "an application with `domains` is public; remove either `domains` or `public = false`",
            );
        }
        // An environment's `public = false` also applies to the domains that it would inherit.
        take_domains(&mut base);
    }
    RouteRules {
        domains: section.get("domains").map_or(base.domains, parse_domains),
        path_prefix: section.get("path_prefix").map_or(base.path_prefix, parse_path_prefix),
        https: section.get("https").map_or(base.https, parse_https),
        hsts: section.get("hsts").map_or(base.hsts, parse_hsts),
        options: merge_options(base.options, section),
        public: public.read().or(base.public),
    }
}

/// Removes the domains and those that redirect to them, and returns both.
pub(super) fn take_domains(routes: &mut RouteRules) -> Vec<String> {
    routes.domains.drain(..).chain(routes.options.redirect_from.drain(..)).collect()
}

fn merge_options(base: RouteOptions, section: Entry<'_>) -> RouteOptions {
    RouteOptions {
        redirect_from: section.get("redirect_from").map_or(base.redirect_from, parse_domains),
        strip_prefix: section.at("strip_prefix").read().unwrap_or(base.strip_prefix),
        allow: section.at("allow").read().unwrap_or(base.allow),
        basic_auth: section.at("basic_auth").read().or(base.basic_auth),
        affinity: section.at("affinity").read().unwrap_or(base.affinity),
        compress: section.at("compress").read().unwrap_or(base.compress),
        pass_authorization: section.at("pass_authorization").read().or(base.pass_authorization),
        allow_preflight: section.at("allow_preflight").read().unwrap_or(base.allow_preflight),
        rewrite_redirects: section.at("rewrite_redirects").read().or(base.rewrite_redirects),
    }
}

fn parse_domains(list: Entry<'_>) -> Vec<String> {
    let mut seen_hosts = BTreeSet::new();
    let mut hosts = Vec::new();
    for domain in list.items() {
        let host = normalize_host(domain);
        // IDNA turns a no-break space into a plain one, which only the cluster would reject.
        if host != domain.text()
            && host.contains(' ')
            && let Some(description) = invisible::describe_first(domain.text())
        {
            domain.report(format!("in this domain, {description}"));
        }
        if seen_hosts.insert(host.clone()) {
            hosts.push(host);
        } else {
            domain.report(format!("the domain \"{host}\" is listed twice"));
        }
    }
    hosts
}

fn parse_path_prefix(prefix: Entry<'_>) -> String {
    if let Err(error) = parse::url_path("path_prefix", prefix.text()) {
        prefix.report_parse_error(error);
    }
    if prefix.text().contains(['?', '#']) {
        prefix.report("`path_prefix` must be a path without `?` or `#`");
    }
    let trimmed_prefix = prefix.text().trim_end_matches('/');
    if trimmed_prefix.is_empty() { "/".to_owned() } else { trimmed_prefix.to_owned() }
}

fn parse_https(entry: Entry<'_>) -> Https {
    match entry.text() {
        "redirect" => Https::Redirect,
        "optional" => Https::Optional,
        other => {
            entry.report(format!("`https` must be \"redirect\" or \"optional\", not {other:?}"));
            Https::default()
        }
    }
}

/// Reads the HSTS `max-age` in seconds. Zero disables the header.
fn parse_hsts(entry: Entry<'_>) -> Option<u64> {
    let seconds: u64 = entry.read()?;
    if seconds > MAX_HSTS_SECONDS {
        entry.report(format!("`hsts` must be at most {MAX_HSTS_SECONDS} seconds (three years)"));
    }
    (seconds > 0).then_some(seconds)
}

fn normalize_host(entry: Entry<'_>) -> String {
    let text = entry.text();
    host::normalise_pattern(text).unwrap_or_else(|reason| {
        let reason = invisible::describe_first(text).unwrap_or_else(|| reason.to_string());
        entry.report(format!("\"{text}\": {reason}"));
        text.to_owned()
    })
}
