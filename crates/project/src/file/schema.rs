//! Defines the keys of `temps.toml` and their types, for the parser, the JSON Schema and the reference.

mod check;
mod json;
// Skip rustfmt, so that each key stays on one line.
#[rustfmt::skip]
mod keys;
#[cfg(test)]
mod page;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

pub(super) use check::{amount_text, check, deserialize};
pub use json::json_schema;

pub(super) static ROOT_KEYS: LazyLock<Vec<Key>> = LazyLock::new(keys::root);

pub(super) struct Key {
    pub(super) name: &'static str,
    pub(super) kind: ValueKind,
    /// The help text that editors show. For an unsupported key, it explains why the key is rejected.
    description: &'static str,
    /// The default shown in the JSON Schema. Set it only if [`FileView`](super::FileView) supplies none.
    default: Option<serde_json::Value>,
    /// Whether [`Setting`](temps_core::model::Setting) defines the key, and so checks its value.
    is_setting: bool,
}

pub(super) enum ValueKind {
    Text,
    /// The value of a variable. Errors never quote it, because it may be secret.
    Variable,
    Flag,
    /// A whole number that is not negative, and fits into 32 bits.
    Number,
    /// The same with 64 bits.
    LargeNumber,
    Duration,
    Memory,
    Percent,
    Cpus,
    /// An HTTP status.
    Status,
    /// A string, or a list of arguments.
    CommandLine,
    OneOf(Vec<&'static str>),
    List(Box<ValueKind>),
    /// A table with arbitrary user-defined keys.
    Map(Box<ValueKind>),
    /// A table with a fixed set of keys.
    Table(Vec<Key>),
    /// A table of subtables with user-defined names, each with the same fixed set of keys.
    NamedTables(Vec<Key>),
    /// A key that other tools accept but Temps rejects. The string suggests what to use instead.
    Unsupported(&'static str),
}

impl Key {
    fn is_supported(&self) -> bool {
        !matches!(self.kind, ValueKind::Unsupported(..))
    }

    fn with_default(self, value: impl Into<serde_json::Value>) -> Self {
        Self { default: Some(value.into()), ..self }
    }
}

impl ValueKind {
    /// Returns the keys of this table, or of each table in this value.
    pub(super) fn keys(&self) -> &[Key] {
        match self {
            ValueKind::Table(keys) | ValueKind::NamedTables(keys) => keys,
            ValueKind::List(item) => item.keys(),
            _ => &[],
        }
    }
}
