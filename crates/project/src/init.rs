//! Drafts a first `temps.toml` from what detection finds in a directory.

mod dockerfiles;
mod document;

use std::collections::BTreeSet;

use self::document::Document;
use crate::build_plan::{self, AvailableRuntimes, BuildPlan, ProjectInput};
use crate::detect::{self, Tree};
use crate::file::{Builder, DOCKERFILE};
use crate::needs::{self, Certainty, NamedVariable, Need, NeedsInput, Remedy, Report, Setting, waiting};
use crate::{Directory, ProjectError, context, names};

const WEB: &str = "processes.web";

/// What the user has decided already.
#[derive(Clone, Copy, Debug, Default)]
pub struct InitOptions<'a> {
    /// Defaults to the directory's name.
    pub project: Option<&'a str>,
    /// Defaults to the detected builder.
    pub builder: Option<Builder>,
    /// The command that starts the web process. Defaults to the image's command.
    pub command: Option<&'a str>,
    /// The member of a JavaScript workspace to serve.
    pub member: Option<&'a str>,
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
    /// The application's detected requirements. `text` has settings for them, commented out if they wait.
    pub needs: Vec<Need>,
    /// The variables that `text` lists without setting them.
    pub variables: Vec<NamedVariable>,
    pub text: String,
}

/// One way to build the project, with the requirements that the application has when built that way.
struct Candidate {
    document: Document,
    builder: Builder,
    summary: String,
    report: Report,
}

/// Generates the `temps.toml` for a directory.
///
/// # Errors
/// [`ProjectError`] if the name is invalid, or the way to build or start the project cannot be determined.
pub fn draft(directory: &Directory, options: InitOptions<'_>) -> Result<InitialFile, ProjectError> {
    let project = options.project.map_or_else(|| names::for_directory(directory.path()), str::to_owned);
    names::check("project", &project).map_err(ProjectError::new)?;
    let mut document = Document::default();
    document.set(Setting::new("project", "name", &*project), "");
    if let Some(member) = options.member {
        document.set(Setting::new("build", "member", member), "");
    }
    if let Some(command) = options.command {
        document.set(Setting::new(WEB, "command", command), "must listen on $PORT");
    }
    document.set(Setting::new(WEB, "instances", 2), "on different machines, so that one can fail");
    let Candidate { mut document, builder, summary, report } = choose_build(directory, options, &document)?;
    let Report { mut needs, mut notes, variables, starts_slowly, migrates_concurrently, is_abandoned: _ } =
        report;
    if migrates_concurrently {
        document.set(
            Setting::new(WEB, "instances", 1),
            "each instance migrates; for more, add a [release] command",
        );
    }
    if starts_slowly {
        document
            .set(Setting::new("health", "start_period", "3m"), "the start command migrates or builds first");
    }
    for need in &mut needs {
        meet(&mut document, need);
    }
    if needs.iter().any(Need::is_for_local_data) {
        document.set(Setting::new(WEB, "instances", 1), "an application with volumes runs on one machine");
        notes.push("during a deployment, the old and the new instance use the volumes at once; if they must not, set `exclusive = true`".to_owned());
    }
    document.variables.clone_from(&variables);
    Ok(InitialFile { project, builder, summary, notes, needs, variables, text: document.text() })
}

/// Adds the settings that satisfy `need` to `document`. If they would make `temps.toml` invalid, replaces the
/// need's remedies with advice to set it up by hand.
fn meet(document: &mut Document, need: &mut Need) {
    let mut trial = document.clone();
    need.settings()
        .for_each(|setting| trial.set(Setting { certainty: Certainty::Certain, ..setting.clone() }, ""));
    if let Err(problem) = trial.parse() {
        need.remedies = vec![Remedy::Advice(format!("set this up by hand: {problem}"))];
    }
    for (index, setting) in need.settings().enumerate() {
        let status = match &setting.certainty {
            Certainty::Certain => None,
            Certainty::Waiting(variable) => Some(waiting::marker(variable.as_deref())),
        };
        let comment = Vec::from_iter((index == 0).then(|| need.evidence.clone()).into_iter().chain(status));
        document.set(setting.clone(), &comment.join("; "));
    }
}

