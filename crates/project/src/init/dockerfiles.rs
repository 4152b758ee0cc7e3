//! Finds the Dockerfiles that can build a project for production.

use crate::detect::{Tree, is_safe_path, split_path};
use crate::dockerfile::Dockerfile;
use crate::file::DOCKERFILE;
use crate::pattern::{Pattern, is_match};

const NAME: Pattern = r"^([^/]+/){0,4}(Dockerfile([._-][\w-]+)?|[\w-]+\.[dD]ockerfile)$";
const OTHER_PURPOSE: Pattern =
    r"(?i)dev(\b|el|cont)|local|test|docs|example|worker|\b(ci|base|build)\b|dockerignore";
const LANGUAGE_IMAGE: Pattern =
    r"^(docker\.io/)?(library/)?(python|node|ruby|php|debian|ubuntu|alpine)(:|$)|/(bun|uv):|distroless";
const MANIFESTS: [&str; 6] =
    ["package.json", "pyproject.toml", "requirements.txt", "Gemfile", "composer.json", "go.mod"];
const MAX_FILES: usize = 16;

/// Returns the root `Dockerfile` if it exists, followed by the best alternative for production, if any.
pub(super) fn candidates(tree: &Tree) -> Vec<&str> {
    let named = tree.paths().filter(|path| *path != DOCKERFILE && is_match(NAME, path) && is_safe_path(path));
    let suitable = named.filter(|path| !is_match(OTHER_PURPOSE, path)).take(MAX_FILES);
    let mut others: Vec<_> = suitable.filter(|path| builds_whole_project(tree, path)).collect();
    others.sort_by_key(|path| {
        (!path.contains("prod"), !is_match(r"web|app|default|Dockerfile$", path), path.len())
    });
    // If the Dockerfiles are in several directories, they probably belong to different applications. In that
    // case, choose one only if its path contains `prod`.
    let best = others.first().filter(|best| {
        best.contains("prod") || others.iter().all(|path| split_path(path).0 == split_path(best).0)
    });
    tree.has_file(DOCKERFILE).then_some(DOCKERFILE).into_iter().chain(best.copied()).collect()
}

/// Returns whether the Dockerfile at `path` expects the project's root as its build context.
fn builds_whole_project(tree: &Tree, path: &str) -> bool {
    let Dockerfile { image, inputs, .. } = Dockerfile::parse(tree.text(path), None);
    let directory = &path[..path.rfind('/').map_or(0, |end| end + 1)];
    let has_own_manifest =
        !directory.is_empty() && MANIFESTS.iter().any(|name| tree.has_file(&format!("{directory}{name}")));
    let copies_own_directory = tree.text(path).contains(directory)
        && MANIFESTS.iter().any(|name| tree.has_file(name))
        || inputs.iter().any(|input| format!("{input}/").starts_with(&format!("/{directory}")));
    let copies_project =
        inputs.iter().any(|input| input.is_empty() || MANIFESTS.iter().any(|name| input.ends_with(name)));
    let exists = |input: &String| {
        is_match(r"\*|/\.", input) || tree.paths_with_prefix(input.trim_start_matches('/')).next().is_some()
    };
    is_match(LANGUAGE_IMAGE, &image.base)
        && copies_project
        && inputs.iter().all(exists)
        && (!has_own_manifest || copies_own_directory)
}
