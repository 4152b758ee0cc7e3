//! The `[routes]` section of a release.

use serde::{Deserialize, Serialize};

/// Determines which requests are routed to an environment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteRules {
    /// Host names, normalised by [`crate::routing::host::normalise`].
    pub domains: Vec<String>,
    /// Path prefix. `/` matches all paths.
    pub path_prefix: String,
    /// How plain HTTP requests are handled.
    #[serde(default)]
    pub https: Https,
    /// HSTS `max-age` in seconds (RFC 6797). `None` disables HSTS.
    #[serde(default)]
    pub hsts: Option<u64>,
    #[serde(default, skip_serializing_if = "RouteOptions::is_none")]
    pub options: RouteOptions,
    /// Whether the environment has its default address under the cluster's domain. In a request, `None` leaves the
    /// choice to the cluster. A stored release has either `Some(false)` or `None`, which means that it is public.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub public: Option<bool>,
}

impl RouteRules {
    #[must_use]
    pub fn is_private(&self) -> bool {
        self.public == Some(false)
    }
}

/// Optional processing that edges apply before forwarding a request to an instance.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RouteOptions {
    /// Host names that redirect to the first domain, such as `www.example.com` to `example.com`.
    pub redirect_from: Vec<String>,
    /// Whether to remove the path prefix from forwarded requests and pass it in `X-Forwarded-Prefix`.
    pub strip_prefix: bool,
    /// Allowed client networks, such as `10.0.0.0/8`. Empty allows all clients.
    pub allow: Vec<String>,
    /// Name of the variable that holds the `user:password` for basic authentication (RFC 7617).
    pub basic_auth: Option<String>,
    /// Whether to send each client's requests to the same instance, as long as that instance is serving.
    pub affinity: bool,
    /// Whether to compress text responses if the client supports compression.
    #[serde(default)]
    pub compress: bool,
    /// Whether the application gets the `Authorization` header of `basic_auth`. Otherwise the edge removes the
    /// header and sets a cookie. See [`Self::fill_defaults`] for `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub pass_authorization: Option<bool>,
    /// Whether CORS preflight requests, which never have credentials, are exempt from `basic_auth`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub allow_preflight: bool,
    /// Whether a stripped prefix is added to the `Location` of responses. See [`Self::fill_defaults`] for
    /// `None`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub rewrite_redirects: Option<bool>,
}

impl RouteOptions {
    /// Fills in the defaults for a new release. A release from an old log format may have `None`, which keeps
    /// the behaviour that it was deployed with, so that an upgrade does not change a running application.
    pub(crate) fn fill_defaults(&mut self) {
        if self.basic_auth.is_some() {
            self.pass_authorization.get_or_insert(false);
        }
        if self.strip_prefix {
            self.rewrite_redirects.get_or_insert(true);
        }
    }

    /// Returns whether no option is set.
    #[must_use]
    pub fn is_none(&self) -> bool {
        *self == Self::default()
    }
}

/// How edges handle plain HTTP requests to a domain that has a certificate.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Https {
    /// Redirect to the same URL over HTTPS.
    #[default]
    Redirect,
    /// Serve the request over plain HTTP.
    Optional,
}

impl Default for RouteRules {
    fn default() -> Self {
        Self {
            domains: Vec::new(),
            path_prefix: "/".to_owned(),
            https: Https::Redirect,
            hsts: None,
            options: RouteOptions::default(),
            public: None,
        }
    }
}
