//! Checks the keys and types of a `temps.toml` against the schema, and suggests corrections for unknown keys.

use serde::de::{DeserializeOwned, IntoDeserializer};
use temps_core::names::closest_match;
use temps_core::text::parse::duration;
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::{Key, ROOT_KEYS, ValueKind};
use crate::file::problem::{MAX_SHOWN, Problem};
use crate::file::{amount, simplify_message};

/// Reports every unknown or unsupported key, and every value of the wrong type.
pub(in crate::file) fn check(document: &DeTable<'_>) -> Vec<Problem> {
    let mut problems = Vec::new();
    check_table(document, &ROOT_KEYS, &[], &mut problems);
    problems
}

pub(in crate::file) fn deserialize<T: DeserializeOwned>(value: &Spanned<DeValue<'_>>) -> Result<T, String> {
    T::deserialize(value.clone().into_deserializer()).map_err(|error| simplify_message(error.message()))
}

/// Returns a string or a number as text, so that `0.5` and `"0.5"` are equivalent.
pub(in crate::file) fn amount_text(value: &DeValue<'_>) -> Option<String> {
    match value {
        DeValue::String(text) => Some(text.to_string()),
        DeValue::Integer(number) => {
            Some(i64::from_str_radix(number.as_str(), number.radix()).ok()?.to_string())
        }
        DeValue::Float(number) => Some(number.as_str().parse::<f64>().ok()?.to_string()),
        DeValue::Boolean(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    }
}

fn check_table(table: &DeTable<'_>, keys: &[Key], path: &[&str], problems: &mut Vec<Problem>) {
    for (name, value) in table {
        if problems.len() > MAX_SHOWN {
            return;
        }
        let problem = |message: &str, help: &str| Problem::new(Some(name.span()), message).help(help);
        let name: &str = name.get_ref();
        match keys.iter().find(|key| key.name == name) {
            None => {
                let message = format!("unknown key `{name}` {}", describe_location(path));
                problems.push(problem(&message, &suggest_key(name, keys)));
            }
            Some(Key { kind: ValueKind::Unsupported(help), description, .. }) => {
                problems.push(problem(description, help));
            }
            Some(Key { kind: ValueKind::Table(_), .. }) if !value.get_ref().is_table() => {
                let help = format!("write [{name}] on its own line, followed by its keys");
                problems.push(problem(&format!("`{name}` is a section, not a value"), &help));
            }
            Some(Key { is_setting: true, .. }) => {}
            Some(key) => check_value(value, &key.kind, &[path, &[name]].concat(), problems),
        }
    }
}

fn check_value(value: &Spanned<DeValue<'_>>, kind: &ValueKind, path: &[&str], problems: &mut Vec<Problem>) {
    match (kind, value.get_ref()) {
        (ValueKind::Table(keys), DeValue::Table(table)) => check_table(table, keys, path, problems),
        (ValueKind::NamedTables(_), DeValue::Table(tables)) => {
            for (name, value) in tables {
                match value.get_ref().as_table() {
                    Some(table) => {
                        check_table(table, kind.keys(), &[path, &[&**name.get_ref()]].concat(), problems)
                    }
                    None => check_value(value, kind, path, problems),
                }
            }
        }
        (ValueKind::Map(value_kind), DeValue::Table(table)) => {
            table.values().for_each(|value| check_value(value, value_kind, path, problems));
        }
        (ValueKind::List(item_kind), DeValue::Array(items)) => {
            items.iter().for_each(|item| check_value(item, item_kind, path, problems));
        }
        _ => {
            problems.extend(type_error(value, kind).map(|message| Problem::new(Some(value.span()), message)))
        }
    }
}

fn type_error(value: &Spanned<DeValue<'_>>, kind: &ValueKind) -> Option<String> {
    let mismatch = |expected| format!("invalid type: {}, expected {expected}", value.get_ref().type_str());
    let amount = |expected| amount_text(value.get_ref()).ok_or_else(|| mismatch(expected));
    match kind {
        ValueKind::Text | ValueKind::OneOf(_) | ValueKind::Percent => deserialize::<String>(value).err(),
        ValueKind::Variable => (!value.get_ref().is_str())
            .then(|| "a variable's value must be a string; put it in quotes".to_owned()),
        ValueKind::Flag => deserialize::<bool>(value).err(),
        ValueKind::Number => deserialize::<u32>(value).err(),
        ValueKind::LargeNumber => deserialize::<u64>(value).err(),
        ValueKind::Duration => amount("a duration such as \"30s\"")
            .and_then(|text| duration::parse(&text).map_err(|error| error.to_string()))
            .err(),
        ValueKind::Memory => {
            amount("an amount of memory such as \"512M\"").and_then(|text| amount::parse_memory(&text)).err()
        }
        ValueKind::Cpus => {
            amount("a number of cores such as 0.5").and_then(|text| amount::parse_cpus(&text)).err()
        }
        ValueKind::CommandLine if value.get_ref().is_str() => None,
        ValueKind::CommandLine | ValueKind::List(_) => deserialize::<Vec<String>>(value).err(),
        ValueKind::Map(_) | ValueKind::Table(_) | ValueKind::NamedTables(_) => Some(mismatch("a table")),
        ValueKind::Status | ValueKind::Unsupported(_) => None,
    }
}

fn describe_location(path: &[&str]) -> String {
    if path.is_empty() { "at the top of the file".to_owned() } else { format!("in [{}]", path.join(".")) }
}

fn suggest_key(name: &str, keys: &[Key]) -> String {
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
