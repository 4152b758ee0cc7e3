//! Generates the JSON Schema of `temps.toml`. Value ranges and cross-key rules are left to the parser.

use serde_json::{Map, Value, json};

use super::{Key, ROOT_KEYS, ValueKind};
use crate::file::{FileView, parse};

/// A sample `temps.toml` with all optional sections. The schema's defaults are the values that the parser
/// adds to it. Keys whose default depends on the process name are set here, so that the schema shows no
/// default for them.
pub(super) const SAMPLE: &str = "
project.name = 'app'
processes.web.http = true
jobs.report = { command = 'x', schedule = '@daily', process = 'web' }
release.command = 'x'
smoke_test.command = 'x'
backup = {}
push.paths = ['x']
preview.create = 'x'
";

/// Returns the JSON Schema of `temps.toml`, with the defaults of a new environment.
#[must_use]
pub fn json_schema() -> String {
    let mut file = parse(SAMPLE, "production").expect("the sample is valid");
    file.apply_overload_defaults();
    let mut defaults = json!(FileView::new("app", &file));
    remove_values(&mut defaults, &SAMPLE.parse().expect("the sample is TOML"));
    let mut schema = describe_table(&ROOT_KEYS, &defaults);
    schema["$schema"] = json!("http://json-schema.org/draft-07/schema#");
    schema["title"] = json!("temps.toml");
    schema["description"] = json!("Describes one application that Temps deploys.");
    format!("{schema:#}")
}

/// Removes from `view` the values that `file` sets.
fn remove_values(view: &mut Value, file: &toml::Table) {
    for (name, value) in file {
        match value.as_table() {
            Some(table) => remove_values(&mut view[name], table),
            None => view[name] = Value::Null,
        }
    }
}

/// Returns the schema of a table. `defaults` is null if it has no defaults, as in an environment's overrides.
fn describe_table(keys: &[Key], defaults: &Value) -> Value {
    let mut properties = Map::new();
    for key in keys.iter().filter(|key| key.is_supported()) {
        let default = key.default.as_ref().filter(|_| !defaults.is_null()).unwrap_or(&defaults[key.name]);
        let mut schema = describe_value(&key.kind, default);
        schema["description"] = json!(key.description);
        properties.insert(key.name.to_owned(), schema);
    }
    json!({ "type": "object", "properties": properties, "additionalProperties": false })
}

fn describe_value(kind: &ValueKind, default: &Value) -> Value {
    let text_matching = |pattern: &str| json!({ "type": "string", "pattern": pattern });
    let map_of = |schema: Value| json!({ "type": "object", "additionalProperties": schema });
    let mut schema = match kind {
        ValueKind::Text | ValueKind::Variable => json!({ "type": "string" }),
        ValueKind::Flag => json!({ "type": "boolean" }),
        ValueKind::Number | ValueKind::LargeNumber => json!({ "type": "integer", "minimum": 0 }),
        ValueKind::Duration => text_matching("^([0-9]+(ms|s|m|h|d))+$"),
        ValueKind::Memory => text_matching("^[0-9]+[KMG](iB)?$"),
        ValueKind::Percent => text_matching(r"^[0-9]+(\.[0-9]+)?%$"),
        ValueKind::Cpus | ValueKind::Status => json!({ "type": ["number", "string"] }),
        ValueKind::CommandLine => json!({ "type": ["string", "array"], "items": { "type": "string" } }),
        ValueKind::OneOf(names) => json!({ "type": "string", "enum": names }),
        ValueKind::List(item) => json!({ "type": "array", "items": describe_value(item, &Value::Null) }),
        ValueKind::Map(value) => map_of(describe_value(value, &Value::Null)),
        ValueKind::Table(keys) => return describe_table(keys, default),
        ValueKind::NamedTables(keys) => {
            let first = default.as_object().and_then(|tables| tables.values().next());
            return map_of(describe_table(keys, first.unwrap_or(&Value::Null)));
        }
        ValueKind::Unsupported(_) => json!({ "not": {} }),
    };
    if !default.is_null() {
        schema["default"] = default.clone();
    }
    schema
}
