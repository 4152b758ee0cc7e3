//! Authorization: the single place that checks a caller's role against the scope of a request.
//!
//! A caller with per-project roles sees nothing outside those projects. Reading another project's resources
//! returns "not found", as does any access to them by numeric ID. A write to another project gets the same
//! error whether or not that project exists. Responses therefore never reveal which other projects exist.

use std::time::Duration;

use futures_util::stream::{StreamExt, unfold};
use temps_core::model::{ClusterState, DeploymentId, Grant, InstanceId, Role};
use temps_core::routing::host;
use tokio::time::MissedTickBehavior;
use tonic::Status;

use super::caller::Caller;
use super::scope::Scope;
use super::security_log::Refusal;
use crate::context::ApiContext;
use crate::result::{ApiResult, ApiStream};

/// How often the credentials of an idle stream are rechecked. A timer is needed because token expiry does not
/// change the cluster state.
const RECHECK_INTERVAL: Duration = Duration::from_secs(2);

impl Scope<'_> {
    /// Returns the role that `grant` gives in this scope. For an unknown resource, returns the cluster-wide
    /// role.
    pub(crate) fn role(self, state: &ClusterState, grant: &Grant) -> Option<Role> {
        let role_in_project = |project: Option<&str>| match project {
            Some(project) => grant.project_role(project),
            None => grant.global_role(),
        };
        match self {
            Self::Cluster => grant.global_role(),
            // Somebody whose last project was removed still has an account, and sees empty lists.
            Self::Listing | Self::Anywhere => grant.highest_role().or(Some(Role::Viewer)),
            Self::Project(name) => grant.project_role(name),
            Self::LinkedProject(name) => grant.project_role(name).or_else(|| {
                let links = temps_core::databases::find(state, name)?.database.links.keys();
                let mut roles = links.map(|id| role_in_project(state.project_of_environment(*id)));
                roles.any(|role| role >= Some(Role::Deployer)).then_some(Role::Viewer)
            }),
            Self::Deployment(number) => role_in_project(state.project_of(DeploymentId(number))),
            Self::Instance(number) => {
                let instance = state.instances.get(&InstanceId(number));
                role_in_project(instance.and_then(|i| state.project_of_environment(i.environment)))
            }
            Self::Domain(name) => {
                let names = temps_core::routing::domains::names(state);
                let environments = host::normalise_pattern(name).ok().and_then(|name| names.get(&name));
                let projects = environments.iter().flat_map(|environments| environments.keys());
                let projects = projects.filter_map(|id| state.project_of_environment(*id));
                let role = projects.filter_map(|project| grant.project_role(project)).max();
                role.or_else(|| grant.global_role())
            }
        }
    }

    /// Describes this scope for the server's log. The text is appended to a role's name.
    fn describe(self) -> String {
        match self {
            Self::Cluster => " of the whole cluster".to_owned(),
            Self::Listing | Self::Anywhere => String::new(),
            Self::Project(name) | Self::LinkedProject(name) => format!(" in project {name}"),
            Self::Deployment(number) => format!(" for deployment {}", DeploymentId(number)),
            Self::Instance(number) => format!(" for instance {}", InstanceId(number)),
            Self::Domain(name) => format!(" for domain {name}"),
        }
    }

    /// Returns the error for a caller who has no role in this scope.
    fn denial_error(self, caller: &Caller, min_role: Role, action: &str) -> Status {
        let subject = format!("{} {:?}", caller.principal.kind(), caller.name);
        match self {
            Self::Project(name) | Self::LinkedProject(name) if min_role == Role::Viewer => {
                Status::not_found(format!("there is no project {name:?}"))
            }
            Self::Project(name) | Self::LinkedProject(name) => Status::permission_denied(format!(
                "{subject} is {}; {action} needs {} in project {name:?}",
                caller.grant,
                role_with_article(min_role)
            )),
            Self::Deployment(number) => {
                Status::not_found(format!("there is no deployment {}", DeploymentId(number)))
            }
            Self::Instance(number) => {
                Status::not_found(format!("there is no instance {}", InstanceId(number)))
            }
            Self::Domain(name) => Status::not_found(format!("there is no domain {name:?}")),
            Self::Cluster | Self::Listing | Self::Anywhere => Status::permission_denied(format!(
                "{subject} is {}; {action} needs {} of the whole cluster",
                caller.grant,
                role_with_article(min_role)
            )),
        }
    }
}

fn role_with_article(role: Role) -> &'static str {
    match role {
        Role::Viewer => "a viewer",
        Role::Deployer => "a deployer",
        Role::Admin => "an admin",
    }
}

impl ApiContext {
    /// Checks that the caller has at least `min_role` in `scope`. `action` names the operation in the error
    /// message.
    pub(crate) fn authorize(
        &self,
        caller: &Caller,
        min_role: Role,
        scope: Scope<'_>,
        action: &str,
    ) -> ApiResult<()> {
        let role = scope.role(&self.ledger.state(), &caller.grant);
        if role >= Some(min_role) {
            return Ok(());
        }
        self.record_forbidden(
            caller,
            action,
            &format!("needs {}{}", role_with_article(min_role), scope.describe()),
        );
        let Some(role) = role else { return Err(scope.denial_error(caller, min_role, action)) };
        Err(Status::permission_denied(format!(
            "{} {:?} is {}{}; {action} needs {}",
            caller.principal.kind(),
            caller.name,
            role_with_article(role),
            if caller.grant.global_role().is_some() { "" } else { " there" },
            role_with_article(min_role)
        )))
    }

    pub(crate) fn record_forbidden(&self, caller: &Caller, action: &str, reason: &str) {
        self.refusals.record(Refusal::Forbidden, Some(&caller.name), caller.client_ip, action, reason);
    }

    /// Wraps a stream so that it ends with an error once the caller's credentials become invalid or the
    /// caller's permissions change.
    pub(crate) fn stream_while_authorized<T: Send + 'static>(
        &self,
        caller: &Caller,
        lines: ApiStream<T>,
    ) -> ApiStream<T> {
        let mut recheck_interval = tokio::time::interval(RECHECK_INTERVAL);
        recheck_interval.set_missed_tick_behavior(MissedTickBehavior::Delay);
        let initial_state =
            (Some(lines), self.ledger.changes(), recheck_interval, self.clone(), caller.clone());
        unfold(initial_state, |(lines, mut changes, mut recheck, context, caller)| async move {
            let mut lines = lines?;
            loop {
                // Poll state changes and the timer first, so that the credentials are rechecked even if the
                // stream is never idle.
                tokio::select! {
                    biased;
                    Ok(()) = changes.changed() => {}
                    _ = recheck.tick() => {}
                    line = lines.next() => {
                        return line.map(|line| (line, (Some(lines), changes, recheck, context, caller)));
                    }
                }
                if !context.is_still_valid(&caller) {
                    let revoked_error = Status::unauthenticated("access was revoked or has expired");
                    return Some((Err(revoked_error), (None, changes, recheck, context, caller)));
                }
            }
        })
        .boxed()
    }
}
