//! Container images between the engine and the store.
//!
//! An image leaves the engine as an archive, is cut into chunks and stored; it comes back, on any node,
//! from its chunks, and is the same image. What this node keeps in its engine has a tag of its own,
//! `temps-<cluster>:<node>-<digest>-<keyed digest>`, which a Dockerfile cannot guess; tags,
//! images and volumes of others are never touched. When an image is needed, and what runs from it, is not known here.

mod archive;
mod attend;
mod export;
mod find;
mod import;
mod key;
mod logins;
mod pulled;
mod tags;

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use async_trait::async_trait;
use bollard::models::SystemInfo;
use temps_core::model::{Artifact, NodeId};
use temps_ledger::Ledger;

pub(crate) use attend::{attended, is_away, meaning, patient};
pub use export::ExportError;
pub use find::{FindError, FoundImage};
pub(crate) use key::Key;
pub(crate) use tags::{CLUSTER, NODE, is_internal};

use self::logins::Logins;
use self::pulled::Pulled;
use crate::runtime::StartError;
use crate::runtime::docker::{Engine, ImageSource};
use crate::store::{NoRoom, Store, free_space, room_on};

/// Where containerd keeps images unless it is told another place.
const CONTAINERD: &str = "/var/lib/containerd";
/// How an engine says that containerd keeps its images.
const SNAPSHOTTER: &str = "io.containerd.snapshotter.v1";

/// How an engine keeps images.
#[derive(Debug)]
struct Keeping {
    /// Directories on disks that have to have space, as far as they mean the same here.
    places: Vec<PathBuf>,
    /// Containerd keeps them, and calls an image by a manifest that it makes itself, and that differs between nodes.
    by_containerd: bool,
}

impl Keeping {
    fn of(info: SystemInfo) -> Self {
        let status = info.driver_status.unwrap_or_default();
        let by_containerd = status.iter().flatten().any(|value| value == SNAPSHOTTER);
        let root = info.docker_root_dir.map(PathBuf::from);
        let own = by_containerd.then(|| PathBuf::from(CONTAINERD));
        Self { places: root.into_iter().chain(own).filter(|place| place.is_dir()).collect(), by_containerd }
    }
}

/// The container images of this node.
pub struct Images {
    engine: Arc<Engine>,
    store: Arc<Store>,
    /// The repository of this cluster's tags.
    repository: String,
    cluster: String,
    node: NodeId,
    key: Key,
    /// Without it there are no registry logins, and pulled images stay.
    ledger: Option<Arc<dyn Ledger>>,
    pulled: Pulled,
    /// How the engine keeps images, once it has said so.
    keeping: OnceLock<Keeping>,
    /// One image is brought at a time.
    bringing: tokio::sync::Mutex<()>,
    /// Held by many while images are made that have no tag yet, and by one that removes such images.
    making: tokio::sync::RwLock<()>,
}

impl std::fmt::Debug for Images {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Images")
            .field("engine", &self.engine)
            .field("node", &self.node)
            .finish_non_exhaustive()
    }
}

impl Images {
    /// The images of an engine that are stored in `store`. `cluster` are the 12 digits that tell this
    /// cluster from others which use the same engine, and `node` tells this node from others that do.
    /// `data` is the data directory of the node.
    ///
    /// # Errors
    /// The data directory cannot be used.
    pub fn open(
        engine: Arc<Engine>,
        store: Arc<Store>,
        data: &Path,
        cluster: &str,
        node: NodeId,
    ) -> io::Result<Self> {
        Ok(Self {
            engine,
            store,
            repository: format!("temps-{cluster}"),
            cluster: cluster.to_owned(),
            node,
            key: Key::open(&data.join("engine-key.json"))?,
            ledger: None,
            pulled: Pulled::open(data.join("pulled-images.json"))?,
            keeping: OnceLock::new(),
            bringing: tokio::sync::Mutex::default(),
            making: tokio::sync::RwLock::default(),
        })
    }

    /// The same with the cluster's state, which has the registry logins and the releases that need pulled images.
    #[must_use]
    pub fn with_ledger(self, ledger: Option<Arc<dyn Ledger>>) -> Self {
        Self { ledger, ..self }
    }

    /// With what this node logs in at registries.
    pub(crate) fn logins(&self) -> Logins {
        Logins::of(self.ledger.clone())
    }

    pub(crate) fn key(&self) -> &Key {
        &self.key
    }

    /// The tag that keeps the image of a stored artifact in this node's engine.
    #[must_use]
    pub fn tag_of(&self, digest: &str) -> String {
        format!("{}:{}", self.repository, self.short_tag(digest))
    }

    /// Free space on the fullest of the disks that images need, in bytes; `None` where it is unknown.
    pub async fn free(&self) -> Option<u64> {
        let store = self.store.free().ok();
        let engine = self.places().await.iter().filter_map(|place| free_space(place).ok());
        store.into_iter().chain(engine).min()
    }

    /// Refuses where the engine's disk has no space for that many bytes more.
    pub(crate) async fn engine_room_for(&self, bytes: u64) -> Result<(), NoRoom> {
        self.places().await.iter().try_for_each(|place| room_on(place, bytes))
    }

    /// Directories in which the engine keeps images, as far as they mean the same here; none while it does not answer.
    pub async fn places(&self) -> &[PathBuf] {
        self.keeping().await.map_or(&[], |keeping| keeping.places.as_slice())
    }

    /// Whether containerd keeps the images of the engine.
    pub(crate) async fn by_containerd(&self) -> bool {
        self.keeping().await.is_some_and(|keeping| keeping.by_containerd)
    }

    /// How the engine keeps images; `None` while it does not answer.
    async fn keeping(&self) -> Option<&Keeping> {
        if self.keeping.get().is_none() {
            let docker = attend::quick(&self.engine).await.ok()?;
            let info = docker.info().await.ok()?;
            self.keeping.get_or_init(|| Keeping::of(info));
        }
        self.keeping.get()
    }

    /// Until the answer is dropped, images without a tag are not taken for left ones.
    pub(crate) async fn making(&self) -> tokio::sync::RwLockReadGuard<'_, ()> {
        self.making.read().await
    }

    fn short_tag(&self, digest: &str) -> String {
        let digest = digest.get(..12).unwrap_or(digest);
        format!("{}-{digest}-{}", self.node, self.key.digest(["tag", digest]))
    }
}

#[async_trait]
impl ImageSource for Images {
    /// Several calls at a time bring an image once. [`StartError::Damaged`] means that a part of it was
    /// damaged and is taken away: fetched again, it brings that part alone.
    async fn ensure(&self, artifact: &Artifact) -> Result<String, StartError> {
        self.bring(artifact).await
    }

    /// What is in use stays.
    async fn discard(&self, digest: &str) -> io::Result<()> {
        self.untag(&self.tag_of(digest)).await?;
        Ok(self.remove_pulled().await?)
    }
}
