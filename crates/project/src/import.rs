//! Generates a `temps.toml` from another tool's configuration, and reports the settings that could not be
//! converted.

mod application;
mod bind_mount;
mod command;
mod compose;
mod development;
mod draft;
mod files;
mod fly;
mod heroku;
mod kamal;
pub(crate) mod limits;
mod managed;
pub(crate) mod node;
mod placeholder;
mod render;
mod secrets;
#[cfg(test)]
mod tests;
mod traefik;
mod values;
pub(crate) mod yaml;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use self::draft::Draft;
use self::files::{Repository, read_file};
use crate::ProjectError;

pub use self::secrets::holds_secret;

/// The user's choices. All of them are for Compose files.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ImportOptions {
    /// The service that becomes the application.
    pub main_service: Option<String>,
    /// The profiles to enable.
    pub profiles: Vec<String>,
    /// Files to merge into the imported one, in this order.
    pub overrides: Vec<PathBuf>,
}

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
    /// Whether the imported file defines only backing services, such as a database, and omits the application
    /// whose code is in the same directory. If so, save the result as that application's `temps.toml` only if
    /// the user chose the main service.
    pub lacks_application: bool,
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
            name if name.contains("deploy")
                && !name.contains("compose")
                && (name.ends_with(".yml") || name.ends_with(".yaml")) =>
            {
                Some(SourceTool::Kamal)
            }
            name if name.ends_with(".yml") || name.ends_with(".yaml") => Some(SourceTool::Compose),
            name if name.ends_with(".toml") => Some(SourceTool::Fly),
            _ => None,
        }
    }
}

/// Returns the first importable file in `directory`. Skips a Compose file that defines only backing services,
/// such as a database, for the application in `directory`.
#[must_use]
pub fn find_source(directory: &Path) -> Option<PathBuf> {
    known_files(directory).find(|file| {
        SourceTool::from_path(file) != Some(SourceTool::Compose)
            || Repository::around(directory).excludes(file)
            || !compose::parse(file, true, &ImportOptions::default())
                .is_ok_and(|drafts| drafts[0].lacks_application)
    })
}

fn known_files(directory: &Path) -> impl Iterator<Item = PathBuf> {
    KNOWN_FILES.iter().map(|(file, _)| directory.join(file)).filter(|file| file.is_file())
}

/// Imports the file at `path`. If `path` is a directory, prefers the file that [`find_source`] returns.
///
/// # Errors
/// [`ProjectError`] if no supported file exists, or the file cannot be read.
pub fn import(path: &Path, options: &ImportOptions) -> Result<ImportResult, ProjectError> {
    let source_path = if path.is_dir() {
        // If the user passed an import option, accept even a Compose file that has only backing services.
        let preferred = (*options == ImportOptions::default()).then(|| find_source(path)).flatten();
        preferred.or_else(|| known_files(path).next()).ok_or_else(|| {
            let names = KNOWN_FILES.map(|(file, _)| file).join(", ");
            ProjectError::new(format!("there is no configuration file to import in {}", path.display()))
                .help(format!("looked for: {names}"))
        })?
    } else {
        path.to_owned()
    };
    let read_error = |reason: String| {
        ProjectError::new(format!(
            "{} cannot be read: {}",
            source_path.display(),
            secrets::mask_urls(&reason)
        ))
    };
    // Only a file that the user names may be anywhere.
    let text = if path.is_dir() { Repository::around(path).read(&source_path) } else { read_file(path) };
    let text = text.map_err(read_error)?;
    let tool = SourceTool::from_path(&source_path).ok_or_else(|| {
        read_error(
            "the file name is not recognized; expected a Compose file, a Procfile, config/deploy.yml, fly.toml or app.json"
                .to_owned(),
        )
    })?;
    if tool != SourceTool::Compose && *options != ImportOptions::default() {
        return Err(ProjectError::new(format!("{} is not a Compose file", source_path.display()))
            .help("--main, --profile and --merge apply only to Compose files"));
    }
    let directory = match (parent_of(&source_path), tool) {
        // Kamal's file lives in the `config` subdirectory.
        (parent, SourceTool::Kamal) if parent.ends_with("config") => parent_of(parent),
        (parent, _) => parent,
    };
    let drafts = match tool {
        SourceTool::Compose => compose::parse(&source_path, path.is_dir(), options),
        SourceTool::Kamal => kamal::parse(&text, &source_path, directory).map(|draft| vec![draft]),
        SourceTool::Fly => fly::parse(&text, directory).map(|draft| vec![draft]),
        SourceTool::Heroku => heroku::parse(&text, &source_path, directory).map(|draft| vec![draft]),
    };
    let mut drafts = drafts.map_err(read_error)?.into_iter();
    let source_name = source_path.file_name().unwrap_or_default().to_string_lossy();
    let render = |draft: &mut Draft| {
        development::warn(draft, directory);
        render::render(draft, &source_name).map_err(|reason| {
            ProjectError::new(format!(
                "cannot convert {}: {}",
                source_path.display(),
                secrets::mask_urls(&reason)
            ))
        })
    };
    let setting = |draft: &Draft, section, key| draft.get(section, key)?.as_str().map(str::to_owned);
    let mut draft = drafts.next().unwrap_or_default();
    let text = render(&mut draft)?;
    let (project, image) =
        (setting(&draft, "project", "name").unwrap_or_default(), setting(&draft, "build", "image"));
    let mut notes = std::mem::take(&mut draft.notes);
    notes.extend(known_files(path).take_while(|file| *file != source_path).map(|file| {
        let name = file.file_name().unwrap_or_default().display();
        format!("{name} was skipped: it has only backing services. `temps init` detects which of them the application needs.")
    }));
    let mut dependencies = Vec::new();
    for mut dependency in drafts {
        let text = render(&mut dependency)?;
        let project = setting(&dependency, "project", "name").unwrap_or_default();
        notes.extend(dependency.notes.iter().map(|line| format!("{project}: {line}")));
        dependencies.push(Dependency {
            directory: dependency.directory,
            text,
            project,
            files_to_copy: dependency.files_to_copy,
        });
    }
    let notes = notes.iter().map(|note| placeholder::display(&secrets::mask_urls(note))).collect();
    Ok(ImportResult {
        source_path,
        text,
        notes,
        project,
        image,
        dependencies,
        lacks_application: draft.lacks_application,
    })
}

/// Returns the directory of a file, which is `.` for a bare file name.
fn parent_of(path: &Path) -> &Path {
    path.parent().filter(|parent| !parent.as_os_str().is_empty()).unwrap_or(Path::new("."))
}
