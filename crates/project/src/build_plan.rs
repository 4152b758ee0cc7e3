//! Decides how to deploy a directory: as an image if the cluster runs containers, otherwise as a bundle.

use std::collections::BTreeSet;
use std::path::Path;

use temps_core::containers::public_variables::{SCRIPT_ARGUMENT, is_inlined};
use temps_core::derived;
use temps_core::model::{Artifact, ArtifactKind, RuntimeKind, Source};

use crate::bundle::{Bundle, BundleError, PackPlan};
use crate::detect::{self, DetectInput, DetectedProject};
use crate::dockerfile::Dockerfile;
use crate::file::{BuildRules, Builder, DOCKERFILE, FileError, Language, ProjectFile};
use crate::{Directory, ProjectError, context, dockerfile, frameworks, git};

/// The runtimes available in the cluster.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AvailableRuntimes {
    /// Every node runs containers.
    Containers,
    /// Some nodes run containers and others run apps as local processes.
    Both,
    /// No node runs containers.
    Processes,
    /// The runtimes are unknown because the cluster was not queried.
    Unknown,
}

/// How a directory is deployed.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a deployment has only one plan")]
pub enum BuildPlan {
    /// A bundle that runs directly, without a build.
    Bundle,
    /// An image built from a Dockerfile.
    Image {
        /// The Dockerfile's path within the directory.
        dockerfile: String,
        /// The detected project type and its generated Dockerfile. `None` if the project has its own
        /// Dockerfile.
        generated: Option<DetectedProject>,
        /// The project's own Dockerfile plus the extra steps from `temps.toml`. `None` without such steps.
        extended: Option<String>,
        /// Names of variables and secrets that are passed to the build if the environment defines them, in
        /// addition to `[build] secrets`.
        optional_secrets: BTreeSet<String>,
        inputs: PlanInputs,
    },
}

/// The files from which the plan was made, kept so that later checks need not read them again.
#[derive(Clone, Debug)]
pub struct PlanInputs {
    /// The text of the project's own Dockerfile. Empty if one was generated.
    pub dockerfile: String,
    /// The files of the build context, if they were scanned.
    pub(crate) tree: Option<detect::Tree>,
}

impl AvailableRuntimes {
    /// Summarizes the runtimes of a cluster's nodes.
    #[must_use]
    pub fn from_nodes(nodes: &[RuntimeKind]) -> Self {
        match (nodes.contains(&RuntimeKind::Docker), nodes.contains(&RuntimeKind::Process)) {
            (true, true) => AvailableRuntimes::Both,
            (true, false) => AvailableRuntimes::Containers,
            (false, _) => AvailableRuntimes::Processes,
        }
    }
}

impl BuildPlan {
    /// Returns the rules that select the files to pack for this kind of build.
    ///
    /// # Errors
    /// [`BundleError`] if `.dockerignore` cannot be read.
    pub fn pack_plan(&self, directory: &Directory, build: &BuildRules) -> Result<PackPlan, BundleError> {
        match self {
            BuildPlan::Bundle => Ok(PackPlan::bundle()),
            BuildPlan::Image { dockerfile, generated: None, extended, inputs, .. } => {
                let (target, arguments) = (build.options.target.as_deref(), &build.options.args);
                let copied = Dockerfile::parse_with_arguments(&inputs.dockerfile, target, arguments).inputs;
                let plan = PackPlan::build_context(dockerfile).naming(copied);
                Ok(match extended {
                    Some(text) => plan.replacing(dockerfile, text),
                    None => plan,
                })
            }
            BuildPlan::Image {
                dockerfile,
                generated: Some(DetectedProject { dockerfile: text, excludes, .. }),
                ..
            } => Ok(PackPlan::with_generated_dockerfile(directory, dockerfile, text, excludes)?
                .naming(output_path(build))),
        }
    }

    /// Records what the cluster must know about the Dockerfile.
    pub fn describe_in(&self, ProjectFile { spec, build, .. }: &mut ProjectFile) {
        let derived_arguments: BTreeSet<_> = derived::build_argument_names(spec).cloned().collect();
        let (BuildPlan::Image { generated, inputs, .. }, Some(origin)) = (self, &mut spec.origin) else {
            return;
        };
        let text = generated.as_ref().map_or(&inputs.dockerfile, |detected| &detected.dockerfile);
        let file =
            Dockerfile::parse_with_arguments(text, build.options.target.as_deref(), &build.options.args);
        origin.code_directory = file.image.code_directory().map(git::sanitize);
        origin.reads_public_variables =
            file.arguments.iter().any(|name| name == SCRIPT_ARGUMENT || is_inlined(name));
        origin.reads_action_key = file.steps.contains(temps_core::containers::ACTION_KEY_SECRET);
        origin.derived_arguments = derived_arguments.intersection(&file.arguments).cloned().collect();
    }

