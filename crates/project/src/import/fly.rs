//! `fly.toml`.

use serde_json::{Value, json};

use super::draft::{Draft, plain};
use super::limits::check_depth;
use super::values::{memory, number, pairs, text, texts, time};

pub(super) fn read(written: &str) -> Result<Draft, String> {
    let file: Value = toml::from_str(written).map_err(|why| why.message().to_owned())?;
    check_depth(&file["env"])?;
    let mut draft = Draft::default();
    if let Some(name) = text(&file["app"]) {
        draft.project.insert("name", name);
    }
    let build = &file["build"];
    if let Some(image) = text(&build["image"]) {
        draft.build.insert("image", json!(image));
    }
    for (key, ours) in [("dockerfile", "dockerfile"), ("build-target", "target")] {
        if let Some(value) = text(&build[key]) {
            draft.build.insert(ours, json!(value));
        }
    }
    if build["args"].is_object() {
        // Nested tables are no arguments, and each would repeat the keys above it in `temps.toml`.
        let mut args = serde_json::Map::new();
        for (name, value) in pairs(&build["args"]) {
            match value {
                Some(value) => drop(args.insert(name, value.into())),
                None => draft.note(format!("The build argument {name} is left out: it is not text.")),
            }
        }
        draft.build.insert("args", args.into());
    }
    for (name, value) in pairs(&file["env"]) {
        draft.variable(&name, value.as_deref());
    }
    for (name, line) in pairs(&file["processes"]) {
        let name = if name == "app" { "web".to_owned() } else { plain(&name) };
        draft.process(&name, "command", line.filter(|line| !line.is_empty()).map(Value::from));
    }
    let first = &file["services"][0];
    let service = if file["http_service"].is_null() { first } else { &file["http_service"] };
    draft.process("web", "port", number(&service["internal_port"]).map(Value::from));
    let least = number(&service["min_machines_running"]).filter(|least| *least > 0);
    draft.process("web", "instances", least.map(Value::from));
    let check =
        [&service["checks"][0], &service["http_checks"][0]].into_iter().find(|check| !check.is_null());
    if let Some(check) = check {
        if let Some(path) = text(&check["path"]) {
            draft.health.insert("path", json!(path));
        }
        for (key, ours) in
            [("interval", "interval"), ("timeout", "timeout"), ("grace_period", "start_period")]
        {
            if let Some(time) = time(&check[key]) {
                draft.health.insert(ours, json!(time));
            }
        }
    }
    if let Some(line) = text(&file["deploy"]["release_command"]) {
        draft.release.insert("command", line);
    }
    if let Some(grace) = time(&file["kill_timeout"]) {
        draft.deploy.insert("stop_grace", grace);
    }
    draft.process("web", "stop_signal", text(&file["kill_signal"]).map(Value::from));
    let mounts = &file["mounts"];
    for mount in mounts.as_array().map_or_else(|| vec![mounts], |all| all.iter().collect()) {
        if let (Some(name), Some(path)) = (text(&mount["source"]), text(&mount["destination"])) {
            draft.volume(&name, &path);
        }
    }
    let machine = [&file["vm"][0], &file["vm"]].into_iter().find(|vm| vm.is_object()).unwrap_or(&Value::Null);
    // Fly counts memory without a unit in MiB.
    let size = match &machine["memory"] {
        Value::Null => number(&machine["memory_mb"]).map(|size| format!("{size}M")),
        Value::Number(size) => Some(format!("{size}M")),
        written => memory(written),
    };
    draft.process("web", "memory", size.map(Value::from));
    if !file["statics"].is_null() {
        draft.note("[[statics]] is left out: the application serves its files itself.");
    }
    if file["services"].as_array().is_some_and(|all| all.len() > 1) {
        draft.note("Of several [[services]] the first is used: applications answer HTTP at their domain.");
    }
    let regions = texts(&file["primary_region"]);
    if !regions.is_empty() {
        draft.note("`primary_region` is left out: instances are spread over the machines of your cluster.");
    }
    draft
        .note("Values that `fly secrets list` shows are not in the file. Set them with `temps secrets set`.");
    Ok(draft)
}
