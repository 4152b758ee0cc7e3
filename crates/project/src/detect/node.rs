//! Node.js: runs a server, or builds a static site and serves it with nginx.

mod build;
mod cache;
mod dockerfile;
mod frameworks;
mod frontend;
mod launch;
mod lock;
mod manager;
mod output;
mod package;
mod runtime;
mod scripts;
#[cfg(test)]
mod tests;
mod workspace;

use super::compiled::join;
use super::{DetectInput, ProjectError, Recipe, Report, Tree};
use manager::PackageManager;
use package::Package;
use workspace::Workspace;

pub(super) use frontend::Frontend;
pub(super) use runtime::LEGACY_OPENSSL;

const EXCLUDES: [&str; 2] = ["**/node_modules", "npm-debug.log*"];
/// Directories that a development server creates in the application's directory.
const DEVELOPMENT_OUTPUT: [&str; 2] = [".next", ".nuxt"];

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    if !input.tree.has_file("package.json") {
        return Err(ProjectError::new("a Node project needs a package.json in its root directory"));
    }
    let root = Package::read(input.tree, "")?;
    let manager = PackageManager::detect(&root, report);
    let version = runtime::choose_version(&root, &manager, report);
    let workspace = Workspace::read(&root);
    let (app, launch) = workspace.choose_application(&manager, input, report)?;
    launch.report(app, input, report);
    let summary = format!("package.json, {}, {}", manager.runtime_label(&version), manager.name());
    let plan = dockerfile::Plan {
        root: &root,
        workspace: &workspace,
        app,
        manager: &manager,
        version: &version,
        launch: &launch,
    };
    let dockerfile = plan.write(&summary, input, report);
    let excludes =
        [EXCLUDES.map(str::to_owned), DEVELOPMENT_OUTPUT.map(|name| join(&app.directory, name))].concat();
    Ok(Recipe { summary, dockerfile, excludes })
}

pub(super) fn package_names(tree: &Tree) -> Vec<String> {
    Package::read(tree, "")
        .map(|package| package.dependencies().map(str::to_owned).collect())
        .unwrap_or_default()
}
