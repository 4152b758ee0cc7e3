//! A temporary repository key, which is the only key that restic's container sees. It has a random password,
//! and exists only in the relay's memory.

use axum::body::{Body, to_bytes};
use axum::response::{IntoResponse, Response};
use http::{Method, Request, StatusCode};
use tokio::sync::Mutex;

use super::file::{KeyFile, MasterKey, name_of};
use super::{KeyResult, MAX_BYTES, StoredKeys};
use crate::repository::{ListedFile, list_response};

pub(crate) struct TemporaryKey {
    pub(crate) password: String,
    stored: StoredKeys,
    /// The key file served to restic: the master key, encrypted with `password`. `None` until the master key
    /// is known.
    file: Mutex<Option<Vec<u8>>>,
}

impl TemporaryKey {
    pub(crate) fn new(stored: StoredKeys) -> Self {
        Self { password: hex::encode(rand::random::<[u8; 32]>()), stored, file: Mutex::default() }
    }

    /// Handles restic's request for `keys/NAME`. restic can neither read nor change the stored keys. It can
    /// upload a key only to a repository that has none, as `restic init` does. The master key from that
    /// upload is then stored under the cluster's password.
    pub(crate) async fn respond(&self, name: &str, request: Request<Body>) -> KeyResult<Response> {
        let (head, body) = request.into_parts();
        let mut file = self.file.lock().await;
        if file.is_none() {
            *file =
                self.stored.master_key().await?.map(|master| master.to_file(&self.password, String::new()));
        }
        Ok(match (head.method, file.as_ref()) {
            (Method::GET, file) if name.is_empty() => list_response(
                file.map(|file| ListedFile { name: name_of(file), size: file.len() as u64 }).as_slice(),
            ),
            (Method::GET, Some(file)) if name == name_of(file) => file.clone().into_response(),
            (Method::POST, _) => {
                match (self.open_upload(body).await, self.stored.master_key().await?) {
                    (Some(master), None) => self.stored.add(&master).await?.into_response(),
                    // Accept a duplicate, because restic repeats a request if the response was lost.
                    (Some(master), Some(known)) if master == known => ().into_response(),
                    _ => (StatusCode::FORBIDDEN, "restic may not change its keys").into_response(),
                }
            }
            _ => StatusCode::NOT_FOUND.into_response(),
        })
    }

    async fn open_upload(&self, body: Body) -> Option<MasterKey> {
        let file: KeyFile = serde_json::from_slice(&to_bytes(body, MAX_BYTES).await.ok()?).ok()?;
        file.open(self.password.clone()).await
    }
}
