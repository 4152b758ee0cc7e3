//! Moves container images between the engine and the store.
//!
//! The layers that the store lacks are exported from the engine, cut into chunks and stored. Any node can reassemble
//! the identical image from those chunks, and gives its engine only the layers that the engine lacks. Images that this node keeps in its engine carry the tag
//! `temps-<cluster>:<node>-<digest>-<keyed digest>`, which a Dockerfile cannot guess. Tags, images and
//! volumes that Temps did not create are never touched. Callers decide when an image is needed and what runs
//! from it.

mod archive;
mod base_image;
mod blobs;
mod build_cache;
mod export;
mod find;
mod import;
mod key;
mod layer;
mod login_check;
mod logins;
mod method;
mod patch;
mod pinned;
mod placeholder;
mod pull;
mod pulled;
mod push;
mod registry;
mod repair;
mod reuse;
mod save;
mod skipped_layers;
mod tags;
mod tool_archive;
mod unsynced;
mod watchdog;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use bollard::models::SystemInfo;
use temps_core::model::{Artifact, NodeId};
use temps_ledger::Ledger;

pub(crate) use base_image::BaseImage;
pub use export::ExportError;
pub use find::{FindError, FoundImage};
pub(crate) use key::NodeKey;
pub use login_check::LoginError;
pub(crate) use logins::DOCKER_HUB_ADDRESS;
pub(crate) use pull::STALL_TIMEOUT;
pub(crate) use repair::FailedPulls;
pub(crate) use tags::{CLUSTER_LABEL, NODE_LABEL, is_internal_image};
pub use tool_archive::ToolImage;
pub(crate) use unsynced::WriteGuard;
pub(crate) use watchdog::{classify_error, with_watchdog};

use self::method::LargeChanges;
use self::pulled::PulledImages;
use self::unsynced::UnsyncedWrites;
use self::watchdog::long_timeout_client;
use crate::runtime::StartError;
use crate::runtime::docker::{Engine, EngineError, ImageSource};
use crate::store::{InsufficientSpace, Store, check_space};

/// Default data directory of containerd.
const CONTAINERD_ROOT: &str = "/var/lib/containerd";
/// Value in the engine's driver status that indicates the containerd image store.
const CONTAINERD_SNAPSHOTTER: &str = "io.containerd.snapshotter.v1";

pub struct ImageManager {
    engine: Arc<Engine>,
    store: Arc<Store>,
    /// Repository name of this cluster's image tags.
    repository: String,
    cluster: String,
    node: NodeId,
    key: NodeKey,
    /// Provides the registry credentials. If `None`, there are no credentials, pulled images are never
    /// removed, and no layer is patched.
    ledger: Option<Arc<dyn Ledger>>,
    pulled_images: PulledImages,
    unsynced_writes: UnsyncedWrites,
    large_changes: LargeChanges,
    /// Held while an image is pushed in the background.
    warm_up_lock: Arc<tokio::sync::Mutex<()>>,
    /// Held while images that a power loss may have damaged are being repaired.
    repair_lock: tokio::sync::Mutex<()>,
    /// Whether `repair` has succeeded in the background since the server started.
    is_repaired: tokio::sync::watch::Sender<bool>,
    /// Serializes image imports.
    import_lock: tokio::sync::Mutex<()>,
    /// Read-locked while an image is being built or imported and has no tag yet. Write-locked while untagged
    /// images are removed.
    untagged_lock: tokio::sync::RwLock<()>,
    /// Read-locked while a preview is being built. Write-locked while pulled images are removed.
    pulled_lock: tokio::sync::RwLock<()>,
}

