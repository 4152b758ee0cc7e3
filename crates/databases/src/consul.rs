//! The part of Consul's HTTP API that Patroni uses. The caller's token selects the database.

use std::sync::Arc;

use axum::Router;
use axum::extract::{Path, Query};
use axum::response::{IntoResponse, Response};
use axum::routing::{get, put};
use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use http::StatusCode;
use serde::Deserialize;
use serde_json::{Value, json};
use temps_core::command::StoreWrite;
use temps_core::databases::patroni;
use temps_core::model::{DatabasePart, Index, StoredKey};

use crate::server::{Container, DatabaseServer, HttpResult, unavailable};
use crate::settings;

/// Patroni's namespace and scope.
const PREFIX: &str = "service/temps/";
/// The key with Patroni's dynamic configuration, which follows from the database's settings.
const CONFIG: &str = "config";

#[derive(Deserialize)]
struct Parameters {
    cas: Option<Index>,
    acquire: Option<Index>,
}

pub(crate) fn routes() -> Router<Arc<DatabaseServer>> {
    Router::new()
        .route("/v1/session/create", put(create_session))
        .route("/v1/session/renew/{session}", put(renew_session))
        .route(&format!("/v1/kv/{PREFIX}"), get(list_keys))
        .route(&format!("/v1/kv/{PREFIX}{{*key}}"), get(get_key).put(put_key).delete(delete_key))
}

fn session_of(container: &Container) -> HttpResult<Option<Index>> {
    container.read(|view, _| {
        let mut sessions = view.database.copies.values().filter_map(|copy| copy.session);
        sessions.find(|session| session.instance == container.instance).map(|session| session.id)
    })
}

/// The body has Patroni's options, which are fixed here. It is read so that the connection stays usable.
async fn create_session(container: Container, _options: String) -> HttpResult<String> {
    container.write(StoreWrite::CreateSession).await?;
    let session = session_of(&container)?.ok_or_else(|| unavailable("the session has already ended"))?;
    Ok(json!({ "ID": session.to_string() }).to_string())
}

async fn renew_session(container: Container, Path(session): Path<Index>) -> HttpResult<String> {
    // Record the renewal before waiting for this node's state to catch up, which may be slow. The request
    // itself proves that the copy is alive.
    if session_of(&container)? == Some(session) {
        container.server.renewals.record(session);
    }
    container.barrier().await?;
    if session_of(&container)? != Some(session) {
        return Err((StatusCode::NOT_FOUND, "the session has ended".to_owned()));
    }
    Ok(json!([{ "ID": session.to_string() }]).to_string())
}

async fn list_keys(container: Container) -> HttpResult<Response> {
    container.barrier().await?;
    container.read(|view, _| {
        let config = settings::patroni_config(view);
        let keys = view.store.keys.iter().map(|(name, key)| (name.as_str(), key)).chain([(CONFIG, &config)]);
        respond(view.state.index, keys)
    })
}

/// Patroni asks for no blocking reads while its `loop_wait` is one second.
async fn get_key(container: Container, Path(name): Path<String>) -> HttpResult<Response> {
    container.barrier().await?;
    container.read(|view, _| {
        respond(view.state.index, view.store.keys.get(&name).map(|key| (name.as_str(), key)).into_iter())
    })
}

async fn put_key(
    container: Container,
    Path(key): Path<String>,
    Query(query): Query<Parameters>,
    value: String,
) -> HttpResult<String> {
    let value = container.read(|view, part| match part {
        DatabasePart::Copy(copy) if key == patroni::member_key(copy) => view.verify_member(copy, value),
        _ => value,
    })?;
    container.write(StoreWrite::Put { key, value, cas: query.cas, acquire: query.acquire }).await
}

async fn delete_key(
    container: Container,
    Path(key): Path<String>,
    Query(query): Query<Parameters>,
) -> HttpResult<String> {
    container.write(StoreWrite::Delete { key, cas: query.cas }).await
}

fn respond<'a>(index: Index, keys: impl Iterator<Item = (&'a str, &'a StoredKey)>) -> Response {
    let to_json = |(name, key): (&str, &StoredKey)| {
        json!({
            "Key": format!("{PREFIX}{name}"),
            "Value": BASE64_STANDARD.encode(&key.value),
            "ModifyIndex": key.modified,
            "Session": key.session.map(|id| id.to_string()),
        })
    };
    let keys: Vec<_> = keys.map(to_json).collect();
    let status = if keys.is_empty() { StatusCode::NOT_FOUND } else { StatusCode::OK };
    (status, [("x-consul-index", index.to_string())], Value::from(keys).to_string()).into_response()
}
