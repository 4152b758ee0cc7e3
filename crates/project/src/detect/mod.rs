//! Generates a Dockerfile for a project that has none, based on its file names and a few manifest files.
//!
//! The Dockerfile uses a multi-stage build, runs as an unprivileged user without capabilities, and listens on
//! `$PORT`. Files that rarely change are copied first, so their layers stay cached. Tool versions come from
//! the project. Only the files in [`Tree`] are read.

mod django;
mod go;
mod java;
pub(crate) mod next;
mod nginx;
mod node;
mod php;
mod procfile;
mod python;
mod ruby;
mod rust;
mod site;
pub(crate) mod socket_io;
#[cfg(test)]
mod tests;
mod tree;
mod version;
mod writer;

use temps_core::model::BuildOptions;

use crate::ProjectError;
use crate::file::Language;

pub(crate) use tree::{Tree, scan};

/// The path of a generated Dockerfile in the packed directory.
pub(crate) const DOCKERFILE_PATH: &str = ".temps/Dockerfile";
/// The default port of generated images.
pub(crate) const PORT: u16 = 8080;

#[derive(Clone, Copy, Debug)]
pub(crate) struct DetectInput<'a> {
    pub(crate) tree: &'a Tree,
    /// The language, if `temps.toml` specifies one.
    pub(crate) language: Option<Language>,
    /// Whether every process has its own command, so the image needs no `CMD`.
    pub(crate) has_commands: bool,
    /// Volume mount paths.
    pub(crate) volumes: &'a [String],
    /// Arguments and secrets passed to install and build steps.
    pub(crate) options: &'a BuildOptions,
}

/// A detected project and its generated Dockerfile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetectedProject {
    pub language: Language,
    /// The detected files and chosen versions, such as `package.json, Node 22, npm`.
    pub summary: String,
    pub dockerfile: String,
    /// The image's default port. `$PORT` overrides it unless `port_is_fixed` is set.
    pub port: u16,
    /// Whether the image ignores `$PORT`.
    pub port_is_fixed: bool,
    /// Patterns excluded from the bundle, unless `.dockerignore` re-includes them.
    pub excludes: Vec<String>,
    /// Warnings for the user.
    pub notes: Vec<String>,
}

/// Detects the project type and generates its Dockerfile.
///
/// # Errors
/// [`ProjectError`] if the project type or start command cannot be determined.
pub(crate) fn detect(input: DetectInput<'_>) -> Result<DetectedProject, ProjectError> {
    let (language, mut notes) = match input.language {
        Some(language) => (language, Vec::new()),
        None => detect_language(input.tree)?,
    };
    let mut project = match language {
        Language::Static => site::detect(input),
        Language::Node => node::detect(input),
        Language::Python => python::detect(input),
        Language::Go => go::detect(input),
        Language::Rust => rust::detect(input),
        Language::Ruby => ruby::detect(input),
        Language::Php => php::detect(input),
        Language::Java => java::detect(input),
    }?;
    notes.append(&mut project.notes);
    Ok(DetectedProject { notes, ..project })
}

/// Returns the files that identify a language, in the order the documentation lists them.
fn marker_files(language: Language) -> &'static [&'static str] {
    match language {
        Language::Static => &["index.html"],
        Language::Node => &["package.json"],
        Language::Python => &["requirements.txt", "pyproject.toml", "uv.lock"],
        Language::Go => &["go.mod"],
        Language::Rust => &["Cargo.toml"],
        Language::Ruby => &["Gemfile"],
        Language::Php => &["composer.json", "index.php"],
        Language::Java => &["pom.xml", "build.gradle", "build.gradle.kts"],
    }
}

/// Returns the languages whose marker files are present.
pub(crate) fn matching_languages(tree: &Tree) -> impl Iterator<Item = Language> {
    Language::ALL
        .into_iter()
        .filter(|language| marker_files(*language).iter().any(|name| tree.has_file(name)))
}

/// Detects the project's language. `package.json` and `index.html` count only if no backend language matches,
/// because many backend projects have them for their frontend. Returns an error if several backend languages
/// match.
fn detect_language(tree: &Tree) -> Result<(Language, Vec<String>), ProjectError> {
    let matching: Vec<_> = matching_languages(tree).collect();
    let has_marker = |language: &Language| matching.contains(language);
    let server_languages =
        [Language::Python, Language::Go, Language::Rust, Language::Ruby, Language::Php, Language::Java];
    let server_languages: Vec<Language> = server_languages.into_iter().filter(has_marker).collect();
    match server_languages[..] {
        [language] if has_marker(&Language::Node) => {
            let note = format!(
                "the directory also has a package.json; to build it as a Node project instead of a {} project, set `builder = \"node\"` in [build]",
                language.name()
            );
            Ok((language, vec![note]))
        }
        [language] => Ok((language, Vec::new())),
        [] => [Language::Node, Language::Static]
            .into_iter()
            .find(has_marker)
            .map(|language| (language, Vec::new()))
            .ok_or_else(unknown_project_error),
        _ => {
            let names: Vec<String> = server_languages.iter().map(|l| format!("\"{}\"", l.name())).collect();
            let message = format!("the directory matches several project types: {}", names.join(", "));
            let help =
                format!("set `builder = {}` under [build] in temps.toml, or add a Dockerfile", names[0]);
            Err(ProjectError::new(message).help(help))
        }
    }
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
