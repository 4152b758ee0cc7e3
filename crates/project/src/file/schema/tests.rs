//! Compares the table of keys with the parser and with the published schema.

use serde_json::{Value, json};
use temps_core::names::closest_match;
use toml::de::DeTable;

use super::json::SAMPLE;
use super::{Key, ROOT_KEYS, ValueKind, json_schema};
use crate::file::parse;

const SCHEMA_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/temps.schema.json");

#[test]
fn json_schema_is_current() {
    let schema = json_schema() + "\n";
    if std::env::var_os("TEMPS_UPDATE_DOCS").is_some() {
        std::fs::write(SCHEMA_PATH, &schema).unwrap();
    }
    assert!(
        std::fs::read_to_string(SCHEMA_PATH).unwrap() == schema,
        "docs/temps.schema.json is out of date; run `TEMPS_UPDATE_DOCS=1 ./scripts/test json_schema`"
    );
}

/// Reading a key that the schema lacks, or as another type, panics.
#[test]
fn json_schema_has_the_types_of_the_parser() {
    let mut file = example_table(&ROOT_KEYS);
    file["deploy"]["strategy"] = json!("canary");
    let text = toml::to_string(&file).unwrap();
    assert_eq!(super::check(DeTable::parse(&text).unwrap().get_ref()), []);
    assert!(parse(&text, "x").is_err());
}

#[test]
fn json_schema_has_the_choices_and_defaults_of_the_parser() {
    let sample: Value = toml::from_str(SAMPLE).unwrap();
    for section in ROOT_KEYS.iter() {
        let (keys, path) = match &section.kind {
            ValueKind::Table(keys) => (keys, vec![section.name]),
            ValueKind::NamedTables(keys) => (keys, vec![section.name, "web"]),
            _ => continue,
        };
        for key in keys {
            let parse_with = |value: Value| {
                let mut file = sample.clone();
                path.iter().fold(&mut file, |table, name| &mut table[*name])[key.name] = value;
                parse(&toml::to_string(&file).unwrap(), "")
            };
            if let Some(default) = &key.default {
                assert_eq!(parse_with(default.clone()).unwrap(), parse(SAMPLE, "").unwrap(), "{}", key.name);
            }
            if let ValueKind::OneOf(names) = &key.kind {
                assert!(parse_with(json!("other")).is_err(), "{}", key.name);
                for name in names {
                    // The parser must accept each choice. Other errors are fine, because a choice may require
                    // further keys.
                    let problems = parse_with(json!(name)).err().unwrap_or_default();
                    let quoted = format!("\"{name}\"");
                    assert!(
                        !problems.iter().any(|problem| problem.message.ends_with(&quoted)),
                        "{problems:?}"
                    );
                }
            }
        }
    }
}

fn example_table(keys: &[Key]) -> Value {
    keys.iter().filter(|key| key.is_supported()).map(|key| (key.name, example(&key.kind))).collect()
}

fn example(kind: &ValueKind) -> Value {
    match kind {
        ValueKind::Text | ValueKind::Variable | ValueKind::OneOf(_) | ValueKind::Unsupported(_) => json!("x"),
        ValueKind::Flag => json!(true),
        ValueKind::Number | ValueKind::LargeNumber | ValueKind::Cpus | ValueKind::Status => json!(1),
        ValueKind::Duration => json!("1s"),
        ValueKind::Memory => json!("1G"),
        ValueKind::Percent => json!("1%"),
        ValueKind::CommandLine => json!(["x"]),
        ValueKind::List(item) => json!([example(item)]),
        ValueKind::Map(value) => json!({ "x": example(value) }),
        ValueKind::Table(keys) => example_table(keys),
        ValueKind::NamedTables(keys) => json!({ "x": example_table(keys) }),
    }
}

#[test]
fn long_names_are_not_compared() {
    let name = "a".repeat(65);
    assert_eq!(closest_match(&name[1..], [&*name].into_iter()), None);
    assert_eq!(closest_match(&name, [&name[1..]].into_iter()), None);
    assert_eq!(closest_match(&name[2..], [&name[1..]].into_iter()), Some(&name[1..]));
}
