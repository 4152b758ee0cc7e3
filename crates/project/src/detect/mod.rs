//! Generates a Dockerfile for a project that has none, based on its file names and a few manifest files.
//!
//! The Dockerfile uses a multi-stage build, runs as an unprivileged user without capabilities, and listens on
//! `$PORT`. Files that rarely change are copied first, so their layers stay cached. Tool versions come from
//! the project. Each language has a table of frameworks, which are recognized by their [signs](sign).

mod compiled;
mod go;
mod input;
mod java;
pub(crate) mod next;
mod nginx;
mod node;
mod php;
mod procfile;
mod python;
mod report;
mod ruby;
mod rust;
mod sign;
mod site;
pub(crate) mod socket_io;
#[cfg(test)]
mod tests;
mod tree;
mod version;
mod writer;

use crate::ProjectError;
use crate::file::Language;

pub(crate) use input::DetectInput;
pub use report::Decision;
use report::Report;
pub(crate) use tree::{Tree, scan};
pub(crate) use writer::is_safe_path;

/// The path of a generated Dockerfile in the packed directory.
pub(crate) const DOCKERFILE_PATH: &str = ".temps/Dockerfile";
/// The default port of generated images.
const PORT: u16 = 8080;
/// Files with the variables of a developer's machine, which often include secrets.
const DOTENV_FILES: [&str; 3] = ["**/.env", "**/.env.local", "**/.env.*.local"];

/// Files that identify a language only if no other marker does. Any project may have a manual, for example.
const WEAK_MARKER_FILES: [(Language, &str); 3] = [
    (Language::Php, "public/index.php"),
    (Language::Python, "requirements/production.txt"),
    (Language::Python, "mkdocs.yml"),
];

/// A detected project and its generated Dockerfile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetectedProject {
    pub language: Language,
    /// The detected files and chosen versions, such as `package.json, Node 22, npm`.
    pub summary: String,
    pub decisions: Vec<Decision>,
    pub dockerfile: String,
    /// The health check path to use if `temps.toml` sets none.
    pub health_path: Option<String>,
    /// Patterns excluded from the bundle, unless `.dockerignore` re-includes them.
    pub excludes: Vec<String>,
    /// Warnings for the user.
    pub notes: Vec<String>,
}

/// What the module of a language produces.
struct Recipe {
    summary: String,
    dockerfile: String,
    /// Patterns to exclude from the bundle, after [`DOTENV_FILES`].
    excludes: Vec<String>,
}

/// Detects the project type and generates its Dockerfile.
///
/// # Errors
/// [`ProjectError`] if the project type or start command cannot be determined.
pub(crate) fn detect(input: DetectInput<'_>) -> Result<DetectedProject, ProjectError> {
    let mut report = Report::default();
    let language = match input.language() {
        Some(language) => {
            report.decide("builder", language.name(), "[build] in temps.toml");
            language
        }
        None => detect_language(input.tree, &mut report)?,
    };
    let detect_project = match language {
        Language::Static => site::detect,
        Language::Node => node::detect,
        Language::Python => python::detect,
        Language::Go => go::detect,
        Language::Rust => rust::detect,
        Language::Ruby => ruby::detect,
        Language::Php => php::detect,
        Language::Java => java::detect,
    };
    let Recipe { summary, dockerfile, excludes } = detect_project(input, &mut report)?;
    let excludes = DOTENV_FILES.map(str::to_owned).into_iter().chain(excludes).collect();
    let Report { mut decisions, mut notes, health_path } = report;
    let health_path = health_path.filter(|_| input.has_default_health_check()).map(|(path, reason)| {
        decisions.push(Decision { subject: "health check", value: path.clone(), reason });
        path
    });
    notes.extend(procfile::unused_entries_note(input.tree));
    Ok(DetectedProject { language, summary, decisions, dockerfile, health_path, excludes, notes })
}

