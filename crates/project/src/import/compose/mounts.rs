//! Imports `volumes`, `configs`, `secrets` and `env_file`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use temps_core::containers::MAX_FILES_BYTES;

use super::Context;
use super::layout::Group;
use super::service::{Service, is_dependency_cache};
use crate::import::bind_mount::{Content, has_data_name};
use crate::import::draft::Draft;
use crate::import::files::{is_destination, read_small_file};
use crate::import::node::Node;
use crate::import::placeholder;
use crate::import::values::is_inside;

/// The keys that say where a secret's value comes from. In Temps, the user sets it.
pub(super) const SECRET_SOURCES: [&str; 4] = ["file", "environment", "external", "name"];

pub(super) fn import_mounts(draft: &mut Draft, context: &Context<'_>, service: &Service<'_>) {
    for (target, mount) in service.node["volumes"].entries() {
        let source = mount["source"].peek().unwrap_or_default();
        if let Some(name) = placeholder::first(target) {
            mount.skip(format!("the path depends on {name}, which has no value"));
        } else if mount["type"].peek() == Some("bind") {
            import_bind_mount(draft, context, service, target, mount);
        } else if mount["type"].peek() == Some("volume") {
            let is_below_mount =
                || service.bind_mounts.keys().any(|parent| Path::new(target).starts_with(parent));
            if service.is_built()
                && (is_dependency_cache(target)
                    || source.is_empty() && !has_data_name(target) && is_below_mount())
            {
                mount.skip("a volume would hide the files of later images");
                continue;
            }
            mount.mark_keys_used(&["type", "source"]);
            draft.add_volume(source, target);
        }
    }
    for (_, config) in service.node["configs"].entries() {
        let Some(name) = config["source"].text() else { continue };
        let target = config["target"].text().map_or_else(|| format!("/{name}"), str::to_owned);
        let source = &context.file["configs"][name]["file"];
        if source.peek().is_some_and(|source| add_file(draft, context, source, &target)) {
            source.mark_used();
        } else {
            config.skip("save it as a small text file beside temps.toml, and list it in [files]");
        }
    }
    for (name, secret) in service.node["secrets"].entries() {
        import_secret(draft, context.file, name, secret);
    }
    for file in service.node["env_file"].items() {
        file["required"].mark_used();
        if let Some(path) = file["path"].template() {
            let caveat = if service.node["environment"].is_null() {
                ""
            } else {
                " They then override those in [env]."
            };
            draft.add_note(format!(
                "Import the variables in {path} into the cluster with `temps env import {path}`.{caveat}"
            ));
        }
    }
}

/// Notes the mounts that only some services had, because all processes of a project share them.
pub(super) fn note_shared_mounts(draft: &mut Draft, group: &Group<'_>) {
    let mut imported: BTreeSet<_> = draft.section("files").keys().cloned().collect();
    imported.extend(draft.section("volumes").values().filter_map(toml::Value::as_str).map(str::to_owned));
    let mut counts: BTreeMap<&str, usize> = BTreeMap::new();
    for service in &group.services {
        let targets = |key| service.node[key].entries().map(|(target, _)| target);
        let mounts = targets("volumes").filter(|target| imported.contains(*target));
        for target in mounts.chain(targets("configs")).chain(targets("secrets")) {
            *counts.entry(target).or_default() += 1;
        }
    }
    counts.retain(|_, count| *count < group.services.len());
    if !counts.is_empty() {
        let targets = Vec::from_iter(counts.into_keys()).join(", ");
        draft.add_note(format!("All processes get these mounts, which only some services had: {targets}."));
    }
}

fn import_bind_mount(
    draft: &mut Draft,
    context: &Context<'_>,
    service: &Service<'_>,
    target: &str,
    mount: &Node,
) {
    let content = service.bind_mounts[target];
    let source = mount["source"].peek().unwrap_or_default();
    if content != Content::DatabaseFile && add_file(draft, context, source, target) {
        return mount.mark_keys_used(&["type", "source", "read_only"]);
    }
    if ["htpasswd", "htaccess"].iter().any(|word| target.contains(word)) && service.is_published() {
        draft.close(&format!("{target} is missing"));
    }
    if source.ends_with("docker.sock") {
        return mount.skip("the Docker socket would give the service control of the host");
    }
    mount.mark_keys_used(&["type", "source", "read_only"]);
    content.import(draft, mount, source, target);
}

/// Adds the mounted file `source` to `[files]`. Returns `false` if it cannot be added, for example because it
/// is not a small text file inside the application's directory.
fn add_file(draft: &mut Draft, context: &Context<'_>, source: &str, target: &str) -> bool {
    let root = context.root;
    let read = |path: &Path| {
        let path = Some(root.join(path)).filter(|path| !context.repository.excludes(path))?;
        read_small_file(&path, MAX_FILES_BYTES, &mut context.file_budget.borrow_mut())
    };
    let Some(content) = is_inside(source).then(|| read(Path::new(source))).flatten() else { return false };
    // A dependency's files must be in its own directory.
    let name = source.strip_prefix(&format!("{}/", draft.directory)).unwrap_or(source);
    if draft.get("files", target).is_some_and(|other| other.as_str() != Some(name)) {
        return false;
    }
    if !draft.directory.is_empty() {
        let copy = Path::new(&draft.directory).join(name);
        let is_free = is_destination(root, &copy) && !root.join(&copy).exists();
        if !is_free && read(&copy) != Some(content) {
            return false;
        }
        draft.files_to_copy.insert(name.to_owned(), root.join(source));
    }
    draft.set("files", target, name);
    true
}

/// Imports a secret that the service finds in the file `target`, by default below `/run/secrets`.
fn import_secret(draft: &mut Draft, file: &Node, target: &str, secret: &Node) {
    secret["target"].mark_used();
    let Some(source) = secret["source"].text() else { return };
    let definition = &file["secrets"][source];
    definition.mark_keys_used(&SECRET_SOURCES);
    let name = target.rsplit('/').next().unwrap_or(target);
    if name != target && target.strip_prefix("/run/secrets/") != Some(name) {
        draft.add_note(format!("The secret {target} moves to /run/secrets/{name}."));
    }
    draft.require_secret(name);
    let path = definition["file"].peek().unwrap_or("FILE");
    draft.add_note(format!(
        "The secret {name} is a file: set it with `temps secrets set {name} --as-file --file {path}`."
    ));
}
