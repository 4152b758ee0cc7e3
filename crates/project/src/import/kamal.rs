//! `config/deploy.yml` of Kamal.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::{Value, json};

use super::draft::{Draft, plain};
use super::limits::check_depth;
use super::values::{command, memory, number, pairs, text, texts, time};

#[derive(Debug, Default, Deserialize)]
#[serde(default)]
struct File {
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

pub(super) fn read(written: &str) -> Result<Draft, String> {
    // Ruby in it is read by Kamal alone.
    let file: File = super::yaml(written)?;
    check_depth(&file.env)?;
    let mut draft = Draft::default();
    if let Some(name) = file.service {
        draft.project.insert("name", name);
    }
    match &file.servers {
        Value::Object(roles) => {
            for (role, told) in roles {
                let hosts = if told.is_array() { told } else { &told["hosts"] };
                process(&mut draft, role, told, hosts);
            }
        }
        hosts => process(&mut draft, "web", &Value::Null, hosts),
    }
    for (name, value) in pairs(if file.env["clear"].is_null() { &file.env } else { &file.env["clear"] }) {
        if !["secret", "clear", "tags"].contains(&name.as_str()) {
            draft.variable(&name, value.as_deref());
        }
    }
    for name in texts(&file.env["secret"]) {
        // `DB_PASSWORD:MAIN_DB_PASSWORD` takes the value from another name.
        let name = name.split(':').next().unwrap_or_default().to_owned();
        draft.secrets.entry("required").or_default().insert(name);
    }
    let proxy = &file.proxy;
    let domains: Vec<String> = [&proxy["host"], &proxy["hosts"]]
        .into_iter()
        .flat_map(texts)
        .flat_map(|hosts| hosts.split(',').map(|host| host.trim().to_owned()).collect::<Vec<_>>())
        .collect();
    if !domains.is_empty() {
        draft.routes.insert("domains", domains);
    }
    // Kamal asks an application at port 80 unless it is told another one.
    draft.process("web", "port", json!(number(&proxy["app_port"]).unwrap_or(80)));
    let check = &proxy["healthcheck"];
    draft.health.insert("path", json!(text(&check["path"]).unwrap_or_else(|| "/up".to_owned())));
    for key in ["interval", "timeout"] {
        if let Some(time) = time(&check[key]) {
            draft.health.insert(key, json!(time));
        }
    }
    for (key, value) in [("drain_timeout", &file.drain_timeout), ("deadline", &file.deploy_timeout)] {
        if let Some(time) = time(value) {
            draft.deploy.insert(key, time);
        }
    }
    for key in ["dockerfile", "target"] {
        if let Some(value) = text(&file.builder[key]) {
            draft.build.insert(key, json!(value));
        }
    }
    let args: BTreeMap<_, _> =
        pairs(&file.builder["args"]).into_iter().filter_map(|(name, value)| Some((name, value?))).collect();
    if !args.is_empty() {
        draft.build.insert("args", json!(args));
    }
    let secrets = texts(&file.builder["secrets"]);
    if !secrets.is_empty() {
        draft.build.insert("secrets", json!(secrets));
    }
    for volume in texts(&file.volumes) {
        match volume.split_once(':') {
            Some((name, path)) if !name.starts_with(['/', '.', '~']) => {
                draft.volume(name, path.split(':').next().unwrap_or(path))
            }
            _ => draft.note(format!(
                "{volume} is left out: instances run on any machine. Use a volume, such as data:/data."
            )),
        }
    }
    for (name, accessory) in &file.accessories {
        let image = text(&accessory["image"]).unwrap_or_default();
        draft.note(format!("{name} runs the image {image}: leave it where it is, or deploy it as a project of its own with `temps deploy --image {image}`."));
    }
    if file.rest.contains_key("asset_path") {
        draft.note("`asset_path` is left out: clients that still have an old page get its files from old instances until they are drained.");
    }
    if !file.rest.get("registry").unwrap_or(&Value::Null).is_null() {
        draft.note("No registry is needed: nodes copy images from each other. For base images that need a login, use `temps registries add`.");
    }
    Ok(draft)
}

fn process(draft: &mut Draft, role: &str, told: &Value, hosts: &Value) {
    let name = plain(role);
    let count = hosts.as_array().map(Vec::len).filter(|count| *count > 0);
    draft.process(&name, "instances", count.map(Value::from));
    draft.process(&name, "command", command(&told["cmd"]).map(Value::from));
    draft.process(&name, "memory", memory(&told["options"]["memory"]).map(Value::from));
    let cpus = text(&told["options"]["cpus"]).and_then(|cpus| cpus.parse::<f64>().ok());
    draft.process(&name, "cpus", cpus.map(Value::from));
}
