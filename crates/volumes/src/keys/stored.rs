//! Manages a repository's key files for the cluster's passwords.
//!
//! Each key file records the ID of its password, and the cluster can derive the password for any ID. This
//! lets a recovered cluster open the repository even if its backup predates the last password rotation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Bytes, to_bytes};
use http::{Method, Request, StatusCode};
use temps_core::command::VolumeCommand;
use temps_core::model::VolumeKeyId;
use temps_core::volumes::key;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use tracing::warn;

use super::file::{KeyFile, MasterKey, name_of};
use super::{KeyResult, MAX_BYTES};
use crate::location::Location;
use crate::repository::{ListedFile, is_id};
use crate::{Result, VolumeNode, worker};

/// Prefix of the `username` field in the key files that Temps writes. The password's ID follows it.
const LABEL_PREFIX: &str = "temps-";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(60);

pub(crate) struct StoredKeys {
    location: Location,
    seal: Seal,
    ledger: Arc<dyn Ledger>,
}

struct OpenedKey {
    name: String,
    /// The ID of the password that opens the key file. `None` if the file was written by restic rather than
    /// Temps.
    id: Option<VolumeKeyId>,
    master: MasterKey,
}

impl StoredKeys {
    pub(crate) fn new(node: &VolumeNode, location: Location) -> Self {
        Self { location, seal: node.seal.clone(), ledger: Arc::clone(&node.ledger) }
    }

    /// Replaces the keys for earlier passwords with one for the current password. An old key is deleted only
    /// after a newer one has been read back. So the repository stays readable even if this is interrupted, or
    /// runs on several nodes at once.
    pub(crate) async fn update(&self) -> Result {
        let current = key::current(&self.ledger.state());
        if current == 0 {
            return Ok(());
        }
        self.replace_keys_before(current).await.map_err(|(_, reason)| reason)
    }

    async fn replace_keys_before(&self, current: VolumeKeyId) -> KeyResult {
        let keys = self.open_all(self.list().await?).await?;
        let (outdated, recent): (Vec<_>, Vec<_>) = keys.into_iter().partition(|key| key.id < Some(current));
        let mut saved: Vec<_> = recent.into_iter().map(|key| key.master).collect();
        for OpenedKey { name, master, .. } in outdated {
            if !saved.contains(&master) {
                self.add(&master).await?;
                saved.push(master);
            }
            match self.request(Method::DELETE, &name, Vec::new()).await {
                Ok(_) | Err((StatusCode::NOT_FOUND, _)) => {}
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }

    /// Returns the repository's master key, or `None` if the repository has no key files yet.
    pub(super) async fn master_key(&self) -> KeyResult<Option<MasterKey>> {
        let names = self.list().await?;
        if names.is_empty() {
            return Ok(None);
        }
        let newest = self.open_all(names).await?.into_iter().max_by_key(|key| key.id);
        let reason = "no password of this cluster opens it. Put back the files in its directory `keys`";
        newest.map(|key| Some(key.master)).ok_or_else(|| (StatusCode::FORBIDDEN, reason.to_owned()))
    }

    /// Stores the master key under the current password.
    pub(super) async fn add(&self, master: &MasterKey) -> KeyResult {
        let id = key::current(&self.ledger.state());
        let content = master.to_file(&self.seal.volume_password(id), format!("{LABEL_PREFIX}{id}"));
        let name = name_of(&content);
        self.request(Method::POST, &name, content.clone()).await?;
        if self.read(&name).await? == content {
            Ok(())
        } else {
            Err(unavailable("a new key was stored damaged"))
        }
    }

    /// Decrypts the key files. Skips damaged ones, and those that someone has added with a different
    /// password.
    async fn open_all(&self, names: Vec<String>) -> KeyResult<Vec<OpenedKey>> {
        let current = key::current(&self.ledger.state());
        let mut keys = Vec::new();
        for name in names {
            let Ok(file) = serde_json::from_slice::<KeyFile>(&self.read(&name).await?) else { continue };
            let id = file.username.strip_prefix(LABEL_PREFIX).and_then(|id| id.parse().ok());
            for candidate in id.map_or(BTreeSet::from([0, current]), |id| [id].into()) {
                if let Some(master) = file.open(self.seal.volume_password(candidate)).await {
                    keys.push(OpenedKey { name, id, master });
                    break;
                }
            }
        }
        let later_id = keys.iter().filter_map(|key| key.id).max().filter(|id| *id > current);
        if let Some(key) = later_id
            && let Err(error) = worker::propose(&*self.ledger, VolumeCommand::KeyFound { key }).await
        {
            warn!(%error, "failed to record that the backups of volumes have a later password");
        }
        Ok(keys)
    }

    async fn list(&self) -> KeyResult<Vec<String>> {
        let files: Vec<ListedFile> = match self.request(Method::GET, "", Vec::new()).await {
            Err((StatusCode::NOT_FOUND, _)) => Vec::new(),
            result => serde_json::from_slice(&result?).map_err(unavailable)?,
        };
        let is_key = |file: &ListedFile| is_id(&file.name) && file.size <= MAX_BYTES as u64;
        Ok(files.into_iter().filter(is_key).map(|file| file.name).collect())
    }

    async fn read(&self, name: &str) -> KeyResult<Bytes> {
        match self.request(Method::GET, name, Vec::new()).await {
            // A rotation may have replaced the key. A retry lists the keys again, and finds the new one.
            Err((StatusCode::NOT_FOUND, _)) => Err(unavailable("a key was deleted while it was read")),
            result => result,
        }
    }

    async fn request(&self, method: Method, name: &str, content: Vec<u8>) -> KeyResult<Bytes> {
        let mut request = Request::new(content.into());
        *request.method_mut() = method;
        let exchange = async {
            let (head, body) = self.location.respond(&format!("keys/{name}"), request).await.into_parts();
            let body = to_bytes(body, MAX_BYTES).await;
            let body = body.map_err(|error| unavailable(format!("cannot read its keys: {error}")))?;
            if head.status.is_success() {
                Ok(body)
            } else {
                Err((head.status, String::from_utf8_lossy(&body).into_owned()))
            }
        };
        tokio::time::timeout(REQUEST_TIMEOUT, exchange)
            .await
            .map_err(|_| unavailable("it does not respond"))?
    }
}

fn unavailable(reason: impl ToString) -> (StatusCode, String) {
    (StatusCode::BAD_GATEWAY, reason.to_string())
}
