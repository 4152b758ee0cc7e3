//! Lists the removed databases that can be restored, and finds the source of a restore.

use temps_core::databases::{self, removed};
use temps_core::model::{ClusterState, DAY, RemovedDatabase, Role};
use temps_wire::proto;
use tonic::Status;

use crate::auth::caller::Caller;
use crate::auth::scope::Scope;
use crate::context::ApiContext;
use crate::result::ApiResult;

pub(super) fn list(state: &ClusterState, caller: &Caller) -> Vec<proto::RemovedDatabase> {
    let visible = removed::all(state).filter(|removed| caller.can_view(&removed.database.name));
    visible.map(|removed| to_proto(state, removed)).collect()
}

/// Checks that the caller may read the backups of `name`, and returns the source as a command names it.
///
/// Roles refer to the names of projects, and the name of a removed database may belong to somebody else by
/// now. Only an admin of the cluster may therefore restore it.
pub(super) async fn resolve_source(context: &ApiContext, caller: &Caller, name: String) -> ApiResult<String> {
    let state = context.read_fresh().await?;
    let live = databases::find(&state, &name);
    let is_meant = |removed: &&RemovedDatabase| {
        caller.can_view(&removed.database.name)
            && (removed.reference() == name || live.is_none() && removed.database.name == name)
    };
    let references: Vec<_> = removed::all(&state).filter(is_meant).map(RemovedDatabase::reference).collect();
    match references.as_slice() {
        [] => {
            context.authorize(caller, Role::Deployer, Scope::Project(&name), "restoring a database")?;
            if live.is_some_and(|view| view.database.is_removed) {
                return Err(Status::already_exists(format!(
                    "{name} is being removed; try again when `temps databases list` shows it as removed"
                )));
            }
            // A reference that was not found above must not reach a database that is removed a moment later.
            live.map(|_| name.clone())
                .ok_or_else(|| Status::not_found(format!("there is no database {name:?}")))
        }
        [reference] => {
            context.authorize(caller, Role::Admin, Scope::Cluster, "restoring a removed database")?;
            Ok(reference.clone())
        }
        several => Err(Status::invalid_argument(format!(
            "several removed databases had the name {name}; choose one of {}, which `temps databases list` describes",
            several.join(", ")
        ))),
    }
}

fn to_proto(state: &ClusterState, removed: &RemovedDatabase) -> proto::RemovedDatabase {
    let settings = &removed.database.settings;
    let node = || Some(format!("node {}", state.node_name(removed.volume(state)?.node)));
    let (restorable_from_ms, restorable_until_ms) = removed.store.restorable_span().unzip();
    let removed_ms = removed.removal.requested_at;
    proto::RemovedDatabase {
        id: removed.reference(),
        name: removed.database.name.clone(),
        engine: settings.engine.name().to_owned(),
        place: removed
            .view(state)
            .recovery_source()
            .map(|source| source.destination)
            .or_else(node)
            .unwrap_or_default(),
        restorable_from_ms,
        restorable_until_ms,
        removed_ms,
        expires_ms: removed_ms.saturating_add(u64::from(settings.keep_days) * DAY),
    }
}
