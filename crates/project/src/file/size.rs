//! Rejects oversized sections and lists early, before validation compares their entries with each other.

use temps_core::limits::{MAX_NAMES, MAX_NETWORKS, MAX_PROCESSES};
use toml::de::{DeTable, DeValue};

use super::problem::Problem;
use crate::parse_cost::{self, MAX_PARSED_BYTES};

/// Maximum number of environments. It limits memory, because validation copies all processes per environment.
const MAX_ENVIRONMENTS: usize = 256;

/// Fails if parsing `text` needs too much memory. The estimate is doubled, because reading a value copies it.
pub(super) fn check_parse_cost(text: &str) -> Result<(), Problem> {
    if 2 * parse_cost::estimate("temps.toml", text) <= MAX_PARSED_BYTES {
        return Ok(());
    }
    Err(Problem::new(None, "the file has too many tables and lists to be parsed")
        .help("remove some, or split the application into several projects"))
}

/// Returns the first section or list with too many entries. The parser's depth limit bounds the recursion.
pub(super) fn find_oversized(table: &DeTable<'_>) -> Option<Problem> {
    table.iter().find_map(|(key, value)| {
        let name: &str = key.get_ref();
        let (count, limit) = match (value.get_ref(), name) {
            (DeValue::Table(table), "processes") => (table.len(), MAX_PROCESSES),
            (DeValue::Table(table), "environments") => (table.len(), MAX_ENVIRONMENTS),
            (DeValue::Table(table), _) => (table.len(), MAX_NAMES),
            (DeValue::Array(list), "allow") => (list.len(), MAX_NETWORKS),
            (DeValue::Array(list), _) => (list.len(), MAX_NAMES),
            _ => return None,
        };
        if count <= limit {
            return find_oversized(value.get_ref().as_table()?);
        }
        let message = format!("`{name}` has {count} entries, but the limit is {limit}");
        Some(
            Problem::new(Some(key.span()), message)
                .help("remove some, or split the application into several projects"),
        )
    })
}
