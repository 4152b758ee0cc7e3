//! Frameworks whose templates have no start script: what their build produces, and how that is served.

use super::{Project, Start, script};
use crate::detect::nginx::Hashes;

/// Tools that build static files, and their output directories.
const PAGES: [(&str, &str); 6] = [
    ("vite", "dist"),
    ("astro", "dist"),
    ("react-scripts", "build"),
    ("@vue/cli-service", "dist"),
    ("parcel", "dist"),
    ("@11ty/eleventy", "_site"),
];

/// How the output of the build script is served.
pub(super) fn start(project: &Project<'_>) -> Option<Start<'static>> {
    let build = script(project, "build")?;
    let server = |file| Some(Start::Words(vec![project.runtime(), file]));
    if project.uses("nuxt") {
        let is_static = build.contains("nuxt generate") || build.contains("nuxi generate");
        return if is_static {
            Some(Start::Pages(".output/public"))
        } else {
            server(".output/server/index.mjs")
        };
    }
    match svelte_adapter(project) {
        Some("static") => return Some(Start::Pages("build")),
        Some(_) => return server("build/index.js"),
        None => {}
    }
    if has_astro_server(project) {
        return server("dist/server/entry.mjs");
    }
    PAGES.iter().find(|(tool, _)| project.uses(tool)).map(|(_, directory)| Start::Pages(directory))
}

/// Whether a start script is that of Astro's templates, which listens on localhost only.
pub(super) fn is_local_only(project: &Project<'_>, line: &str) -> bool {
    matches!(line, "astro dev" | "astro preview")
        && script(project, "build").is_some()
        && !project.tree.config("astro").contains("host:")
}

/// Variable assignments that precede the build command.
pub(super) fn build_variables(project: &Project<'_>) -> &'static str {
    // SvelteKit's default adapter builds nothing on an unknown platform. This variable selects its Node server.
    if svelte_adapter(project) == Some("auto") { "GCP_BUILDPACKS=1 " } else { "" }
}

/// Variables that the framework's server needs behind the edge.
pub(super) fn run_variables(project: &Project<'_>) -> &'static [(&'static str, &'static str)] {
    if has_astro_server(project) {
        &[("HOST", "0.0.0.0")]
    } else if svelte_adapter(project).is_some() {
        // SvelteKit otherwise assumes HTTPS, and rejects forms that are posted over HTTP.
        &[("PROTOCOL_HEADER", "x-forwarded-proto")]
    } else {
        &[]
    }
}

/// How hashed files are recognised in the output.
pub(super) fn hashes(project: &Project<'_>) -> Hashes {
    let build = script(project, "build").unwrap_or_default();
    let setup = format!("{} {build}", project.tree.config("vite")).to_ascii_lowercase();
    let is_custom =
        ["filenames", "publicdir", "root:", "copy", "cp "].iter().any(|word| setup.contains(word));
    if build.contains("vite build") && !is_custom { Hashes::Vite } else { Hashes::ByName }
}

/// The SvelteKit adapter: the one that the configuration imports, else the one that is installed.
fn svelte_adapter(project: &Project<'_>) -> Option<&'static str> {
    let config = project.tree.config("svelte") + &project.tree.config("vite");
    let package = |name: &str| format!("@sveltejs/adapter-{name}");
    let adapters = ["node", "static", "auto"].into_iter().filter(|name| project.uses(&package(name)));
    adapters.min_by_key(|name| !config.contains(&package(name)))
}

fn has_astro_server(project: &Project<'_>) -> bool {
    project.uses("@astrojs/node") && project.tree.config("astro").contains("@astrojs/node")
}
