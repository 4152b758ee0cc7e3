//! Collects the facts about a project that the rules use to detect its requirements.

use std::collections::{BTreeMap, BTreeSet};

use temps_core::container_data::is_within;
use temps_core::model::Spec;

use super::platforms::Platforms;
use super::scripts::Scripts;
use super::variables::{self, Variable};
use super::{NeedsInput, code};
use crate::build_plan::BuildPlan;
use crate::detect::{Tree, code_lines, is_safe_path, package_names};
use crate::dockerfile::{Dockerfile, resolve};
use crate::pattern::{self, Match, Pattern, capture_all, is_match};

const SOURCE_FILE: Pattern = r"\.(py|[cm]?[jt]sx?|svelte|vue|astro|rb|php|go|rs|exs?|java|kt|cs|prisma)$|docker[^/]*\.py\.template$|(^|/)config/\w+\.yml$|/application[\w-]*\.(properties|ya?ml)$";
/// Matches files that do not run on the production server, such as tests, docs and browser assets.
const UNRELATED_FILE: Pattern = r"(^|/)(\w*tests?|__\w+__[^/]*|spec|e2e|cypress|playwright|docs?|examples?|fixtures|mocks|vendor|bench\w*)/|(^|/)(test_\w*|\w*_test|tests?|testing|conftest|(playwright|cypress|jest|vitest)[\w.]*)\.\w+$|\.(test|spec|min|d|stories)\.\w+$|(^|/)(static|public|assets)/.*\.js$|environments/development\.rb$|config/env/development/";
const MANIFEST: Pattern = r"^([^/]+/){0,2}(package\.json|pyproject\.toml|requirements\.txt|Pipfile|Gemfile|composer\.json|go\.mod|Cargo\.toml)$";
pub(super) const CONFIGURATION_FILE: Pattern =
    r"(?i)settings|conf|env|knexfile|data-?source|(^|/)(db|database)\.";
pub(super) const PRODUCTION_SETTINGS: Pattern =
    r"(settings[/_]|settings/\w+/|conf/|config/django/)prod(uction)?\.py$|/prod(uction)?[/_]settings\.py$";
const OTHER_SETTINGS: Pattern = r"(settings[/_]|settings/\w+/|conf/|config/django/)(dev\w*|local\w*|staging|ci)\.py$|(dev|development|local)[/_]settings\.py$";
const MAX_MANIFESTS: usize = 32;
/// Maximum number of bytes that are examined in each source file.
const MAX_SOURCE_BYTES: usize = 400 << 10;
const MAX_TOTAL_SOURCE_BYTES: usize = 6 << 20;
/// Maximum length of a source file's path. The limit bounds memory use, because a copy of the path is stored
/// for every place that reads an environment variable.
const MAX_SOURCE_PATH_BYTES: usize = 256;

#[derive(Debug)]
pub(super) struct Project<'a> {
    pub(super) tree: &'a Tree,
    pub(super) input: NeedsInput<'a>,
    pub(super) spec: &'a Spec,
    /// The paths of the files relevant to production: configuration files first, then shallowest first.
    pub(super) paths: Vec<&'a str>,
    pub(super) sources: Vec<Source<'a>>,
    packages: BTreeSet<String>,
    /// The path of `manage.py` in a Django project.
    pub(super) django: Option<&'a str>,
    /// The application's `package.json`.
    pub(super) manifest: serde_json::Value,
    /// The Dockerfile that is built, whether the project's own or a generated one. Empty for a bundle.
    pub(super) dockerfile: Dockerfile,
    pub(super) platforms: Platforms<'a>,
    pub(super) scripts: Scripts<'a>,
    /// The start commands of all processes, followed by the text of the scripts that they run.
    pub(super) startup: String,
    pub(super) variables: BTreeMap<String, Variable<'a>>,
    /// The files that could not be read completely or parsed, with the reasons.
    pub(super) unread_files: BTreeMap<String, String>,
}

