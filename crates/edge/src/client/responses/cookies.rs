//! Adds the edge's cookies to responses and keeps those responses out of shared caches, which would pass the
//! cookie on to other visitors.

use http::header::{CACHE_CONTROL, EXPIRES, HeaderMap, HeaderName, HeaderValue, SET_COOKIE};

/// Headers that CDNs obey in place of `Cache-Control`.
const CDN_CACHE_HEADERS: [HeaderName; 3] = [
    HeaderName::from_static("cdn-cache-control"),
    HeaderName::from_static("cloudflare-cdn-cache-control"),
    HeaderName::from_static("surrogate-control"),
];

/// Whether the application allows shared caches to store the response.
pub(crate) fn is_publicly_cacheable(headers: &HeaderMap) -> bool {
    let has_directive =
        |names: &[&str]| directives(headers).any(|d| names.iter().any(|name| directive_has_name(d, name)));
    CDN_CACHE_HEADERS.iter().any(|name| headers.contains_key(name))
        || !is_private(headers)
            && (has_directive(&["public", "s-maxage", "max-age"]) || headers.contains_key(EXPIRES))
}

/// Adds a cookie and marks the response private, because shared caches may store it unless told otherwise.
pub(crate) fn add_private_cookie(headers: &mut HeaderMap, cookie: HeaderValue) {
    make_private(headers);
    headers.append(SET_COOKIE, cookie);
}

/// Keeps a response out of shared caches.
pub(crate) fn make_private(headers: &mut HeaderMap) {
    for name in CDN_CACHE_HEADERS {
        headers.remove(name);
    }
    if !is_private(headers) {
        let should_keep =
            |d: &&str| !["public", "s-maxage", "private"].iter().any(|name| directive_has_name(d, name));
        let cache_directives: Vec<_> =
            ["private"].into_iter().chain(directives(headers).filter(should_keep)).collect();
        let cache_control =
            HeaderValue::try_from(cache_directives.join(", ")).unwrap_or(HeaderValue::from_static("private"));
        headers.insert(CACHE_CONTROL, cache_control);
    }
}

fn is_private(headers: &HeaderMap) -> bool {
    directives(headers).any(|d| d.eq_ignore_ascii_case("private") || d.eq_ignore_ascii_case("no-store"))
}

fn directives(headers: &HeaderMap) -> impl Iterator<Item = &str> {
    let lines = headers.get_all(CACHE_CONTROL).iter().filter_map(|line| line.to_str().ok());
    lines.flat_map(|line| line.split(',')).map(str::trim).filter(|directive| !directive.is_empty())
}

fn directive_has_name(directive: &str, name: &str) -> bool {
    directive.split('=').next().is_some_and(|key| key.eq_ignore_ascii_case(name))
}
