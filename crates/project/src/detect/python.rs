//! Python: installs packages into a virtual environment, then copies that environment into an image without
//! compilers.

mod application;
mod django;
mod dockerfile;
mod frameworks;
mod frontend;
mod installer;
mod libraries;
mod packages;
mod runtime;
mod start;
#[cfg(test)]
mod tests;

use toml::{Table, Value};

use super::sign::Manifest;
use super::{DetectInput, ProjectError, Recipe, Report, Tree, is_safe_path, procfile};
use installer::Installer;
use packages::Packages;

/// Directories whose code is not part of the application.
const IGNORED_DIRS: [&str; 9] =
    ["test", "tests", "docs", "examples", "migrations", "scripts", "site-packages", "vendor", "env"];
/// Maximum number of source files to read.
const MAX_SOURCES: usize = 1000;

struct Project<'a> {
    input: DetectInput<'a>,
    tree: &'a Tree,
    pyproject: Table,
    installer: Installer,
    packages: Packages,
    /// The application's source files, shallowest first. The paths need no quotes.
    sources: Vec<&'a str>,
}

pub(super) fn detect(input: DetectInput<'_>, report: &mut Report) -> Result<Recipe, ProjectError> {
    let mut project = Project::read(input)?;
    let is_started = input.has_commands() || procfile::web_command(input.tree).is_some();
    let generator = if is_started { None } else { frameworks::find_generator(&mut project, report) };
    let is_site = generator.is_some() || input.steps().output.is_some();
    if is_site && generator.is_none() && (is_started || input.steps().command.is_none()) {
        return Err(ProjectError::new(
            "`output` in [build] names a static site, but this project builds none",
        )
        .help("remove `output`; or for a static site, set `command` in [build] and no start command"));
    }
    let version = runtime::choose_version(&project, report);
    report.decide("package manager", project.installer.name(), project.installer.file());
    let kind = if is_site { ", static site" } else { "" };
    let summary = format!("{}, Python {version}{kind}", project.installer.file());
    let dockerfile = if is_site {
        dockerfile::for_site(&project, generator, &summary, &version, report)?
    } else {
        let start = start::choose(&project, report)?;
        dockerfile::for_server(&project, &start, &summary, &version, report)?
    };
    let excludes = ["**/.venv", "**/venv", "**/__pycache__", "**/*.pyc"].map(str::to_owned).into();
    Ok(Recipe { summary, dockerfile, excludes })
}

/// Returns the normalized names of the dependencies, and of their extras, such as `celery[redis]`.
pub(super) fn package_names(tree: &Tree) -> Vec<String> {
    let pyproject = tree.text("pyproject.toml").parse().unwrap_or_default();
    let Ok(installer) = Installer::detect(tree, &pyproject, None) else { return Vec::new() };
    Packages::read(tree, &pyproject, installer)
        .listed
        .into_iter()
        .filter(|name| !name.ends_with("[]"))
        .collect()
}

impl<'a> Project<'a> {
    fn read(input: DetectInput<'a>) -> Result<Self, ProjectError> {
        let tree = input.tree;
        let Ok(pyproject) = tree.text("pyproject.toml").parse::<Table>() else {
            return Err(ProjectError::new("pyproject.toml cannot be read: invalid TOML"));
        };
        let installer = Installer::detect(tree, &pyproject, input.steps().install.as_deref())?;
        let mut packages = Packages::read(tree, &pyproject, installer);
        let configured = input.steps().install.iter().flat_map(|command| command.split_whitespace());
        configured.for_each(|word| packages.add(word.trim_matches(['"', '\''])));
        let is_source = |path: &&str| {
            let (directory, name) = split_after_slash(path);
            // A Django project may have any name.
            let is_project =
                directory.matches('/').count() == 1 && tree.has_file(&format!("{directory}wsgi.py"));
            let is_ignored = |part: &str| IGNORED_DIRS.contains(&part) || part.starts_with("test_");
            name.strip_suffix(".py").is_some_and(|stem| !is_ignored(stem))
                && ((is_project && tree.has_file("manage.py")) || !directory.split('/').any(is_ignored))
        };
        let mut sources: Vec<&str> =
            tree.paths().filter(is_source).filter(|path| is_safe_path(path)).collect();
        sources.sort_by_key(|path| path.matches('/').count());
        sources.truncate(MAX_SOURCES);
        Ok(Self { input, tree, pyproject, installer, packages, sources })
    }

    /// Returns the lines of a source file, without comment lines.
    fn code(&self, path: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.tree.text(path).lines().filter(|line| !line.trim_start().starts_with('#'))
    }

    fn contains(&self, path: &str, text: &str) -> bool {
        self.code(path).any(|line| line.contains(text))
    }

    /// Returns the first source file that contains `text`.
    fn find_source(&self, text: &str) -> Option<&'a str> {
        self.sources.iter().copied().find(|path| self.contains(path, text))
    }
}

impl Manifest for Project<'_> {
    fn tree(&self) -> &Tree {
        self.tree
    }

    fn has_package(&self, name: &str) -> bool {
        self.packages.is_listed(name)
    }
}

/// Returns the value at a path such as `tool.poetry`.
fn lookup<'a>(table: &'a Table, path: &str) -> Option<&'a Value> {
    let mut keys = path.split('.');
    let first = table.get(keys.next()?)?;
    keys.try_fold(first, |value, key| value.get(key))
}

/// Splits a path into its directory, which is empty or ends with `/`, and its file name.
fn split_after_slash(path: &str) -> (&str, &str) {
    path.split_at(path.rfind('/').map_or(0, |index| index + 1))
}
