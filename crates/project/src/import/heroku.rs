//! Imports `Procfile` and `app.json`, as used by Heroku, Dokku and others.

use std::collections::BTreeMap;
use std::path::Path;

use temps_core::model::{DatabaseEngine, MAX_JOBS};
use temps_core::names::is_variable_name;
use temps_schedule::Schedule;

use super::draft::{Draft, process_section};
use super::files::Repository;
use super::managed::Offer;
use super::node::Node;
use crate::detect::procfile;
use crate::file::DOCKERFILE;
use crate::names::slugify;

/// Files of the languages whose programs are not at the same paths as after Heroku's build.
const COMPILED_PROJECTS: [&str; 4] = ["go.mod", "pom.xml", "build.gradle", "build.gradle.kts"];

pub(super) fn parse(contents: &str, path: &Path, directory: &Path) -> Result<Draft, String> {
    let repository = Repository::around(directory);
    let read_sibling = |name: &str| {
        let path = directory.join(name);
        path.exists()
            .then(|| repository.read(&path).map_err(|reason| format!("{name}: {reason}")))
            .transpose()
    };
    let (procfile, manifest) = match path.extension() {
        Some(extension) if extension == "json" => (read_sibling("Procfile")?, Some(contents.to_owned())),
        _ => (Some(contents.to_owned()), read_sibling("app.json")?),
    };
    let manifest = manifest.map(|text| serde_json::from_str::<serde_json::Value>(&text)).transpose();
    let manifest = Node::from(manifest.map_err(|error| format!("{error} of app.json"))?.unwrap_or_default());
    manifest.check_lengths()?;
    let mut draft = Draft::default();
    let project = draft.set_project_name(manifest["name"].text(), directory);
    import_variables(&mut draft, &manifest["env"]);
    let commands = parse_procfile(&mut draft, procfile.as_deref().unwrap_or_default())?;
    if commands.is_empty() && ["env", "formation"].iter().all(|key| manifest[key].entries().next().is_none())
    {
        return Err("it has no processes".to_owned());
    }
    let is_generated = !directory.join(DOCKERFILE).exists();
    let is_compiled = COMPILED_PROJECTS.iter().any(|name| directory.join(name).exists());
    let default_web = (commands.is_empty() && !manifest["formation"]["web"].is_null()).then_some(("web", ""));
    for (name, command) in commands.into_iter().chain(default_web) {
        let size = &manifest["formation"][name]["quantity"];
        if size.peek() == Some("0") && name != "web" {
            manifest["formation"][name].skip("a process without instances is not imported");
            continue;
        }
        let section =
            if name == "release" { name.to_owned() } else { process_section(&draft.add_process(name)) };
        if name != "release" {
            draft.set_some(&section, "instances", size.number());
        }
        if command.contains("heroku-php-") || is_generated && is_compiled && name == "web" {
            draft.add_note(format!("The command of {name} was skipped: it depends on Heroku's build. The image's own command runs instead."));
        } else if !command.is_empty() {
            let line = draft.command_from_line(command);
            draft.set(&section, "command", line);
            if is_compiled {
                draft.add_note(format!(
                    "Check the paths in the command of {name}: the image is not built as on Heroku."
                ));
            }
        }
    }
    if !draft.section("processes").is_empty() && draft.get("processes", "web").is_none() {
        draft.add_note(
            "No process serves HTTP, because none is named web. To change that, set `http = true`.",
        );
    }
    import_jobs(&mut draft, &manifest["cron"]);
    manifest["addons"].items().iter().for_each(|addon| import_addon(&mut draft, &project, addon));
    manifest["scripts"]["postdeploy"].skip("after the first deployment, run it once with `temps run`");
    let check = manifest["healthchecks"]["web"].items().iter().find(|check| !check["path"].is_null());
    draft.set_some("health", "path", check.and_then(|check| check["path"].text()));
    // These only describe the application to people.
    manifest.mark_keys_used(&["description", "keywords", "logo", "repository", "website"]);
    draft.notes.extend(manifest.notes());
    Ok(draft)
}

fn parse_procfile<'a>(draft: &mut Draft, text: &'a str) -> Result<BTreeMap<&'a str, &'a str>, String> {
    let mut commands = BTreeMap::new();
    for (line, number) in
        text.lines().map(str::trim).zip(1..).filter(|(line, _)| !line.is_empty() && !line.starts_with('#'))
    {
        let Some((name, command)) = procfile::parse_line(line) else {
            return Err(format!("line {number} of the Procfile is not of the form NAME: COMMAND"));
        };
        if commands.insert(name, command).is_some() {
            draft.add_note(format!("The Procfile has several entries for {name}: the last one is used."));
        }
    }
    Ok(commands)
}

fn import_addon(draft: &mut Draft, project: &str, addon: &Node) {
    let Some(plan) = addon.text().or_else(|| addon["plan"].text()) else { return };
    let engine = match plan.split(':').next() {
        Some("heroku-postgresql") => DatabaseEngine::Postgres,
        Some("heroku-redis") => DatabaseEngine::Valkey,
        _ => {
            return draft.add_note(format!(
                "The add-on {plan} was skipped: run that service yourself, and set its address with `temps secrets set`."
            ));
        }
    };
    // Heroku names the variable after the attachment, which is DATABASE or REDIS by default.
    let variable =
        addon["as"].parse(|name| Some(format!("{name}_URL")).filter(|name| is_variable_name(name)));
    let variable = variable.as_deref().unwrap_or(engine.default_variable());
    let name = slugify(&format!("{project:.28}-{}", variable.trim_end_matches("_URL")));
    let offer = Offer { engine, name: &name, project, variable, flags: "" }.describe();
    draft.add_note(format!("The add-on {plan} was skipped. In its place, {offer}"));
}

/// Imports Dokku's scheduled tasks, which have no names.
fn import_jobs(draft: &mut Draft, tasks: &Node) {
    for (task, number) in tasks.items().iter().zip(1..=MAX_JOBS) {
        let schedule = task["schedule"].parse(|text| Schedule::parse(text, "UTC").is_ok().then_some(text));
        let (Some(command), Some(schedule)) = (task["command"].text(), schedule) else {
            task.skip("a job needs a command and a schedule of five cron fields");
            continue;
        };
        let (section, line) = (format!("jobs.cron-{number}"), draft.command_from_line(command));
        draft.set(&section, "command", line);
        draft.set(&section, "schedule", schedule);
        draft.add_note(
            "Jobs follow UTC and are stopped after an hour. To change that, set `timezone` and `timeout`.",
        );
    }
}

fn import_variables(draft: &mut Draft, variables: &Node) {
    let mut values = Vec::new();
    for (name, definition) in variables.entries() {
        definition["description"].mark_used();
        let value = if definition.map().is_some() { &definition["value"] } else { definition };
        let is_required = definition["required"].flag() != Some(false);
        if definition["generator"].text().is_some() {
            draft.require_secret(name);
        } else if is_required || !value.is_null() {
            values.push((name, value));
        } else {
            draft.missing_variables.insert(name.to_owned());
        }
    }
    draft.add_variables(values);
    if variables.entries().next().is_some() {
        draft.add_note(
            "Unlike on Heroku, the build does not see the variables of `env`. Put those that it needs in [build]: fixed values under `args`, and the names of secrets under `secrets`.",
        );
    }
}
