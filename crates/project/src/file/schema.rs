//! Defines the valid keys of `temps.toml` and suggests corrections for unknown ones.

mod json;
// Skip rustfmt, so that each key stays on one line.
#[rustfmt::skip]
mod keys;
#[cfg(test)]
mod page;
#[cfg(test)]
mod tests;

use std::sync::LazyLock;

use temps_core::names::closest_match;
use toml::de::{DeTable, DeValue};

use super::problem::Problem;

pub use json::json_schema;

static ROOT_KEYS: LazyLock<Vec<Key>> = LazyLock::new(keys::root);

struct Key {
    name: &'static str,
    kind: ValueKind,
    /// The help text that editors show. For an unsupported key, it explains why the key is rejected.
    description: &'static str,
    /// The default shown in the JSON Schema. Set it only if [`FileView`](super::FileView) supplies none.
    default: Option<serde_json::Value>,
}

enum ValueKind {
    Text,
    Flag,
    /// A whole number that is not negative.
    Number,
    Duration,
    Memory,
    Percent,
    /// A number that may also be written as a string.
    NumberOrText,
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

/// Reports every unknown or unsupported key.
pub(super) fn check_keys(document: &DeTable<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    check_table(document, &ROOT_KEYS, &mut Vec::new(), &mut problems);
    problems
}

fn check_table(
    document: &DeTable<'_>,
    keys: &'static [Key],
    path: &mut Vec<String>,
    problems: &mut Vec<Problem>,
) {
    for (name, item) in document {
        if problems.len() > super::problem::MAX_SHOWN {
            return;
        }
        let Some(key) = keys.iter().find(|key| key.name == name.get_ref()) else {
            let location = describe_location(path);
            let message = format!("unknown key `{}` {location}", name.get_ref());
            problems.push(Problem::new(Some(name.span()), message).help(suggest_key(name.get_ref(), keys)));
            continue;
        };
        match &key.kind {
            ValueKind::Unsupported(help) => {
                problems.push(Problem::new(Some(name.span()), key.description).help(*help));
            }
            ValueKind::Table(child_keys) => {
                let DeValue::Table(child) = item.get_ref() else {
                    let message = format!("`{}` is a section, not a value", key.name);
                    let help = format!("write [{}] on its own line, followed by its keys", key.name);
                    problems.push(Problem::new(Some(name.span()), message).help(help));
                    continue;
                };
                path.push(key.name.to_owned());
                check_table(child, child_keys, path, problems);
                path.pop();
            }
            ValueKind::NamedTables(child_keys) => {
                let DeValue::Table(subtables) = item.get_ref() else { continue };
                path.push(key.name.to_owned());
                for (subtable_name, subtable) in subtables {
                    if let DeValue::Table(child) = subtable.get_ref() {
                        path.push(subtable_name.get_ref().to_string());
                        check_table(child, child_keys, path, problems);
                        path.pop();
                    }
                }
                path.pop();
            }
            // Other kinds of value need no check here, because deserialization validates them.
            _ => {}
        }
    }
}

fn describe_location(path: &[String]) -> String {
    if path.is_empty() { "at the top of the file".to_owned() } else { format!("in [{}]", path.join(".")) }
}

fn suggest_key(name: &str, keys: &'static [Key]) -> String {
    let known_keys = || keys.iter().filter(|key| key.is_supported()).map(|key| key.name);
    if let Some(key) = closest_match(name, known_keys()) {
        return format!("did you mean `{key}`?");
    }
    let sections: Vec<_> = sections_with_key(name).collect();
    if !sections.is_empty() {
        return format!("`{name}` belongs in {}", sections.join(" or "));
    }
    format!(
        "known keys: {}; for a key that is newer than temps {}, upgrade temps",
        known_keys().collect::<Vec<_>>().join(", "),
        env!("CARGO_PKG_VERSION")
    )
}

/// Returns the headers of the sections that contain a key with this name.
fn sections_with_key(name: &str) -> impl Iterator<Item = String> {
    ROOT_KEYS.iter().filter_map(move |section| {
        let (keys, suffix) = match &section.kind {
            ValueKind::Table(keys) => (keys, ""),
            ValueKind::NamedTables(keys) => (keys, ".NAME"),
            _ => return None,
        };
        let has_key = keys.iter().any(|key| key.name == name && key.is_supported());
        has_key.then(|| format!("[{}{suffix}]", section.name))
    })
}
