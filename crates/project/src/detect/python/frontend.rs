//! Decides whether a Python project's JavaScript must be built.

use super::{Project, split_after_slash};
use crate::ProjectError;
use crate::detect::compiled::{join, output_user};
use crate::detect::node::Frontend;
use crate::detect::{Report, is_safe_path};

/// Packages that read the output of a JavaScript build.
const BUNDLE_LOADERS: [&str; 4] =
    ["django-vite", "django-webpack-loader", "flask-vite", "flask-static-digest"];
/// Maximum number of `package.json` files to examine, and of bundler configuration files per package.
const MAX_FILES: usize = 20;
/// Maximum number of `.gitignore` patterns to examine, and of paths to compare with each pattern.
const MAX_PATTERNS: usize = 500;

/// Returns the frontend if the build needs it.
pub(super) fn find_frontend(
    project: &Project<'_>,
    report: &mut Report,
) -> Result<Option<Frontend>, ProjectError> {
    let input = project.input;
    let manifests =
        project.tree.paths().filter(|path| split_after_slash(path).1 == "package.json" && is_safe_path(path));
    let manifest = manifests.min_by_key(|path| path.matches('/').count());
    let directory = manifest.map_or("", |path| split_after_slash(path).0.trim_end_matches('/'));
    if Frontend::is_used_by_steps(input) {
        return Frontend::detect(input, directory, report)?.map(Some).ok_or_else(|| {
            ProjectError::new("a command in [build] needs Node, but the project has no package.json")
                .help("add a package.json, which may contain just `{}`")
        });
    }
    if input.steps().command.is_none()
        && let Some(directory) = find_unbuilt_package(project)
    {
        return Frontend::detect(input, directory, report);
    }
    if input.steps().command.is_some()
        || directory.matches('/').count() > 1
        || !Frontend::has_build_script(input, directory)
    {
        return Ok(None);
    }
    let is_output = |line: &str| ["dist", "bundles", "webpack-stats"].iter().any(|name| line.contains(name));
    let ignores_output = project.tree.gitignore_patterns(directory).iter().any(|pattern| is_output(pattern));
    if ignores_output && BUNDLE_LOADERS.iter().any(|name| project.packages.is_listed(name)) {
        return Frontend::detect(input, directory, report);
    }
    report.warn(format!(
        "the build script in {} is not run; if the pages need its output, set `command` in [build], such as \"npm run build\"",
        manifest.unwrap_or_default()
    ));
    Ok(None)
}

/// Finds a JavaScript package that must be built, because the application serves its Git-ignored output.
fn find_unbuilt_package<'a>(project: &Project<'a>) -> Option<&'a str> {
    let manifests = project.tree.paths().filter(|path| is_safe_path(path)).map(split_after_slash);
    let directories =
        manifests.filter(|(_, name)| *name == "package.json").map(|(path, _)| path.trim_end_matches('/'));
    let is_own =
        |path: &&str| !path.split('/').any(|name| super::IGNORED_DIRS.contains(&name) || name == "static");
    let mut directories = Vec::from_iter(directories.filter(is_own).take(MAX_FILES));
    directories.sort_by_key(|path| path.len());
    directories.into_iter().filter(|path| Frontend::has_build_script(project.input, path)).find(|path| {
        writes_ignored_files(project, path) || output_user(project.input, path, &project.sources).is_some()
    })
}

/// Guesses whether the package's build writes Git-ignored files into `static/` or outside the package. The
/// guess uses the paths that appear in `package.json` and in the bundler's configuration.
fn writes_ignored_files(project: &Project<'_>, directory: &str) -> bool {
    let tree = project.tree;
    let is_config = |path: &&str| {
        ["vite.config.", "webpack."].iter().any(|name| split_after_slash(path).1.starts_with(name))
    };
    let configs = tree.paths_with_prefix(&join(directory, "")).filter(is_config).take(MAX_FILES);
    let texts = configs.map(|path| tree.text(path)).chain([tree.text(&join(directory, "package.json"))]);
    let words = texts.flat_map(|text| text.split(['"', '\'', ' ', '\n']));
    let paths = words.filter(|word| {
        (word.contains("static/") || word.starts_with("../")) && !word.contains("node_modules")
    });
    let patterns = tree.gitignore_patterns("");
    let patterns = patterns.iter().map(|pattern| pattern.trim_matches(['/', '*']));
    let patterns =
        patterns.filter(|pattern| pattern.contains('/') || ["dist", "build", "bundles"].contains(pattern));
    let patterns = Vec::from_iter(patterns.take(MAX_PATTERNS).map(|pattern| format!("/{pattern}/")));
    paths.filter(|path| path.len() < 200).take(MAX_PATTERNS).any(|path| {
        let path = format!("/{}/", path.trim_matches(['.', '/']));
        let is_nested = path.matches('/').count() > 2;
        patterns.iter().any(|pattern| path.contains(pattern) || (is_nested && pattern.ends_with(&path)))
    })
}
