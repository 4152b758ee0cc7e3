//! The configuration of Patroni and PostgreSQL.

use serde_json::{Value, json};
use temps_core::model::{Database, StoredKey};

use crate::sessions::SESSION_TTL;

/// It does not follow the memory limit, because a standby refuses to run with a lower value than its primary.
const MAX_CONNECTIONS: u64 = 200;

/// Returns the settings that all copies share.
pub(crate) fn patroni_config(database: &Database) -> StoredKey {
    let config = json!({
        "ttl": SESSION_TTL.as_secs(),
        "loop_wait": 1,
        // The most that `ttl` allows. The primary outlasts an election, or a restart of its node's server.
        "retry_timeout": 9,
        // Failing over is faster than crash recovery.
        "primary_start_timeout": 0,
        "primary_stop_timeout": 20,
        // The synchronous standby has every confirmed write, however far behind it is.
        "maximum_lag_on_failover": i64::MAX,
        "synchronous_mode": true,
        "synchronous_mode_strict": database.is_strict,
        // A single copy has no rival, so it keeps accepting writes without a quorum.
        "failsafe_mode": !database.is_strict,
        "max_timelines_history": 20,
        "postgresql": {
            "use_pg_rewind": true,
            "use_slots": true,
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
            "parameters": { "max_connections": MAX_CONNECTIONS, "max_replication_slots": 30, "wal_keep_size": "512MB" },
        },
    });
    // Patroni reads the key again when this number differs.
    StoredKey { value: config.to_string(), modified: 1 + u64::from(database.is_strict), session: None }
}

/// Returns the parameters of a copy whose container may use `memory` bytes, on a disk of `disk` bytes.
pub(crate) fn postgres_parameters(memory: u64, disk: u64) -> Value {
    let megabytes = |share: u64, max: u64| format!("{}MB", ((memory >> 20) / share).clamp(2, max));
    json!({
        "shared_buffers": megabytes(4, 1 << 20),
        "effective_cache_size": megabytes(2, 1 << 20),
        "maintenance_work_mem": megabytes(16, 2_048),
        "work_mem": megabytes(256, 256),
        "shared_preload_libraries": "pg_stat_statements",
        "archive_mode": "on",
        "archive_command": "pgbackrest-archive %p",
        "wal_compression": "lz4",
        "wal_sender_timeout": "5s",
        "wal_receiver_timeout": "5s",
        "wal_retrieve_retry_interval": "200ms",
        // A standby that is away cannot fill the primary's disk. The WAL of a long clone must fit, though.
        "max_slot_wal_keep_size": format!("{}GB", ((disk >> 30) / 10).clamp(4, 1_024)),
        // Patroni fails over instead.
        "restart_after_crash": "off",
        "log_checkpoints": "off",
        "log_line_prefix": "[%p] %q%u@%d ",
    })
}
