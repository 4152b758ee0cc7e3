//! Access control: which releases a request may reach, based on their passwords and allowlists.
//!
//! The edge that accepts a request checks access each time it picks a backend, because the routing table can
//! change while the request is queued or retried. An edge that receives a forwarded request checks access
//! again, because the sender may have an older routing table or run an older version.

mod rules;

use http::header::{AUTHORIZATION, HeaderMap, HeaderName, HeaderValue};
use temps_core::model::{EnvironmentId, ReleaseId};
use temps_core::routing::table::{self, internal_host};

pub(crate) use self::rules::{Denial, LOGIN_COOKIE_PREFIX, Requester, Rules};
use crate::routing::table::{Backend, CompiledTable, Route};

/// Header on forwarded requests: the fingerprints of the rules that the request has passed, or [`INTERNAL_REQUEST`].
pub(crate) const PASSED_RULES: HeaderName = HeaderName::from_static("temps-passed");

/// Marks a request from a container that uses an internal host name. `[routes]` does not apply to such
/// requests.
const INTERNAL_REQUEST: HeaderValue = HeaderValue::from_static("by-name");
/// Value of [`PASSED_RULES`] for a route without access rules.
pub(crate) const NO_RULES: HeaderValue = HeaderValue::from_static("none");

/// The access rules of one route.
#[derive(Debug)]
pub(crate) enum Access {
    /// All requests are allowed.
    Open,
    /// Reachable only from containers, through an internal host name.
    Internal,
    /// All releases share the same rules.
    Shared(Rules),
    /// Each release has its own rules. Unlisted releases get no requests.
    PerRelease(Vec<Guard>),
}

/// The access rules of one release. See [`table::Guard`].
#[derive(Debug)]
pub(crate) struct Guard {
    release: ReleaseId,
    rules: Rules,
    owns_route: bool,
}

/// The releases that one request may reach.
#[derive(Debug, Default)]
pub(crate) enum Permit {
    #[default]
    All,
    Only {
        releases: Vec<ReleaseId>,
        /// Set if all permitted releases have zero weight, for example because they are on standby. They then
        /// serve this request anyway.
        ignores_weights: bool,
    },
}

impl Access {
    pub(crate) fn from_route(route: &table::Route) -> Self {
        let table::Options { allow, login, login_cookie, .. } = &route.options;
        if !route.guards.is_empty() {
            let guards = route.guards.iter().map(|guard| Guard {
                release: guard.release,
                rules: Rules::new(&guard.allow, guard.login.as_deref(), guard.login_cookie, route),
                owns_route: guard.owns_route,
            });
            Self::PerRelease(guards.collect())
        } else if login.is_some() || !allow.is_empty() {
            Self::Shared(Rules::new(allow, login.as_deref(), *login_cookie, route))
        } else if route.hosts == [internal_host(route.environment)] {
            Self::Internal
        } else {
            Self::Open
        }
    }

    /// Iterates over the rules of all releases.
    pub(crate) fn rules(&self) -> impl Iterator<Item = &Rules> {
        let (shared_rules, guards) = match self {
            Self::Open | Self::Internal => (None, &[][..]),
            Self::Shared(rules) => (Some(rules), &[][..]),
            Self::PerRelease(guards) => (None, &guards[..]),
        };
        shared_rules.into_iter().chain(guards.iter().map(|guard| &guard.rules))
    }

    /// Removes the password from a request, unless some release has `pass_authorization` for it. In that case,
    /// returns the releases that must not get it.
    pub(crate) fn withhold_password(
        &self,
        requester: &Requester<'_>,
        headers: &mut HeaderMap,
    ) -> Vec<ReleaseId> {
        let matching_rules = || self.rules().filter(|rules| rules.matches_login(requester, headers));
        if !matching_rules().any(Rules::uses_cookie) {
            return Vec::new();
        }
        if let Self::PerRelease(guards) = self
            && !matching_rules().all(Rules::uses_cookie)
        {
            return guards
                .iter()
                .filter(|guard| guard.rules.uses_cookie())
                .map(|guard| guard.release)
                .collect();
        }
        headers.remove(AUTHORIZATION);
        Vec::new()
    }

    /// Returns the [`PASSED_RULES`] header value for a request with this permit.
    pub(crate) fn passed_rules_header(&self, permit: &Permit) -> Option<HeaderValue> {
        match self {
            Self::Open => None,
            Self::Internal => Some(INTERNAL_REQUEST),
            Self::Shared(rules) => Some(rules.fingerprint.clone()),
            Self::PerRelease(guards) => {
                let allowed_guards = guards.iter().filter(|guard| permit.allows(guard.release));
                let fingerprints: Vec<_> =
                    allowed_guards.map(|guard| guard.rules.fingerprint.as_bytes()).collect();
                HeaderValue::from_bytes(&fingerprints.join(&b',')).ok()
            }
        }
    }
}

impl Permit {
    fn for_releases(releases: Vec<ReleaseId>, choices: &[Backend]) -> Self {
        let ignores_weights = !choices.iter().any(|c| c.weight > 0 && releases.contains(&c.release));
        Self::Only { releases, ignores_weights }
    }

