//! Generates the settings reference from the keys that the JSON Schema describes.
//!
//! Each section's heading, first paragraph and table are generated. Its example and its notes are written by hand
//! in the page, and are kept.

use std::fmt::Write;

use serde_json::Value;

use super::{Key, ROOT_KEYS, ValueKind, json_schema};

const PAGE_PATH: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../docs/reference/temps-toml.md");
const SECTION_START: &str = "\n## [";

#[test]
fn settings_reference_is_current() {
    let page = render_page(&std::fs::read_to_string(PAGE_PATH).unwrap());
    if std::env::var_os("TEMPS_UPDATE_DOCS").is_some() {
        std::fs::write(PAGE_PATH, &page).unwrap();
    }
    assert!(
        std::fs::read_to_string(PAGE_PATH).unwrap() == page,
        "docs/reference/temps-toml.md is out of date; run `TEMPS_UPDATE_DOCS=1 ./scripts/test settings_reference`"
    );
    for (section, text) in ROOT_KEYS.iter().zip(page.split(SECTION_START).skip(1)) {
        let example = text.split_once("```toml\n").map_or("", |(_, rest)| rest);
        assert!(
            example.contains(&format!("[{}", section.name)),
            "write an example of [{}] in docs/reference/temps-toml.md",
            section.name
        );
    }
}

fn render_page(old_page: &str) -> String {
    let schema: Value = serde_json::from_str(&json_schema()).unwrap();
    let old_sections: Vec<_> = old_page.split(SECTION_START).collect();
    let mut page = old_sections[0].to_owned();
    for section in ROOT_KEYS.iter() {
        let suffix = if matches!(section.kind, ValueKind::NamedTables(_)) { ".NAME" } else { "" };
        let heading = format!("{}{suffix}]\n\n", section.name);
        writeln!(page, "{SECTION_START}{heading}{}", section.description).unwrap();

        let old_text = old_sections.iter().find_map(|text| text.strip_prefix(&heading)).unwrap_or_default();
        let written: Vec<_> =
            old_text.trim_end().split("\n\n").skip(1).filter(|text| !text.starts_with('|')).collect();
        let (example, notes) =
            written.split_at(written.iter().position(|text| text.ends_with("```")).map_or(0, |n| n + 1));

        let mut rows = String::new();
        write_rows(&mut rows, "", &section.kind, &schema["properties"][section.name]);
        let table = format!("| key | type | default | description |\n|---|---|---|---|{rows}");
        let table = (!rows.is_empty()).then_some(table.as_str());
        for paragraph in example.iter().copied().chain(table).chain(notes.iter().copied()) {
            writeln!(page, "\n{paragraph}").unwrap();
        }
    }
    page
}

/// Writes a row for each key of a table, and for the keys of the tables in it.
fn write_rows(rows: &mut String, prefix: &str, kind: &ValueKind, schema: &Value) {
    let (keys, properties): (&[Key], _) = match kind {
        ValueKind::Table(keys) => (keys, &schema["properties"]),
        ValueKind::NamedTables(keys) => (keys, &schema["additionalProperties"]["properties"]),
        ValueKind::List(item) => return write_rows(rows, prefix, item, &schema["items"]),
        _ => return,
    };
    for key in keys.iter().filter(|key| key.is_supported()) {
        let name = format!("{prefix}{}", key.name);
        let schema = &properties[key.name];
        let default = schema.get("default").map(|value| toml::Value::try_from(value).unwrap());
        let default = default.map(|value| format!("`{value}`")).unwrap_or_default();
        write!(rows, "\n| `{name}` | {} | {default} | {} |", type_name(&key.kind), key.description).unwrap();
        // Skip the keys of an environment's overrides, because the top-level sections already list them.
        if !ROOT_KEYS.iter().any(|section| section.name == key.name) {
            write_rows(rows, &format!("{name}."), &key.kind, schema);
        }
    }
}

fn type_name(kind: &ValueKind) -> String {
    match kind {
        ValueKind::Text | ValueKind::Variable => "string".to_owned(),
        ValueKind::Flag => "boolean".to_owned(),
        ValueKind::Number | ValueKind::LargeNumber => "integer".to_owned(),
        ValueKind::Duration => "duration".to_owned(),
        ValueKind::Memory => "size".to_owned(),
        ValueKind::Percent => "percentage".to_owned(),
        ValueKind::Cpus | ValueKind::Status => "number".to_owned(),
        ValueKind::CommandLine => "string or list".to_owned(),
        ValueKind::OneOf(names) => format!("`{}`", names.join("`, `")),
        ValueKind::List(item) => format!("list of {}s", type_name(item)),
        ValueKind::Map(value) => format!("table of {}s", type_name(value)),
        ValueKind::Table(_) | ValueKind::NamedTables(_) => "table".to_owned(),
        ValueKind::Unsupported(_) => "unsupported".to_owned(),
    }
}
