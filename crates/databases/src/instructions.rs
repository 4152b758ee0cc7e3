//! Sends instructions to a database's containers, and records the reports that they send back.

use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::Path;
use axum::routing::{get, put};
use http::StatusCode;
use serde::Serialize;
use serde_json::Value;
use sha2::{Digest, Sha256};
use temps_core::command::StoreWrite;
use temps_core::databases::migrations::working_releases;
use temps_core::databases::routing::copy_ports;
use temps_core::databases::{DatabaseView, PROTOCOL, removed, spec};
use temps_core::model::{
    BackupTarget, CopyId, CopyStatus, Database, DatabasePart, FormerRepository, InstanceId, Millis,
    SwitchStage,
};

use crate::contract::{
    Access, BackupInstructions, Bucket, Capabilities, CopyInstructions, Instructions, Location, Login,
    Origin, PoolInstructions, PostgresCopy, PostgresPasswords,
};
use crate::mask::mask_report;
use crate::server::{Container, DatabaseServer, HttpResult, unavailable};
use crate::{migrations, settings, valkey};

const MAX_WAIT: Duration = Duration::from_secs(10);

pub(crate) fn routes() -> Router<Arc<DatabaseServer>> {
    Router::new()
        .route("/instructions/{known}", get(await_instructions))
        .route("/reports/{kind}", put(record_report))
        .route("/root-certificates", get(root_certificates))
}

/// Responds when the SHA-256 of the instructions differs from `known`, or after a while.
async fn await_instructions(container: Container, Path(known): Path<String>) -> HttpResult<String> {
    container.barrier().await?;
    let render = |view: DatabaseView<'_>, part| match part {
        DatabasePart::Copy(copy) if !view.database.is_postgres() => {
            encode(valkey::for_copy(view, copy, container.instance))
        }
        DatabasePart::Backups if !view.database.is_postgres() => encode(valkey::for_backups(view)),
        DatabasePart::Copy(copy) => encode(for_copy(view, copy, container.instance)),
        DatabasePart::Pool(_) | DatabasePart::AlternatePool(_) => encode(for_pool(view)),
        DatabasePart::Backups => encode(for_backups(view)),
    };
    container.wait(MAX_WAIT, |view, part| hex::encode(Sha256::digest(render(view, part))) != known).await;
    container.read(render)
}

fn encode(part: impl Serialize) -> String {
    let capabilities = Capabilities { protocol: PROTOCOL, accepts_revision: true };
    serde_json::to_string(&Instructions { capabilities, part }).expect("all keys are strings or numbers")
}

async fn record_report(container: Container, Path(kind): Path<String>, body: String) -> HttpResult<String> {
    let write = match kind.as_str() {
        "part" => serde_json::from_str(&body).map(StoreWrite::Report),
        "rehearsal" | "guard" => serde_json::from_str(&body).map(StoreWrite::Migration),
        "replication" => serde_json::from_str(&body).map(StoreWrite::Replication),
        "promoted" => Ok(StoreWrite::Promoted),
        "out-of-memory" => Ok(StoreWrite::OutOfMemory),
        "archive" => serde_json::from_str(&body).map(StoreWrite::Archive),
        "backups" => serde_json::from_str(&body).map(StoreWrite::Backups),
        _ => return Err((StatusCode::NOT_FOUND, "there is no such report".to_owned())),
    };
    let mut write = write.map_err(|error| (StatusCode::BAD_REQUEST, error.to_string()))?;
    mask_report(&mut write, &container.read(|view, _| view.database.secrets(view.state))?);
    container.write(write).await
}

async fn root_certificates(_: Container) -> HttpResult<String> {
    tokio::task::spawn_blocking(crate::roots::root_certificates).await.map_err(unavailable)
}

pub(crate) fn for_any_copy(view: DatabaseView<'_>, copy: CopyId) -> CopyInstructions {
    CopyInstructions {
        name: copy.to_string(),
        ports: copy_ports(copy),
        primary: view.database.primary().map(|id| id.to_string()),
        creates_data: creates_data(view.database, copy),
        origin: origin(view, copy),
    }
}