    pub(crate) fn allows(&self, release: ReleaseId) -> bool {
        match self {
            Self::All => true,
            Self::Only { releases, .. } => releases.contains(&release),
        }
    }

    /// Returns the effective weight of `choice` for this request.
    pub(crate) fn weight(&self, choice: &Backend) -> u64 {
        match self {
            Self::Only { releases, .. } if !releases.contains(&choice.release) => 0,
            Self::Only { ignores_weights: true, .. } => choice.instance_count,
            Self::All | Self::Only { .. } => choice.weight,
        }
    }

    /// Returns the permitted releases, or `None` if all are permitted.
    pub(crate) fn releases(&self) -> Option<&[ReleaseId]> {
        match self {
            Self::All => None,
            Self::Only { releases, .. } => Some(releases),
        }
    }
}

/// Checks a client request against the route's access rules.
pub(crate) fn authorize(
    route: &Route,
    requester: &Requester<'_>,
    headers: &HeaderMap,
) -> Result<Permit, Denial> {
    let guards = match &route.access {
        Access::Open | Access::Internal => return Ok(Permit::All),
        Access::Shared(rules) => return rules.check(requester, headers).map(|()| Permit::All),
        Access::PerRelease(guards) => guards,
    };
    let results: Vec<_> = guards.iter().map(|guard| (guard, guard.rules.check(requester, headers))).collect();
    // Take the most permissive result among the selected guards, so the client is prompted for a password if
    // one would grant access.
    let best_result = |is_selected: &dyn Fn(&Guard) -> bool| {
        let results = results.iter().filter(|(guard, _)| is_selected(guard)).map(|(_, result)| *result);
        results.min().unwrap_or(Err(Denial::Network))
    };
    // An unprotected release must not become reachable at a domain or path that belongs only to a protected
    // release.
    best_result(&|guard| guard.owns_route)?;
    // If no release is serving, skip this check: the request is queued until a release is available.
    if !route.backends.is_empty() {
        best_result(&|guard| route.backends.iter().any(|choice| choice.release == guard.release))?;
    }
    let allowed_results = results.iter().filter(|(_, result)| result.is_ok());
    Ok(Permit::for_releases(allowed_results.map(|(guard, _)| guard.release).collect(), &route.backends))
}

/// Access information that a peer edge sends with a forwarded request.
#[derive(Debug)]
pub(crate) struct ForwardedAccess {
    /// See [`PASSED_RULES`].
    pub(crate) passed_rules: Option<HeaderValue>,
    /// The releases to which the sender limits the request.
    pub(crate) releases: Option<Vec<ReleaseId>>,
    pub(crate) requester: Requester<'static>,
}

impl ForwardedAccess {
    /// Returns the releases that the request may reach according to this edge's routing table.
    pub(crate) fn permit(
        &self,
        table: &CompiledTable,
        environment: EnvironmentId,
        headers: &HeaderMap,
    ) -> Permit {
        let routes = table.routes(environment);
        // All public routes of an environment have the same releases and rules.
        let Some(route) = routes.last() else { return Permit::All };
        let passes_rules =
            |rules: &Rules| self.has_passed(rules) || rules.check(&self.requester, headers).is_ok();
        let allowed_releases = match &route.access {
            Access::Open | Access::Internal => None,
            Access::Shared(rules) => (!passes_rules(rules) && !self.is_internal()).then(Vec::new),
            Access::PerRelease(_) if self.is_internal() => None,
            Access::PerRelease(guards) => Some(
                guards.iter().filter(|guard| passes_rules(&guard.rules)).map(|guard| guard.release).collect(),
            ),
        };
        match (allowed_releases, &self.releases) {
            (None, None) => Permit::All,
            (None, Some(requested_releases)) => {
                Permit::for_releases(requested_releases.clone(), &route.backends)
            }
            (Some(mut allowed_releases), requested_releases) => {
                allowed_releases.retain(|release| {
                    requested_releases
                        .as_ref()
                        .is_none_or(|requested_releases| requested_releases.contains(release))
                });
                Permit::for_releases(allowed_releases, &route.backends)
            }
        }
    }

    /// See [`Access::withhold_password`]. The sender leaves the password in the request if any release gets it.
    pub(crate) fn withhold_password(
        &self,
        table: &CompiledTable,
        environment: EnvironmentId,
        headers: &mut HeaderMap,
    ) -> Vec<ReleaseId> {
        match table.routes(environment).last() {
            Some(route) if headers.contains_key(AUTHORIZATION) && !self.is_internal() => {
                route.access.withhold_password(&self.requester, headers)
            }
            Some(_) | None => Vec::new(),
        }
    }

    fn has_passed(&self, rules: &Rules) -> bool {
        let mut fingerprints =
            self.passed_rules.iter().flat_map(|header| header.as_bytes().split(|byte| *byte == b','));
        fingerprints.any(|fingerprint| fingerprint == rules.fingerprint.as_bytes())
    }

    /// Returns whether the request comes from a container.
    fn is_internal(&self) -> bool {
        self.passed_rules.as_ref().is_some_and(|header| *header == INTERNAL_REQUEST)
    }
}
