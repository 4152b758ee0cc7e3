//! Options and errors for opening a Raft node.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use openraft::{Config, SnapshotPolicy};
use temps_core::model::NodeId;

use crate::failed_entries::Applier;
use crate::store::{RecordError, StoreKey};
use crate::transport::Transport;

/// Timeout for a whole snapshot transfer. A transfer that times out is restarted.
const SNAPSHOT_TIMEOUT: Duration = Duration::from_secs(120);
const SNAPSHOT_CHUNK_BYTES: u64 = 1024 * 1024;

/// Heartbeat and election timing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Timings {
    /// Base heartbeat interval. Raft groups with more than seven voters use a multiple of this interval.
    pub heartbeat_interval: Duration,
    /// Lower bound of the randomized election timeout.
    pub election_timeout_min: Duration,
    /// Upper bound of the election timeout. A leader that cannot reach a majority for this long stops
    /// accepting proposals.
    pub election_timeout_max: Duration,
}

impl Default for Timings {
    fn default() -> Self {
        Self {
            heartbeat_interval: Duration::from_millis(50),
            election_timeout_min: Duration::from_millis(250),
            election_timeout_max: Duration::from_millis(400),
        }
    }
}

/// Controls when the log is compacted into a snapshot.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SnapshotSettings {
    /// Number of log entries between snapshots. This bounds how many entries a node replays at startup. When
    /// the cluster state is large, snapshots are taken less often, at a multiple of this number.
    pub interval: u64,
    /// Number of log entries kept after they are included in a snapshot, so that a briefly offline node can
    /// catch up from the log.
    pub retained_entries: u64,
}

impl Default for SnapshotSettings {
    fn default() -> Self {
        Self { interval: 1_000, retained_entries: 1_000 }
    }
}

#[derive(Clone)]
pub struct OpenOptions {
    pub node: NodeId,
    /// `host:port` at which other nodes reach this node's gRPC endpoint.
    pub address: String,
    /// The data directory. The log is stored in its `raft` subdirectory.
    pub data_dir: PathBuf,
    /// The key that encrypts the store.
    pub key: StoreKey,
    pub timings: Timings,
    pub snapshots: SnapshotSettings,
    pub transport: Arc<dyn Transport>,
    pub applier: Applier,
}

impl std::fmt::Debug for OpenOptions {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("OpenOptions")
            .field("node", &self.node)
            .field("address", &self.address)
            .field("data", &self.data_dir)
            .field("timings", &self.timings)
            .field("snapshots", &self.snapshots)
            .finish_non_exhaustive()
    }
}

#[derive(Debug, thiserror::Error)]
pub enum OpenError {
    #[error("the Raft timings are inconsistent: {0}")]
    Timings(String),
    /// A stored record is damaged.
    #[error("the store in {} is damaged: {reason}. Remove this node by running `temps nodes rm` on another node. Then move the damaged data directory away and let the node join again. If this is the only node, restore from a backup", path.display())]
    Damaged {
        path: PathBuf,
        /// Which record is damaged, and how.
        reason: String,
    },
    /// A newer version of Temps wrote to the store.
    #[error("the store in {} was written by a newer version of temps ({reason}); install that version or a later one. Nothing is damaged, and nothing was changed", path.display())]
    NewerVersion {
        path: PathBuf,
        /// A description of the unsupported format.
        reason: String,
    },
    /// The store belongs to another node.
    #[error("the store in {} belongs to {owner}, but this node is {expected}", path.display())]
    WrongNode {
        path: PathBuf,
        /// The node that owns the store.
        owner: NodeId,
        /// The node that tried to open it.
        expected: NodeId,
    },
    /// The store cannot be opened or read, for example because it is locked, the disk is full or permission
    /// is denied.
    #[error("the store in {} cannot be opened: {reason}", path.display())]
    Store {
        path: PathBuf,
        /// The underlying I/O error.
        reason: String,
    },
    /// openraft cannot start from the stored log.
    #[error("the log in {} cannot be loaded: {reason}", path.display())]
    Log { path: PathBuf, reason: String },
}

impl OpenError {
    pub(crate) fn from_io(path: &std::path::Path, error: &std::io::Error) -> Self {
        let path = path.to_owned();
        let reason = error.to_string();
        if let Some(record_error) = error.get_ref().and_then(|inner| inner.downcast_ref::<RecordError>())
            && matches!(record_error, RecordError::NewerVersion { .. })
        {
            return Self::NewerVersion { path, reason };
        }
        // RocksDB reports corruption of its files only in the error text.
        match error.kind() {
            std::io::ErrorKind::InvalidData => Self::Damaged { path, reason },
            _ if ["Corruption", "No such file"].iter().any(|pattern| reason.contains(pattern)) => {
                Self::Damaged { path, reason }
            }
            _ => Self::Store { path, reason },
        }
    }
}

/// Builds the openraft configuration.
pub(crate) fn raft_config(options: &OpenOptions) -> Result<Config, OpenError> {
    let to_millis = |duration: Duration| u64::try_from(duration.as_millis()).unwrap_or(u64::MAX);
    let config = Config {
        cluster_name: "temps".to_owned(),
        // `ledger::timer` sends the heartbeats, and decides when elections may start.
        enable_tick: false,
        enable_elect: false,
        heartbeat_interval: to_millis(options.timings.heartbeat_interval),
        election_timeout_min: to_millis(options.timings.election_timeout_min),
        election_timeout_max: to_millis(options.timings.election_timeout_max),
        install_snapshot_timeout: to_millis(SNAPSHOT_TIMEOUT),
        snapshot_max_chunk_size: SNAPSHOT_CHUNK_BYTES,
        snapshot_policy: SnapshotPolicy::LogsSinceLast(options.snapshots.interval.max(1)),
        max_in_snapshot_log_to_keep: options.snapshots.retained_entries,
        // Keep the backoff short so that a node catches up quickly after reconnecting.
        backoff: Some("50ms 100ms 200ms ..400ms".to_owned()),
        // Pre-vote stops a node from deposing a healthy leader after a partition heals.
        enable_pre_vote: Some(true),
        // A restarted leader must win an election like any other node.
        enable_leader_restore: Some(false),
        ..Config::default()
    };
    config.validate().map_err(|error| OpenError::Timings(error.to_string()))
}
