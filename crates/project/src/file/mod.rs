//! `temps.toml`, the file in the user's repository.
//!
//! A file is either resolved completely, with every default filled in, or refused with a list of all problems
//! and their lines.

mod amount;
mod assets;
mod bundled;
mod canary;
mod container;
mod found;
mod making;
mod placing;
mod preview;
mod problem;
mod process;
mod push;
mod raw;
mod resolve;
mod routing;
mod schema;
mod settings;
mod shown;
#[cfg(test)]
mod tests;
mod versions;

use std::collections::BTreeMap;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use temps_core::model::Spec;

use crate::{Directory, text_file};

pub use container::read_files;
pub use making::{BuildRules, Builder, DOCKERFILE, Language};
pub use preview::PreviewSettings;
pub use problem::{FileError, Problem};
pub use push::PushRules;
pub use schema::nearest;
pub use shown::Shown;

/// Its name.
pub const NAME: &str = "temps.toml";

/// The largest file that is read, in bytes; a larger one cannot be a `temps.toml`.
pub const BYTES_MAX: u64 = 1 << 20;

/// The smallest useful file, shown where there is none.
pub const EXAMPLE: &str = "\
[project]
name = \"my-app\"

[processes.web]
command = \"./server\"        # listens on $PORT
instances = 2
";

/// A resolved file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectFile {
    /// `[project] name`, where it is given.
    pub project: Option<String>,
    /// How what runs is made.
    pub build: BuildRules,
    /// What is deployed.
    pub spec: Spec,
    /// What `git push` deploys.
    pub push: PushRules,
    /// Which pushes have previews, and what those are like.
    pub preview: PreviewSettings,
    /// Files of the directory that containers get, by their path there; see [`read_files`].
    pub files: BTreeMap<String, String>,
    /// Whether the file sets `[routes] affinity` for this environment, to either value.
    pub sets_affinity: bool,
}

impl Default for ProjectFile {
    /// What an empty file says: one process that answers HTTP, with all defaults.
    fn default() -> Self {
        parse("", "").expect("an empty file has no problems")
    }
}

/// Where the file of a directory, or of the file itself, is.
#[must_use]
pub fn location(path: &Path) -> PathBuf {
    if path.file_name().is_some_and(|name| name == NAME) && !path.is_dir() {
        path.to_owned()
    } else {
        path.join(NAME)
    }
}

/// Reads and resolves the file for one environment.
///
/// # Errors
/// [`FileError`] where it is missing, unreadable, or has problems.
pub fn load(directory: &Directory, environment: &str) -> Result<ProjectFile, FileError> {
    let path = directory.path().join(NAME);
    let text = text_file::read_in(directory, NAME, BYTES_MAX).map_err(|source| match source.kind() {
        ErrorKind::NotFound => FileError::Missing { path: path.clone() },
        _ => FileError::Unreadable { path: path.clone(), source },
    })?;
    from_text(&path, &text, environment)
}

/// Resolves the text of the file at `path` for one environment.
///
/// # Errors
/// [`FileError::Problems`] with their lines.
pub fn from_text(path: &Path, text: &str, environment: &str) -> Result<ProjectFile, FileError> {
    parse(text, environment).map_err(|problems| FileError::Problems {
        path: path.to_owned(),
        text: problem::render(&path.display().to_string(), text, &problems),
    })
}

/// Resolves the text of a file for one environment.
///
/// # Errors
/// Every problem that was found, in the order of the file.
pub fn parse(text: &str, environment: &str) -> Result<ProjectFile, Vec<Problem>> {
    let syntax = |e: toml::de::Error| {
        vec![unseen(text, &e).unwrap_or_else(|| Problem::at(e.span(), sentence(e.message())))]
    };
    let document = toml::de::DeTable::parse(text).map_err(syntax)?;
    let mut problems = schema::check(document.get_ref());
    if problems.is_empty() {
        let raw: raw::Raw = toml::from_str(text).map_err(syntax)?;
        match resolve::resolve(document.get_ref(), &raw, environment) {
            Ok(file) => return Ok(file),
            Err(found) => problems = found,
        }
    }
    problems.sort_by_key(Problem::start);
    Err(problems)
}

/// Only the project's name, without checking the rest, for commands that need nothing else of the file.
#[must_use]
pub fn project_name(directory: &Directory) -> Option<String> {
    let text = text_file::read_in(directory, NAME, BYTES_MAX).ok()?;
    let table: toml::Table = text.parse().ok()?;
    Some(table.get("project")?.get("name")?.as_str()?.to_owned())
}

/// The problem if the parser failed at an invisible character, as text from web pages has them.
fn unseen(text: &str, error: &toml::de::Error) -> Option<Problem> {
    let span = error.span()?;
    let hidden = |c: &char| {
        (c.is_whitespace() && !c.is_ascii()) || matches!(c, '\u{200b}'..='\u{200f}' | '\u{2060}' | '\u{feff}')
    };
    let end = text.get(span.start..)?.chars().next()?.len_utf8().max(span.len());
    let c = text.get(span.start..span.start + end)?.chars().find(hidden)?;
    let message = format!("there is an invisible character (U+{:04X})", u32::from(c));
    Some(Problem::at(Some(span), message).help("replace it with a plain space, or delete it"))
}

/// The parser's message on one line, without the names of Rust's types.
fn sentence(message: &str) -> String {
    let mut line = message.lines().collect::<Vec<_>>().join(", ");
    for (theirs, ours) in [
        ("expected u32", "expected a whole number"),
        ("expected u16", "expected a whole number"),
        ("expected a map", "expected a table"),
        ("invalid type: map", "invalid type: table"),
        ("expected a sequence", "expected a list in brackets"),
        ("expected a boolean", "expected true or false"),
    ] {
        line = line.replace(theirs, ours);
    }
    line
}
