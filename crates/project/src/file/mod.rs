//! Parses and validates `temps.toml`, the configuration file in the user's repository.
//!
//! A file is either fully resolved, with every default filled in, or rejected with a list of all problems and
//! their line numbers.

mod amount;
mod assets;
mod backup;
mod build;
mod build_steps;
mod bundled;
mod canary;
mod changes;
mod container;
mod entry;
mod jobs;
mod other_environment;
mod placement;
mod preview;
mod problem;
mod process;
mod push;
mod resolve;
mod routing;
mod schema;
mod settings;
mod size;
mod smoke_test;
mod symlinks;
#[cfg(test)]
mod tests;
mod versions;
mod view;

use std::collections::{BTreeMap, BTreeSet};
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

use temps_core::model::{Origin, Redacted, Spec};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::invisible::{self, Invisible};
use crate::{Directory, text_file};

pub use amount::parse_memory;
pub use build::{BuildRules, Builder, DOCKERFILE, Language};
pub use build_steps::BuildSteps;
pub use changes::{ChangedSetting, changed_settings};
pub use container::read_files;
pub use other_environment::for_other_environment;
pub use preview::PreviewSettings;
pub use problem::{FileError, Problem};
pub use push::{PathFilter, PushRules};
pub use schema::json_schema;
pub use view::FileView;

pub const NAME: &str = "temps.toml";
/// The default environment.
pub const PRODUCTION: &str = "production";

/// Maximum size of `temps.toml`, in bytes.
pub const MAX_BYTES: u64 = 1 << 20;

/// A minimal example of `temps.toml`, shown when the file is missing.
pub const EXAMPLE: &str = "\
[project]
name = \"my-app\"

[processes.web]
command = \"./server\"        # listens on $PORT
instances = 2
";

/// A `temps.toml` resolved for one environment.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProjectFile {
    /// `[project] name`, if set.
    pub project: Option<String>,
    /// The environments that have a section, or that `[push]` lists.
    pub environments: BTreeSet<String>,
    pub build: BuildRules,
    /// The specification to deploy.
    pub spec: Spec,
    /// The branches and tags that `git push` deploys.
    pub push: PushRules,
    pub preview: PreviewSettings,
    /// Files to mount into containers: maps each container path to its source file. See [`read_files`].
    pub files: BTreeMap<String, String>,
    /// The top-level domains, if `spec` lacks them because it is for another environment than production.
    pub production_domains: Vec<String>,
    /// `[needs] ignore`: the names of the detected requirements that the user does not want reported.
    pub ignored_needs: BTreeSet<String>,
    /// Whether the file explicitly sets `[routes] affinity` for this environment.
    pub sets_affinity: bool,
    /// Whether the file explicitly sets `[health] path`.
    pub sets_health_path: bool,
    /// Whether the file explicitly sets `[deploy] overlap_drains`.
    pub sets_overlap_drains: bool,
}

impl ProjectFile {
    /// Applies the defaults against overload. They are a step of their own, because `Spec::default()` is part of
    /// the log format.
    pub fn apply_overload_defaults(&mut self) {
        self.spec.deploy.overlap_drains |= !self.sets_overlap_drains;
        for process in self.spec.processes.values_mut().filter(|process| process.http) {
            process.requests.buffer_uploads.get_or_insert(true);
        }
    }
}

impl Default for ProjectFile {
    /// Returns the settings of an empty `temps.toml`: one HTTP process with default values.
    fn default() -> Self {
        parse("", "").expect("an empty file is valid")
    }
}

/// Returns the path of `temps.toml`. `path` is either that file or its directory.
#[must_use]
pub fn config_path(path: &Path) -> PathBuf {
    if path.file_name().is_some_and(|name| name == NAME) && !path.is_dir() {
        path.to_owned()
    } else {
        path.join(NAME)
    }
}

/// Reads `temps.toml` and resolves it for one environment.
///
/// # Errors
/// [`FileError`] if the file is missing, unreadable or invalid.
pub fn load(directory: &Directory, environment: &str) -> Result<ProjectFile, FileError> {
    let path = directory.path().join(NAME);
    let text =
        text_file::read_from_dir(directory, NAME, MAX_BYTES).map_err(|source| match source.kind() {
            ErrorKind::NotFound => FileError::Missing { path: path.clone() },
            _ => FileError::Unreadable { path: path.clone(), source },
        })?;
    from_text(&path, &text, environment)
}

/// Resolves `text`, the contents of the file at `path`, for one environment.
///
/// # Errors
/// [`FileError::Problems`] with the offending source lines.
pub fn from_text(path: &Path, text: &str, environment: &str) -> Result<ProjectFile, FileError> {
    parse(text, environment).map_err(|problems| FileError::Problems {
        path: path.to_owned(),
        text: problem::render(&path.display().to_string(), text, &problems),
    })
}

/// Parses `text` and resolves it for one environment.
///
/// # Errors
/// All problems found, in file order.
pub fn parse(text: &str, environment: &str) -> Result<ProjectFile, Vec<Problem>> {
    let to_syntax_error = |e: toml::de::Error| {
        vec![match Invisible::in_toml(text, &e) {
            Some(found) => Problem::new(e.span(), found.message()).help(invisible::HELP),
            None => Problem::new(e.span(), simplify_message(e.message())),
        }]
    };
    size::check_parse_cost(text).map_err(|problem| vec![problem])?;
    let document = DeTable::parse(text).map_err(to_syntax_error)?;
    if let Some(problem) = size::find_oversized(document.get_ref()) {
        return Err(vec![problem]);
    }
    let mut problems = schema::check(document.get_ref());
    if problems.is_empty() {
        let document = Spanned::new(document.span(), DeValue::Table(document.into_inner()));
        match resolve::resolve(&document, environment) {
            Ok(file) => return Ok(file),
            Err(errors) => problems = errors,
        }
    }
    problems.sort_by_key(Problem::sort_key);
    Err(problems)
}

/// Returns the text of `temps.toml` if a release can store it.
#[must_use]
pub fn text_to_store(directory: &Directory) -> Option<Redacted> {
    let text = text_file::read_from_dir(directory, NAME, MAX_BYTES).ok()?;
    (text.len() <= Origin::MAX_FILE_BYTES).then_some(Redacted(text))
}

/// Reads just the project name, without validating the rest of the file.
#[must_use]
pub fn project_name(directory: &Directory) -> Option<String> {
    let text = text_file::read_from_dir(directory, NAME, MAX_BYTES).ok()?;
    let table: toml::Table = text.parse().ok()?;
    Some(table.get("project")?.get("name")?.as_str()?.to_owned())
}

/// Joins the parser's message into one line and replaces Rust type names with TOML terms.
fn simplify_message(message: &str) -> String {
    let mut line = message.lines().collect::<Vec<_>>().join(", ");
    for (original, replacement) in [
        ("expected u32", "expected a whole number"),
        ("expected u64", "expected a whole number"),
        ("invalid type: map", "invalid type: table"),
        ("expected a sequence", "expected a list in brackets"),
        ("expected a boolean", "expected true or false"),
    ] {
        line = line.replace(original, replacement);
    }
    line
}
