//! Imports Kamal's `config/deploy.yml`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::draft::Draft;
use super::limits::check_depth;
use super::values::{
    duration_text, to_command_line, to_memory_limit, to_number, to_pairs, to_strings, to_text,
};
use crate::names::slugify;

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct KamalFile {
    service: Option<String>,
    servers: Value,
    env: Value,
    proxy: Value,
    builder: Value,
    volumes: Value,
    accessories: BTreeMap<String, Value>,
    drain_timeout: Value,
    deploy_timeout: Value,
    #[serde(flatten)]
    rest: BTreeMap<String, Value>,
}

pub(super) fn parse(contents: &str) -> Result<Draft, String> {
    // Embedded Ruby (ERB) is not evaluated.
    let file: KamalFile = super::parse_yaml(contents)?;
    check_depth(&file.env)?;
    let mut draft = Draft::default();
    if let Some(name) = file.service {
        draft.project.insert("name", name);
    }
    match &file.servers {
        Value::Object(roles) => {
            for (role, definition) in roles {
                let hosts = if definition.is_array() { definition } else { &definition["hosts"] };
                import_role(&mut draft, role, definition, hosts);
            }
        }
        hosts => import_role(&mut draft, "web", &Value::Null, hosts),
    }
    for (name, value) in to_pairs(if file.env["clear"].is_null() { &file.env } else { &file.env["clear"] }) {
        if !["secret", "clear", "tags"].contains(&name.as_str()) {
            draft.add_variable(&name, value.as_deref());
        }
    }
    for name in to_strings(&file.env["secret"]) {
        // An aliased secret looks like `DB_PASSWORD:MAIN_DB_PASSWORD`; keep only the name before the colon.
        let name = name.split(':').next().unwrap_or_default().to_owned();
        draft.secrets.entry("required").or_default().insert(name);
    }
    let proxy = &file.proxy;
    let domains: Vec<String> = [&proxy["host"], &proxy["hosts"]]
        .into_iter()
        .flat_map(to_strings)
        .flat_map(|hosts| hosts.split(',').map(|host| host.trim().to_owned()).collect::<Vec<_>>())
        .collect();
    if !domains.is_empty() {
        draft.routes.insert("domains", domains);
    }
    // Kamal's default application port is 80.
    draft.set_process_key("web", "port", json!(to_number(&proxy["app_port"]).unwrap_or(80)));
    let check = &proxy["healthcheck"];
    draft.health.insert("path", json!(to_text(&check["path"]).unwrap_or_else(|| "/up".to_owned())));
    for key in ["interval", "timeout"] {
        if let Some(duration) = duration_text(&check[key]) {
            draft.health.insert(key, json!(duration));
        }
    }
    for (key, value) in [("drain_timeout", &file.drain_timeout), ("deadline", &file.deploy_timeout)] {
        if let Some(duration) = duration_text(value) {
            draft.deploy.insert(key, duration);
        }
    }
    for key in ["dockerfile", "target"] {
        if let Some(value) = to_text(&file.builder[key]) {
            draft.build.insert(key, json!(value));
        }
    }
    let args: BTreeMap<_, _> = to_pairs(&file.builder["args"])
        .into_iter()
        .filter_map(|(name, value)| Some((name, value?)))
        .collect();
    if !args.is_empty() {
        draft.build.insert("args", json!(args));
    }
    let secrets = to_strings(&file.builder["secrets"]);
    if !secrets.is_empty() {
        draft.build.insert("secrets", json!(secrets));
    }
    for volume in to_strings(&file.volumes) {
        match volume.split_once(':') {
            Some((name, path)) if !name.starts_with(['/', '.', '~']) => {
                draft.add_volume(name, path.split(':').next().unwrap_or(path))
            }
            _ => draft.add_note(format!(
                "{volume} was skipped: instances can run on any machine. Use a volume, such as `data:/data`."
            )),
        }
    }
    for (name, accessory) in &file.accessories {
        let image = to_text(&accessory["image"]).unwrap_or_default();
        draft.add_note(format!("The accessory {name} runs the image {image}: keep the accessory on its current server, or deploy it as a separate project with `temps deploy --image {image}`."));
    }
    if file.rest.contains_key("asset_path") {
        draft.add_note("`asset_path` was skipped: old instances keep serving the previous release's assets until draining finishes.");
    }
    if !file.rest.get("registry").unwrap_or(&Value::Null).is_null() {
        draft.add_note("No registry is needed: nodes copy images from each other. For base images that need a login, use `temps registries add`.");
    }
    Ok(draft)
}

fn import_role(draft: &mut Draft, role: &str, definition: &Value, hosts: &Value) {
    let name = slugify(role);
    let host_count = hosts.as_array().map(Vec::len).filter(|host_count| *host_count > 0);
    draft.set_process_key(&name, "instances", host_count.map(Value::from));
    draft.set_process_key(&name, "command", to_command_line(&definition["cmd"]).map(Value::from));
    draft.set_process_key(
        &name,
        "memory",
        to_memory_limit(&definition["options"]["memory"]).map(Value::from),
    );
    let cpus = to_text(&definition["options"]["cpus"]).and_then(|cpus| cpus.parse::<f64>().ok());
    draft.set_process_key(&name, "cpus", cpus.map(Value::from));
}
