//! What is done for an application before an instance is asked: clients that are sent to another name, let in by their
//! network or a password, and those that keep their instance.

use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use http::uri::PathAndQuery;
use http::{Request, Uri};
use temps_core::table::Options;

use crate::client::answer::Why;
use crate::client::connections::Client;
use crate::client::cookies;
use crate::client::requested_host::Asked;
use crate::process::worker::Worker;
use crate::routing::access::{self, Denial, Visitor};
use crate::upstream::forwarded_headers::is_secure;

/// What an application is told of a prefix that is not in its paths.
const PREFIX: HeaderName = HeaderName::from_static("x-forwarded-prefix");

/// What search engines are told.
const ROBOTS: HeaderName = HeaderName::from_static("x-robots-tag");

/// What is wanted of one application.
#[derive(Debug)]
pub(crate) struct Entry {
    redirect: Option<(String, Vec<String>)>,
    strips: bool,
    pub(crate) keeps: bool,
    pub(crate) packs: bool,
    /// See [`Options::preview`].
    pub(crate) preview: bool,
}

impl Entry {
    /// `None` where nothing is wanted.
    pub(crate) fn of(options: &Options) -> Option<Self> {
        if *options == Options::default() {
            return None;
        }
        let Options { redirect, strip_prefix, allow: _, login: _, affinity, compress, preview } =
            options.clone();
        Some(Self { redirect, strips: strip_prefix, keeps: affinity, packs: compress, preview })
    }
}

impl From<Denial> for Why {
    fn from(denial: Denial) -> Self {
        match denial {
            Denial::Login => Why::NoLogin,
            Denial::Network => Why::NotAllowed,
        }
    }
}

/// What a client is answered that is not let in, or not here.
pub(crate) fn instead<B>(
    worker: &Worker,
    client: &Client,
    visitor: &Visitor<'_>,
    asked: &Asked,
    request: &Request<B>,
) -> Option<Why> {
    let (host, uri) = (asked.name(), request.uri());
    let headers = request.headers();
    let answer = worker.route(host, uri.path(), |route| {
        if let Some((to, names)) = route.entry.as_ref().and_then(|entry| entry.redirect.as_ref())
            && names.iter().any(|name| name == host)
        {
            return there(is_secure(headers, client), to, &asked.host, uri).map(Why::Elsewhere);
        }
        access::admit(route, visitor, headers).err().map(Why::from)
    });
    answer.flatten()
}

/// What answers of a preview say beside what the application does.
#[derive(Debug)]
pub(crate) struct Previewed {
    /// Lets the browser in from now on.
    pass: Option<HeaderValue>,
}

impl Previewed {
    /// `None` where a request is for no preview.
    pub(crate) fn of<B>(
        worker: &Worker,
        client: &Client,
        visitor: &Visitor<'_>,
        name: &str,
        request: &Request<B>,
    ) -> Option<Self> {
        let headers = request.headers();
        let pass = worker.route(name, request.uri().path(), |route| {
            route.entry.as_ref().filter(|entry| entry.preview)?;
            Some(route.access.rules().find_map(|rules| rules.new_cookie(visitor, headers)))
        });
        let pass = pass.flatten()?;
        let secure = if is_secure(headers, client) { "; Secure" } else { "" };
        let cookie = |pass| format!("{pass}; Path=/; Max-Age=604800; HttpOnly; SameSite=Lax{secure}");
        Some(Self { pass: pass.map(cookie).and_then(|cookie| HeaderValue::try_from(cookie).ok()) })
    }

    pub(crate) fn tell(self, headers: &mut HeaderMap) {
        headers.insert(ROBOTS, HeaderValue::from_static("noindex, nofollow"));
        if let Some(pass) = self.pass {
            cookies::set(headers, pass);
        }
    }
}

/// The same place at another name, at the port that was asked.
fn there(secure: bool, to: &str, host: &HeaderValue, uri: &Uri) -> Option<HeaderValue> {
    let port = host.to_str().ok().and_then(|host| host.rsplit_once(':')).map(|(_, port)| port);
    let port = port.filter(|port| !port.is_empty() && port.bytes().all(|b| b.is_ascii_digit()));
    let port = port.map_or_else(String::new, |port| format!(":{port}"));
    let path = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let scheme = if secure { "https" } else { "http" };
    HeaderValue::try_from(format!("{scheme}://{to}{port}{path}")).ok()
}

/// The target as the application is to see it, which is told what is missing.
pub(crate) fn inner(
    worker: &Worker,
    visitor: &Visitor<'_>,
    name: &str,
    uri: &Uri,
    headers: &mut HeaderMap,
) -> Uri {
    // The password of a preview is none of the application's.
    let is_ours = worker.route(name, uri.path(), |route| {
        route.entry.as_ref().is_some_and(|entry| entry.preview)
            && route.access.rules().any(|rules| rules.matches_login(visitor, headers))
    });
    if is_ours == Some(true) {
        headers.remove(AUTHORIZATION);
    }
    let prefix =
        worker.prefix(name, uri.path(), |route| route.entry.as_ref().is_some_and(|entry| entry.strips));
    let Some(prefix) = prefix.filter(|prefix| !prefix.is_empty()) else { return uri.clone() };
    let target = uri.path_and_query().map_or("/", PathAndQuery::as_str);
    let rest = target.strip_prefix(&*prefix).unwrap_or(target);
    let rest = if rest.starts_with('/') { rest.to_owned() } else { format!("/{rest}") };
    let Ok(inner) = PathAndQuery::try_from(rest) else { return uri.clone() };
    if let Ok(prefix) = HeaderValue::try_from(&*prefix) {
        headers.insert(PREFIX, prefix);
    }
    Uri::from(inner)
}