#[derive(Debug)]
pub(super) struct Source<'a> {
    pub(super) path: &'a str,
    /// The text without comment lines.
    pub(super) code: String,
}

/// One condition that a detection rule tests against the project.
#[derive(Clone, Copy, Debug)]
pub(super) enum Clue {
    /// True if the name of a declared package matches.
    Package(Pattern),
    /// True if the path of any file matches.
    File(Pattern),
    /// True if any source code matches.
    Code(Pattern),
    /// True if no source code matches.
    NoCode(Pattern),
}

impl<'a> Project<'a> {
    pub(super) fn read(tree: &'a Tree, input: NeedsInput<'a>) -> Self {
        let (spec, build) = (&input.file.spec, &input.file.build);
        let text = match input.plan {
            BuildPlan::Bundle => String::new(),
            BuildPlan::Image { generated: Some(detected), .. } => detected.dockerfile.clone(),
            BuildPlan::Image { inputs, .. } => inputs.dockerfile.clone(),
        };
        let dockerfile = Dockerfile::parse(&text, build.options.target.as_deref());
        let paths = relevant_paths(tree, build.steps.member.as_deref());
        let platforms = Platforms::read(tree);
        let mut unread_files = platforms.unread_files.clone();
        let manifest = serde_json::from_str(tree.text("package.json")).unwrap_or_else(|error| {
            unread_files.extend(
                tree.has_file("package.json").then(|| ("package.json".to_owned(), error.to_string())),
            );
            serde_json::Value::Null
        });
        let scripts = Scripts::read(tree, &manifest, &dockerfile);
        let image = &dockerfile.image;
        let commands = spec.processes.values().map(|process| {
            let command = if process.command.is_empty() { &image.command } else { &process.command };
            // Include `gunicorn.conf.py`, which Gunicorn loads by default.
            let configuration = if command.contains("gunicorn") { " gunicorn.conf.py" } else { "" };
            format!("{} {command}{configuration}\n", image.entrypoint)
        });
        let mut project = Self {
            startup: scripts.expand(&String::from_iter(commands)),
            packages: read_packages(tree, &paths, &dockerfile),
            sources: read_sources(tree, &paths, &mut unread_files),
            variables: BTreeMap::new(),
            django: None,
            tree,
            input,
            spec,
            paths,
            manifest,
            dockerfile,
            scripts,
            platforms,
            unread_files,
        };
        project.django = project.file(r"(^|/)manage\.py$").filter(|path| tree.text(path).contains("django"));
        project.variables = variables::collect(&project);
        project.unread_files.extend(tree.unread_files());
        project
    }

    /// Returns the packages and files that match `clues`, as text for display. `None` if any clue fails.
    pub(super) fn evidence(&self, clues: &[Clue]) -> Option<String> {
        let mut parts = Vec::new();
        for clue in clues {
            match *clue {
                Clue::Package(name) => parts.push(self.package(name)?),
                Clue::File(path) => parts.push(self.file(path)?.to_owned()),
                Clue::Code(text) => parts.push(self.find(text)?.0.path.to_owned()),
                Clue::NoCode(text) if self.has_code(text) => return None,
                Clue::NoCode(_) => {}
            }
        }
        parts.dedup();
        Some(parts.join(", "))
    }

    /// Finds a declared package that matches `name`, and returns it as evidence text such as `package pg`.
    pub(super) fn package(&self, name: Pattern) -> Option<String> {
        self.packages
            .iter()
            .find(|package| is_match(name, package))
            .map(|package| format!("package {package}"))
    }

    pub(super) fn has_package(&self, name: Pattern) -> bool {
        self.package(name).is_some()
    }

