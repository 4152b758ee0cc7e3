//! The PostgreSQL parameters that users may set, and their valid values. docs/reference/postgresql.md lists
//! them.
//!
//! No allowed value may keep PostgreSQL from starting, or affect replication, archiving or
//! `pg_stat_statements`. A change to this table needs a new log format, because log entries are validated
//! against the table when they are applied.

use std::collections::BTreeMap;

use self::Values::{Choice, Decimal, Duration, Integer, Memory, Size};
use crate::model::DatabaseSettings;

pub const MAX_CONNECTIONS: &str = "max_connections";
pub const WAL_LEVEL: &str = "wal_level";
/// Parameters that need a restart of the PostgreSQL servers to change. All others only need a configuration
/// reload.
pub const NEED_RESTART: [&str; 2] = [MAX_CONNECTIONS, WAL_LEVEL];

/// Default `max_connections`. After subtracting the reserved connections and those of the database's own
/// tools, 200 remain for applications.
const DEFAULT_CONNECTIONS: u64 = 220;
/// Upper limit for `max_connections`. PostgreSQL reserves shared memory for every possible connection, and
/// that memory must fit within the smallest memory limit that a database may have.
const CONNECTION_LIMIT: u64 = 1_000;
const MIN_BYTES_PER_CONNECTION: u64 = 2 << 20;

const SIZE_UNITS: &[(&str, u64)] = &[("kB", 1 << 10), ("MB", 1 << 20), ("GB", 1 << 30), ("TB", 1 << 40)];
const TIME_UNITS: &[(&str, u64)] = &[("ms", 1), ("s", 1_000), ("min", 60_000), ("h", 3_600_000)];

const SWITCH: Values = Choice(&["on", "off"]);
const LOG_THRESHOLD: Values = Duration("0", "24h");
const TIMEOUT: Values = Duration("1s", "24h");

const PARAMETERS: [(&str, Values); 32] = [
    ("auto_explain.log_analyze", SWITCH),
    ("auto_explain.log_min_duration", LOG_THRESHOLD),
    ("autovacuum_analyze_scale_factor", Decimal("0", "1")),
    ("autovacuum_naptime", Duration("1s", "10min")),
    ("autovacuum_vacuum_cost_limit", Integer("100", "10000")),
    ("autovacuum_vacuum_insert_scale_factor", Decimal("0", "1")),
    ("autovacuum_vacuum_scale_factor", Decimal("0", "1")),
    ("checkpoint_timeout", Duration("30s", "30min")),
    ("deadlock_timeout", Duration("100ms", "1min")),
    ("default_statistics_target", Integer("1", "10000")),
    ("effective_cache_size", Size("1MB", "1TB")),
    ("effective_io_concurrency", Integer("0", "1000")),
    ("idle_in_transaction_session_timeout", TIMEOUT),
    ("jit", SWITCH),
    ("lock_timeout", TIMEOUT),
    ("log_autovacuum_min_duration", LOG_THRESHOLD),
    ("log_checkpoints", SWITCH),
    ("log_connections", SWITCH),
    ("log_lock_waits", SWITCH),
    ("log_min_duration_statement", LOG_THRESHOLD),
    ("log_statement", Choice(&["none", "ddl", "mod", "all"])),
    ("log_temp_files", Size("0", "1TB")),
    ("maintenance_work_mem", Memory),
    (MAX_CONNECTIONS, Integer("50", "1000")),
    ("max_parallel_maintenance_workers", Integer("0", "8")),
    ("max_parallel_workers_per_gather", Integer("0", "8")),
    ("random_page_cost", Decimal("0.1", "100")),
    ("statement_timeout", TIMEOUT),
    ("temp_file_limit", Size("64MB", "1TB")),
    ("track_io_timing", SWITCH),
    (WAL_LEVEL, Choice(&["replica", "logical"])),
    ("work_mem", Memory),
];

/// The valid values of a parameter. Ranges are inclusive.
#[derive(Clone, Copy)]
enum Values {
    Choice(&'static [&'static str]),
    Integer(&'static str, &'static str),
    Decimal(&'static str, &'static str),
    Duration(&'static str, &'static str),
    Size(&'static str, &'static str),
    /// A size of up to a quarter of the database's memory limit.
    Memory,
}

