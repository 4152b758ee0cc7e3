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

    /// Returns whether to run the project's own start command even if it starts a development server. This
    /// applies only to environments that have the defaults of version 0.7.
    pub(super) fn keeps_dev_server(self) -> bool {
        self.file.legacy_defaults && !self.has_commands() && self.steps().output.is_none()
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

    /// Returns whether the environment was created with version 0.16 or later. Detection features that could change
    /// how a working application behaves are off in older environments.
    pub(super) fn has_new_defaults(self) -> bool {
        self.file.overload_defaults
    }

    /// Returns the part of a version range to evaluate. Environments created before Temps 0.16 use only the
    /// last `||` alternative, so that the tool version they already run does not change.
    pub(super) fn effective_range(self, range: &str) -> &str {
        range.rsplit_once("||").filter(|_| !self.has_new_defaults()).map_or(range, |(_, last)| last.trim())
    }

    /// Returns the HTTP process's command, so that detection can adapt the generated image to it. Returns
    /// `None` for environments created before Temps 0.16, whose images must not change.
    pub(super) fn supported_web_command(self) -> Option<&'a str> {
        self.web_command().filter(|_| self.has_new_defaults())
    }

    /// Returns whether Temps may choose the health check. `temps.toml` must leave it unconfigured, and the
    /// HTTP process must run either the image's command or [`Self::supported_web_command`].
    pub(super) fn has_default_health_check(self) -> bool {
        (self.served_by_image_command().is_some() || self.supported_web_command().is_some())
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
