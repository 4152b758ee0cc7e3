//! Drafts a first `temps.toml` from what detection finds in a directory.

mod volumes;

use std::fmt::Write;

use crate::detect::{self, DetectInput};
use crate::file::{Builder, DOCKERFILE, ProjectFile};
use crate::{Directory, ProjectError, names, text_file};

const MAX_DOCKERFILE_BYTES: u64 = 1 << 20;

/// What the user has decided already.
#[derive(Clone, Copy, Debug, Default)]
pub struct InitOptions<'a> {
    /// Defaults to the directory's name.
    pub project: Option<&'a str>,
    /// Defaults to the detected builder.
    pub builder: Option<Builder>,
    /// The command that starts the web process. Defaults to the image's command.
    pub command: Option<&'a str>,
}

/// A generated `temps.toml`.
#[derive(Clone, Debug)]
pub struct InitialFile {
    pub project: String,
    pub builder: Builder,
    /// What was found, such as `package.json, Node 22, npm`.
    pub summary: String,
    /// Warnings for the user.
    pub notes: Vec<String>,
    pub text: String,
}

/// Generates the `temps.toml` for a directory.
///
/// # Errors
/// [`ProjectError`] if the name is invalid, or the way to build or start the project cannot be determined.
pub fn draft(directory: &Directory, options: InitOptions<'_>) -> Result<InitialFile, ProjectError> {
    let project = options.project.map_or_else(|| names::for_directory(directory.path()), str::to_owned);
    names::check("project", &project).map_err(ProjectError::new)?;
    let (builder, summary, mut notes) = choose_builder(directory, options)?;
    let command = options.command.map(toml::Value::from);
    let mut text = format!(
        "# `temps deploy --dry-run` shows every setting, including the defaults.\n\n\
         [project]\nname = \"{project}\"\n\n[build]\nbuilder = \"{}\"\n\n[processes.web]\n",
        builder.name()
    );
    if let Some(command) = command {
        writeln!(text, "command = {command}  # must listen on $PORT")
            .expect("writing to a string cannot fail");
    }
    let dockerfile = text_file::read_from_dir(directory, DOCKERFILE, MAX_DOCKERFILE_BYTES).ok();
    let paths =
        volumes::declared_paths(&dockerfile.filter(|_| builder == Builder::Dockerfile).unwrap_or_default());
    text.push_str(if paths.volumes.iter().all(|path| volumes::is_temporary(path)) {
        "instances = 2  # on different machines, so that one can fail\n"
    } else {
        "instances = 1  # an application with volumes runs on one machine\n"
    });
    text.push_str(&volumes::sections(&paths, &mut notes));
    Ok(InitialFile { project, builder, summary, notes, text })
}

/// Returns the builder, a summary of what was found, and warnings.
fn choose_builder(
    directory: &Directory,
    options: InitOptions<'_>,
) -> Result<(Builder, String, Vec<String>), ProjectError> {
    let has_dockerfile = directory.has_file(DOCKERFILE);
    let bundle =
        || Ok((Builder::Bundle, "the files run as they are, without a container".to_owned(), Vec::new()));
    let language = match options.builder {
        Some(Builder::Detected(language)) => Some(language),
        Some(Builder::Dockerfile) | None if has_dockerfile => {
            return Ok((Builder::Dockerfile, DOCKERFILE.to_owned(), Vec::new()));
        }
        Some(Builder::Dockerfile) => {
            return Err(ProjectError::new(format!(
                "there is no {DOCKERFILE} in {}",
                directory.path().display()
            )));
        }
        Some(Builder::Bundle) if options.command.is_some() => return bundle(),
        Some(Builder::Bundle) => {
            return Err(ProjectError::new("a bundle needs the command that starts it")
                .help("pass --command './server'"));
        }
        None => None,
    };
    let tree = detect::scan(directory);
    if language.is_none() && !detect::is_known_project(&tree) {
        let error = ProjectError::new("there is no Dockerfile, and the project type could not be detected")
            .help("add a Dockerfile, or name a program to run as a local process:  temps init --command './server'");
        return if options.command.is_some() { bundle() } else { Err(error) };
    }
    let mut file = ProjectFile::default();
    file.build.builder = options.builder;
    for process in file.spec.processes.values_mut() {
        options.command.unwrap_or_default().clone_into(&mut process.command);
    }
    let input = DetectInput { tree: &tree, file: &file };
    let project = detect::detect(input).map_err(|error| match (options.builder, options.command) {
        (Some(_), Some(_)) => error,
        _ => error.help("`temps init` takes the builder and the start command as --builder and --command"),
    })?;
    Ok((Builder::Detected(project.language), project.summary, project.notes))
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::{InitOptions, draft};
    use crate::Directory;
    use crate::build_plan::{self, AvailableRuntimes, ProjectInput};
    use crate::file::{self, Builder, ProjectFile};

    #[test]
    fn generated_file_builds_what_detection_builds() {
        let projects = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/projects");
        let mut compared = 0;
        for entry in fs::read_dir(projects).unwrap() {
            let directory = Directory::local(entry.unwrap().path());
            let plan = |file: &ProjectFile| {
                let input = ProjectInput { directory: &directory, file, missing_file: None };
                build_plan::choose(input, AvailableRuntimes::Containers)
            };
            let Ok(detected_plan) = plan(&ProjectFile::default()) else { continue };
            let initial = draft(&directory, InitOptions::default()).unwrap();
            let initial_plan = plan(&file::parse(&initial.text, "production").unwrap()).unwrap();
            let packed_files = |plan: build_plan::BuildPlan| format!("{:?}", plan.pack_plan(&directory));
            assert_eq!(packed_files(initial_plan), packed_files(detected_plan), "{}", initial.project);
            compared += 1;
        }
        assert!(compared > 10, "{compared}");
    }

    #[test]
    fn asks_for_what_it_cannot_detect() {
        let root = tempfile::tempdir().unwrap();
        let path = root.path().join("My Shop_2");
        fs::create_dir(&path).unwrap();
        let directory = Directory::local(&path);
        let error = |options| draft(&directory, options).unwrap_err().help.join("\n");
        assert!(error(InitOptions::default()).contains("temps init --command"));

        let command = "./server --name \"a'b\" \\\n[env]";
        let with_command = InitOptions { command: Some(command), ..InitOptions::default() };
        let file = file::parse(&draft(&directory, with_command).unwrap().text, "production").unwrap();
        assert_eq!(file.project.as_deref(), Some("my-shop-2"));
        assert_eq!(file.build.builder, Some(Builder::Bundle));
        assert_eq!(file.spec.processes["web"].command, command);

        for name in ["go.mod", "Gemfile"] {
            fs::write(path.join(name), "").unwrap();
        }
        assert!(error(with_command).contains("--builder"));
    }
}