/// Chooses how to build the project. Prefers the project's own Dockerfiles. Switches to a generated
/// Dockerfile if that suits production and the project's own do not.
fn choose_build(
    directory: &Directory,
    options: InitOptions<'_>,
    document: &Document,
) -> Result<Candidate, ProjectError> {
    let tree = detect::scan(directory);
    let may_use_dockerfile =
        options.member.is_none() && options.builder.is_none_or(|b| b == Builder::Dockerfile);
    // A generated Dockerfile would lack the files outside the directory, so this one stays whatever its flaws.
    if let Some(context) = context::needed_by_dockerfile(directory).filter(|_| may_use_dockerfile) {
        let mut document = document.clone();
        document.set(Setting::new("build", "context", &*context), "the Dockerfile copies files from there");
        return examine(directory, &tree, document, Some(Builder::Dockerfile), None);
    }
    let examine = |builder, dockerfile| examine(directory, &tree, document.clone(), builder, dockerfile);
    let generate = || {
        examine(options.builder, None).map_err(|error| match (options.builder, options.command) {
            (Some(_), Some(_)) => error,
            _ => error.help("`temps init` takes these settings as --builder, --command and --member"),
        })
    };
    match options.builder {
        Some(Builder::Bundle) if options.command.is_none() => {
            return Err(ProjectError::new("a bundle needs the command that starts it")
                .help("pass --command './server'"));
        }
        Some(Builder::Bundle | Builder::Dockerfile) => return examine(options.builder, None),
        None if options.member.is_none() => {}
        Some(Builder::Detected(_)) | None => return generate(),
    }
    let paths = dockerfiles::candidates(&tree);
    if paths.is_empty() && !detect::is_known_project(&tree) {
        let error = ProjectError::new("there is no Dockerfile, and the project type could not be detected")
            .help("add a Dockerfile, or name a program to run as a local process:  temps init --command './server'");
        return if options.command.is_some() { examine(Some(Builder::Bundle), None) } else { Err(error) };
    }
    let mut own = paths.into_iter().map(|path| examine(Some(Builder::Dockerfile), Some(path)));
    let Some(first) = own.next().transpose()? else { return generate() };
    let Some(flaw) = first.flaw() else { return Ok(first) };
    let note = format!("{} is not used, because the application needs {}", first.summary, flaw.summary);
    let better =
        own.chain(std::iter::once_with(generate)).flatten().find(|candidate| candidate.flaw().is_none());
    Ok(better.map_or(first, |mut candidate| {
        candidate.report.notes.insert(0, note);
        candidate
    }))
}

/// Plans the build and detects the application's requirements. If `builder` is `None`, detects the language.
fn examine(
    directory: &Directory,
    tree: &Tree,
    mut document: Document,
    builder: Option<Builder>,
    dockerfile: Option<&str>,
) -> Result<Candidate, ProjectError> {
    if let Some(path) = dockerfile.filter(|path| *path != DOCKERFILE) {
        document.set(Setting::new("build", "dockerfile", path), "");
    }
    let mut file = document.parse().map_err(ProjectError::new)?;
    file.build.builder = builder;
    let context = &context::resolve(directory, &mut file.build)?;
    let plan = match builder {
        None | Some(Builder::Detected(_)) => build_plan::plan_detected(tree, &file)?,
        Some(_) => build_plan::choose(
            ProjectInput { directory: context, file: &file, missing_file: None },
            AvailableRuntimes::Both,
        )?,
    };
    // Write the detected workspace member to `temps.toml` and start over. Commands then run in the workspace
    // root, and the workspace's other applications are not examined.
    if let BuildPlan::Image { generated: Some(detected), .. } = &plan
        && let Some(member) = detected.decisions.iter().find(|decision| decision.subject == "workspace")
        && file.build.steps.member.is_none()
    {
        document.set(Setting::new("build", "member", &*member.value), &member.reason);
        return examine(directory, tree, document, builder, dockerfile);
    }
    let cluster_variables = &BTreeSet::new();
    let mut report =
        needs::find_in_tree(tree, NeedsInput { file: &file, plan: &plan, context, cluster_variables });
    // Add the detected start command and start over, because the image and the other needs depend on it.
    if let Some(mut command) = report.needs.iter().find(|need| need.name == Need::COMMAND).cloned() {
        meet(&mut document, &mut command);
        if document.parse().is_ok_and(|changed| changed.spec != file.spec) {
            let mut candidate = examine(directory, tree, document, builder, dockerfile)?;
            candidate.report.needs.insert(0, command);
            return Ok(candidate);
        }
    }
    let (builder, summary) = match plan {
        BuildPlan::Bundle => (Builder::Bundle, "the files run as they are, without a container".to_owned()),
        BuildPlan::Image { dockerfile, generated: None, .. } => (Builder::Dockerfile, dockerfile),
        BuildPlan::Image { generated: Some(detected), .. } => {
            report.notes.extend(detected.notes);
            (Builder::Detected(detected.language), detected.summary)
        }
    };
    document.set(Setting::new("build", "builder", builder.name()), "");
    Ok(Candidate { document, builder, summary, report })
}