    /// Returns the deployment source to send to the cluster.
    #[must_use]
    pub fn source(&self, bundle: &Bundle, build: &BuildRules) -> Source {
        let artifact =
            Artifact { digest: bundle.digest.clone(), bytes: bundle.bytes, kind: ArtifactKind::Bundle };
        match self {
            BuildPlan::Bundle => Source::Bundle { bundle: artifact },
            BuildPlan::Image { dockerfile, optional_secrets, .. } => {
                let (timeout, mut options) = (build.timeout, build.options.clone());
                options.secrets.extend(optional_secrets.iter().cloned());
                Source::Build { context: artifact, dockerfile: dockerfile.clone(), timeout, options }
            }
        }
    }
}

/// A project directory and its `temps.toml`.
#[derive(Clone, Copy, Debug)]
pub struct ProjectInput<'a> {
    /// The directory to upload.
    pub directory: &'a Directory,
    /// The parsed `temps.toml`, or the default settings if the file is missing.
    pub file: &'a ProjectFile,
    /// The expected path of `temps.toml`, if the file is missing.
    pub missing_file: Option<&'a Path>,
}

/// Chooses a build plan for the directory, given the cluster's runtimes.
///
/// # Errors
/// [`ProjectError`] if the project type is unknown or the cluster cannot run it.
pub fn choose(input: ProjectInput<'_>, runtimes: AvailableRuntimes) -> Result<BuildPlan, ProjectError> {
    let build = &input.file.build;
    let path = build.dockerfile.as_deref().unwrap_or(DOCKERFILE);
    let has_dockerfile = input.directory.has_file(path);
    let facts = ProjectFacts {
        builder: build.builder,
        dockerfile: match (has_dockerfile, &build.dockerfile) {
            (true, _) => DockerfileState::Present,
            (false, Some(_)) => DockerfileState::ConfiguredButMissing,
            (false, None) => DockerfileState::None,
        },
        all_have_commands: input.file.spec.processes.values().all(|p| !p.command.trim().is_empty()),
    };
    // These keys ask for a generated Dockerfile, so they rule out a bundle.
    let step_key = build.steps.first_key();
    let runtimes = match runtimes {
        AvailableRuntimes::Unknown if step_key.is_some() => AvailableRuntimes::Both,
        runtimes => runtimes,
    };
    let method = choose_build_method(facts, runtimes)?;
    if let Some(key) = step_key {
        check_steps_apply(key, method)?;
    }
    match method {
        BuildMethod::Bundle => plan_bundle(input),
        BuildMethod::Dockerfile if has_dockerfile => {
            let text = dockerfile::read(input.directory, path);
            let optional_secrets = frameworks::overridable_inputs(&frameworks::without_comments(&text));
            let extended = build.with_symlinks(&text);
            let inputs = PlanInputs { dockerfile: text, tree: None };
            Ok(BuildPlan::Image { dockerfile: path.to_owned(), generated: None, extended, optional_secrets, inputs })
        }
        BuildMethod::Dockerfile => Err(no_dockerfile_error(input, path)),
        BuildMethod::Detect(None) if build.context.is_some() => Err(no_dockerfile_error(input, path).help(
            "if `context` is set in [build], each application needs a Dockerfile beside its temps.toml, or a line such as `builder = \"python\"`",
        )),
        BuildMethod::Detect(_) => plan_detected(&detect::scan(input.directory), input.file),
    }
}

fn check_steps_apply(key: &str, method: BuildMethod) -> Result<(), ProjectError> {
    let (reason, help) = match method {
        BuildMethod::Detect(_) => return Ok(()),
        BuildMethod::Dockerfile => (
            "the directory has its own",
            "move the step into your Dockerfile, or ignore that file with a line such as `builder = \"node\"` in [build]",
        ),
        BuildMethod::Bundle => {
            ("no node of this cluster runs containers", "check the nodes with  temps nodes list")
        }
    };
    Err(ProjectError::new(format!("`{key}` in [build] changes only a generated Dockerfile, but {reason}"))
        .help(help))
}

fn no_dockerfile_error(input: ProjectInput<'_>, path: &str) -> ProjectError {
    let error = ProjectError::new(format!("there is no {path} in {}", input.directory.path().display()));
    if input.file.build.dockerfile.is_none() {
        return error;
    }
    let error = error.help("the path comes from `dockerfile` in the [build] section of temps.toml");
    match context::find_in_parents(input.directory, path) {
        Some(context_path) if input.file.build.context.is_none() => error.help(format!(
            "the Dockerfile is in a parent directory; to build from there, set `context = \"{context_path}\"` in [build]"
        )),
        Some(_) | None => error,
    }
}

