//! Updates the recovery files (the package and the key notice) in one destination.

use std::cmp::Reverse;
use std::fmt;

use bytes::Bytes;
use temps_bucket::{ErrorKind, ObjectStore, StoredObject};
use temps_core::model::{Millis, SavedPackage};
use temps_identity::recovery_files::{MAX_PACKAGE_BYTES, PackageName, RecoveryFiles};
use tracing::{info, warn};

/// Number of older packages to keep per architecture. They are needed to restore a backup that predates a
/// downgrade or a change of the recovery key.
const KEPT_PACKAGES: usize = 2;

pub(super) struct Upload {
    pub(super) store: ObjectStore,
    pub(super) files: RecoveryFiles,
    pub(super) key_set_at: Millis,
    pub(super) package: SavedPackage,
    /// Whether the stored package must be verified by downloading it. In a write-only destination, the
    /// package is uploaded again instead.
    pub(super) is_check_due: bool,
}

#[derive(Debug)]
pub(super) enum UploadError {
    NotPackaged,
    /// The destination denied an upload that used a write-only access key. The package may already exist,
    /// because some write-only keys cannot overwrite objects.
    Unconfirmed,
    Failed(String),
}

impl fmt::Display for UploadError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::NotPackaged => "the leader was not installed from a Debian package",
            Self::Unconfirmed => "the key may neither read nor replace it, so it may or may not be there",
            Self::Failed(reason) => reason,
        })
    }
}

impl From<temps_bucket::Error> for UploadError {
    fn from(error: temps_bucket::Error) -> Self {
        Self::Failed(error.to_string())
    }
}

impl Upload {
    /// Uploads the recovery files that are missing. Awaits `pack`, which builds the package, only if the
    /// package must be uploaded.
    pub(super) async fn run(
        &self,
        pack: impl Future<Output = Result<Bytes, UploadError>>,
    ) -> Result<(), UploadError> {
        let (objects, is_write_only) = match self.store.list(&self.files.dir()).await {
            Err(error) if error.kind == ErrorKind::Denied => (Vec::new(), true),
            result => (result?, false),
        };
        if is_write_only && !self.is_check_due {
            return Ok(());
        }
        // Ignore a denied upload if the access key is write-only. Some write-only keys cannot overwrite
        // objects, so assume that the key notice already exists.
        let notice = self.files.key_notice(self.key_set_at);
        if !objects.iter().any(|object| object.name == notice) {
            match self.put(&notice, Bytes::new()).await {
                Err(error) if is_write_only && error.kind == ErrorKind::Denied => {}
                result => result?,
            }
        }
        for object in &objects {
            if self.is_current(object).await? {
                return Ok(());
            }
        }
        let content = pack.await?;
        let (package, hashed) = (self.package.clone(), content.clone());
        let hash = move || PackageName::new(&package.version, &package.architecture, &hashed);
        let package = tokio::task::spawn_blocking(hash).await;
        let name = self.files.package(&package.map_err(|error| UploadError::Failed(error.to_string()))?);
        match self.put(&name, content).await {
            Err(error) if is_write_only && error.kind == ErrorKind::Denied => {
                return Err(UploadError::Unconfirmed);
            }
            result => result?,
        }
        info!(destination = %self.store.target(), file = name, "package saved");
        self.prune(objects, &name).await;
        Ok(())
    }

    async fn is_current(&self, object: &StoredObject) -> Result<bool, UploadError> {
        let package = self.files.verify_package(&object.name).filter(|package| {
            (&package.version, &package.architecture) == (&self.package.version, &self.package.architecture)
                && object.bytes <= MAX_PACKAGE_BYTES as u64
        });
        let Some(package) = package else { return Ok(false) };
        if !self.is_check_due {
            return Ok(true);
        }
        match self.store.get(&self.key(&object.name), MAX_PACKAGE_BYTES).await {
            Err(error) if error.kind == ErrorKind::Denied => Ok(true),
            result => {
                let content = result?;
                let check = move || content.is_some_and(|content| package.matches(&content));
                Ok(tokio::task::spawn_blocking(check).await.unwrap_or(false))
            }
        }
    }

    /// Deletes old packages. Failures are only logged, because a destination may forbid deletions.
    async fn prune(&self, mut objects: Vec<StoredObject>, current: &str) {
        objects.retain(|object| {
            object.name != current
                && PackageName::parse(&object.name)
                    .is_some_and(|p| p.architecture == self.package.architecture)
        });
        objects.sort_by_key(|object| Reverse(object.modified_at));
        for object in objects.iter().skip(KEPT_PACKAGES) {
            if let Err(error) = self.store.delete(&self.key(&object.name)).await {
                warn!(destination = %self.store.target(), %error, "failed to delete an old package");
            }
        }
    }

    async fn put(&self, name: &str, content: Bytes) -> Result<(), temps_bucket::Error> {
        self.store.put(&self.key(name), content).await
    }

    fn key(&self, name: &str) -> String {
        format!("{}{name}", self.files.dir())
    }
}
