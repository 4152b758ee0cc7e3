//! The instructions that a node sends to the supervisor program inside a database's containers. The reports
//! that the program sends back are defined in `temps_core::model`.
//!
//! `image/temps_database/contract.py` declares the same types, and tests check both sides against the
//! examples in `contract/`. A database keeps its image when the nodes are upgraded, so fields may be added
//! but never renamed or removed.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};
use serde_json::Value;
use temps_core::model::{
    CopyId, CopyStatus, DeploymentId, EnvironmentId, Index, Millis, Redacted, ReleaseId, RepositoryStatus,
    WalArchiveStatus,
};

/// Lets the program in an image of version 0.16 or 0.17 send all of its reports. Included in the instructions for
/// every container.
#[derive(Serialize, Deserialize)]
pub(crate) struct Capabilities {
    pub protocol: u16,
    pub accepts_revision: bool,
}

#[derive(Serialize)]
pub(crate) struct Instructions<T> {
    #[serde(flatten)]
    pub capabilities: Capabilities,
    #[serde(flatten)]
    pub part: T,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PostgresCopy {
    #[serde(flatten)]
    pub common: CopyInstructions,
    pub passwords: PostgresPasswords,
    pub access: Access,
    pub tls_seed: String,
    /// PostgreSQL's configuration parameters, which the container writes into Patroni's configuration.
    pub parameters: Value,
    pub max_connections: Option<u64>,
    pub extensions: BTreeSet<String>,
    pub addable_extensions: Vec<String>,
    pub releases: BTreeMap<EnvironmentId, Option<ReleaseId>>,
    pub rehearsal: Option<RehearsalRequest>,
    pub guards: Vec<Guard>,
    pub least_free_bytes: Option<u64>,
    pub forced_promotions: usize,
    pub has_lock: bool,
    pub is_healthy: bool,
    pub is_primary_unattended: bool,
    pub newest_timeline: u64,
    pub is_disconnected: bool,
    pub should_stream: bool,
    pub awaited_timeline: Option<u64>,
    pub nosync: bool,
    /// The ID of a pending switchover for which this copy should run `CHECKPOINT`, or 0 if there is none.
    pub checkpoint: Index,
    pub archive: WalArchiveStatus,
    pub marker_after: Millis,
    pub newest_backup: Option<Millis>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ValkeyCopy {
    #[serde(flatten)]
    pub common: CopyInstructions,
    pub others: Vec<OtherCopy>,
    pub session: Option<Index>,
    pub status: CopyStatus,
    pub epoch: u64,
    pub promotable: BTreeSet<CopyId>,
    pub followed_port: u16,
    pub has_lock: bool,
    pub may_lead: bool,
    pub may_fail_over: bool,
    pub pause: Option<Pause>,
    pub passwords: ValkeyPasswords,
    pub access: ValkeyAccess,
    pub is_cache: bool,
    pub max_data_bytes: u64,
    pub max_silence_ms: Millis,
}

/// The instructions that PostgreSQL and Valkey copies have in common.
#[derive(Serialize, Deserialize)]
pub(crate) struct CopyInstructions {
    pub name: String,
    pub ports: [u16; 2],
    pub primary: Option<String>,
    pub creates_data: bool,
    pub origin: Option<Origin>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PoolInstructions {
    pub password: String,
    /// The ID of a switchover during which the pool should pause new transactions, or 0 if there is none.
    pub pause: Index,
    pub access: Access,
    pub connections: u64,
    pub resets_sessions: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ValkeyBackups {
    #[serde(flatten)]
    pub common: BackupInstructions,
    pub passwords: BackupPasswords,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BackupInstructions {
    pub repository: Location,
    pub keep_days: u32,
    pub has_primary: bool,
    pub request: Index,
    pub archive: WalArchiveStatus,
    pub abandoned: Vec<(Millis, u32)>,
    pub status: RepositoryStatus,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct PostgresPasswords {
    pub app: String,
    pub postgres: String,
    pub replicator: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ValkeyPasswords {
    pub admin: String,
    pub replicator: String,
    pub sentinel: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct BackupPasswords {
    pub replicator: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Access {
    pub revision: Index,
    pub logins: Vec<Login>,
    pub pool_password: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Login {
    pub name: String,
    pub password: Redacted,
    pub role: String,
    pub is_operator: bool,
    pub is_linked: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct ValkeyAccess {
    pub revision: Index,
    pub passwords: Vec<Redacted>,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct OtherCopy {
    pub id: CopyId,
    pub ports: [u16; 2],
    pub may_succeed: bool,
}

/// Asks a Valkey primary to stop writes for switchover `id`, and to wait until the standby at `port` has
/// caught up.
#[derive(Serialize, Deserialize)]
pub(crate) struct Pause {
    pub id: Index,
    pub port: u16,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct RehearsalRequest {
    pub id: DeploymentId,
    pub environment: String,
    pub stage: RehearsalStage,
    /// Whether this is the rehearsal's second attempt. That attempt copies rows only from the tables in which
    /// migration tools record the applied migrations.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_repeated: bool,
}

#[derive(Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RehearsalStage {
    Prepare,
    Run,
    Judge,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Guard {
    pub id: DeploymentId,
    /// The flags that make `temps run` use this deployment's release. They are included in the repair
    /// commands that Temps suggests after a failed migration.
    pub run_flags: String,
    pub logins: Vec<GuardLogin>,
    pub max_blocking: Option<Millis>,
    pub has_exited: bool,
    pub awaits_report: bool,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct GuardLogin {
    pub name: String,
    pub password: Redacted,
    pub acts_as: String,
}

/// The backups from which a restored database's first copy gets its data.
#[derive(Serialize, Deserialize)]
pub(crate) struct Origin {
    pub target: Option<Millis>,
    pub repository: Option<Location>,
    pub abandoned: Option<Vec<(Millis, u32)>>,
    pub archive: Option<WalArchiveStatus>,
    pub is_archiving: bool,
}

/// The location and credentials of a backup repository. If `bucket` is `None`, the repository is on a volume.
#[derive(Serialize, Deserialize)]
pub(crate) struct Location {
    pub bucket: Option<Bucket>,
    pub password: String,
    pub tls_seed: String,
}

#[derive(Serialize, Deserialize)]
pub(crate) struct Bucket {
    pub endpoint: String,
    pub name: String,
    pub path: String,
    pub region: String,
    pub access_key: String,
    pub secret_key: Redacted,
}