    /// Finds a matching file whose path needs no quoting in a shell command.
    pub(super) fn file(&self, pattern: Pattern) -> Option<&'a str> {
        self.paths.iter().copied().find(|path| is_match(pattern, path) && is_safe_path(path))
    }

    pub(super) fn find(&self, text: Pattern) -> Option<(&Source<'a>, Match<'_>)> {
        self.sources.iter().find_map(|source| Some((source, pattern::find(text, &source.code)?)))
    }

    pub(super) fn find_all(&self, text: Pattern) -> impl Iterator<Item = (&Source<'a>, Match<'_>)> {
        const MAX_RESULTS: usize = 200;
        let results = self.sources.iter().flat_map(move |source| {
            pattern::find_all(text, &source.code).into_iter().map(move |found| (source, found))
        });
        results.take(MAX_RESULTS)
    }

    pub(super) fn has_code(&self, text: Pattern) -> bool {
        self.sources.iter().any(|source| is_match(text, &source.code))
    }

    /// Returns whether the user has given a variable a value.
    pub(super) fn is_set(&self, name: &str) -> bool {
        self.input.cluster_variables.contains(name)
            || self.spec.variables.contains_key(name)
            || self.spec.derived_variables.contains_key(name)
            || self.variables.get(name).is_some_and(|variable| variable.is_in_production_file)
    }

    /// Returns the path of the project's own Dockerfile. `None` for a generated Dockerfile or a bundle.
    pub(super) fn own_dockerfile(&self) -> Option<&'a str> {
        match self.input.plan {
            BuildPlan::Image { dockerfile, generated: None, .. } => Some(dockerfile),
            BuildPlan::Image { .. } | BuildPlan::Bundle => None,
        }
    }

    pub(super) fn has_generated_dockerfile(&self) -> bool {
        matches!(self.input.plan, BuildPlan::Image { generated: Some(_), .. })
    }

    /// Returns the name by which Python imports a file.
    pub(super) fn python_module(&self, path: &str) -> String {
        let top = self.django.map_or("src", code::parent);
        let path = path.strip_prefix(&format!("{top}/")).unwrap_or(path);
        path.trim_end_matches(".py").trim_end_matches("/__init__").replace('/', ".")
    }

    /// Maps a directory of the project to its path in the image.
    pub(super) fn image_path(&self, directory: &str) -> String {
        let (image, path) = (&self.dockerfile.image, resolve("", directory));
        let is_inside = |top: &str| top.is_empty() || is_within(&path, top);
        match image.copies.iter().rfind(|copy| !copy.is_from_stage && is_inside(&copy.source)) {
            Some(copy) => format!("{}{}", copy.target, &path[copy.source.len()..]),
            None if image.working_dir.strip_suffix(&path).is_some_and(|top| !top.is_empty()) => {
                image.working_dir.clone()
            }
            None => format!("{}{path}", image.working_dir),
        }
    }

    /// Prefixes `command` with a dummy `PORT` if the application fails to start without that variable. This
    /// is for commands that do not listen, such as workers and migrations.
    pub(super) fn with_port(&self, command: &str) -> String {
        let is_missing = !self.dockerfile.image.variables.contains_key("PORT")
            && self.has_code(r#"(?m)^\s*PORT: [\w.]+\(\)(\.required\(\))?,|environ\[["']PORT["']\]"#);
        if is_missing { format!("export PORT=8080 && {command}") } else { command.to_owned() }
    }

    /// Returns a shell line that runs `command` in `directory`, through a runner such as `uv run` if needed.
    pub(super) fn command_in(&self, directory: &str, command: &str) -> String {
        let runner =
            pattern::capture(r"\b((?:uv|poetry|pipenv|pdm) run )", &self.startup).unwrap_or_default();
        let command = match command.split_once(' ') {
            Some(("npm" | "npx", rest)) if self.dockerfile.image.base.contains("/bun") => {
                format!("bun run {}", rest.trim_start_matches("run "))
            }
            Some(("python", rest)) if self.startup.contains("python3 ") => format!("{runner}python3 {rest}"),
            _ => format!("{runner}{command}"),
        };
        let (path, working_dir) = (self.image_path(directory), &self.dockerfile.image.working_dir);
        if path == *working_dir || !is_safe_path(path.trim_start_matches('/')) {
            return command;
        }
        format!("cd {} && {command}", path.strip_prefix(&format!("{working_dir}/")).unwrap_or(&path))
    }
}

