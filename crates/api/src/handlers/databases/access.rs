//! Handlers that show a database's URLs and linked applications, and rotate its passwords.

use std::time::Duration;

use temps_core::command::{DatabaseRequest, NewLink};
use temps_core::databases::{APP_ROLE, DatabaseView};
use temps_core::model::{self, ClusterState, DatabaseRole, RotationStage};
use temps_wire::proto::{
    DatabaseChanged, DatabaseLink, DatabaseUrl, DatabaseUrlRequest, RotateDatabaseRequest,
};
use tonic::Status;

use super::{find, propose};
use crate::auth::caller::Caller;
use crate::context::ApiContext;
use crate::limits;
use crate::result::ApiResult;

const LOGIN_TIMEOUT: Duration = Duration::from_secs(8);

pub(crate) async fn rotate(
    context: &ApiContext,
    caller: Caller,
    request: RotateDatabaseRequest,
) -> ApiResult<DatabaseChanged> {
    propose(context, &caller, request.database, DatabaseRequest::Rotate { is_immediate: request.now }).await
}

pub(crate) async fn show_url(
    context: &ApiContext,
    caller: Caller,
    request: DatabaseUrlRequest,
) -> ApiResult<DatabaseUrl> {
    let name = &request.database;
    let role = if request.read_only {
        propose(context, &caller, name.clone(), DatabaseRequest::ShowRoleUrl(DatabaseRole::ReadOnly)).await?;
        await_logins(context, name).await?;
        DatabaseRole::ReadOnly
    } else {
        propose(context, &caller, name.clone(), DatabaseRequest::ShowUrl).await?;
        DatabaseRole::Owner
    };
    let state = context.ledger.state();
    let DatabaseView { database, store, .. } = find(&state, name)?;
    // Return the separate login for people (the operator login) only if it was requested and is known to
    // exist. Older database images neither create that login nor report their logins, so check that some copy
    // of the database reports them.
    let mut reports = database.copies.keys().filter_map(|copy| store.reports.get(&copy.to_string()));
    let is_operator = request.operator && reports.any(|report| report.logins.is_some());
    let generation = database.access.generation;
    let login = database
        .operator_login(&role, generation)
        .filter(|_| is_operator)
        .unwrap_or_else(|| database.login(&role, generation));
    Ok(DatabaseUrl {
        url: database.url(&login, database.settings.engine.port()),
        password: login.password.0,
        user: login.name,
    })
}

async fn await_logins(context: &ApiContext, name: &str) -> ApiResult<()> {
    let mut changes = context.ledger.changes();
    let is_pending = || find(&context.ledger.state(), name).is_ok_and(|view| !view.has_applied_logins());
    let waiting = async { while is_pending() && changes.changed().await.is_ok() {} };
    tokio::time::timeout(LOGIN_TIMEOUT, waiting).await.map_err(|_| {
        Status::failed_precondition(format!(
            "{name} has not created the login yet; try again, or see `temps databases show {name}`"
        ))
    })
}

pub(super) fn role_of(link: &DatabaseLink) -> ApiResult<DatabaseRole> {
    limits::check_text_length("the role's name", &link.role)?;
    match (link.role.as_str(), link.read_only) {
        ("" | APP_ROLE, false) => Ok(DatabaseRole::Owner),
        ("", true) => Ok(DatabaseRole::ReadOnly),
        (name, false) => Ok(DatabaseRole::Named(name.to_owned())),
        (_, true) => Err(Status::invalid_argument("a link has a role or is read-only; choose one of them")),
    }
}

/// Returns the link that `new` repeats: the one from the same variable to the same database.
pub(super) fn stored_link<'a>(
    state: &'a ClusterState,
    database: &str,
    new: &NewLink,
) -> Option<&'a model::DatabaseLink> {
    let environment = state.environment(&new.project, &new.environment)?;
    let mut links = find(state, database).ok()?.database.links_of(environment.id);
    links.find(|link| link.variable == new.link.variable)
}

/// Lists the applications that are linked to the database, omitting projects that the caller may not view.
pub(super) fn links(view: DatabaseView<'_>, caller: &Caller) -> Vec<DatabaseLink> {
    let links = view.database.all_links().filter_map(|(id, link)| {
        let environment = view.state.environments.get(&id)?;
        let has_url = |name: &String| {
            environment.secrets.get(name).is_some_and(|secret| view.database.has_url(&secret.value))
        };
        Some(DatabaseLink {
            project: view.state.project_of_environment(id).filter(|name| caller.can_view(name))?.to_owned(),
            environment: environment.name.clone(),
            variable: Some(link.variable.clone()).filter(has_url).unwrap_or_default(),
            pool: link.is_pooled,
            role: if let DatabaseRole::Named(name) = &link.role { name.clone() } else { String::new() },
            read_only: link.role == DatabaseRole::ReadOnly,
            direct_variable: Some(link.direct_variable()).filter(has_url).unwrap_or_default(),
        })
    });
    links.collect()
}

pub(super) fn describe_rotation(view: DatabaseView<'_>, caller: &Caller) -> Option<String> {
    let user = match view.database.access.rotation?.stage {
        RotationStage::Preparing => return Some("creating the new logins".to_owned()),
        RotationStage::Restarting => view.old_password_user(),
        RotationStage::Revoking => None,
    };
    let Some((id, variable)) = user else { return Some("revoking the old passwords".to_owned()) };
    let Some(project) = view.state.project_of_environment(id).filter(|name| caller.can_view(name)) else {
        return Some("waiting for an application that you cannot see".to_owned());
    };
    let application = format!("{project} ({})", view.state.environments[&id].name);
    Some(match variable {
        Some(name) => format!(
            "{name} of {application} has an old password that Temps cannot replace; change it, and run `temps restart`"
        ),
        None => format!("replacing the instances of {application}, and waiting for its running jobs"),
    })
}
