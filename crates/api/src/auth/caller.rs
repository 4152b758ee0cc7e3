//! The authenticated caller of a request, with its identity and roles.

use std::fmt;
use std::net::IpAddr;

use temps_core::audit;
use temps_core::model::{ClusterState, Grant, ProjectId, Release, Role, SessionId, TokenId, UserId};
use tonic::Status;

use super::scope::Scope;
use crate::limits;
use crate::result::ApiResult;

/// The identity that a caller authenticated as.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Principal {
    Token(TokenId),
    User(UserId, SessionId),
    /// A connected repository, identified by its project. The cluster deploys on the repository's behalf.
    Repository(ProjectId),
}

impl Principal {
    pub(crate) fn kind(self) -> &'static str {
        match self {
            Self::Token(_) => "token",
            Self::User(..) => "person",
            Self::Repository(_) => "repository",
        }
    }
}

impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Token(id) => id.fmt(f),
            Self::User(id, _) => id.fmt(f),
            Self::Repository(id) => write!(f, "repository of {id}"),
        }
    }
}

/// An authenticated caller. Each operation does its own authorization check.
#[derive(Clone, Debug)]
pub struct Caller {
    pub(crate) principal: Principal,
    pub(crate) name: String,
    pub(crate) grant: Grant,
    pub(crate) client_ip: Option<IpAddr>,
    pub(super) idempotency_key: Option<String>,
}

impl Caller {
    /// Returns the caller that represents a project's connected repository.
    pub(crate) fn for_repository(id: ProjectId, project: &str) -> Self {
        let grant = Grant::Projects([(project.to_owned(), Role::Deployer)].into());
        Self {
            principal: Principal::Repository(id),
            name: format!("repository of {project}"),
            grant,
            client_ip: None,
            idempotency_key: None,
        }
    }

    /// Sets the idempotency key, so that a retried write takes effect only once.
    ///
    /// # Errors
    /// `INVALID_ARGUMENT` if the key is empty or too long.
    pub fn with_idempotency_key(mut self, key: &str) -> Result<Self, Status> {
        limits::check_idempotency_key(key)?;
        self.idempotency_key = Some(key.to_owned());
        Ok(self)
    }

    /// Makes the next write take effect even if the request repeats an earlier one. This is for the audit entry of
    /// an operation that acts outside the log, and therefore acts again.
    pub(crate) fn without_deduplication(mut self) -> Self {
        self.idempotency_key =
            self.idempotency_key.map(|key| format!("{key}/{:032x}", rand::random::<u128>()));
        self
    }

    /// Returns the name of the token or user. Tokens and users share one namespace.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Namespaces the idempotency key by operation and scope, so that reusing a key for a different request
    /// does not collide.
    pub(crate) fn with_key_scope(mut self, operation: &str, scope: Scope<'_>) -> Self {
        self.idempotency_key = self.idempotency_key.map(|key| format!("{operation}/{scope:?}/{key}"));
        self
    }

    /// Returns the idempotency key for the replicated log, prefixed with the principal so that keys of
    /// different callers never collide.
    pub(crate) fn ledger_idempotency_key(&self) -> Option<String> {
        self.idempotency_key.as_ref().map(|key| format!("{}/{key}", self.principal))
    }

    /// Returns the caller's name and IP address, as recorded in the audit log.
    pub(crate) fn actor(&self) -> String {
        audit::format_actor(&self.name, self.client_ip.map(|ip| ip.to_string()).as_deref())
    }

    /// Returns whether the caller has any role in the project.
    pub(crate) fn can_view(&self, project: &str) -> bool {
        self.grant.project_role(project).is_some()
    }

    /// Returns the releases of all projects visible to the caller.
    pub(crate) fn visible_releases<'a>(
        &'a self,
        state: &'a ClusterState,
    ) -> impl Iterator<Item = &'a Release> {
        let projects = state.projects.values().filter(|project| self.can_view(&project.name));
        let environments = projects.flat_map(|project| state.environments_of(project.id));
        environments.flat_map(|environment| state.releases.in_group(environment.id))
    }
}

pub(crate) fn parse_role(name: &str) -> ApiResult<Role> {
    [Role::Viewer, Role::Deployer, Role::Admin].into_iter().find(|role| role.as_str() == name).ok_or_else(
        || Status::invalid_argument(format!("unknown role {name:?}; expected viewer, deployer or admin")),
    )
}
