//! The configuration of Patroni and PostgreSQL.

use serde_json::{Value, json};
use temps_core::databases::DatabaseView;
use temps_core::databases::parameters::{MAX_CONNECTIONS, NEED_RESTART, WAL_LEVEL};
use temps_core::model::{DatabaseSettings, StoredKey};

use crate::sessions::SESSION_TTL;

/// The `max_connections` of a database whose image was built before Temps 0.16.
const OLD_MAX_CONNECTIONS: u64 = 200;
/// PostgreSQL's `max_locks_per_transaction`, which sizes the shared lock table. The value is high, because a
/// dump or an import takes several locks for each table.
const LOCKS_PER_CONNECTION: u64 = 384;

/// Returns the Patroni configuration that all copies share.
///
/// The limits on connections and locks change only with an update that restarts all copies, standbys first.
/// That is because a standby's limits must be at least as high as its primary's.
pub(crate) fn patroni_config(view: DatabaseView<'_>) -> StoredKey {
    let (database, settings) = (view.database, &view.database.settings);
    let mut config = json!({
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
        // In failsafe mode, a primary that cannot reach Patroni's store stays primary as long as all standbys
        // agree. The standbys stop agreeing once the primary loses the leader lock.
        "failsafe_mode": !database.is_strict || database.lock_holder.is_some() && view.outlasts_servers(),
        "max_timelines_history": 20,
        "postgresql": {
            "use_pg_rewind": true,
            "use_slots": true,
            "remove_data_directory_on_rewind_failure": true,
            "remove_data_directory_on_diverged_timelines": true,
            "parameters": { "max_connections": OLD_MAX_CONNECTIONS, "max_replication_slots": 30, "wal_keep_size": "512MB" },
        },
    });
    // `modified` is the configuration's version number. Derive it from the settings, because Patroni reloads
    // its configuration only when this number changes. `failsafe_mode` need not affect it, because Patroni
    // rereads that setting in every iteration of its loop.
    let mut modified = 1 + u64::from(database.is_strict);
    if !view.has_old_image() {
        let wal_level = settings.parameters.get(WAL_LEVEL).map_or("replica", String::as_str);
        let parameters = &mut config["postgresql"]["parameters"];
        parameters[MAX_CONNECTIONS] = settings.max_connections().into();
        parameters["max_locks_per_transaction"] = LOCKS_PER_CONNECTION.into();
        parameters[WAL_LEVEL] = wal_level.into();
        config["ignore_slots"] = json!([{ "type": "logical" }]);
        modified += 2 * u64::from(wal_level == "logical") + 4 * settings.max_connections();
    }
    StoredKey { value: config.to_string(), modified, session: None }
}

/// Like [`postgres_parameters`], but adds limits on disk and memory use, and the user's settings. Only for
/// images of Temps 0.16 or later.
pub(crate) fn tuned_parameters(settings: &DatabaseSettings, memory: u64, disk: u64) -> Value {
    let mut parameters = postgres_parameters(memory, disk);
    let gigabytes = |bytes: u64, max: u64| Value::from(format!("{}GB", (bytes >> 30).clamp(1, max)));
    parameters["shared_preload_libraries"] = "pg_stat_statements,auto_explain".into();
    // Keep the defaults while the disk's size is unknown. `disk` is 0 until the copy's first report.
    if disk > 0 {
        parameters["max_wal_size"] = gigabytes(memory.saturating_mul(2).min(disk / 20), 32);
        parameters["temp_file_limit"] = gigabytes(disk / 4, 1_024);
    }
    // Use 1/32 of `shared_buffers`, up to 16 MB. PostgreSQL's default is the same share, but it is capped at
    // the size of one WAL segment.
    parameters["wal_buffers"] = format!("{}MB", ((memory >> 20) / 128).clamp(1, 16)).into();
    parameters["autovacuum_work_mem"] = parameters["maintenance_work_mem"].clone();
    // Apply the user's `*work_mem` settings only once this container has at least the database's configured
    // memory. They were validated against that amount, and could exhaust a smaller container.
    let applies = |name: &str| {
        !NEED_RESTART.contains(&name) && (memory >= settings.memory || !name.ends_with("work_mem"))
    };
    for (name, value) in settings.parameters.iter().filter(|(name, _)| applies(name)) {
        parameters[name] = value.as_str().into();
    }
    parameters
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