impl Candidate {
    /// Returns the first problem that only a different image can fix.
    fn flaw(&self) -> Option<&Need> {
        self.report.needs.iter().find(|need| need.name == Need::IMAGE)
    }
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
            if plan(&ProjectFile::default()).is_err() {
                continue;
            }
            let initial = draft(&directory, InitOptions::default()).unwrap();
            let file = file::parse(&initial.text, "production").unwrap();
            let initial_plan = plan(&file).unwrap();
            // Compare with the same processes, because the image also depends on the workers and the release
            // command.
            let detected_plan = plan(&ProjectFile { spec: file.spec, ..ProjectFile::default() }).unwrap();
            let packed_files = |plan: build_plan::BuildPlan| {
                format!("{:?}", plan.pack_plan(&directory, &Default::default()))
            };
            assert_eq!(packed_files(initial_plan), packed_files(detected_plan), "{}", initial.project);
            compared += 1;
        }
        assert!(compared > 10, "{compared}");
    }

    #[test]
    fn keeps_a_dockerfile_that_needs_the_top_of_the_repository() {
        let root = tempfile::tempdir().unwrap();
        let service = root.path().join("apps/api");
        for path in [&service, &root.path().join("shared"), &root.path().join(".git")] {
            fs::create_dir_all(path).unwrap();
        }
        fs::write(service.join("app.py"), "").unwrap();
        for (inputs, expected) in [("shared/ apps/api/", Some("../..")), ("app.py", None), (".", None)] {
            let dockerfile = format!("FROM python\nCOPY {inputs} ./\nCMD [\"python\", \"app.py\"]\n");
            fs::write(service.join("Dockerfile"), dockerfile).unwrap();
            let text = draft(&Directory::local(&service), InitOptions::default()).unwrap().text;
            let build = file::parse(&text, "production").unwrap().build;
            assert_eq!(build.context.as_deref(), expected, "{text}");
            assert!(!matches!(build.builder, Some(Builder::Detected(_))), "{text}");
        }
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

    #[test]
    fn init_gives_each_volume_of_the_last_stage_a_name() {
        let cases: [(&str, &[&str], u32); 7] = [
            ("FROM a\nWORKDIR /app\nCOPY . .\nVOLUME /app /app/data", &["/app/data"], 1),
            ("FROM a\r\nvolume /srv/state/\r\n", &["/srv/state"], 1),
            ("FROM a\nVOLUME [\"/data1\", \\\n# note\n \"/data2\"]", &["/data1", "/data2"], 1),
            ("FROM a AS Base\nVOLUME /a\nFROM b\nVOLUME /b\nFROM --platform=c base", &["/a"], 1),
            ("FROM a AS build\nVOLUME /a\nFROM b", &[], 2),
            ("FROM a\nVOLUME /tmp", &[], 2),
            ("FROM a\nVOLUME $HOME /proc/a relative", &[], 1),
        ];
        for (dockerfile, paths, instances) in cases {
            let root = tempfile::tempdir().unwrap();
            std::fs::write(root.path().join("Dockerfile"), dockerfile).unwrap();
            let options = InitOptions { project: Some("shop"), ..InitOptions::default() };
            let text = draft(&Directory::local(root.path()), options).unwrap().text;
            let spec = file::parse(&text, "production").unwrap().spec;
            assert_eq!(Vec::from_iter(spec.volumes.values()), paths, "{text}");
            assert_eq!(spec.processes["web"].instances, instances, "{text}");
        }
    }
}
