//! What detection knows about a project: its files and its `temps.toml`.

use temps_core::model::{Health, ProcessSpec};

use super::Tree;
use crate::file::{BuildSteps, Builder, Language, ProjectFile};

#[derive(Clone, Copy, Debug)]
pub(crate) struct DetectInput<'a> {
    pub(crate) tree: &'a Tree,
    pub(crate) file: &'a ProjectFile,
}

impl<'a> DetectInput<'a> {
    /// Returns the language, if `temps.toml` specifies one.
    pub(super) fn language(self) -> Option<Language> {
        match self.file.build.builder? {
            Builder::Detected(language) => Some(language),
            Builder::Dockerfile | Builder::Bundle => None,
        }
    }

    /// Returns whether every process has its own command, so the image needs no `CMD`.
    pub(super) fn has_commands(self) -> bool {
        self.file.spec.processes.values().all(|process| !process.command.trim().is_empty())
    }

    /// Returns whether the project's own start command runs even if it starts a development server, as in
    /// version 0.7.
    pub(super) fn keeps_dev_server(self) -> bool {
        self.file.legacy_defaults && !self.has_commands() && self.steps().output.is_none()
    }

    /// Returns the commands in `temps.toml` that will run in the image.
    pub(super) fn commands(self) -> impl Iterator<Item = &'a str> {
        let spec = &self.file.spec;
        let processes = spec.processes.values().map(|process| process.command.as_str());
        let release = spec.release.iter().map(|release| release.command.as_str());
        processes.chain(release).filter(|command| !command.trim().is_empty())
    }

    /// Returns whether `temps.toml` leaves the health check of the image's own command to Temps.
    pub(super) fn has_default_health_check(self) -> bool {
        self.served_by_image_command().is_some()
            && !self.file.sets_health_path
            && self.file.spec.health.expect == Health::default().expect
    }

    /// Returns the HTTP process, if it runs the image's own command.
    pub(super) fn served_by_image_command(self) -> Option<&'a ProcessSpec> {
        self.file.spec.processes.values().find(|process| process.http && process.command.is_empty())
    }

    /// Returns the port that `temps.toml` gives to the HTTP process.
    pub(super) fn port(self) -> Option<u16> {
        self.file.spec.processes.values().find(|process| process.http)?.port
    }

    pub(super) fn steps(self) -> &'a BuildSteps {
        &self.file.build.steps
    }
}
