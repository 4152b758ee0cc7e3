//! Checks an environment's claim on a host and a path prefix against the claims of other environments.

use std::cell::LazyCell;
use std::collections::BTreeSet;

use crate::apply::ApplyContext;
use crate::command::Rejection;
use crate::model::{Environment, EnvironmentId, Spec};
use crate::routing::routes::claiming_releases;
use crate::routing::shared_hosts::{self, HostClaims};

impl ApplyContext<'_> {
    /// Checks that an environment may add a domain. The domain is served under the path prefix of each release
    /// that runs or is being deployed.
    pub(super) fn check_added_domain(
        &self,
        project: &str,
        environment: Option<&Environment>,
        name: &str,
    ) -> Result<(), Rejection> {
        let releases = environment.into_iter().flat_map(|e| claiming_releases(self.state, e));
        let mut prefixes: BTreeSet<_> =
            releases.map(|release| release.spec.routes.path_prefix.as_str()).collect();
        if prefixes.is_empty() {
            prefixes.insert("/");
        }
        let claims = HostClaims::new(self.state);
        for prefix in prefixes {
            self.check_claim(&claims, project, environment.map(|e| e.id), name, prefix)?;
        }
        if self.state.domains.contains_key(name) {
            return Err(Rejection::Conflict {
                reason: format!(
                    "the domain {name:?} was already added to another environment; to share it, list it in [routes] in temps.toml and deploy"
                ),
            });
        }
        Ok(())
    }

    /// Checks that an environment's added domains and default addresses may move to the path prefix of `spec`.
    pub(in crate::apply) fn check_moving_hosts(
        &self,
        project: &str,
        environment: Option<&Environment>,
        spec: &Spec,
    ) -> Result<(), Rejection> {
        let Some(environment) = environment else { return Ok(()) };
        let claims = LazyCell::new(|| HostClaims::new(self.state));
        shared_hosts::moving_hosts(self.state, environment, spec).iter().try_for_each(|host| {
            self.check_claim(&claims, project, Some(environment.id), host, &spec.routes.path_prefix)
        })
    }

    fn check_claim(
        &self,
        claims: &HostClaims<'_>,
        project: &str,
        own: Option<EnvironmentId>,
        host: &str,
        prefix: &str,
    ) -> Result<(), Rejection> {
        if let Some(other) = claims.other_owner(own, host, prefix) {
            return Err(self.domain_taken_error(host, other));
        }
        let mut affected = claims.affected_environments(project, host, prefix).into_iter();
        affected.try_for_each(|other| self.check_may_share_host(host, other))
    }

    /// Checks that the caller may share `host` with another project. This requires the deployer role in that
    /// project.
    pub(crate) fn check_may_share_host(&self, host: &str, other: EnvironmentId) -> Result<(), Rejection> {
        if !self.format.protects_shared_hosts() || shared_hosts::may_share(self.state, self.actor, other) {
            return Ok(());
        }
        Err(Rejection::Conflict {
            reason: format!(
                "the domain {host:?} overlaps with another project's domain, so it could receive that project's requests or cookies. Ask a deployer of both projects to add the domain"
            ),
        })
    }

    /// Builds the error for a domain that belongs to another environment.
    pub(crate) fn domain_taken_error(&self, name: &str, other: EnvironmentId) -> Rejection {
        let environment = self.state.environments.get(&other);
        let project = self.state.project_of_environment(other).unwrap_or("?");
        // Reveal the other project's name only if the caller has access to that project.
        if self.state.grant_of(self.actor).is_some_and(|grant| grant.project_role(project).is_none()) {
            let reason =
                format!("the domain {name:?} belongs to another project; ask an admin of the cluster");
            return Rejection::Conflict { reason };
        }
        Rejection::Conflict {
            reason: format!(
                "the domain {name:?} belongs to project {project:?}, environment {:?}; remove the domain from that environment first",
                environment.map_or("?", |e| e.name.as_str())
            ),
        }
    }
}
