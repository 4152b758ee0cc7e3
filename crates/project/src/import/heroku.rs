//! `Procfile` and `app.json`, as Heroku, Dokku and others read them.

use std::path::Path;

use serde_json::{Value, json};

use super::draft::{Draft, plain};
use super::limits::check_depth;
use super::values::{number, text};
use crate::text_file;

pub(super) fn read(written: &str, path: &Path, directory: &Path) -> Result<Draft, String> {
    let mut draft = Draft::default();
    let is_json = path.extension().is_some_and(|ending| ending == "json");
    let beside = |name: &str| text_file::read(&directory.join(name)).unwrap_or_default();
    let (procfile, manifest) = if is_json {
        (beside("Procfile"), serde_json::from_str(written).map_err(|why| why.to_string())?)
    } else {
        (written.to_owned(), serde_json::from_str(&beside("app.json")).unwrap_or_default())
    };
    for line in procfile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some((name, command)) = line.split_once(':') else {
            return Err(format!("{line:?} is no line NAME: COMMAND"));
        };
        let (name, command) = (name.trim(), command.trim());
        match name {
            "release" => drop(draft.release.insert("command", command.to_owned())),
            name => draft.process(&plain(name), "command", json!(command)),
        }
    }
    check_depth(&manifest)?;
    manifest_of(&mut draft, &manifest);
    if draft.processes.is_empty() && draft.env.is_empty() && draft.secrets.is_empty() {
        return Err("it has no processes".to_owned());
    }
    Ok(draft)
}

fn manifest_of(draft: &mut Draft, manifest: &Value) {
    if let Some(name) = text(&manifest["name"]) {
        draft.project.insert("name", name);
    }
    for (name, told) in manifest["env"].as_object().into_iter().flatten() {
        let value = text(told).or_else(|| text(&told["value"]));
        if told["generator"] == "secret" {
            draft.secrets.entry("required").or_default().insert(name.clone());
        } else if value.is_some() || told["required"] != false {
            draft.variable(name, value.as_deref());
        }
    }
    for (name, told) in manifest["formation"].as_object().into_iter().flatten() {
        let count = number(&told["quantity"]).filter(|count| *count > 0);
        draft.process(&plain(name), "instances", count.map(Value::from));
    }
    for addon in manifest["addons"].as_array().into_iter().flatten() {
        let name = text(addon).or_else(|| text(&addon["plan"])).unwrap_or_default();
        draft.note(format!("The add-on {name} is left out: use a server that you have, and set its address with `temps secrets set`."));
    }
    if let Some(line) = text(&manifest["scripts"]["postdeploy"]) {
        draft.note(format!(
            "`{line}` ran once, after the first deployment. Run it with `temps run -- {line}`."
        ));
    }
    if let Some(path) = text(&manifest["healthchecks"]["web"][0]["path"]) {
        draft.health.insert("path", json!(path));
    }
}
