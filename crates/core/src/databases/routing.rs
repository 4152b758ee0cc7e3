//! How applications reach a database, and its parts each other.

use std::collections::BTreeMap;

use super::{DatabaseView, owner, part_of};
use crate::model::{
    ClusterState, CopyId, Database, DatabaseEngine, DatabasePart, Environment, EnvironmentId, InstanceId,
    MigrationStage, NodeId, PREVIEW_ENVIRONMENT, Variables,
};
use crate::routing::table::{InternalHostname, Service, Target};

pub const POSTGRES_PORT: u16 = DatabaseEngine::Postgres.port();
pub const POOL_PORT: u16 = 6432;
pub(super) const BACKUP_PORT: u16 = 8432;
const PATRONI_PORT: u16 = 8008;
/// The port on which the database's own containers reach Valkey. It stays open while the port for
/// applications is closed.
const VALKEY_PEER_PORT: u16 = 6380;
const SENTINEL_PORT: u16 = 26379;
/// The port of the scratch server, a temporary PostgreSQL server on which release commands are rehearsed. It
/// runs in the primary's container and holds a copy of the schema.
const SCRATCH_PORT: u16 = 5433;

/// The host name by which a database's containers reach each other. The port selects the target:
/// [`copy_ports`] go to one copy, [`REPOSITORY_PORT`] goes to the backup repository, and all other ports go
/// to the primary. Ports are used instead of separate host names because a running container cannot be given
/// new host names.
const PARTS_HOST: &str = "database";
/// The host name of the repository that a database is restored from.
const ORIGIN_HOST: &str = "origin";
const REPOSITORY_PORT: u16 = 8433;

const PRIMARY: &str = "primary";
const POOL: &str = "pool";
const REPOSITORY: &str = "backups";

/// Returns the two ports of a copy's container that other parts connect to: the data port, and the port of
/// Patroni or Sentinel.
pub(super) fn peer_ports(engine: DatabaseEngine) -> [u16; 2] {
    match engine {
        DatabaseEngine::Postgres => [POSTGRES_PORT, PATRONI_PORT],
        DatabaseEngine::Valkey => [VALKEY_PEER_PORT, SENTINEL_PORT],
    }
}

/// Returns the ports on [`PARTS_HOST`] that are forwarded to a copy's [`peer_ports`].
#[must_use]
pub fn copy_ports(copy: CopyId) -> [u16; 2] {
    let first = 10_000 + 2 * u16::try_from(copy.0 % 10_000).unwrap_or_default();
    [first, first + 1]
}

fn service_name(name: impl std::fmt::Display, port: u16) -> String {
    format!("{name}:{port}")
}

/// Returns the databases that an environment is linked to. A preview has the links of the environment `preview`.
pub fn linked<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> impl Iterator<Item = &'a Database> + use<'a> {
    let parent =
        || Some(state.environment(state.project_of_environment(environment.id)?, PREVIEW_ENVIRONMENT)?.id);
    let id = if environment.preview.is_some() { parent() } else { Some(environment.id) };
    state.databases.values().filter(move |database| id.is_some_and(|id| database.links.contains_key(&id)))
}

/// Returns the PostgreSQL databases that an environment is linked to. Valkey has no schema, so it takes no
/// part in migration checks.
pub(crate) fn linked_postgres<'a>(
    state: &'a ClusterState,
    environment: &Environment,
) -> impl Iterator<Item = &'a Database> + use<'a> {
    linked(state, environment).filter(|database| database.is_postgres())
}

/// Returns a database whose URL is among `variables`, although the environment is not linked to it.
#[must_use]
pub fn find_unlinked<'a>(
    state: &'a ClusterState,
    environment: &Environment,
    variables: &Variables,
) -> Option<&'a Database> {
    state.databases.values().find(|database| {
        variables.values().any(|value| database.has_url(value))
            && linked(state, environment).all(|other| other.id != database.id)
    })
}

/// Returns the environments that use the link of the environment `id`.
pub(crate) fn users_of_link(state: &ClusterState, id: EnvironmentId) -> impl Iterator<Item = EnvironmentId> {
    let parent = state.environments.get(&id).filter(|e| e.name == PREVIEW_ENVIRONMENT);
    let siblings = parent.into_iter().flat_map(|parent| state.environments_of(parent.project));
    siblings.filter(|e| e.preview.is_some()).map(|e| e.id).chain([id])
}

/// Replaces the URLs of pools with direct ones. Migrations take session locks, which a pool does not keep.
pub(crate) fn bypass_pools(state: &ClusterState, environment: &Environment, variables: &mut Variables) {
    for database in linked(state, environment) {
        for value in variables.values_mut() {
            if let Some(url) = database.parse_url(&value.0) {
                *value = url.direct;
            }
        }
    }
}

/// Returns the host name `name` of an application's environment, leading to a database.
pub(crate) fn link_name(database: &Database, environment: EnvironmentId, name: &str) -> InternalHostname {
    let port = database.settings.engine.port();
    let pool = database.is_postgres().then(|| (POOL_PORT, service_name(POOL, POOL_PORT)));
    InternalHostname {
        extra_ports: pool.into_iter().collect(),
        ..host_name(environment, name, database, (port, service_name(PRIMARY, port)))
    }
}

fn host_name(
    environment: EnvironmentId,
    name: &str,
    target: &Database,
    (port, service): (u16, String),
) -> InternalHostname {
    InternalHostname {
        environment,
        name: name.to_owned(),
        ports: [port].into(),
        target: target.image,
        process: Some(service),
        extra_ports: BTreeMap::new(),
    }
}