fn plan_bundle(input: ProjectInput<'_>) -> Result<BuildPlan, ProjectError> {
    if let Some(path) = input.missing_file {
        return Err(missing_file_error(path).help("").help(
            "`temps init` writes one. Deploying without it needs a node that runs containers (see `temps nodes list`)",
        ));
    }
    if !input.file.build.symlinks.is_empty() {
        return Err(ProjectError::new(
            "[build.symlinks] changes an image, but this project runs as local processes",
        )
        .help("remove the section"));
    }
    match input.file.check_bundle_support() {
        Ok(()) => Ok(BuildPlan::Bundle),
        Err(problems) => {
            let error = ProjectError::new(
                "cannot run this project as local processes with the current settings in temps.toml",
            );
            let error = problems.into_iter().fold(error, ProjectError::help);
            Err(error
                .help("to build an image instead, the cluster needs a node that runs containers (see `temps nodes list`)"))
        }
    }
}

pub(crate) fn plan_detected(tree: &detect::Tree, file: &ProjectFile) -> Result<BuildPlan, ProjectError> {
    let uploaded = tree.without_git_ignored(output_path(&file.build));
    let mut detected_project = detect::detect(DetectInput { tree: &uploaded, file }).map_err(|error| {
        let needs_ignored_files = detect::detect(DetectInput { tree, file }).is_ok();
        let left_out = if needs_ignored_files { tree.git_ignored().explain() } else { Vec::new() };
        left_out.into_iter().chain(tree.skipped_manifest_warning()).fold(error, ProjectError::help)
    })?;
    detected_project.notes.extend(tree.skipped_manifest_warning());
    if let Some(text) = file.build.with_symlinks(&detected_project.dockerfile) {
        detected_project.dockerfile = text;
    }
    let optional_secrets = frameworks::overridable_inputs(&detected_project.dockerfile);
    Ok(BuildPlan::Image {
        dockerfile: detect::DOCKERFILE_PATH.to_owned(),
        generated: Some(detected_project),
        extended: None,
        inputs: PlanInputs { dockerfile: String::new(), tree: Some(tree.clone()) },
        optional_secrets,
    })
}

/// Returns the path of `[build] output` in the uploaded directory.
fn output_path(build: &BuildRules) -> Option<String> {
    let member = build.steps.member.as_deref().unwrap_or_default();
    build.steps.output.as_ref().map(|output| dockerfile::resolve(member, output))
}

/// Builds the error for a missing but required `temps.toml`.
#[must_use]
pub fn missing_file_error(path: &Path) -> ProjectError {
    let file_error = FileError::Missing { path: path.to_owned() };
    let error = ProjectError::new(file_error.to_string())
        .help("temps.toml specifies what to run, for example:")
        .help("");
    ProjectFile::example_lines().fold(error, ProjectError::help)
}

