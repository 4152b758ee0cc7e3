//! Changes that a route's options make to its responses: the login cookie, the headers of previews,
//! redirects below a stripped prefix, and HSTS.

use http::Response;
use http::header::{HeaderMap, HeaderName, HeaderValue, LOCATION, VARY};

use super::body::ResponseBody;
use super::cookies;
use crate::client::connections::{Client, tls};
use crate::client::requests::requested_host::RequestedHost;
use crate::routing::access::{Requester, Rules};
use crate::routing::table::Route;
use crate::upstream::forwarded_headers::is_secure;

/// Controls indexing by search engines.
const ROBOTS_TAG: HeaderName = HeaderName::from_static("x-robots-tag");

/// The changes to the response to one request.
#[derive(Debug)]
pub(in crate::client) struct ResponseRules {
    is_preview: bool,
    /// Whether the route has a password or an allowlist. A shared cache applies neither, and would serve the
    /// response to anybody.
    is_private: bool,
    /// Cookie that admits the browser on later requests.
    login_cookie: Option<HeaderValue>,
    /// Whether the request is a CORS preflight that needed no password.
    is_open_preflight: bool,
    /// The stripped prefix, if it is added to `Location`.
    redirect_prefix: Option<Box<str>>,
    /// The HSTS `max-age` in seconds, on TLS connections only.
    hsts_max_age: Option<u64>,
}

impl ResponseRules {
    /// Returns `None` if the route has no options, no access rules and no HSTS.
    pub(in crate::client) fn for_request(
        route: &Route,
        client: &Client,
        requester: &Requester<'_>,
        headers: &HeaderMap,
    ) -> Option<Self> {
        let options = route.options.as_ref();
        let is_private = route.access.rules().any(Rules::is_restrictive);
        let hsts_max_age = route.hsts_max_age.filter(|_| client.cert.is_some());
        if options.is_none() && !is_private && hsts_max_age.is_none() {
            return None;
        }
        let is_preview = options.is_some_and(|options| options.preview);
        let with_attributes = |cookie: &str| {
            let scope = match route.prefix.as_deref() {
                _ if is_preview => "Path=/; Max-Age=604800".to_owned(),
                prefix => format!("Path={}", prefix.unwrap_or("/")),
            };
            let secure = if is_secure(headers, client) { "; Secure" } else { "" };
            HeaderValue::try_from(format!("{cookie}; {scope}; HttpOnly; SameSite=Lax{secure}")).ok()
        };
        let cookie = route.access.rules().find_map(|rules| rules.new_cookie(requester, headers));
        Some(Self {
            is_preview,
            is_private,
            login_cookie: cookie.and_then(with_attributes),
            is_open_preflight: options.is_some_and(|options| options.allow_preflight)
                && requester.is_preflight,
            redirect_prefix: options
                .filter(|options| options.rewrite_redirects)
                .and_then(|_| route.prefix.clone()),
            hsts_max_age,
        })
    }

    pub(in crate::client) fn apply(self, host: &RequestedHost, response: &mut Response<ResponseBody>) {
        if self.is_open_preflight {
            keep_only_cors(response);
        }
        if let Some(seconds) = self.hsts_max_age {
            tls::add_hsts(response, seconds);
        }
        let headers = response.headers_mut();
        if self.is_preview {
            headers.insert(ROBOTS_TAG, HeaderValue::from_static("noindex, nofollow"));
        }
        match self.login_cookie {
            Some(cookie) => cookies::add_private_cookie(headers, cookie),
            None if self.is_private => cookies::make_private(headers),
            None => {}
        }
        if let Some(prefix) = self.redirect_prefix
            && let Some(location) = headers.get_mut(LOCATION)
            && let Some(new_location) = add_prefix(location, &host.header, &prefix)
        {
            *location = new_location;
        }
    }
}

/// Reduces a response to its status and CORS headers. An application that ignores the method would otherwise
/// show its pages without the password.
fn keep_only_cors(response: &mut Response<ResponseBody>) {
    let is_cors = |name: &HeaderName| name == VARY || name.as_str().starts_with("access-control-");
    let cors_headers = response.headers().iter().filter(|(name, _)| is_cors(name));
    let headers = cors_headers.map(|(name, value)| (name.clone(), value.clone())).collect();
    *response.headers_mut() = headers;
    response.body_mut().clear();
}

/// Inserts `prefix` into a location on `host`. Returns `None` for other hosts, for relative paths, and if the
/// application has added the prefix itself.
fn add_prefix(location: &HeaderValue, host: &HeaderValue, prefix: &str) -> Option<HeaderValue> {
    const PATH_DELIMITERS: [char; 3] = ['/', '?', '#'];
    let location = std::str::from_utf8(location.as_bytes()).ok()?;
    let path = match ["https://", "http://", "//"].iter().find_map(|start| location.strip_prefix(start)) {
        Some(rest) => {
            let (authority, path) = rest.split_at(rest.find(PATH_DELIMITERS).unwrap_or(rest.len()));
            let is_same_host = without_default_port(authority)
                .eq_ignore_ascii_case(without_default_port(host.to_str().ok()?));
            is_same_host.then_some(path)?
        }
        None => location.starts_with('/').then_some(location)?,
    };
    if path.strip_prefix(prefix).is_some_and(|rest| rest.is_empty() || rest.starts_with(PATH_DELIMITERS)) {
        return None;
    }
    HeaderValue::try_from(format!("{}{prefix}{path}", location.strip_suffix(path)?).into_bytes()).ok()
}

fn without_default_port(authority: &str) -> &str {
    [":443", ":80"].iter().find_map(|port| authority.strip_suffix(port)).unwrap_or(authority)
}
