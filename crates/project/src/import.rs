//! Generates a `temps.toml` from another tool's configuration, and reports the settings that could not be
//! converted.

mod compose;
mod draft;
mod fly;
mod heroku;
mod kamal;
mod limits;
#[cfg(test)]
mod tests;
mod values;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use serde::de::DeserializeOwned;

use self::draft::Draft;
use crate::invisible::Invisible;
use crate::{ProjectError, file, text_file};

/// Maximum size of an imported file, in bytes. The largest known public configuration files are a few hundred
/// KiB.
const MAX_FILE_BYTES: u64 = 4 << 20;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportResult {
    /// The configuration file that was imported.
    pub source_path: PathBuf,
    /// Contents of the generated `temps.toml`.
    pub text: String,
    /// Notes on the settings that were not converted, and what to do about each.
    pub notes: Vec<String>,
    pub project: String,
    /// A prebuilt image to deploy, if the project does not build its own.
    pub image: Option<String>,
    /// Projects that the application depends on, such as its database.
    pub dependencies: Vec<Dependency>,
}

/// A project that the imported application depends on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Dependency {
    /// The directory for the dependency's `temps.toml`, relative to the application's directory.
    pub directory: String,
    /// Contents of the dependency's `temps.toml`.
    pub text: String,
    pub project: String,
    /// Files to copy into the directory, keyed by destination name.
    pub files_to_copy: BTreeMap<String, PathBuf>,
}

/// Tools whose configuration can be imported.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SourceTool {
    Compose,
    Kamal,
    Fly,
    Heroku,
}

/// Configuration files to look for, in priority order.
const KNOWN_FILES: [(&str, SourceTool); 8] = [
    ("compose.yaml", SourceTool::Compose),
    ("compose.yml", SourceTool::Compose),
    ("docker-compose.yaml", SourceTool::Compose),
    ("docker-compose.yml", SourceTool::Compose),
    ("config/deploy.yml", SourceTool::Kamal),
    ("fly.toml", SourceTool::Fly),
    ("app.json", SourceTool::Heroku),
    ("Procfile", SourceTool::Heroku),
];

impl SourceTool {
    fn from_path(path: &Path) -> Option<Self> {
        let name = path.file_name()?.to_str()?.to_ascii_lowercase();
        if let Some((_, tool)) = KNOWN_FILES.iter().find(|(file, _)| path.ends_with(file) || name == *file) {
            return Some(*tool);
        }
        match name.as_str() {
            name if name.starts_with("procfile") => Some(SourceTool::Heroku),
            name if name.contains("deploy") && (name.ends_with(".yml") || name.ends_with(".yaml")) => {
                Some(SourceTool::Kamal)
            }
            name if name.ends_with(".yml") || name.ends_with(".yaml") => Some(SourceTool::Compose),
            name if name.ends_with(".toml") => Some(SourceTool::Fly),
            _ => None,
        }
    }
}

/// Returns the first file in `directory` that can be imported.
#[must_use]
pub fn find_source(directory: &Path) -> Option<PathBuf> {
    KNOWN_FILES.iter().map(|(file, _)| directory.join(file)).find(|file| file.is_file())
}

