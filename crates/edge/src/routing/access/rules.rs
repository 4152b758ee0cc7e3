//! Password and IP allowlist checks, and the request credentials that they use.

use std::cell::OnceCell;
use std::net::IpAddr;

use aws_lc_rs::constant_time::verify_slices_are_equal;
use aws_lc_rs::digest::{Digest, SHA256, digest};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::header::{AUTHORIZATION, COOKIE, HeaderMap, HeaderValue};
use tracing::warn;

use crate::client::connections::Client;
use crate::client::network::Network;
use crate::upstream::forwarded_headers::{REAL_IP, client_address};

/// Cookie set once a browser has sent a preview's password, so that the application can use the
/// `Authorization` header itself.
const PREVIEW_COOKIE: &str = "temps-preview";

/// A password and an IP allowlist. An unparsable value matches no request.
#[derive(Debug)]
pub(crate) struct Rules {
    /// `None` if all addresses are allowed.
    networks: Option<Vec<Network>>,
    /// SHA-256 of `user:password`.
    login_hash: Option<Vec<u8>>,
    /// The expected value of [`PREVIEW_COOKIE`], for password-protected previews.
    cookie: Option<String>,
    pub(super) is_preview: bool,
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
    address: OnceCell<Option<IpAddr>>,
    login_hash: OnceCell<Option<Digest>>,
}

impl Rules {
    pub(super) fn new(allow: &[String], login: Option<&str>, is_preview: bool) -> Self {
        let parse_network = |text: &String| {
            text.parse().inspect_err(|error| warn!(%error, "invalid network in an allowlist")).ok()
        };
        let hash = login.map(|text| hex::decode(text).unwrap_or_default());
        let cookie_seed = hash.as_ref().filter(|hash| is_preview && !hash.is_empty());
        let fingerprint_input =
            format!("{}|{}", allow.join(","), login.map(|login| format!("={login}")).unwrap_or_default());
        Self {
            networks: (!allow.is_empty()).then(|| allow.iter().filter_map(parse_network).collect()),
            cookie: cookie_seed.map(|hash| sha256_hex(&[&hash[..], b" was shown"].concat())),
            login_hash: hash,
            is_preview,
            fingerprint: HeaderValue::try_from(&sha256_hex(fingerprint_input.as_bytes())[..32])
                .expect("a hex string is a valid header value"),
        }
    }

    pub(super) fn check(&self, requester: &Requester<'_>, headers: &HeaderMap) -> Result<(), Denial> {
        if !self.allows_address(requester, headers) {
            return Err(Denial::Network);
        }
        let has_login =
            self.login_hash.is_none() || self.matches_login(requester, headers) || self.has_cookie(headers);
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
        requester.login_hash(headers).is_some_and(|supplied_hash| {
            verify_slices_are_equal(supplied_hash.as_ref(), expected_hash).is_ok()
        })
    }

    /// Returns the `name=value` cookie to set if the browser sent a preview's password but has no cookie yet.
    pub(crate) fn new_cookie(&self, requester: &Requester<'_>, headers: &HeaderMap) -> Option<String> {
        let cookie = self.cookie.as_ref()?;
        (self.matches_login(requester, headers) && !self.has_cookie(headers))
            .then(|| format!("{PREVIEW_COOKIE}={cookie}"))
    }

    fn has_cookie(&self, headers: &HeaderMap) -> bool {
        let Some(cookie) = &self.cookie else { return false };
        let lines = headers.get_all(COOKIE).iter().filter_map(|line| line.to_str().ok());
        let mut pairs = lines.flat_map(|line| line.split(';')).filter_map(|pair| pair.trim().split_once('='));
        pairs.any(|(name, value)| {
            name == PREVIEW_COOKIE && verify_slices_are_equal(value.as_bytes(), cookie.as_bytes()).is_ok()
        })
    }
}

impl<'a> Requester<'a> {
    pub(crate) fn from_client(client: &'a Client) -> Self {
        Self { client: Some(client), ..Self::forwarded() }
    }

    pub(crate) fn forwarded() -> Self {
        Self { client: None, address: OnceCell::new(), login_hash: OnceCell::new() }
    }

    fn address(&self, headers: &HeaderMap) -> Option<IpAddr> {
        *self.address.get_or_init(|| match self.client {
            Some(client) => Some(client_address(headers, client)),
            // The edge that accepted the request has set this header.
            None => headers.get(REAL_IP)?.to_str().ok()?.parse().ok(),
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

fn sha256_hex(bytes: &[u8]) -> String {
    hex::encode(digest(&SHA256, bytes))
}
