//! Node.js: runs a server, or builds a static site and serves it with nginx.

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

use super::{DetectInput, ProjectError, Recipe, Report, Tree, no_start_command_error};
use crate::file::Language;
use launch::{Launch, Start};
use manager::PackageManager;
use package::Package;

pub(super) use frontend::Frontend;
pub(super) use runtime::LEGACY_OPENSSL;

const EXCLUDES: [&str; 4] = ["**/node_modules", "npm-debug.log*", ".next", ".nuxt"];
/// Maximum number of workspace members that are examined.
const MAX_MEMBERS: usize = 200;
const MAX_LISTED_APPS: usize = 5;

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    if !input.tree.has_file("package.json") {
        return Err(ProjectError::new("a Node project needs a package.json in its root directory"));
    }
    let root = Package::read(input.tree, "")?;
    let manager = PackageManager::detect(&root, report);
    let version = runtime::choose_version(&root, &manager, report);
    let member;
    // A workspace's root often lists the frameworks of its members.
    let is_own_launch =
        |launch: &Launch| !launch.is_framework_default || !root.is_workspace() || root.has_sources();
    let (app, launch) = match launch::resolve(&root, &manager, input)?.filter(is_own_launch) {
        Some(launch) => (&root, launch),
        None => {
            let launch;
            (member, launch) = find_workspace_app(&root, &manager, input)?;
            report.decide("workspace", &member.directory, "the only member that serves HTTP");
            (&member, launch)
        }
    };
    launch.report(app, input, report);
    let summary = format!("package.json, {}, {}", manager.runtime_label(&version), manager.name());
    let plan = dockerfile::Plan { root: &root, app, manager: &manager, version: &version, launch: &launch };
    let dockerfile = plan.write(&summary, input, report);
    Ok(Recipe { summary, dockerfile, excludes: EXCLUDES.map(str::to_owned).into() })
}

/// Returns whether the root package's start command runs a development server.
pub(super) fn has_dev_server(tree: &Tree) -> bool {
    tree.has_file("package.json") && Package::read(tree, "").is_ok_and(|root| launch::has_dev_server(&root))
}

/// Finds the one application in a workspace whose root package starts nothing.
fn find_workspace_app(
    root: &Package,
    manager: &PackageManager,
    input: DetectInput<'_>,
) -> Result<(Package, Launch), ProjectError> {
    let directories = input.tree.paths().filter_map(|path| path.strip_suffix("/package.json"));
    let members =
        directories.filter(|path| root.is_workspace() && super::is_safe_path(path)).take(MAX_MEMBERS);
    let mut apps: Vec<(Package, Launch)> = members
        .filter_map(|directory| {
            let member = Package::read(input.tree, directory).ok()?;
            let launch = launch::resolve(&member, manager, input).ok()??;
            // Libraries have entry files and bundlers too, but no start script and no page.
            let is_app = match launch.start {
                Start::Site(_) => {
                    launch.framework.as_ref().is_some_and(|(row, _)| !row.is_bundler) || member.has_page()
                }
                Start::Command(_) | Start::None => {
                    launch.framework.is_some() || member.script("start").is_some()
                }
            };
            is_app.then_some((member, launch))
        })
        .take(MAX_LISTED_APPS)
        .collect();
    if apps.len() > 1 {
        let names: Vec<&str> = apps.iter().map(|(member, _)| member.directory.as_str()).collect();
        return Err(ProjectError::new(format!(
            "this workspace has several applications: {}",
            names.join(", ")
        ))
        .help("choose one in temps.toml. For a server:")
        .help("  [processes.web]")
        .help(format!("  command = \"cd {} && npm start\"", names[0]))
        .help(format!("for a static site, set `output = \"{}/dist\"` in [build]", names[0])));
    }
    apps.pop().ok_or_else(|| {
        let candidates = "`web` in Procfile; a `start` script or `main` in package.json; server.js; index.js; a known framework";
        no_start_command_error(Language::Node, candidates)
            .help("if the build writes a static site, name its directory instead: `output = \"dist\"` in [build]")
    })
}
