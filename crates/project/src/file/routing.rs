//! Reads `[routes]`: which requests reach an environment, and how the edge handles them.

use std::collections::BTreeSet;

use temps_core::model::{Https, RouteOptions, RouteRules};
use temps_core::routing::host;
use temps_core::text::parse;
use toml::Spanned;

use super::raw;
use super::validate::Problems;
use crate::invisible;

/// Applies the file's route settings on top of `base`.
pub(super) fn merge_routes(base: RouteRules, raw: &raw::Routes, problems: &mut Problems) -> RouteRules {
    if let Some(public) = raw.public.as_ref().filter(|public| !public.get_ref())
        && raw.domains.as_ref().is_some_and(|domains| !domains.is_empty())
    {
        problems.report(
            public.span(),
            "an application with `domains` is public; remove either `domains` or `public = false`",
        );
    }
    // An environment's `public = false` also applies to the domains that it would inherit.
    let mut base = base;
    if raw.public.as_ref().is_some_and(|public| !public.get_ref()) {
        take_domains(&mut base);
    }
    RouteRules {
        domains: raw.domains.as_ref().map_or(base.domains, |value| parse_domains(value, problems)),
        path_prefix: parse_path_prefix(raw, problems).unwrap_or(base.path_prefix),
        https: raw.https.as_ref().map_or(base.https, |value| parse_https(value, problems)),
        hsts: raw.hsts.as_ref().map_or(base.hsts, |value| parse_hsts(value, problems)),
        options: merge_options(base.options, raw, problems),
        public: raw.public.as_ref().map(|value| *value.get_ref()).or(base.public),
    }
}

/// Removes the domains and those that redirect to them, and returns both.
pub(super) fn take_domains(routes: &mut RouteRules) -> Vec<String> {
    routes.domains.drain(..).chain(routes.options.redirect_from.drain(..)).collect()
}

fn merge_options(base: RouteOptions, raw: &raw::Routes, problems: &mut Problems) -> RouteOptions {
    let to_strings = |value: &Vec<Spanned<String>>| value.iter().map(|text| text.get_ref().clone()).collect();
    RouteOptions {
        redirect_from: raw
            .redirect_from
            .as_ref()
            .map_or(base.redirect_from, |value| parse_domains(value, problems)),
        strip_prefix: raw.strip_prefix.as_ref().map_or(base.strip_prefix, |value| *value.get_ref()),
        allow: raw.allow.as_ref().map_or(base.allow, to_strings),
        basic_auth: raw.basic_auth.as_ref().map(|value| value.get_ref().clone()).or(base.basic_auth),
        affinity: raw.affinity.as_ref().map_or(base.affinity, |value| *value.get_ref()),
        compress: raw.compress.as_ref().map_or(base.compress, |value| *value.get_ref()),
        pass_authorization: raw.pass_authorization.or(base.pass_authorization),
        allow_preflight: raw.allow_preflight.unwrap_or(base.allow_preflight),
        rewrite_redirects: raw.rewrite_redirects.or(base.rewrite_redirects),
    }
}

fn parse_domains(value: &[Spanned<String>], problems: &mut Problems) -> Vec<String> {
    let mut seen_hosts = BTreeSet::new();
    let mut hosts = Vec::new();
    for domain in value {
        let host = normalize_host(domain, problems);
        // IDNA turns a no-break space into a plain one, which only the cluster would reject.
        if host != *domain.get_ref()
            && host.contains(' ')
            && let Some(description) = invisible::describe_first(domain.get_ref())
        {
            problems.report(domain.span(), format!("in this domain, {description}"));
        }
        if seen_hosts.insert(host.clone()) {
            hosts.push(host);
        } else {
            problems.report(domain.span(), format!("the domain \"{host}\" is listed twice"));
        }
    }
    hosts
}

fn parse_path_prefix(raw: &raw::Routes, problems: &mut Problems) -> Option<String> {
    let prefix = raw.path_prefix.as_ref()?;
    if let Err(error) = parse::url_path("path_prefix", prefix.get_ref()) {
        problems.report_parse_error(prefix.span(), error);
    }
    if prefix.get_ref().contains(['?', '#']) {
        problems.report(prefix.span(), "`path_prefix` must be a path without `?` or `#`");
    }
    let trimmed_prefix = prefix.get_ref().trim_end_matches('/');
    Some(if trimmed_prefix.is_empty() { "/".to_owned() } else { trimmed_prefix.to_owned() })
}

fn parse_https(value: &Spanned<String>, problems: &mut Problems) -> Https {
    match value.get_ref().as_str() {
        "redirect" => Https::Redirect,
        "optional" => Https::Optional,
        other => {
            problems
                .report(value.span(), format!("`https` must be \"redirect\" or \"optional\", not {other:?}"));
            Https::default()
        }
    }
}

/// Reads the HSTS `max-age` in seconds. Zero disables the header.
fn parse_hsts(value: &Spanned<u64>, problems: &mut Problems) -> Option<u64> {
    let seconds = *value.get_ref();
    if seconds > MAX_HSTS_SECONDS {
        problems
            .report(value.span(), format!("`hsts` must be at most {MAX_HSTS_SECONDS} seconds (three years)"));
    }
    Some(seconds).filter(|seconds| *seconds > 0)
}

const MAX_HSTS_SECONDS: u64 = 3 * 365 * 24 * 60 * 60;

pub(super) fn normalize_host(value: &Spanned<String>, problems: &mut Problems) -> String {
    host::normalise_pattern(value.get_ref()).unwrap_or_else(|reason| {
        let reason = invisible::describe_first(value.get_ref()).unwrap_or_else(|| reason.to_string());
        problems.report(value.span(), format!("\"{}\": {reason}", value.get_ref()));
        value.get_ref().clone()
    })
}
