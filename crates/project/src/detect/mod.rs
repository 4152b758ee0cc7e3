//! Generates a Dockerfile for a project that has none, from the names of its files and the content of a few.
//!
//! The Dockerfile builds in several stages, runs as a user without rights, needs no capabilities, and listens
//! on `$PORT`. It copies what changes rarely first, so that those layers are cached. Versions are those that
//! the project names. Only the files in [`Tree`] are read.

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
mod write;

use temps_core::model::BuildOptions;

use crate::Unclear;
use crate::file::Language;

pub(crate) use tree::{Tree, gather};

/// The path of a generated Dockerfile in the packed directory.
pub(crate) const PATH: &str = ".temps/Dockerfile";
/// The default port of generated images.
pub(crate) const PORT: u16 = 8080;

/// The project to detect.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Wanted<'a> {
    /// The directory.
    pub(crate) tree: &'a Tree,
    /// The language, if temps.toml names it.
    pub(crate) language: Option<Language>,
    /// Every process has a command of its own, so that the image needs none.
    pub(crate) has_commands: bool,
    /// Where volumes are mounted.
    pub(crate) volumes: &'a [String],
    /// The arguments and secrets that install and build steps get.
    pub(crate) options: &'a BuildOptions,
}

/// A project that was recognised.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Detected {
    /// What it is written in.
    pub language: Language,
    /// The files that were found and the chosen versions, such as `package.json, Node 22, npm`.
    pub seen: String,
    /// The text of the Dockerfile that was written for it.
    pub dockerfile: String,
    /// On which port it listens; it listens on `$PORT` where the port is not fixed.
    pub port: u16,
    /// Whether it listens there whatever `$PORT` says.
    pub port_is_fixed: bool,
    /// Patterns of files that are not packed, unless `.dockerignore` includes them.
    pub left_out: Vec<String>,
    /// Warnings for the user.
    pub notes: Vec<String>,
}

/// The Dockerfile for a directory.
///
/// # Errors
/// [`Unclear`] if the kind of project or its start command is not known.
pub(crate) fn detect(wanted: Wanted<'_>) -> Result<Detected, Unclear> {
    let (language, mut notes) = match wanted.language {
        Some(language) => (language, Vec::new()),
        None => recognise(wanted.tree)?,
    };
    let mut detected = match language {
        Language::Static => site::detect(wanted),
        Language::Node => node::detect(wanted),
        Language::Python => python::detect(wanted),
        Language::Go => go::detect(wanted),
        Language::Rust => rust::detect(wanted),
        Language::Ruby => ruby::detect(wanted),
        Language::Php => php::detect(wanted),
        Language::Java => java::detect(wanted),
    }?;
    notes.append(&mut detected.notes);
    Ok(Detected { notes, ..detected })
}

/// The files that tell a language, in the order of documentation.
fn signs(language: Language) -> &'static [&'static str] {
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

/// The language of a project. Many projects of other languages have a `package.json` or an `index.html` for
/// their pages, so these count only without another language. Two other languages at once are an error.
fn recognise(tree: &Tree) -> Result<(Language, Vec<String>), Unclear> {
    let found = |language: &Language| signs(*language).iter().any(|sign| tree.has(sign));
    let serious =
        [Language::Python, Language::Go, Language::Rust, Language::Ruby, Language::Php, Language::Java];
    let serious: Vec<Language> = serious.into_iter().filter(found).collect();
    match serious[..] {
        [only] if found(&Language::Node) => {
            let note = format!(
                "there is also a package.json; write builder = \"node\" in [build] if this is not a {} project",
                only.word()
            );
            Ok((only, vec![note]))
        }
        [only] => Ok((only, Vec::new())),
        [] => [Language::Node, Language::Static]
            .into_iter()
            .find(found)
            .map(|language| (language, Vec::new()))
            .ok_or_else(nothing),
        _ => {
            let words: Vec<String> = serious.iter().map(|l| format!("\"{}\"", l.word())).collect();
            let what = format!("the directory looks like several kinds of projects: {}", words.join(", "));
            let help = format!("write builder = {} in [build] of temps.toml, or add a Dockerfile", words[0]);
            Err(Unclear::new(what).help(help))
        }
    }
}

fn nothing() -> Unclear {
    let looked_for: Vec<String> =
        Language::ALL.iter().map(|l| format!("{} ({})", signs(*l).join(" or "), l.word())).collect();
    Unclear::new("there is no Dockerfile, and it is not known how to build this directory")
        .help(format!("looked for: Dockerfile, {}", looked_for.join(", ")))
        .help("add a Dockerfile, or name one: dockerfile = \"path\" in [build] of temps.toml")
        .help("to run the directory as it is, as local processes: builder = \"bundle\" in [build]")
}

/// The error if the start command of a project is not known.
fn no_start(language: Language, looked_for: &str) -> Unclear {
    Unclear::new(format!("this is a {} project, and it is not known how it starts", language.word()))
        .help(format!("looked for: {looked_for}"))
        .help("write the command in temps.toml:")
        .help("  [processes.web]")
        .help("  command = \"…\"        # listens on $PORT")
}
