//! A `package.json` and the directory that it describes.

use serde_json::Value;

use super::scripts;
use crate::ProjectError;
use crate::detect::Tree;
use crate::detect::sign::Manifest;

/// Scripts that build for production, in order of preference.
const BUILD_SCRIPTS: [&str; 5] =
    ["build", "heroku-postbuild", "build:prod", "build:production", "docs:build"];
/// Name prefixes of configuration files that only an application has.
const FRAMEWORK_CONFIGS: [&str; 6] = ["next.", "nuxt.", "astro.", "svelte.", "docusaurus.", "eleventy."];

pub(super) struct Package {
    /// The package's own files.
    pub(super) tree: Tree,
    /// The package's path in the project. Empty for the root.
    pub(super) directory: String,
    pub(super) json: Value,
    /// The build script and every script that it runs.
    build_commands: String,
}

impl Package {
    pub(super) fn read(project: &Tree, directory: &str) -> Result<Self, ProjectError> {
        let tree = project.subtree(directory);
        let json = serde_json::from_str(tree.text("package.json")).map_err(|error| {
            let path = format!("{directory}/package.json");
            ProjectError::new(format!("{} cannot be read: {error}", path.trim_start_matches('/')))
        })?;
        let mut package = Self { tree, directory: directory.to_owned(), json, build_commands: String::new() };
        if let Some(name) = package.build_script_name() {
            package.build_commands = scripts::expand(&package, &format!("npm run {name}"));
        }
        Ok(package)
    }

    pub(super) fn name(&self) -> &str {
        self.json["name"].as_str().unwrap_or(&self.directory)
    }

    pub(super) fn script(&self, name: &str) -> Option<&str> {
        self.json["scripts"][name].as_str().map(str::trim).filter(|line| !line.is_empty())
    }

    pub(super) fn build_script_name(&self) -> Option<&'static str> {
        // A server's manual is not part of the application.
        let is_server = self.tree.has_file("server.js")
            || self.script("start").is_some_and(|line| !line.contains("press"));
        BUILD_SCRIPTS
            .into_iter()
            .find(|name| self.script(name).is_some() && !(is_server && *name == "docs:build"))
    }

    /// Returns the names of the dependencies, including those for development.
    pub(super) fn dependencies(&self) -> impl Iterator<Item = &str> {
        let sections = ["dependencies", "devDependencies", "optionalDependencies"].into_iter();
        sections.filter_map(|key| self.json[key].as_object()).flatten().map(|(name, _)| name.as_str())
    }

    /// Returns whether the package is needed at run time.
    pub(super) fn has_runtime_package(&self, name: &str) -> bool {
        self.json["dependencies"].get(name).is_some()
    }

    /// Returns the major version of a dependency, if its range keeps it within one.
    pub(super) fn major_version(&self, name: &str) -> Option<u32> {
        let range =
            self.json["dependencies"][name].as_str().or(self.json["devDependencies"][name].as_str())?;
        range.trim_start_matches(['^', '~', '=']).split('.').next()?.parse().ok()
    }

    pub(super) fn is_workspace(&self) -> bool {
        self.json.get("workspaces").is_some()
            || ["pnpm-workspace.yaml", "nx.json"].iter().any(|file| self.tree.has_file(file))
    }

    /// Returns whether this package's workspace lists `directory`, by name or with a pattern such as `apps/*`.
    pub(super) fn lists_member(&self, directory: &str) -> bool {
        let lists = format!("{} {}", self.json["workspaces"], self.tree.code("pnpm-workspace.yaml"));
        scripts::words(&lists).map(|word| word.trim_start_matches("./")).any(|pattern| {
            pattern == directory
                || (pattern.ends_with('*') && directory.starts_with(pattern.trim_end_matches('*')))
        })
    }

    /// Returns this package's `start` script if it only runs the members' `start` scripts through Turborepo.
    pub(super) fn delegated_start(&self) -> Option<&str> {
        let is_turbo =
            |line: &&str| ["turbo start ", "turbo run start "].iter().any(|start| line.starts_with(start));
        self.script("start").filter(is_turbo).filter(|line| !line.contains(['&', ';']))
    }

    /// Returns whether the package has an application's files of its own, as opposed to only members.
    pub(super) fn has_sources(&self) -> bool {
        let is_config = |path: &str| {
            !path.contains('/')
                && path.contains(".config.")
                && FRAMEWORK_CONFIGS.iter().any(|name| path.starts_with(name))
        };
        self.has_page()
            || self.tree.paths().any(is_config)
            || ["src", "app", "pages", "content", "docs/.vitepress", ".vitepress", "source"]
                .iter()
                .any(|path| self.tree.has_directory(path))
    }

    pub(super) fn has_page(&self) -> bool {
        ["index.html", "public/index.html", "src/index.html"].iter().any(|path| self.tree.has_file(path))
    }

    /// Makes a command that starts in the project's root run in this package's directory.
    pub(super) fn in_directory(&self, command: &str) -> String {
        if self.directory.is_empty() {
            command.to_owned()
        } else {
            format!("cd {} && {command}", self.directory)
        }
    }
}

impl Manifest for Package {
    fn tree(&self) -> &Tree {
        &self.tree
    }

    fn has_package(&self, name: &str) -> bool {
        self.has_runtime_package(name) || self.json["devDependencies"].get(name).is_some()
    }

    fn build_script(&self) -> &str {
        &self.build_commands
    }
}