fn for_copy(view: DatabaseView<'_>, copy: CopyId, instance: InstanceId) -> PostgresCopy {
    let (state, database) = (view.state, view.database);
    let release = state.release(state.instances.get(&instance).map(|i| i.release));
    let memory = memory_limit(view, instance);
    let disk =
        view.report(DatabasePart::Copy(copy)).and_then(|report| report.disk).map_or(0, |disk| disk.total);
    let is_tuned = release.is_some_and(spec::is_tunable);
    let parameters = if is_tuned {
        settings::tuned_parameters(&database.settings, memory, disk)
    } else {
        settings::postgres_parameters(memory, disk)
    };
    PostgresCopy {
        common: for_any_copy(view, copy),
        passwords: PostgresPasswords {
            app: database.app_password(),
            postgres: database.derive("superuser"),
            replicator: database.derive("replication"),
        },
        access: access(database),
        tls_seed: database.derive("TLS"),
        parameters,
        max_connections: is_tuned.then(|| database.settings.max_connections()),
        extensions: database.settings.extensions.clone(),
        addable_extensions: spec::EXTENSIONS.map(|(name, _)| name.to_owned()).into(),
        releases: working_releases(state, database),
        rehearsal: migrations::rehearsal(view).filter(|_| database.primary() == Some(copy)),
        guards: migrations::guards(view),
        least_free_bytes: least_free_bytes(view),
        forced_promotions: database.abandoned_timelines.len(),
        has_lock: database.lock_holder == Some(copy),
        is_healthy: database.is_healthy(copy),
        is_primary_unattended: view.is_primary_unattended() && view.outlasts_servers(),
        newest_timeline: newest_timeline(view),
        is_disconnected: database.status_of(copy) == CopyStatus::Disconnected,
        should_stream: view.should_stream(copy),
        awaited_timeline: view.awaited_timeline(copy),
        nosync: view.avoids_synchronous_role(copy),
        checkpoint: database.switch.filter(|switch| switch.from == copy).map_or(0, |switch| switch.id),
        archive: view.store.archive.clone(),
        marker_after: marker_after(view),
        newest_backup: view.store.backups.newest,
    }
}

/// Returns the database's newest known PostgreSQL timeline. The archive status can lag after a failover, so
/// this also checks Patroni's history of ended timelines, which is updated sooner.
fn newest_timeline(view: DatabaseView<'_>) -> u64 {
    let history =
        view.store.keys.get("history").and_then(|key| serde_json::from_str::<Vec<Value>>(&key.value).ok());
    let last_ended = history.and_then(|history| history.last()?.get(0)?.as_u64());
    last_ended.map_or(0, |ended| ended.saturating_add(1)).max(view.store.archive.timeline.into())
}

/// Returns the memory limit of an instance's container. It can lag behind the database's current setting.
pub(crate) fn memory_limit(view: DatabaseView<'_>, instance: InstanceId) -> u64 {
    let release = view.state.release(view.state.instances.get(&instance).map(|i| i.release));
    release.and_then(|r| r.spec.processes.values().next()?.memory).unwrap_or(view.database.settings.memory)
}

fn creates_data(database: &Database, copy: CopyId) -> bool {
    copy == CopyId::FIRST && database.last_primary.is_none()
}

/// Describes the backups that a copy must restore, if any.
fn origin(view: DatabaseView<'_>, copy: CopyId) -> Option<Origin> {
    let (state, database) = (view.state, view.database);
    database.pending_origin().filter(|_| creates_data(database, copy)).map(|origin| {
        let source = removed::source(state, origin.id);
        let former = source.and_then(|source| source.database.former_repository(origin.former_repository));
        Origin {
            target: origin.target,
            repository: source.map(|source| repository(source, former)),
            abandoned: source
                .map(|s| former.map_or(&s.database.abandoned_timelines, |f| &f.abandoned_timelines))
                .cloned(),
            archive: source
                .map(|source| former.map_or(&source.store.archive, |former| &former.archive))
                .cloned(),
            is_archiving: former.is_none() && source.is_some_and(DatabaseView::is_archiving),
        }
    })
}

