//! What a command acts on. Every command gets its project and environment here.

use temps_project::{Directory, file, names};

use super::Console;
use crate::exit::{Code, Failure};
use crate::screen::escape;
use crate::settings::{Filter, Origin, Owner, ProjectFilter, Setting, Target, Targets};

type Selection = Option<Setting<String>>;

impl Console {
    pub(super) fn project(&self, target: &Target) -> Result<String, Failure> {
        if let Some(project) = self.selected_project(target.project.as_deref())? {
            return Ok(project.value);
        }
        if self.cwd.join(file::NAME).exists() {
            // An invalid file is the likely reason that it names no project.
            file::load(&Directory::local(&self.cwd), file::PRODUCTION).map_err(Failure::usage)?;
        }
        Err(no_project_error())
    }

    pub(super) fn environment(&self, target: &Target) -> Result<String, Failure> {
        Ok(checked("environment", self.settings.environment(target.environment.as_deref()))?.value)
    }

    /// Returns the project and the environment.
    pub(super) fn target(&self, target: &Target) -> Result<(String, String), Failure> {
        Ok((self.project(target)?, self.environment(target)?))
    }

    /// Returns the projects, of which there is at least one, and the environment.
    pub(super) fn targets(&self, targets: &Targets) -> Result<(Vec<String>, String), Failure> {
        let (first, environment) = self.target(&targets.first())?;
        let projects: Vec<_> = [first].into_iter().chain(targets.project.iter().skip(1).cloned()).collect();
        check_services(&projects)?;
        Ok((projects, environment))
    }

    pub(super) fn selected_project(&self, flag: Option<&str>) -> Result<Selection, Failure> {
        let in_file = file::project_name(&Directory::local(&self.cwd));
        let project = self.settings.project(flag, in_file.map(|name| (name, self.cwd.join(file::NAME))));
        project.map(|project| checked("project", project)).transpose()
    }

    /// Returns the environment unless it is merely the default.
    pub(super) fn selected_environment(&self, flag: Option<&str>) -> Result<Selection, Failure> {
        let environment = checked("environment", self.settings.environment(flag))?;
        Ok(Some(environment).filter(|environment| environment.origin != Origin::Default))
    }

    /// Returns the project and environment of a command whose output does not name them, such as a table.
    pub(super) fn announce(&mut self, target: &Target) -> Result<(String, String), Failure> {
        let (project, environment) = self.target(target)?;
        self.note_selection(target, (&project, &environment))?;
        Ok((project, environment))
    }

    /// Tells a person the target and what has selected it, unless they have typed it.
    pub(super) fn note_selection(
        &mut self,
        target: &Target,
        (project, environment): (&str, &str),
    ) -> Result<(), Failure> {
        // A typed environment needs no note. It may be a preview's branch, which is no valid name.
        let implicit = if target.environment.is_some() { None } else { self.selected_environment(None)? };
        let selections = [self.selected_project(target.project.as_deref())?, implicit];
        if let Some(origins) = implicit_origins(&selections).filter(|_| self.screen.options.is_tty.stderr) {
            self.screen.note(&escape(&format!("{project} ({environment}), selected by {origins}")));
        }
        Ok(())
    }

    /// Returns the project and environment that a list is narrowed to. An empty name stands for all.
    pub(super) fn filter(&mut self, filter: &Filter) -> Result<(String, String), Failure> {
        let environment = self.selected_environment(filter.environment.as_deref())?;
        self.narrow(&filter.project, environment)
    }

    pub(super) fn project_filter(&mut self, filter: &ProjectFilter) -> Result<String, Failure> {
        Ok(self.narrow(filter, None)?.0)
    }

    fn narrow(
        &mut self,
        filter: &ProjectFilter,
        environment: Selection,
    ) -> Result<(String, String), Failure> {
        let selections = [self.selected_project(filter.project.as_deref())?, environment]
            .map(|selection| selection.filter(|setting| !filter.all || is_flag(setting)));
        if let Some(origins) = implicit_origins(&selections).filter(|_| self.screen.options.is_tty.stderr) {
            let names: Vec<_> = selections.iter().flatten().map(|setting| setting.value.as_str()).collect();
            self.screen
                .note(&format!("Only {}, selected by {origins}; --all lists the rest.", names.join(", ")));
        }
        Ok(selections.map(|selection| selection.map(|setting| setting.value).unwrap_or_default()).into())
    }

    /// Refuses a `thing` of another project or environment than the selected one, because a mistyped number is
    /// usually somebody else's. Returns the thing's name with its owner.
    pub(super) fn check_owner(
        &self,
        thing: &str,
        (project, environment): (&str, &str),
        flags: &Owner,
    ) -> Result<String, Failure> {
        let name = escape(&format!("{thing} of {project} ({environment})"));
        let selections = [
            (self.selected_project(flags.project.as_deref())?, project),
            (self.selected_environment(flags.environment.as_deref())?, environment),
        ];
        match selections.into_iter().find_map(|(selection, owner)| selection.filter(|s| s.value != owner)) {
            Some(Setting { value, origin }) => {
                let origin = escape(&origin.to_string());
                Err(Failure::new(Code::Conflict, format!("this is {name}, but {origin} selects {value}"))
                    .help(escape(&format!("if you mean that one, pass  -p {project} -e {environment}"))))
            }
            None => Ok(name),
        }
    }
}

/// Checks the projects of a command for several services.
pub(super) fn check_services(projects: &[String]) -> Result<(), Failure> {
    for (index, project) in projects.iter().enumerate() {
        names::check("project", project).map_err(Failure::usage)?;
        if projects[..index].contains(project) {
            return Err(Failure::usage(format!("the project {project} is named twice"))
                .help("name each service once"));
        }
    }
    Ok(())
}

pub(super) fn no_project_error() -> Failure {
    Failure::usage("no project specified")
        .help("pass -p NAME, or run this command in a directory with a temps.toml")
}

fn checked(kind: &'static str, setting: Setting<String>) -> Result<Setting<String>, Failure> {
    match names::check(kind, &setting.value) {
        Ok(()) => Ok(setting),
        Err(error) if is_flag(&setting) => Err(Failure::usage(error)),
        Err(error) => Err(Failure::usage(error).help(escape(&format!("it comes from {}", setting.origin)))),
    }
}

fn is_flag(setting: &Setting<String>) -> bool {
    matches!(setting.origin, Origin::Flag(_))
}

/// Names the variables and files among the origins.
fn implicit_origins(selections: &[Selection]) -> Option<String> {
    let implicit = selections.iter().flatten().filter(|setting| !is_flag(setting));
    let origins: Vec<_> = implicit.map(|setting| escape(&setting.origin.to_string())).collect();
    (!origins.is_empty()).then(|| origins.join(" and "))
}
