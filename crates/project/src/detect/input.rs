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

    /// Returns the commands in `temps.toml` that will run in the image.
    pub(super) fn commands(self) -> impl Iterator<Item = &'a str> {
        let spec = &self.file.spec;
        let processes = spec.processes.values().map(|process| process.command.as_str());
        let release = spec.release.iter().map(|release| release.command.as_str());
        let jobs = spec.jobs.values().map(|job| job.command.as_str());
        let smoke_test = spec.smoke_test.iter().map(|test| test.command.as_str());
        let preview = &self.file.preview.rules;
        let hooks =
            [&preview.create_command, &preview.delete_command].into_iter().flatten().map(String::as_str);
        processes
            .chain(release)
            .chain(jobs)
            .chain(smoke_test)
            .chain(hooks)
            .filter(|command| !command.trim().is_empty())
    }

    /// Returns the command that `temps.toml` gives to the HTTP process.
    pub(super) fn web_command(self) -> Option<&'a str> {
        let process = self.file.spec.processes.values().find(|process| process.http)?;
        Some(process.command.trim()).filter(|command| !command.is_empty())
    }

    /// Returns whether Temps may choose the health check. `temps.toml` must leave it unconfigured, and the
    /// HTTP process must run either the image's command or [`Self::web_command`].
    pub(super) fn has_default_health_check(self) -> bool {
        (self.served_by_image_command().is_some() || self.web_command().is_some())
            && !self.file.sets_health_path
            && self.file.spec.health.expect == Health::default().expect
    }

    /// Returns the HTTP process, if it has no command in `temps.toml` and so runs the image's `CMD`.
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
