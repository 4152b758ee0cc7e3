//! One node's share of the backups, restores and moves of volumes. restic does the copying, in a container.
//!
//! The cluster state says which stage of which task a node must work on. This crate decides nothing, and every stage can
//! be repeated. See docs/design/volumes.md.

mod adoption;
mod backup;
mod bucket;
mod housekeeping;
mod image;
mod jail;
mod kept;
mod keys;
mod location;
mod passes;
mod peer;
mod relay;
mod repository;
mod restic;
mod retention;
mod scans;
mod stages;
mod verification;
mod worker;

use std::path::PathBuf;
use std::sync::Arc;

use temps_agent::images::ImageManager;
use temps_agent::runtime::docker::DockerRuntime;
use temps_identity::seal::Seal;
use temps_ledger::Ledger;
use temps_wire::peers::Peers;

pub use peer::peer_routes;
pub use worker::run;

/// What a node needs for its work on volumes.
pub struct VolumeNode {
    pub ledger: Arc<dyn Ledger>,
    pub peers: Peers,
    pub data_dir: PathBuf,
    /// The 12 hexadecimal digits that identify the cluster.
    pub cluster: String,
    pub seal: Seal,
    /// `None` on a node without containers, which only stores backups.
    pub engine: Option<VolumeEngine>,
}

pub struct VolumeEngine {
    pub runtime: Arc<DockerRuntime>,
    pub images: Arc<ImageManager>,
    /// An image with `restic` 0.18 or later, `sh`, `chroot`, `cp`, `rm`, `sleep` and `sync`.
    pub restic_image: String,
}

/// The error is a message for users, in the form `problem: details`.
type Result<T = ()> = std::result::Result<T, String>;

fn engine_error(error: impl std::fmt::Display) -> String {
    format!("the container engine failed: {error}")
}