/// The properties of the directory and its `temps.toml` that determine the build plan.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct ProjectFacts {
    builder: Option<Builder>,
    dockerfile: DockerfileState,
    all_have_commands: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum DockerfileState {
    Present,
    /// `temps.toml` specifies a Dockerfile that does not exist.
    ConfiguredButMissing,
    None,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum BuildMethod {
    Bundle,
    Dockerfile,
    Detect(Option<Language>),
}

fn choose_build_method(
    facts: ProjectFacts,
    runtimes: AvailableRuntimes,
) -> Result<BuildMethod, ProjectError> {
    let image_method = match facts.dockerfile {
        DockerfileState::Present | DockerfileState::ConfiguredButMissing => BuildMethod::Dockerfile,
        DockerfileState::None => BuildMethod::Detect(None),
    };
    let no_containers_error = |reason: &str| {
        ProjectError::new(format!("{reason}, but no node of this cluster runs containers"))
            .help("check the nodes with  temps nodes list")
            .help("to run containers, a node needs Docker running, and its configuration must not set `runtime = \"process\"`")
    };
    match (facts.builder, runtimes) {
        (Some(Builder::Bundle), AvailableRuntimes::Containers) => {
            Err(ProjectError::new("`builder = \"bundle\"` needs a node that runs local processes, but all nodes of this cluster run containers")
                .help("remove `builder` from [build] to build an image, or add a node with `runtime = \"process\"`"))
        }
        (Some(Builder::Bundle), AvailableRuntimes::Both | AvailableRuntimes::Processes | AvailableRuntimes::Unknown) => Ok(BuildMethod::Bundle),
        (Some(builder), AvailableRuntimes::Processes) => {
            Err(no_containers_error(&format!("`builder = \"{}\"` builds an image", builder.name()))
                .help("to run the files directly, set `builder = \"bundle\"` under [build] in temps.toml, and give each process a command"))
        }
        (Some(Builder::Dockerfile), _) => Ok(BuildMethod::Dockerfile),
        (Some(Builder::Detected(language)), _) => Ok(BuildMethod::Detect(Some(language))),
        (None, AvailableRuntimes::Containers | AvailableRuntimes::Both) => Ok(image_method),
        (None, AvailableRuntimes::Processes) if facts.dockerfile == DockerfileState::Present && !facts.all_have_commands => {
            Err(no_containers_error("the directory has a Dockerfile")
                .help("to run the application without a container, set `command = \"…\"` under [processes.web] in temps.toml"))
        }
        (None, AvailableRuntimes::Processes) => Ok(BuildMethod::Bundle),
        (None, AvailableRuntimes::Unknown) if facts.dockerfile == DockerfileState::None && facts.all_have_commands => {
            Ok(BuildMethod::Bundle)
        }
        (None, AvailableRuntimes::Unknown) => Ok(image_method),
    }
}

#[cfg(test)]
mod tests {
    use temps_core::model::RuntimeKind::{Docker, Process};

    use super::{AvailableRuntimes, BuildMethod, DockerfileState, ProjectFacts, choose_build_method};
    use crate::file::{Builder, Language};

    #[test]
    fn derives_runtimes_from_nodes() {
        for (nodes, expected) in [
            (&[Docker, Docker][..], AvailableRuntimes::Containers),
            (&[Process, Docker], AvailableRuntimes::Both),
            (&[Process], AvailableRuntimes::Processes),
            (&[], AvailableRuntimes::Processes),
        ] {
            assert_eq!(AvailableRuntimes::from_nodes(nodes), expected);
        }
    }

    #[test]
    fn chooses_build_method() {
        let go = Builder::Detected(Language::Go);
        for (builder, dockerfile, all_have_commands, runtimes, expected) in [
            (
                None,
                DockerfileState::Present,
                true,
                AvailableRuntimes::Containers,
                Ok(BuildMethod::Dockerfile),
            ),
            (None, DockerfileState::None, true, AvailableRuntimes::Containers, Ok(BuildMethod::Detect(None))),
            (
                None,
                DockerfileState::ConfiguredButMissing,
                true,
                AvailableRuntimes::Both,
                Ok(BuildMethod::Dockerfile),
            ),
            (None, DockerfileState::Present, true, AvailableRuntimes::Processes, Ok(BuildMethod::Bundle)),
            (None, DockerfileState::None, false, AvailableRuntimes::Processes, Ok(BuildMethod::Bundle)),
            (
                None,
                DockerfileState::Present,
                false,
                AvailableRuntimes::Processes,
                Err("the directory has a Dockerfile, but no node of this cluster runs containers"),
            ),
            (
                Some(Builder::Bundle),
                DockerfileState::Present,
                false,
                AvailableRuntimes::Both,
                Ok(BuildMethod::Bundle),
            ),
            (
                Some(Builder::Bundle),
                DockerfileState::Present,
                false,
                AvailableRuntimes::Processes,
                Ok(BuildMethod::Bundle),
            ),
            (
                Some(Builder::Bundle),
                DockerfileState::None,
                true,
                AvailableRuntimes::Containers,
                Err(
                    "`builder = \"bundle\"` needs a node that runs local processes, but all nodes of this cluster run containers",
                ),
            ),
            (
                Some(go),
                DockerfileState::Present,
                true,
                AvailableRuntimes::Containers,
                Ok(BuildMethod::Detect(Some(Language::Go))),
            ),
            (
                Some(go),
                DockerfileState::None,
                true,
                AvailableRuntimes::Processes,
                Err("`builder = \"go\"` builds an image, but no node of this cluster runs containers"),
            ),
            (
                Some(Builder::Dockerfile),
                DockerfileState::None,
                true,
                AvailableRuntimes::Containers,
                Ok(BuildMethod::Dockerfile),
            ),
            (None, DockerfileState::None, true, AvailableRuntimes::Unknown, Ok(BuildMethod::Bundle)),
            (None, DockerfileState::None, false, AvailableRuntimes::Unknown, Ok(BuildMethod::Detect(None))),
            (None, DockerfileState::Present, true, AvailableRuntimes::Unknown, Ok(BuildMethod::Dockerfile)),
        ] {
            let facts = ProjectFacts { builder, dockerfile, all_have_commands };
            let method = choose_build_method(facts, runtimes).map_err(|error| error.message);
            assert_eq!(method, expected.map_err(str::to_owned), "{facts:?} {runtimes:?}");
        }
    }
}
