//! Describes what to deploy, and to which environment.

use std::path::PathBuf;

use temps_core::model::{Origin, Source};
use temps_project::build_plan::{self, AvailableRuntimes, BuildPlan, ProjectInput};
use temps_project::file::{self, FileError, ProjectFile};
use temps_project::push::PreviewPolicy;
use temps_project::{Directory, context, frameworks};
use temps_wire::codec;
use temps_wire::proto::DeployRequest;

use crate::exit::Failure;
use crate::screen::escape;

pub use temps_project::file::PRODUCTION;

/// Common misspellings of `temps.toml`. `temps.toml.txt` occurs because some systems hide the last file
/// extension.
const MISSPELLED_FILE_NAMES: [&str; 8] = [
    "temps.toml.txt",
    "Temps.toml",
    "TEMPS.toml",
    "temps.TOML",
    "TEMPS.TOML",
    "temps.tml",
    "temps.toml.toml",
    ".temps.toml",
];

/// The source, configuration and target of a deployment.
#[derive(Debug)]
pub struct DeployJob {
    pub directory: Directory,
    /// The directory that contains `temps.toml`. It may be a subdirectory of the build context.
    pub(crate) application_directory: Directory,
    pub project: String,
    pub environment: String,
    pub file: ProjectFile,
    /// Path where `temps.toml` was expected. `None` if the file exists.
    pub missing_file_path: Option<PathBuf>,
    pub image: Option<String>,
    /// The names of the harms that the person accepts.
    pub accepted: Vec<String>,
    /// Whether to bypass cached layers and local copies of images.
    pub rebuild: bool,
    /// The package that caused session affinity to be enabled automatically, if any.
    pub(crate) affinity_package: Option<&'static str>,
    /// Warnings about the application's unmet requirements. They are stored for later display, because nobody
    /// sees the output when Temps deploys from a connected repository.
    pub(crate) stored_warnings: Vec<String>,
    /// What packing left out because Git ignores it.
    pub(crate) git_ignored: temps_project::bundle::GitIgnored,
}

impl DeployJob {
    /// Creates a job for the directory of `temps.toml`. `origin` is what git knows about it. Call
    /// [`DeployJob::resolve`] before using the job.
    pub fn new(
        directory: Directory,
        project: String,
        environment: String,
        (mut file, missing_file_path): (ProjectFile, Option<PathBuf>),
        origin: Origin,
    ) -> Self {
        let origin =
            Origin { has_file: missing_file_path.is_none(), project: file.project.clone(), ..origin };
        file.spec.origin = Some(Box::new(origin));
        Self {
            application_directory: directory.clone(),
            directory,
            project,
            environment,
            file,
            missing_file_path,
            image: None,
            accepted: Vec::new(),
            rebuild: false,
            affinity_package: None,
            stored_warnings: Vec::new(),
            git_ignored: Default::default(),
        }
    }

    /// Reads the files that `temps.toml` references, sets `directory` to the build context, and applies the
    /// preview's environment and settings.
    pub fn resolve(mut self, preview: Option<PreviewPolicy>) -> Result<Self, Failure> {
        let files = file::read_files(&self.directory, &self.file.files);
        self.file.spec.files = files.map_err(|error| Failure::usage(escape(&error)))?;
        self.image = self.image.or_else(|| self.file.build.image.clone());
        if self.image.is_none() {
            self.affinity_package =
                frameworks::enable_affinity_for_socket_io(&self.directory, &mut self.file);
            self.directory = context::resolve(&self.directory, &mut self.file.build)?;
        }
        if let Some(preview) = preview {
            self.environment = preview.environment();
            preview.apply(&mut self.file);
        } else if let Some(origin) = &mut self.file.spec.origin {
            origin.file = file::text_to_store(&self.application_directory);
        }
        Ok(self)
    }

    /// Decides whether the directory is built into an image or deployed as a bundle, and applies the detected settings.
    pub fn build_plan(&mut self, runtimes: AvailableRuntimes) -> Result<BuildPlan, Failure> {
        self.file.build.options.rebuild = self.rebuild;
        let input = ProjectInput {
            directory: &self.directory,
            file: &self.file,
            missing_file: self.missing_file_path.as_deref(),
        };
        let mut plan = build_plan::choose(input, runtimes)?;
        if self.rebuild && !matches!(plan, BuildPlan::Image { .. }) {
            return Err(Failure::usage(
                "there is no image to rebuild: this directory runs as local processes",
            )
            .help("to restart them, run `temps restart`"));
        }
        if let BuildPlan::Image { generated: Some(detected), .. } = &mut plan {
            // Leave `temps.toml` out of the image, so that a change of its settings needs no build. With
            // `[build] context`, it is in a subdirectory, and other applications there have their own files.
            let directories = if self.file.build.context.is_some() { "**/" } else { "" };
            detected.excludes.push(format!("{directories}{}", file::NAME));
            frameworks::apply_detected_settings(detected, &mut self.file);
        }
        plan.describe_in(&mut self.file);
        Ok(plan)
    }

    pub fn request(&self, source: &Source) -> DeployRequest {
        DeployRequest {
            project: self.project.clone(),
            environment: self.environment.clone(),
            source: codec::encode(source).into(),
            spec: codec::encode(&self.file.spec).into(),
            accept: self.accepted.clone(),
            production_domains: self.file.production_domains.clone(),
            declared_environments: self.file.environments.iter().cloned().collect(),
            ..DeployRequest::default()
        }
    }
}

/// Loads the directory's `temps.toml`. If the file does not exist, returns the defaults and the path where it
/// was expected. Fails if the file has a misspelled name, because the defaults have no password and no volumes.
pub fn load_project_file(
    directory: &Directory,
    section: &str,
) -> Result<(ProjectFile, Option<PathBuf>), Failure> {
    match file::load(directory, section) {
        Ok(file) => Ok((file, None)),
        Err(FileError::Missing { path }) => {
            match MISSPELLED_FILE_NAMES.iter().find(|name| directory.has_file(name)) {
                Some(name) => Err(Failure::usage(format!(
                    "the settings in {name} would be ignored, so nothing was deployed"
                ))
                .help(format!("rename {name} to {}", file::NAME))),
                None => Ok((ProjectFile::default(), Some(path))),
            }
        }
        Err(error) => Err(Failure::usage(error)),
    }
}
