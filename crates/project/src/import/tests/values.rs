//! Tests that imported variables and build arguments keep their values.

use serde_json::json;

use super::import_files;
use crate::{file, text_file};

const VALUES: [&str; 16] = [
    "line\n",
    "\none\n\ntwo\n",
    "one\r\ntwo\r\n",
    "\u{feff}mark",
    "  both ends \t ",
    "a\"b'c",
    "\"quoted\"",
    "'''\n\"\"\"",
    "$HOME $$ ${X}",
    "a #b",
    "a=b=c",
    "back\\slash\\n\\",
    "{{x}} {\"a\": 1}",
    "\u{1f680} ü",
    "007",
    "",
];

#[test]
fn every_format_keeps_awkward_values() {
    for value in VALUES {
        // JSON is also YAML, and its strings are also TOML's.
        let (plain, doubled) = (json!(value), value.replace('$', "$$"));
        let compose = |environment, args| {
            let service = json!({ "build": { "context": ".", "args": args }, "environment": environment });
            json!({ "services": { "web": service } }).to_string()
        };
        let (map, list, reference) =
            (json!({ "V": doubled }), json!([format!("V={doubled}")]), json!({ "V": "${SOURCE}" }));
        let dotenv = format!("SOURCE={}\n", json!(doubled));
        let kamal = format!(
            "service: a\nservers: [a]\nenv: {{ clear: {{ V: {plain} }} }}\nbuilder: {{ args: {{ V: {plain} }} }}"
        );
        for (path, text, has_argument) in [
            ("compose.yaml", compose(&map, &map), true),
            ("compose.yaml", compose(&list, &list), true),
            ("compose.yaml", compose(&reference, &reference), true),
            ("fly.toml", format!("app = 'a'\n[env]\nV = {plain}\n[build.args]\nV = {plain}"), true),
            ("config/deploy.yml", kamal, true),
            (
                "app.json",
                json!({ "env": { "V": { "value": value } }, "formation": { "web": {} } }).to_string(),
                false,
            ),
        ] {
            // Kamal passes its variables through a shell, which expands this.
            if path == "config/deploy.yml" && value.contains("${") {
                continue;
            }
            let imported = import_files(&[(path, &text), (".env", &dotenv)]);
            let saved = text_file::decode(imported.text.into_bytes()).unwrap();
            let project = file::parse(&saved, "production").unwrap();
            assert_eq!(project.spec.variables.get("V").map(|value| value.0.as_str()), Some(value), "{text}");
            let argument = project.build.options.args.get("V").map(String::as_str);
            assert_eq!(argument, has_argument.then_some(value), "{text}");
        }
    }
}
