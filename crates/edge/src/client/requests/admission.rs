//! Per-route processing before a request is forwarded: host redirects, access control by network or password,
//! and prefix stripping.

use http::header::{HeaderMap, HeaderName, HeaderValue};
use http::uri::PathAndQuery;
use http::{Request, Uri};
use temps_core::routing::table::Options;

use super::requested_host::RequestedHost;
use crate::client::connections::Client;
use crate::client::headers::remove_matching;
use crate::client::responses::local_reply::LocalReply;
use crate::routing::access::{self, Denial, Requester};
use crate::routing::table::Route;
use crate::upstream::forwarded_headers::{is_forwarding_header, is_secure};

/// Tells the application which prefix was stripped from the path.
const FORWARDED_PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

#[derive(Debug)]
pub(crate) struct RouteOptions {
    redirect: Option<(String, Vec<String>)>,
    strip_prefix: bool,
    pub(crate) affinity: bool,
    pub(crate) compress: bool,
    /// See [`Options::preview`].
    pub(crate) preview: bool,
    pub(crate) allow_preflight: bool,
    pub(crate) rewrite_redirects: bool,
    /// See [`Options::long_wait`].
    pub(crate) long_wait: bool,
    pub(crate) buffer_uploads: bool,
    /// See [`Options::add_content_length`].
    pub(crate) add_content_length: bool,
}

impl RouteOptions {
    /// Returns `None` if all options have their default values.
    pub(crate) fn from_options(options: &Options) -> Option<Self> {
        if *options == Options::default() {
            return None;
        }
        let Options {
            redirect,
            strip_prefix,
            allow: _,
            login: _,
            affinity,
            compress,
            preview,
            long_wait,
            buffer_uploads,
            add_content_length,
            login_cookie: _,
            allow_preflight,
            rewrite_redirects,
        } = options.clone();
        let rewrite_redirects = rewrite_redirects && strip_prefix;
        Some(Self {
            redirect,
            strip_prefix,
            affinity,
            compress,
            preview,
            allow_preflight,
            rewrite_redirects,
            long_wait,
            buffer_uploads,
            add_content_length,
        })
    }
}

impl From<Denial> for LocalReply {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Login => LocalReply::Unauthorized,
            Denial::Network => LocalReply::Forbidden,
        }
    }
}

/// Returns a local reply if the client must be redirected or denied access.
pub(crate) fn redirect_or_deny<B>(
    route: &Route,
    client: &Client,
    requester: &Requester<'_>,
    host: &RequestedHost,
    request: &Request<B>,
) -> Option<LocalReply> {
    let headers = request.headers();
    if let Some((target_host, aliases)) = route.options.as_ref().and_then(|options| options.redirect.as_ref())
        && aliases.iter().any(|alias| alias == host.name())
    {
        return redirect_location(is_secure(headers, client), target_host, &host.header, request.uri())
            .map(LocalReply::Redirect);
    }
    access::authorize(route, requester, headers).err().map(LocalReply::from)
}

/// Builds the same URL on another host, keeping the requested port.
fn redirect_location(
    is_secure: bool,
    target_host: &str,
    host: &HeaderValue,
    uri: &Uri,
) -> Option<HeaderValue> {
    let port = host.to_str().ok().and_then(|host| host.rsplit_once(':')).map(|(_, port)| port);
    let port = port.filter(|port| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()));
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let scheme = if is_secure { "https" } else { "http" };
    HeaderValue::try_from(format!("{scheme}://{target_host}{port}{path}").into_bytes()).ok()
}

/// Returns the URI to send to the application, unless it is `uri` itself. A stripped prefix is reported in
/// `X-Forwarded-Prefix`.
pub(crate) fn rewrite_uri(
    route: &Route,
    requester: &Requester<'_>,
    uri: &Uri,
    headers: &mut HeaderMap,
) -> Option<Uri> {
    let options = route.options.as_ref()?;
    let mut new_uri = None;
    // A preflight without the password gets to say no more than its purpose requires.
    if requester.is_preflight && options.allow_preflight {
        remove_matching(headers, |name| {
            !(matches!(name, "host" | "origin")
                || name.starts_with("access-control-request-")
                || is_forwarding_header(name))
        });
        new_uri = Some(uri.path().parse::<Uri>().unwrap_or_default());
    }
    let Some(prefix) = route.prefix.as_deref().filter(|_| options.strip_prefix) else { return new_uri };
    let target = new_uri.as_ref().unwrap_or(uri).path_and_query().map_or("/", PathAndQuery::as_str);
    let rest = target.strip_prefix(prefix).unwrap_or(target);
    let rest = if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") };
    let Ok(stripped_path) = PathAndQuery::try_from(rest) else { return new_uri };
    if let Ok(prefix) = HeaderValue::from_bytes(prefix.as_bytes()) {
        headers.insert(FORWARDED_PREFIX, prefix);
    }
    Some(Uri::from(stripped_path))
}