pub fn names() -> impl Iterator<Item = &'static str> {
    PARAMETERS.into_iter().map(|(name, _)| name)
}

/// Returns the parameters in `old` with `changes` applied. Validates the unchanged values too, because the
/// memory limit `memory` may have changed.
pub(crate) fn change(
    old: &BTreeMap<String, String>,
    changes: &BTreeMap<String, Option<String>>,
    memory: u64,
) -> Result<BTreeMap<String, String>, String> {
    let mut parameters = old.clone();
    for (name, value) in changes {
        find(name)?;
        match value {
            Some(value) => parameters.insert(name.clone(), value.clone()),
            None => parameters.remove(name),
        };
    }
    for (name, value) in &parameters {
        check(name, value, memory)?;
    }
    Ok(parameters)
}

fn find(name: &str) -> Result<Values, String> {
    let found = PARAMETERS.into_iter().find_map(|(known, values)| (known == name).then_some(values));
    found.ok_or_else(|| {
        format!("{name:?} cannot be set; choose from {}", names().collect::<Vec<_>>().join(", "))
    })
}

fn check(name: &str, value: &str, memory: u64) -> Result<(), String> {
    let refusal = |expected: String| {
        format!("{name} cannot be {value:?}; use {expected}, or --unset {name} for the default")
    };
    let check_range = |parse: fn(&str) -> Option<u64>, min: &str, max: &str, note: &str| {
        let is_valid = (parse(min)..=parse(max)).contains(&parse(value));
        if is_valid { Ok(()) } else { Err(refusal(format!("{min} to {max}{note}"))) }
    };
    match find(name)? {
        Choice(choices) if choices.contains(&value) => Ok(()),
        Choice(choices) => Err(refusal(choices.join(" or "))),
        Integer(min, max) if name == MAX_CONNECTIONS => {
            check_range(parse_integer, min, max, "")?;
            let fitting = (memory / MIN_BYTES_PER_CONNECTION).max(DEFAULT_CONNECTIONS);
            check_range(parse_integer, min, &fitting.to_string(), " with this --memory")
        }
        Integer(min, max) => check_range(parse_integer, min, max, ""),
        Decimal(min, max) => check_range(parse_millionths, min, max, ""),
        Duration(min, max) => check_range(parse_duration, min, max, " (in ms, s, min or h)"),
        Size(min, max) => check_range(parse_size, min, max, " (in kB, MB, GB or TB)"),
        Memory => {
            let max = format!("{}MB", ((memory / 4) >> 20).min(1 << 20));
            check_range(parse_size, "1MB", &max, " (in kB, MB or GB; at most a quarter of --memory)")
        }
    }
}

/// Parses a decimal integer. A leading zero is refused, because PostgreSQL would read the number as octal.
fn parse_integer(text: &str) -> Option<u64> {
    text.parse().ok().filter(|number: &u64| number.to_string() == text)
}

fn parse_millionths(text: &str) -> Option<u64> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_fraction = (1..=6).contains(&fraction.len()) && fraction.bytes().all(|byte| byte.is_ascii_digit());
    format!("{}{fraction:0<6}", parse_integer(whole)?).parse().ok().filter(|_| is_fraction)
}

fn parse_duration(text: &str) -> Option<u64> {
    parse_with_unit(text, TIME_UNITS)
}

fn parse_size(text: &str) -> Option<u64> {
    parse_with_unit(text, SIZE_UNITS)
}

/// Parses an amount with a unit. The unit is required unless the amount is zero, because PostgreSQL's default
/// unit differs between parameters.
fn parse_with_unit(text: &str, units: &[(&str, u64)]) -> Option<u64> {
    let amount = units
        .iter()
        .find_map(|(unit, factor)| parse_integer(text.strip_suffix(*unit)?)?.checked_mul(*factor));
    amount.or((text == "0").then_some(0))
}

impl DatabaseSettings {
    /// Returns the connection limit. By default, it grows by 100 for each GiB of memory above 2 GiB.
    #[must_use]
    pub fn max_connections(&self) -> u64 {
        let default =
            (DEFAULT_CONNECTIONS + (self.memory >> 30).saturating_sub(2) * 100).min(CONNECTION_LIMIT);
        self.parameters.get(MAX_CONNECTIONS).and_then(|value| parse_integer(value)).unwrap_or(default)
    }
}