/// Returns the smallest amount of free disk space on any healthy copy. Imports are checked against it,
/// because the data must fit on the standbys too.
fn least_free_bytes(view: DatabaseView<'_>) -> Option<u64> {
    let healthy = view.database.copies.keys().filter(|copy| view.database.is_healthy(**copy));
    healthy.filter_map(|copy| Some(view.report(DatabasePart::Copy(*copy))?.disk?.free)).min()
}

/// Returns the latest time that a restore, a restore test or a removal is waiting to find in the archive.
fn marker_after(view: DatabaseView<'_>) -> Millis {
    let origins = view.state.databases.values().filter_map(Database::pending_origin);
    let targets = origins.filter(|origin| origin.id == view.database.id).filter_map(|origin| origin.target);
    let removal = view.database.removal.map(|removal| removal.requested_at);
    targets.chain(view.store.backups.newest).chain(removal).max().unwrap_or_default()
}

fn for_pool(view: DatabaseView<'_>) -> PoolInstructions {
    let database = view.database;
    let pause = database.switch.filter(|switch| switch.stage != SwitchStage::Preparing);
    PoolInstructions {
        password: database.app_password(),
        pause: pause.map_or(0, |switch| switch.id),
        access: access(database),
        connections: view.pool_connections(),
        resets_sessions: true,
    }
}

fn access(database: &Database) -> Access {
    let logins = database.valid_logins().into_iter().map(|login| Login {
        name: login.name,
        password: login.password,
        role: login.role.name().to_owned(),
        is_operator: login.is_operator,
        is_linked: database.all_links().any(|(_, link)| link.role == login.role),
    });
    Access {
        revision: database.access.revision,
        logins: logins.collect(),
        pool_password: database.derive("pool"),
    }
}

pub(crate) fn for_backups(view: DatabaseView<'_>) -> BackupInstructions {
    // The repository of a removed source is only served. Without a primary, the part writes nothing to it.
    let origin = view.database.origin.as_ref().filter(|origin| origin.borrowed_volumes.is_some());
    let source = origin.and_then(|origin| removed::source(view.state, origin.id));
    BackupInstructions {
        repository: repository(source.unwrap_or(view), None),
        keep_days: view.database.settings.keep_days,
        has_primary: view.database.primary().is_some() && origin.is_none(),
        request: view.database.backup_request,
        archive: view.store.archive.clone(),
        abandoned: view.database.abandoned_timelines.clone(),
        status: view.store.backups.clone(),
    }
}

/// Returns the location of the database's current backup repository. If `former` is given, returns the
/// location of that earlier repository instead.
fn repository(view: DatabaseView<'_>, former: Option<&FormerRepository>) -> Location {
    let database = view.database;
    let name = former.map(|former| &former.destination).or(database.settings.destination.as_ref());
    let destination = name.and_then(|name| view.state.backup_destinations.get(name));
    let bucket = destination.and_then(|destination| {
        let BackupTarget::Bucket { endpoint, bucket, prefix, region, access_key, secret_key } =
            &destination.target
        else {
            return None;
        };
        // The suffix keeps a later database, or one of another cluster, with the same name apart.
        let path = format!("{prefix}/databases/{}.{}", database.name, &database.derive("repository")[..12]);
        let path = match former.map_or(database.repository, |former| former.id) {
            0 => path,
            id => format!("{path}.{id}"),
        };
        Some(Bucket {
            endpoint: endpoint.clone(),
            name: bucket.clone(),
            path: format!("/{}", path.trim_start_matches('/')),
            region: region.clone(),
            access_key: access_key.clone(),
            secret_key: secret_key.clone(),
        })
    });
    Location { bucket, password: database.derive("backups"), tls_seed: database.derive("TLS") }
}
