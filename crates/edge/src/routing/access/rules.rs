//! Password and IP allowlist checks, and the request credentials that they use.

use std::cell::{Cell, OnceCell};
use std::hash::{Hash, Hasher};
use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{
    ACCESS_CONTROL_REQUEST_METHOD, AUTHORIZATION, COOKIE, HeaderMap, HeaderValue, ORIGIN, UPGRADE,
};
use http::{Method, Request};
use http_body::Body;
use temps_core::routing::table;
use tracing::warn;

use crate::client::connections::Client;
use crate::client::network::Network;
use crate::upstream::forwarded_headers::{client_address, real_ip};

/// Names of the cookie that is set once a browser has sent the password, so that the application can use the
/// `Authorization` header itself. The second is followed by the environment's ID, because environments can
/// share a host.
const PREVIEW_COOKIE: &str = "temps-preview";
pub(crate) const LOGIN_COOKIE_PREFIX: &str = "temps_login_";
/// Maximum number of login cookies to check per request, because each one amounts to a password guess. A
/// browser sends several only if it has one for each of several path prefixes.
const MAX_LOGIN_COOKIES: usize = 3;

/// A password and an IP allowlist. An unparsable value matches no request.
#[derive(Debug)]
pub(crate) struct Rules {
    /// `None` if all addresses are allowed.
    networks: Option<Vec<Network>>,
    /// SHA-256 of `user:password`.
    login_hash: Option<Vec<u8>>,
    /// The `name=value` of the cookie that stands in for the password, if there is one.
    cookie: Option<String>,
    allows_preflight: bool,
    /// Hash of the rules, identical on every edge.
    pub(super) fingerprint: HeaderValue,
}

/// Why a request is denied. `Login` sorts first, because the client can fix it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Denial {
    Login,
    Network,
}

/// The address and login of one request. Each is parsed at most once, and only if a rule needs it.
#[derive(Debug)]
pub(crate) struct Requester<'a> {
    /// `None` if another edge forwarded the request.
    client: Option<&'a Client>,
    /// Whether a client sent a CORS preflight request.
    pub(crate) is_preflight: bool,
    /// Whether to treat the password and the cookie as wrong, even if they are correct; see
    /// [`crate::client::requests::guesses`].
    pub(crate) ignores_login: Cell<bool>,
    address: OnceCell<Option<IpAddr>>,
    login_hash: OnceCell<Option<Digest>>,
    /// The `Cookie` headers as they arrived, before the login cookie was removed.
    cookies: OnceCell<Vec<HeaderValue>>,
}

impl Rules {
    pub(super) fn new(
        allow: &[String],
        login: Option<&str>,
        uses_cookie: bool,
        route: &table::Route,
    ) -> Self {
        let parse_network = |text: &String| {
            text.parse().inspect_err(|error| warn!(%error, "invalid network in an allowlist")).ok()
        };
        let hash = login.map(|text| hex::decode(text).unwrap_or_default());
        let fingerprint_input =
            format!("{}|{}", allow.join(","), login.map(|login| format!("={login}")).unwrap_or_default());
        Self {
            networks: (!allow.is_empty()).then(|| allow.iter().filter_map(parse_network).collect()),
            cookie: hash
                .as_ref()
                .filter(|hash| !hash.is_empty() && (uses_cookie || route.options.preview))
                .map(|hash| login_cookie(hash, route)),
            login_hash: hash,
            allows_preflight: route.options.allow_preflight,
            fingerprint: HeaderValue::try_from(&sha256_hex(fingerprint_input.as_bytes())[..32])
                .expect("a hex string is a valid header value"),
        }
    }

    pub(super) fn check(&self, requester: &Requester<'_>, headers: &HeaderMap) -> Result<(), Denial> {
        if !self.allows_address(requester, headers) {
            return Err(Denial::Network);
        }
        let has_login = self.login_hash.is_none()
            || self.matches_login(requester, headers)
            || self.has_cookie(requester, headers)
            || self.allows_preflight && requester.is_preflight;
        if has_login { Ok(()) } else { Err(Denial::Login) }
    }

    pub(super) fn allows_address(&self, requester: &Requester<'_>, headers: &HeaderMap) -> bool {
        let Some(networks) = &self.networks else { return true };
        requester
            .address(headers)
            .is_some_and(|address| networks.iter().any(|network| network.contains(address)))
    }

    /// Returns whether a password is required and the request carries it.
    pub(crate) fn matches_login(&self, requester: &Requester<'_>, headers: &HeaderMap) -> bool {
        let Some(expected_hash) = &self.login_hash else { return false };
        !requester.ignores_login.get()
            && requester.login_hash(headers).is_some_and(|supplied_hash| {
                verify_slices_are_equal(supplied_hash.as_ref(), expected_hash).is_ok()
            })
    }

