//! Chooses the package to serve, and finds the members of its workspace that it depends on.

use std::collections::BTreeSet;

use super::launch::{self, Launch, Start};
use super::manager::PackageManager;
use super::package::Package;
use super::scripts;
use crate::ProjectError;
use crate::detect::sign::Manifest;
use crate::detect::{DetectInput, Report, is_safe_path, no_start_command_error};
use crate::file::Language;

/// Maximum number of workspace members to examine.
pub(super) const MAX_MEMBERS: usize = 200;
const MAX_LISTED_APPS: usize = 5;
const MANUAL_GENERATORS: [&str; 2] = ["VitePress", "VuePress"];

type Application<'a> = (&'a Package, Launch);

pub(super) struct Workspace<'a> {
    root: &'a Package,
    /// The packages below the root. Empty if the root declares no workspace.
    pub(super) members: Vec<Package>,
}

impl<'a> Workspace<'a> {
    pub(super) fn read(root: &'a Package) -> Self {
        let directories = root.tree.paths().filter_map(|path| path.strip_suffix("/package.json"));
        let mut directories =
            Vec::from_iter(directories.filter(|path| root.is_workspace() && is_safe_path(path)));
        // Keep the shallowest members if there are too many. Deeper ones are often templates and test fixtures.
        directories.sort_by_key(|path| path.matches('/').count());
        let members =
            directories.into_iter().take(MAX_MEMBERS).flat_map(|path| Package::read(&root.tree, path));
        Self { root, members: members.collect() }
    }

    pub(super) fn choose_application(
        &self,
        manager: &PackageManager,
        input: DetectInput<'_>,
        report: &mut Report,
    ) -> Result<Application<'_>, ProjectError> {
        if let Some(directory) = &input.steps().member {
            let Some(member) = self.members.iter().find(|member| member.directory == *directory) else {
                return Err(self.unknown_member_error(directory, &self.applications(manager, input)));
            };
            report.decide("workspace", directory, "[build] in temps.toml");
            return Ok((member, launch::resolve(member, manager, input)?.ok_or_else(no_start_error)?));
        }
        let root_launch = launch::resolve(self.root, manager, input)?;
        let is_manual = root_launch
            .as_ref()
            .and_then(Launch::row)
            .is_some_and(|row| MANUAL_GENERATORS.contains(&row.name));
        // If the root builds a documentation site, prefer a member that is a server. Count only members in
        // `apps/`, because a server elsewhere is usually a library's example or playground.
        let is_product = |(member, launch): &Application<'_>| {
            member.directory.starts_with("apps/") && launch.command().is_some()
        };
        let documents_member = is_manual && self.applications(manager, input).iter().any(is_product);
        // Do not serve the workspace root just because it depends on a framework. Often only a member uses
        // that framework.
        let has_only_members = self.root.is_workspace() && (documents_member || !self.root.has_sources());
        if let Some(launch) = root_launch.filter(|launch| !(launch.is_framework_default && has_only_members))
        {
            let command = match &launch.start {
                Start::None => input.web_command(),
                Start::Command(line) => {
                    self.root.delegated_start().filter(|start| *start == line && !input.has_commands())
                }
                Start::Site(_) => None,
            };
            let command = command.filter(|_| has_only_members);
            let Some(app) = command.and_then(|line| self.started_by(line, manager, input)) else {
                return Ok((self.root, launch));
            };
            report.decide("workspace", &app.0.directory, "the start command names it");
            return Ok(app);
        }
        let mut apps = self.applications(manager, input);
        if let [(first, _), _, ..] = &apps[..] {
            return Err(ProjectError::new(format!(
                "this workspace has several applications: {}",
                list(&apps)
            ))
            .help(format!(
                "choose one with `member = \"{}\"` under [build] in temps.toml",
                first.directory
            )));
        }
        let app = apps.pop().ok_or_else(no_start_error)?;
        report.decide("workspace", &app.0.directory, "the only member that serves HTTP");
        Ok(app)
    }

    /// Returns the members that `app` depends on, even indirectly, in topological order, followed by `app`.
    pub(super) fn build_order(&'a self, app: &'a Package) -> Vec<&'a Package> {
        let mut order = Vec::new();
        self.visit(app, &mut BTreeSet::from([app.name()]), &mut order);
        order
    }

    fn visit(&'a self, package: &'a Package, seen: &mut BTreeSet<&'a str>, order: &mut Vec<&'a Package>) {
        for member in &self.members {
            if package.has_package(member.name()) && seen.insert(member.name()) {
                self.visit(member, seen, order);
            }
        }
        order.push(package);
    }

    fn applications(&self, manager: &PackageManager, input: DetectInput<'_>) -> Vec<Application<'_>> {
        let apps = self.members.iter().filter_map(|member| {
            let launch = launch::resolve(member, manager, input).ok()??;
            // Count a member as an application only if it has a framework, a start script or an `index.html`.
            // An entry file or a bundler is not enough, because libraries have those too.
            let is_app = match launch.start {
                Start::Site(_) | Start::None => {
                    launch.row().is_some_and(|row| !row.is_bundler) || member.has_page()
                }
                Start::Command(_) => launch.framework.is_some() || member.script("start").is_some(),
            };
            is_app.then_some((member, launch))
        });
        apps.collect()
    }

    /// Returns the application whose name or directory appears in `line`, if there is exactly one.
    fn started_by(
        &self,
        line: &str,
        manager: &PackageManager,
        input: DetectInput<'_>,
    ) -> Option<Application<'_>> {
        let lines = scripts::expand(self.root, line);
        let words = scripts::words(&lines).filter_map(|word| word.rsplit('=').next());
        let words = BTreeSet::from_iter(words.map(|word| word.trim_start_matches("./")));
        let mut apps = self.applications(manager, input);
        apps.retain(|(member, _)| {
            let is_inside = |word: &&str| std::path::Path::new(word).starts_with(&member.directory);
            words.contains(member.name()) || words.iter().any(is_inside)
        });
        apps.pop().filter(|_| apps.is_empty())
    }

    fn unknown_member_error(&self, directory: &str, apps: &[Application<'_>]) -> ProjectError {
        if !self.root.is_workspace() {
            return ProjectError::new(
                "`member` in [build] needs a workspace, but this project declares none",
            )
            .help("looked for: `workspaces` in package.json, pnpm-workspace.yaml, nx.json")
            .help(format!("remove `member`, and deploy the directory {directory} itself"));
        }
        let error =
            ProjectError::new(format!("`member` in [build] names no member of this workspace: {directory}"))
                .help("name a subdirectory that has a valid package.json");
        if apps.is_empty() { error } else { error.help(format!("the applications are: {}", list(apps))) }
    }
}

fn list(apps: &[Application<'_>]) -> String {
    Vec::from_iter(apps.iter().take(MAX_LISTED_APPS).map(|(member, _)| member.directory.as_str())).join(", ")
}

fn no_start_error() -> ProjectError {
    let candidates = "`web` in Procfile; a `start` script or `main` in package.json; server.js; index.js; a known framework";
    no_start_command_error(Language::Node, candidates)
        .help("if the build writes a static site, name its directory instead: `output = \"dist\"` in [build]")
}
