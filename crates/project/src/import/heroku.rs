//! Imports `Procfile` and `app.json`, as used by Heroku, Dokku and others.

use std::path::Path;

use serde_json::{Value, json};

use super::draft::Draft;
use super::limits::check_depth;
use super::values::{to_number, to_text};
use crate::names::slugify;
use crate::text_file;

pub(super) fn parse(contents: &str, path: &Path, directory: &Path) -> Result<Draft, String> {
    let mut draft = Draft::default();
    let is_json = path.extension().is_some_and(|extension| extension == "json");
    let read_sibling = |name: &str| text_file::read(&directory.join(name)).unwrap_or_default();
    let (procfile, manifest) = if is_json {
        (read_sibling("Procfile"), serde_json::from_str(contents).map_err(|error| error.to_string())?)
    } else {
        (contents.to_owned(), serde_json::from_str(&read_sibling("app.json")).unwrap_or_default())
    };
    for line in procfile.lines().map(str::trim).filter(|line| !line.is_empty() && !line.starts_with('#')) {
        let Some((name, command)) = line.split_once(':') else {
            return Err(format!("{line:?} is not of the form NAME: COMMAND"));
        };
        let (name, command) = (name.trim(), command.trim());
        match name {
            "release" => drop(draft.release.insert("command", command.to_owned())),
            name => draft.set_process_key(&slugify(name), "command", json!(command)),
        }
    }
    check_depth(&manifest)?;
    import_manifest(&mut draft, &manifest);
    if draft.processes.is_empty() && draft.env.is_empty() && draft.secrets.is_empty() {
        return Err("it has no processes".to_owned());
    }
    Ok(draft)
}

fn import_manifest(draft: &mut Draft, manifest: &Value) {
    if let Some(name) = to_text(&manifest["name"]) {
        draft.project.insert("name", name);
    }
    for (name, definition) in manifest["env"].as_object().into_iter().flatten() {
        let value = to_text(definition).or_else(|| to_text(&definition["value"]));
        if definition["generator"] == "secret" {
            draft.secrets.entry("required").or_default().insert(name.clone());
        } else if value.is_some() || definition["required"] != false {
            draft.add_variable(name, value.as_deref());
        }
    }
    for (name, definition) in manifest["formation"].as_object().into_iter().flatten() {
        let instance_count = to_number(&definition["quantity"]).filter(|instance_count| *instance_count > 0);
        draft.set_process_key(&slugify(name), "instances", instance_count.map(Value::from));
    }
    for addon in manifest["addons"].as_array().into_iter().flatten() {
        let name = to_text(addon).or_else(|| to_text(&addon["plan"])).unwrap_or_default();
        draft.add_note(format!("The add-on {name} was skipped: run that service yourself, and set its address with `temps secrets set`."));
    }
    if let Some(postdeploy_command) = to_text(&manifest["scripts"]["postdeploy"]) {
        draft.add_note(format!(
            "The postdeploy script `{postdeploy_command}` was skipped. After the first deployment, run it once with `temps run -- {postdeploy_command}`."
        ));
    }
    if let Some(path) = to_text(&manifest["healthchecks"]["web"][0]["path"]) {
        draft.health.insert("path", json!(path));
    }
}