/// Returns the paths to examine. Omits tests, development settings, and workspace applications other than
/// `member`.
fn relevant_paths<'a>(tree: &'a Tree, member: Option<&str>) -> Vec<&'a str> {
    let has_production_settings = tree.paths().any(|path| is_match(PRODUCTION_SETTINGS, path));
    let is_other_member = |path: &str| {
        member.is_some_and(|member| {
            path.starts_with(&format!("{}/", code::parent(member))) && !is_within(path, member)
        })
    };
    let mut paths: Vec<_> =
        tree.paths().filter(|path| !is_match(UNRELATED_FILE, path) && !is_other_member(path)).collect();
    paths.retain(|path| !(has_production_settings && is_match(OTHER_SETTINGS, path)));
    paths.sort_by_cached_key(|path| {
        (!is_match(PRODUCTION_SETTINGS, path), !is_match(CONFIGURATION_FILE, path), path.matches('/').count())
    });
    paths
}

fn read_sources<'a>(
    tree: &'a Tree,
    paths: &[&'a str],
    unread_files: &mut BTreeMap<String, String>,
) -> Vec<Source<'a>> {
    let (mut sources, mut total_bytes) = (Vec::new(), 0);
    for path in paths.iter().filter(|path| path.len() <= MAX_SOURCE_PATH_BYTES && is_match(SOURCE_FILE, path))
    {
        let text = tree.text(path);
        if text.len() > MAX_SOURCE_BYTES {
            unread_files.insert((*path).to_owned(), "it is too large".to_owned());
        }
        let text = &text[..text.floor_char_boundary(MAX_SOURCE_BYTES)];
        total_bytes += text.len();
        if total_bytes > MAX_TOTAL_SOURCE_BYTES {
            let reason = "the source code is too large, so the remaining files were skipped too";
            unread_files.insert((*path).to_owned(), reason.to_owned());
            break;
        }
        sources.push(Source { path, code: code_lines(text).flat_map(|line| [line, "\n"]).collect() });
    }
    sources
}

fn read_packages(tree: &Tree, paths: &[&str], dockerfile: &Dockerfile) -> BTreeSet<String> {
    let manifests = paths.iter().filter(|path| is_match(MANIFEST, path)).take(MAX_MANIFESTS);
    let directories: BTreeSet<_> = manifests.map(|path| code::parent(path)).chain([""]).collect();
    let mut packages: BTreeSet<_> =
        directories.iter().flat_map(|path| package_names(&tree.subtree(path))).collect();
    let mut other_names = capture_all(r"\{:(\w+),", tree.text("mix.exs"));
    for arguments in capture_all(r"pip3? install([^&;\n]*)", &dockerfile.steps) {
        other_names.extend(capture_all(r#" ["']?(\w[\w-]*)"#, arguments));
    }
    // Also read any extra requirements files and dependency groups that the Dockerfile installs.
    let named_files = capture_all(r"([\w/-]*requirements[\w/.-]*\.txt)", &dockerfile.steps);
    for path in named_files.into_iter().take(MAX_MANIFESTS) {
        other_names.extend(capture_all(r"(?m)^(\w[\w-]*)", tree.text(path.trim_start_matches('/'))));
    }
    if is_match(r#"--(group|extra|with|all-extras|all-groups)\b|\.\[\w"#, &dockerfile.steps) {
        other_names.extend(capture_all(r"\b(psycopg2?|asyncpg|redis|celery)\b", tree.text("pyproject.toml")));
    }
    packages.extend(other_names.into_iter().map(str::to_lowercase));
    packages
}