/// Returns the files that identify a language, in the order the documentation lists them.
fn marker_files(language: Language) -> &'static [&'static str] {
    match language {
        Language::Static => &["index.html", "public/index.html"],
        Language::Node => &["package.json"],
        Language::Python => &["requirements.txt", "pyproject.toml", "uv.lock", "Pipfile", "manage.py"],
        Language::Go => &["go.mod", "go.work"],
        Language::Rust => &["Cargo.toml"],
        Language::Ruby => &["Gemfile"],
        Language::Php => &["composer.json", "index.php"],
        Language::Java => {
            &["pom.xml", "build.gradle", "build.gradle.kts", "settings.gradle", "settings.gradle.kts"]
        }
    }
}

pub(crate) fn is_known_project(tree: &Tree) -> bool {
    matching_languages(tree).next().is_some() || weak_marker(tree).is_some() || site::is_generated_site(tree)
}

fn weak_marker(tree: &Tree) -> Option<(Language, &'static str)> {
    WEAK_MARKER_FILES.into_iter().find(|(_, name)| tree.has_file(name))
}

/// Returns the languages whose marker files are present.
fn matching_languages(tree: &Tree) -> impl Iterator<Item = Language> {
    Language::ALL
        .into_iter()
        .filter(|language| marker_files(*language).iter().any(|name| tree.has_file(name)))
}

/// Detects the project's language. `package.json` and `index.html` count only if no backend language matches,
/// because many backend projects have them for their frontend. Returns an error if several backend languages
/// match.
fn detect_language(tree: &Tree, report: &mut Report) -> Result<Language, ProjectError> {
    if site::is_generated_site(tree) {
        return Ok(Language::Static);
    }
    let matching: Vec<_> = matching_languages(tree).collect();
    let has_marker = |language: &Language| matching.contains(language);
    let server_languages =
        [Language::Python, Language::Go, Language::Rust, Language::Ruby, Language::Php, Language::Java];
    let server_languages: Vec<Language> = server_languages.into_iter().filter(has_marker).collect();
    let language = match server_languages[..] {
        [language] => language,
        [] => [Language::Node, Language::Static]
            .into_iter()
            .find(has_marker)
            .or_else(|| Some(weak_marker(tree)?.0))
            .ok_or_else(unknown_project_error)?,
        _ => {
            let names: Vec<String> = server_languages.iter().map(|l| format!("\"{}\"", l.name())).collect();
            let message = format!("the directory matches several project types: {}", names.join(", "));
            let help =
                format!("set `builder = {}` under [build] in temps.toml, or add a Dockerfile", names[0]);
            return Err(ProjectError::new(message).help(help));
        }
    };
    let marker = marker_files(language).iter().copied().find(|name| tree.has_file(name));
    let marker = marker.or_else(|| Some(weak_marker(tree)?.1));
    report.decide("builder", language.name(), marker.unwrap_or_default());
    Ok(language)
}

fn unknown_project_error() -> ProjectError {
    let marker_descriptions: Vec<String> =
        Language::ALL.iter().map(|l| format!("{} ({})", marker_files(*l).join(" or "), l.name())).collect();
    ProjectError::new("there is no Dockerfile, and the project type could not be detected")
        .help(format!("looked for: Dockerfile, {}", marker_descriptions.join(", ")))
        .help("add a Dockerfile, or point to an existing one with `dockerfile = \"path\"` under [build] in temps.toml")
        .help("to run the files directly as local processes, set `builder = \"bundle\"` in [build]")
}

/// Builds the error for a project whose start command cannot be determined.
fn no_start_command_error(language: Language, candidates: &str) -> ProjectError {
    ProjectError::new(format!("cannot determine the start command of this {} project", language.name()))
        .help(format!("looked for: {candidates}"))
        .help("set the command in temps.toml:")
        .help("  [processes.web]")
        .help("  command = \"…\"        # listens on $PORT")
}