/// Returns the host names that an environment has because it is linked to a database, or is a part of one.
pub(crate) fn host_names(state: &ClusterState, environment: &Environment) -> Vec<InternalHostname> {
    let Some((DatabaseView { database, .. }, part)) = part_of(state, environment.id) else {
        return linked(state, environment)
            .map(|database| link_name(database, environment.id, &database.name))
            .collect();
    };
    let ports @ [data_port, _] = peer_ports(database.settings.engine);
    let mut name =
        host_name(environment.id, PARTS_HOST, database, (data_port, service_name(PRIMARY, data_port)));
    let repository = || (REPOSITORY_PORT, service_name(REPOSITORY, BACKUP_PORT));
    let copy_services =
        |id: &CopyId| copy_ports(*id).into_iter().zip(ports.map(|port| service_name(id, port)));
    match part {
        DatabasePart::Copy(_) => {
            name.extra_ports.extend(database.copies.keys().flat_map(copy_services).chain([repository()]))
        }
        DatabasePart::Backups if database.is_postgres() => {
            name.extra_ports.extend([(BACKUP_PORT, service_name(PRIMARY, BACKUP_PORT))])
        }
        DatabasePart::Backups | DatabasePart::Pool(_) | DatabasePart::AlternatePool(_) => {}
    }
    let origin = database.pending_origin().filter(|_| part == DatabasePart::Copy(CopyId::FIRST));
    let origin = origin.and_then(|origin| match origin.borrowed_volumes {
        Some(_) => Some(database),
        None => state.databases.get(&origin.id),
    });
    origin
        .map(|origin| host_name(environment.id, ORIGIN_HOST, origin, repository()))
        .into_iter()
        .chain([name])
        .collect()
}

/// Returns the internal host name by which the rehearsal of a release command reaches a database's scratch
/// server. The `@` makes it invalid as a real host name, so it cannot collide with the name of a linked
/// database.
#[must_use]
pub fn scratch_name(database: &str, rehearsal: InstanceId) -> String {
    format!("{database}@{rehearsal}")
}

/// Returns the names of the scratch servers while an environment rehearses its release command.
pub(crate) fn scratch_names(state: &ClusterState, environment: &Environment) -> Vec<InternalHostname> {
    let checks = state.active_deployment(environment.id).and_then(|deployment| deployment.open_checks());
    let Some(checks) = checks.filter(|checks| checks.stage == MigrationStage::Rehearsing) else {
        return Vec::new();
    };
    let to_name = |database: &Database| {
        let name = scratch_name(&database.name, checks.rehearsal?);
        let service = service_name(PRIMARY, SCRATCH_PORT);
        let entry = host_name(environment.id, &name, database, (POSTGRES_PORT, service));
        Some(InternalHostname { ports: [POSTGRES_PORT, POOL_PORT].into(), ..entry })
    };
    linked(state, environment)
        .filter(|database| checks.databases.contains(&database.id))
        .filter_map(to_name)
        .collect()
}

/// Returns the services of an environment as seen from the edge of `node`, or `None` if it belongs to no database.
pub(crate) fn services(
    state: &ClusterState,
    node: NodeId,
    environment: EnvironmentId,
) -> Option<Vec<Service>> {
    let view = owner(state, environment)?;
    if view.database.image != environment {
        return Some(Vec::new());
    }
    let primary = view.database.primary().map(DatabasePart::Copy);
    let service = |name: &str, port: u16, part: Option<DatabasePart>| {
        let unattended = || view.unattended_primary().filter(|_| part == primary);
        let instance = part.and_then(|part| view.instance(part)).or_else(unattended);
        let local_target = instance.filter(|i| i.node == node).map(|i| Target {
            instance: i.id,
            release: i.release,
            endpoint: i.endpoint.clone().unwrap_or_default(),
            ..Target::default()
        });
        Service {
            environment,
            process: service_name(name, port),
            port: Some(port),
            local_targets: local_target.into_iter().collect(),
            nodes: instance.map(|i| i.node).into_iter().filter(|id| *id != node).collect(),
            is_singleton: true,
            // Patroni and pgBackRest retry by themselves, and a failover waits for their attempts.
            fails_fast: name != PRIMARY && name != POOL,
        }
    };
    let mut pool = service(POOL, POOL_PORT, view.serving_pool(node));
    for retired in view.pools().filter(|part| view.last_client(*part).is_some()) {
        let targets = service(POOL, POOL_PORT, Some(retired)).local_targets;
        pool.local_targets.extend(targets.into_iter().map(|target| Target { draining: true, ..target }));
    }
    let database = view.database;
    let engine = view.database.settings.engine;
    let [data_port, failover_port] = peer_ports(engine);
    let mut services = vec![service(PRIMARY, engine.port(), primary)];
    match engine {
        DatabaseEngine::Postgres => {
            services.extend([
                service(PRIMARY, BACKUP_PORT, primary),
                service(PRIMARY, SCRATCH_PORT, primary),
                pool,
            ]);
        }
        DatabaseEngine::Valkey => services.push(service(PRIMARY, data_port, primary)),
    }
    services.push(service(REPOSITORY, BACKUP_PORT, Some(DatabasePart::Backups)));
    for (id, copy) in &database.copies {
        // A copy without a session may be a deposed primary, which no standby should follow.
        let name = id.to_string();
        let part = copy.session.map(|_| DatabasePart::Copy(*id));
        // Stop routing to a Valkey primary that has lost the leader lock, because it may have lost data in a
        // restart. This forces a failover, which Sentinel starts only when the primary is unreachable.
        let is_hidden =
            !database.is_postgres() && database.lock_holder.is_none() && database.followed_copy() == *id;
        services.extend([
            service(&name, data_port, part.filter(|_| !is_hidden)),
            service(&name, failover_port, part),
        ]);
    }
    Some(services)
}
