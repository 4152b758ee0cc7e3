//! Imports `build` and `image`, and chooses the directory of a project's `temps.toml`.

use std::collections::BTreeSet;
use std::path::Path;

use temps_core::names::is_secret_name;

use super::layout::Group;
use super::mounts::SECRET_SOURCES;
use crate::file::DOCKERFILE;
use crate::import::draft::Draft;
use crate::import::files::is_destination;
use crate::import::node::Node;
use crate::import::placeholder;
use crate::import::values::{is_inside, is_relative, join_path};
use crate::names::slugify;

/// Returns an unused directory for a dependency: that of its source, or else one with its name.
pub(super) fn directory(root: &Path, group: &Group<'_>, taken: &mut BTreeSet<String>) -> String {
    let primary = group.primary();
    let context =
        primary.build["context"].peek().filter(|path| is_inside(path) && placeholder::first(path).is_none());
    let names = [context.map(str::to_owned), Some(slugify(primary.name)), Some(group.project.clone())];
    let numbered = (2..).map(|number| format!("{}-{number}", group.project));
    let mut candidates =
        names.into_iter().flatten().chain(numbered).filter(|name| is_destination(root, Path::new(name)));
    candidates.find(|name| !name.is_empty() && taken.insert(name.to_ascii_lowercase())).unwrap_or_default()
}

pub(super) fn import_build(draft: &mut Draft, file: &Node, group: &Group<'_>) {
    let primary = group.primary();
    for service in &group.services {
        // Mark `image` as handled even for a built service, where it only names the resulting image.
        service.node["image"].mark_used();
        for key in ["context", "dockerfile", "dockerfile_inline", "target", "args"] {
            // Import only the primary service's build settings, because the others have the same values.
            if !std::ptr::eq(service.build, primary.build) {
                service.build[key].mark_used();
            }
        }
        for secret in service.build["secrets"].items() {
            let Some(source) = secret["source"].or(secret).text() else { continue };
            let name = secret["target"].text().unwrap_or(source);
            file["secrets"][source].mark_keys_used(&SECRET_SOURCES);
            draft.require_secret(name);
            draft.extend("build", "secrets", Some(name).filter(|name| is_secret_name(name)));
        }
    }
    let build = primary.build;
    if build.is_null() {
        return draft.set_essential("image", primary.node["image"].peek().unwrap_or_default());
    }
    let source = build["context"].template().unwrap_or(".");
    let to_root = "../".repeat(draft.directory.split_terminator('/').count());
    let context = if source == draft.directory { ".".to_owned() } else { join_path(&to_root, source) };
    if !is_relative(source) {
        draft.add_note(format!(
            "Before you deploy, set `context` in [build] to a local directory with the source of {}.",
            primary.name
        ));
        draft.set("build", "context", "SOURCE-DIRECTORY");
    } else if context != "." {
        draft.set_essential("context", &context);
    }
    build["dockerfile_inline"].skip("save its contents as the file Dockerfile");
    // By default, Temps would use the Dockerfile beside `temps.toml`, or else generate one.
    let default = (context != "." || !build["dockerfile_inline"].is_null()).then_some(DOCKERFILE);
    if let Some(path) = build["dockerfile"].template().or(default) {
        draft.set_essential("dockerfile", &join_path("", path));
    }
    if let Some(target) = build["target"].template() {
        draft.set_essential("target", target);
    }
    draft.set_some("build", "pull", build["pull"].flag());
    draft.add_build_arguments(&build["args"]);
}