impl ImageManager {
    /// Creates an image manager for `engine`, backed by `store`. `cluster` (12 hex digits) and `node`
    /// distinguish this cluster and node from others that share the engine. `data_dir` is the node's data
    /// directory.
    ///
    /// # Errors
    /// Fails if the data directory is unusable.
    pub fn open(
        engine: Arc<Engine>,
        store: Arc<Store>,
        data_dir: &Path,
        cluster: &str,
        node: NodeId,
    ) -> io::Result<Self> {
        Ok(Self {
            engine,
            store,
            repository: format!("temps-{cluster}"),
            cluster: cluster.to_owned(),
            node,
            key: NodeKey::open(&data_dir.join("engine-key.json"))?,
            ledger: None,
            pulled_images: PulledImages::open(data_dir.join("pulled-images.json"))?,
            unsynced_writes: UnsyncedWrites::open(data_dir.join("unsynced-images.json"))?,
            large_changes: LargeChanges::default(),
            warm_up_lock: Arc::default(),
            repair_lock: tokio::sync::Mutex::default(),
            is_repaired: tokio::sync::watch::Sender::new(false),
            import_lock: tokio::sync::Mutex::default(),
            untagged_lock: tokio::sync::RwLock::default(),
            pulled_lock: tokio::sync::RwLock::default(),
        })
    }

    /// Attaches the ledger, which provides registry credentials and shows which pulled images are still
    /// needed.
    #[must_use]
    pub fn with_ledger(self, ledger: Option<Arc<dyn Ledger>>) -> Self {
        Self { ledger, ..self }
    }

    /// Repairs the engine's images after a power loss, and trims its build cache. Never returns.
    pub async fn maintain(&self) {
        tokio::join!(self.keep_repaired(), self.keep_build_cache_trimmed());
    }

    pub(crate) fn key(&self) -> &NodeKey {
        &self.key
    }

    /// Returns the tag that this node gives an artifact's image, so that the engine does not prune the image.
    #[must_use]
    pub fn tag_for(&self, digest: &str) -> String {
        format!("{}:{}", self.repository, self.short_tag(digest))
    }

    /// Fails if the engine's disks lack room for an additional `bytes` bytes.
    pub(crate) async fn check_engine_space(&self, bytes: u64) -> Result<(), InsufficientSpace> {
        self.storage_dirs().await.iter().try_for_each(|dir| check_space(dir, bytes))
    }

    /// Returns the engine's image directories that are visible to this process. Empty while the engine is
    /// unavailable.
    pub async fn storage_dirs(&self) -> Vec<PathBuf> {
        let Ok(info) = self.engine.info().await else { return Vec::new() };
        let root = info.docker_root_dir.as_ref().map(PathBuf::from);
        let containerd_root = has_containerd_store(&info).then(|| PathBuf::from(CONTAINERD_ROOT));
        root.into_iter().chain(containerd_root).filter(|dir| dir.is_dir()).collect()
    }

    /// Returns whether containerd stores the images. Containerd identifies an image by a generated manifest, so
    /// the ID differs between nodes.
    pub(crate) async fn uses_containerd(&self) -> bool {
        self.engine.info().await.is_ok_and(|info| has_containerd_store(&info))
    }

    /// Protects untagged images from cleanup until the returned guard is dropped.
    pub(crate) async fn protect_untagged_images(&self) -> tokio::sync::RwLockReadGuard<'_, ()> {
        self.untagged_lock.read().await
    }

    fn short_tag(&self, digest: &str) -> String {
        let digest = digest.get(..12).unwrap_or(digest);
        format!("{}-{digest}-{}", self.node, self.key.digest(["tag", digest]))
    }
}

#[async_trait]
impl ImageSource for ImageManager {
    /// Concurrent calls import an image only once. [`StartError::Damaged`] means that a corrupt chunk was
    /// removed. Fetching the artifact again downloads only that chunk.
    async fn ensure(&self, artifact: &Artifact) -> Result<String, StartError> {
        let patch_bases = || {
            self.ledger
                .iter()
                .flat_map(|ledger| reuse::patch_bases(&ledger.state(), &artifact.digest))
                .collect()
        };
        self.import(artifact, patch_bases).await
    }

    async fn ensure_empty(&self, tag: &str) -> Result<(), EngineError> {
        self.import_empty_image(tag).await
    }

    async fn sync(&self) {
        self.sync_engine_disks().await;
    }

    /// Images that are in use are kept.
    async fn discard(&self, digest: &str) -> io::Result<()> {
        self.untag(&self.tag_for(digest)).await?;
        Ok(self.remove_pulled_images().await?)
    }
}

fn has_containerd_store(info: &SystemInfo) -> bool {
    info.driver_status.iter().flatten().flatten().any(|value| value == CONTAINERD_SNAPSHOTTER)
}