    /// Returns whether the request's password or cookie is correct, or `None` if there is none to check.
    pub(crate) fn judge_login(&self, requester: &Requester<'_>, headers: &HeaderMap) -> Option<bool> {
        if self.login_hash.is_none() || !self.allows_address(requester, headers) {
            return None;
        }
        if self.matches_login(requester, headers) {
            return Some(true);
        }
        self.judge_cookies(requester, headers).or_else(|| requester.login_hash(headers).map(|_| false))
    }

    /// Hashes everything that [`Self::judge_login`] compares.
    pub(crate) fn hash_login(
        &self,
        requester: &Requester<'_>,
        headers: &HeaderMap,
        hasher: &mut impl Hasher,
    ) {
        (&self.login_hash, requester.login_hash(headers).map(Digest::as_ref)).hash(hasher);
        self.login_cookies(requester, headers).into_iter().flatten().for_each(|pair| pair.hash(hasher));
    }

    /// Whether a cookie stands in for the password, which the application then never gets.
    pub(crate) fn uses_cookie(&self) -> bool {
        self.cookie.is_some()
    }

    /// Returns whether there is a password or an allowlist. A release can have neither beside one that does.
    pub(crate) fn is_restrictive(&self) -> bool {
        self.login_hash.is_some() || self.networks.is_some()
    }

    /// Returns the `name=value` cookie to set if the browser sent the password but has no cookie yet.
    pub(crate) fn new_cookie(&self, requester: &Requester<'_>, headers: &HeaderMap) -> Option<&str> {
        self.cookie
            .as_deref()
            .filter(|_| self.matches_login(requester, headers) && !self.has_cookie(requester, headers))
    }

    fn has_cookie(&self, requester: &Requester<'_>, headers: &HeaderMap) -> bool {
        !requester.ignores_login.get() && self.judge_cookies(requester, headers) == Some(true)
    }

    fn judge_cookies(&self, requester: &Requester<'_>, headers: &HeaderMap) -> Option<bool> {
        let cookie = self.cookie.as_ref()?;
        self.login_cookies(requester, headers)?
            .map(|pair| verify_slices_are_equal(pair, cookie.as_bytes()).is_ok())
            .max()
    }

    fn login_cookies<'a>(
        &'a self,
        requester: &'a Requester<'_>,
        headers: &HeaderMap,
    ) -> Option<impl Iterator<Item = &'a [u8]>> {
        let cookie = self.cookie.as_ref()?;
        let name = &cookie.as_bytes()[..=cookie.find('=')?];
        let lines = requester.cookies.get_or_init(|| headers.get_all(COOKIE).iter().cloned().collect());
        let pairs = lines.iter().flat_map(|line| line.as_bytes().split(|b| *b == b';'));
        Some(pairs.map(<[u8]>::trim_ascii).filter(move |pair| pair.starts_with(name)).take(MAX_LOGIN_COOKIES))
    }
}

impl<'a> Requester<'a> {
    pub(crate) fn from_client(client: &'a Client, request: &Request<impl Body>) -> Self {
        let has_header = |name| request.headers().contains_key(name);
        let is_preflight = request.method() == Method::OPTIONS
            && has_header(ORIGIN)
            && has_header(ACCESS_CONTROL_REQUEST_METHOD)
            && !has_header(UPGRADE)
            && request.body().is_end_stream();
        Self { client: Some(client), is_preflight, ..Self::forwarded() }
    }

    pub(crate) fn forwarded() -> Self {
        Self {
            client: None,
            is_preflight: false,
            ignores_login: Cell::new(false),
            address: OnceCell::new(),
            login_hash: OnceCell::new(),
            cookies: OnceCell::new(),
        }
    }

    pub(crate) fn address(&self, headers: &HeaderMap) -> Option<IpAddr> {
        *self.address.get_or_init(|| match self.client {
            Some(client) => Some(client_address(headers, client)),
            // The edge that accepted the request has set this header.
            None => real_ip(headers),
        })
    }

    fn login_hash(&self, headers: &HeaderMap) -> Option<&Digest> {
        let compute_hash = || {
            let (scheme, encoded_login) = headers.get(AUTHORIZATION)?.to_str().ok()?.split_once(' ')?;
            let login =
                scheme.eq_ignore_ascii_case("basic").then(|| STANDARD.decode(encoded_login.trim()))?;
            Some(digest(&SHA256, &login.ok()?))
        };
        self.login_hash.get_or_init(compute_hash).as_ref()
    }
}

/// Derives the cookie from the password's hash, so that all edges accept it until the password changes.
fn login_cookie(hash: &[u8], route: &table::Route) -> String {
    let value = |purpose: &str| sha256_hex(&[hash, purpose.as_bytes()].concat());
    if route.options.preview {
        return format!("{PREVIEW_COOKIE}={}", value(" was shown"));
    }
    let name = format!("{LOGIN_COOKIE_PREFIX}{}", route.environment.0);
    format!("{name}={}", value(&name))
}

fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}