/// Imports the file at `path`. If `path` is a directory, imports the first supported file in it.
///
/// # Errors
/// [`ProjectError`] if no supported file exists, or the file cannot be read.
pub fn import(path: &Path) -> Result<ImportResult, ProjectError> {
    let source_path = if path.is_dir() {
        find_source(path).ok_or_else(|| {
            let names = KNOWN_FILES.map(|(file, _)| file).join(", ");
            ProjectError::new(format!("there is no configuration file to import in {}", path.display()))
                .help(format!("looked for: {names}"))
        })?
    } else {
        path.to_owned()
    };
    let read_error =
        |reason: String| ProjectError::new(format!("{} cannot be read: {reason}", source_path.display()));
    let size = std::fs::metadata(&source_path).map_err(|reason| read_error(reason.to_string()))?.len();
    let tool = SourceTool::from_path(&source_path).ok_or_else(|| {
        read_error(
            "the file name is not recognized; expected a Compose file, a Procfile, config/deploy.yml, fly.toml or app.json"
                .to_owned(),
        )
    })?;
    if size > MAX_FILE_BYTES {
        return Err(read_error(format!("it is larger than {} MiB", MAX_FILE_BYTES >> 20)));
    }
    let text = text_file::read(&source_path).map_err(|reason| read_error(reason.to_string()))?;
    let directory = match (source_path.parent(), tool) {
        // Kamal's file lives in the `config` subdirectory.
        (Some(parent), SourceTool::Kamal) if parent.ends_with("config") => parent.parent().unwrap_or(parent),
        (parent, _) => parent.unwrap_or(Path::new(".")),
    };
    let mut drafts = match tool {
        SourceTool::Compose => compose::parse(&text, directory),
        SourceTool::Kamal => kamal::parse(&text).map(|draft| vec![draft]),
        SourceTool::Fly => fly::parse(&text).map(|draft| vec![draft]),
        SourceTool::Heroku => heroku::parse(&text, &source_path, directory).map(|draft| vec![draft]),
    }
    .map_err(read_error)?
    .into_iter();
    let mut draft = drafts.next().unwrap_or_default();
    let project = draft.resolve_project_name(directory);
    let text = render(&mut draft, &source_path)?;
    let mut notes = draft.notes;
    let mut dependencies = Vec::new();
    for mut dependency in drafts {
        let project = dependency.resolve_project_name(directory);
        let text = render(&mut dependency, &source_path)?;
        notes.extend(dependency.notes.into_iter().map(|line| format!("{project}: {line}")));
        dependencies.push(Dependency {
            directory: dependency.directory,
            text,
            project,
            files_to_copy: dependency.files_to_copy,
        });
    }
    let image = draft.build.get("image").and_then(|image| image.as_str()).map(str::to_owned);
    Ok(ImportResult { source_path, text, notes, project, image, dependencies })
}

/// Renders the draft as `temps.toml`. Settings that fail validation are dropped and reported in the notes.
fn render(draft: &mut Draft, source_path: &Path) -> Result<String, ProjectError> {
    draft.add_secrets_note();
    let mut text = format!(
        "# From {}.\n{}",
        source_path.file_name().unwrap_or_default().to_string_lossy(),
        draft.to_toml()
    );
    let mut attempts = 0..limits::MAX_DROPPED_SETTINGS;
    while let Err(problems) = file::parse(&text, "production") {
        if attempts.next().is_none() {
            let max = limits::MAX_DROPPED_SETTINGS;
            return Err(ProjectError::new(format!(
                "{} has more than {max} invalid settings",
                source_path.display()
            )));
        }
        let Some(remaining_text) =
            problems.first().and_then(|problem| draft.drop_invalid_line(&text, problem))
        else {
            let reason = problems.into_iter().next().map(|problem| problem.message).unwrap_or_default();
            return Err(ProjectError::new(format!("cannot convert {}: {reason}", source_path.display())));
        };
        text = remaining_text;
    }
    Ok(text)
}

/// Parses YAML, expanding anchors.
fn parse_yaml<T: DeserializeOwned>(text: &str) -> Result<T, String> {
    if let Some(found) = Invisible::in_yaml(text) {
        return Err(found.to_string());
    }
    // As in Docker, only `true` and `false` are booleans.
    let options = serde_saphyr::options! { strict_booleans: true };
    serde_saphyr::from_str_with_options(text, options).map_err(|reason| {
        // Keep only the first line; the rest is a source excerpt.
        let reason = reason.to_string();
        reason.lines().next().unwrap_or_default().trim_start_matches("error: ").to_owned()
    })
}
