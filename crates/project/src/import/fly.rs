//! Imports `fly.toml`.

use serde_json::{Value, json};

use super::draft::Draft;
use super::limits::check_depth;
use super::values::{duration_text, to_memory_limit, to_number, to_pairs, to_strings, to_text};
use crate::invisible::Invisible;
use crate::names::slugify;

pub(super) fn parse(contents: &str) -> Result<Draft, String> {
    let file: Value = toml::from_str(contents).map_err(|error| {
        Invisible::in_toml(contents, &error)
            .map_or_else(|| error.message().to_owned(), |found| found.to_string())
    })?;
    check_depth(&file["env"])?;
    let mut draft = Draft::default();
    if let Some(name) = to_text(&file["app"]) {
        draft.project.insert("name", name);
    }
    let build = &file["build"];
    if let Some(image) = to_text(&build["image"]) {
        draft.build.insert("image", json!(image));
    }
    for (key, setting) in [("dockerfile", "dockerfile"), ("build-target", "target")] {
        if let Some(value) = to_text(&build[key]) {
            draft.build.insert(setting, json!(value));
        }
    }
    if build["args"].is_object() {
        // Skip nested tables, which are not valid build arguments. Each would also repeat its parent keys in
        // the generated `temps.toml`.
        let mut args = serde_json::Map::new();
        for (name, value) in to_pairs(&build["args"]) {
            match value {
                Some(value) => drop(args.insert(name, value.into())),
                None => draft.add_note(format!("The build argument {name} was skipped: it is not a string.")),
            }
        }
        draft.build.insert("args", args.into());
    }
    for (name, value) in to_pairs(&file["env"]) {
        draft.add_variable(&name, value.as_deref());
    }
    for (name, line) in to_pairs(&file["processes"]) {
        let name = if name == "app" { "web".to_owned() } else { slugify(&name) };
        draft.set_process_key(&name, "command", line.filter(|line| !line.is_empty()).map(Value::from));
    }
    let first_service = &file["services"][0];
    let service = if file["http_service"].is_null() { first_service } else { &file["http_service"] };
    draft.set_process_key("web", "port", to_number(&service["internal_port"]).map(Value::from));
    let min_machines = to_number(&service["min_machines_running"]).filter(|min_machines| *min_machines > 0);
    draft.set_process_key("web", "instances", min_machines.map(Value::from));
    let check =
        [&service["checks"][0], &service["http_checks"][0]].into_iter().find(|check| !check.is_null());
    if let Some(check) = check {
        if let Some(path) = to_text(&check["path"]) {
            draft.health.insert("path", json!(path));
        }
        for (key, setting) in
            [("interval", "interval"), ("timeout", "timeout"), ("grace_period", "start_period")]
        {
            if let Some(duration) = duration_text(&check[key]) {
                draft.health.insert(setting, json!(duration));
            }
        }
    }
    if let Some(release_command) = to_text(&file["deploy"]["release_command"]) {
        draft.release.insert("command", release_command);
    }
    if let Some(kill_timeout) = duration_text(&file["kill_timeout"]) {
        draft.deploy.insert("stop_grace", kill_timeout);
    }
    draft.set_process_key("web", "stop_signal", to_text(&file["kill_signal"]).map(Value::from));
    let mounts = &file["mounts"];
    for mount in mounts.as_array().map_or_else(|| vec![mounts], |entries| entries.iter().collect()) {
        if let (Some(name), Some(path)) = (to_text(&mount["source"]), to_text(&mount["destination"])) {
            draft.add_volume(&name, &path);
        }
    }
    let vm_config =
        [&file["vm"][0], &file["vm"]].into_iter().find(|vm| vm.is_object()).unwrap_or(&Value::Null);
    // Fly treats a memory size without a unit as MiB.
    let memory_limit = match &vm_config["memory"] {
        Value::Null => to_number(&vm_config["memory_mb"]).map(|size| format!("{size}M")),
        Value::Number(size) => Some(format!("{size}M")),
        value => to_memory_limit(value),
    };
    draft.set_process_key("web", "memory", memory_limit.map(Value::from));
    if !file["statics"].is_null() {
        draft.add_note("[[statics]] was skipped: the application must serve static files itself.");
    }
    if file["services"].as_array().is_some_and(|entries| entries.len() > 1) {
        draft.add_note("Only the first [[services]] entry is used: applications serve HTTP at their domain.");
    }
    let regions = to_strings(&file["primary_region"]);
    if !regions.is_empty() {
        draft.add_note(
            "`primary_region` was skipped: instances are spread over the machines of your cluster.",
        );
    }
    draft
        .add_note("The secrets shown by `fly secrets list` are not stored in fly.toml. Set them with `temps secrets set`.");
    Ok(draft)
}
