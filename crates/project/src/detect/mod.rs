//! Generates a Dockerfile for a project that has none, based on its file names and a few manifest files.
//!
//! The Dockerfile uses a multi-stage build, runs as an unprivileged user without capabilities, and listens on
//! `$PORT`. Files that rarely change are copied first, so their layers stay cached. Tool versions come from
//! the project. Each language has a table of frameworks, which are recognized by their [signs](sign).

mod compiled;
mod go;
mod input;
mod java;
mod layers;
pub(crate) mod next;
pub(crate) mod nginx;
mod node;
mod php;
pub(crate) mod procfile;
mod python;
mod range;
mod report;
mod ruby;
mod rust;
mod sign;
mod site;
pub(crate) mod socket_io;
#[cfg(test)]
mod tests;
mod tree;
mod version;
mod writer;

use std::collections::BTreeSet;

use crate::ProjectError;
use crate::file::Language;

pub(crate) use compiled::split_path;
pub(crate) use input::DetectInput;
pub use report::Decision;
use report::Report;
pub(crate) use tree::{Tree, code_lines, scan};
pub(crate) use writer::is_safe_path;

/// The path of a generated Dockerfile in the packed directory.
pub(crate) const DOCKERFILE_PATH: &str = ".temps/Dockerfile";
/// The default port of generated images.
const PORT: u16 = 8080;
/// Files with the variables of a developer's machine, which often include secrets.
const DOTENV_FILES: [&str; 3] = ["**/.env", "**/.env.local", "**/.env.*.local"];

/// Files that identify a project, even beside a `package.json` or an `index.html`.
const SERVER_MARKERS: [(Language, &str); 11] = [
    (Language::Python, "requirements.txt"),
    (Language::Python, "pyproject.toml"),
    (Language::Python, "uv.lock"),
    (Language::Go, "go.mod"),
    (Language::Rust, "Cargo.toml"),
    (Language::Ruby, "Gemfile"),
    (Language::Php, "composer.json"),
    (Language::Php, "index.php"),
    (Language::Java, "pom.xml"),
    (Language::Java, "build.gradle"),
    (Language::Java, "build.gradle.kts"),
];
/// Files that identify a project without any of [`SERVER_MARKERS`], in order of precedence.
const OTHER_MARKERS: [(Language, &str); 11] = [
    (Language::Python, "Pipfile"),
    (Language::Python, "manage.py"),
    (Language::Go, "go.work"),
    (Language::Java, "settings.gradle"),
    (Language::Java, "settings.gradle.kts"),
    (Language::Node, "package.json"),
    (Language::Static, "index.html"),
    (Language::Php, "public/index.php"),
    (Language::Static, "public/index.html"),
    (Language::Python, "requirements/production.txt"),
    (Language::Python, "mkdocs.yml"),
];

/// A detected project and its generated Dockerfile.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct DetectedProject {
    pub language: Language,
    /// The detected files and chosen versions, such as `package.json, Node 22, npm`.
    pub summary: String,
    pub decisions: Vec<Decision>,
    pub dockerfile: String,
    /// The health check path to use if `temps.toml` sets none.
    pub health_path: Option<String>,
    /// Maximum concurrent requests per instance, if the generated start command has a fixed thread count.
    pub concurrency: Option<u32>,
    /// Patterns excluded from the bundle, unless `.dockerignore` re-includes them.
    pub excludes: Vec<String>,
    /// Warnings for the user.
    pub notes: Vec<String>,
}

/// What the module of a language produces.
struct Recipe {
    summary: String,
    dockerfile: String,
    /// Patterns to exclude from the bundle, after [`DOTENV_FILES`].
    excludes: Vec<String>,
}

/// Detects the project type and generates its Dockerfile.
///
/// # Errors
/// [`ProjectError`] if the project type or start command cannot be determined.
pub(crate) fn detect(input: DetectInput<'_>) -> Result<DetectedProject, ProjectError> {
    let mut report = Report::default();
    let language = match input.language() {
        Some(language) => {
            report.decide("builder", language.name(), "[build] in temps.toml");
            language
        }
        None => detect_language(input, &mut report)?,
    };
    if input.steps().member.is_some() && language != Language::Node {
        return Err(unsupported_member_error(language));
    }
    let detect_project = match language {
        Language::Static => site::detect,
        Language::Node => node::detect,
        Language::Python => python::detect,
        Language::Go => go::detect,
        Language::Rust => rust::detect,
        Language::Ruby => ruby::detect,
        Language::Php => php::detect,
        Language::Java => java::detect,
    };
    let Recipe { summary, dockerfile, excludes } = detect_project(input, &mut report)?;
    let excludes = DOTENV_FILES.map(str::to_owned).into_iter().chain(excludes).collect();
    let Report { mut decisions, mut notes, health_path, concurrency } = report;
    let health_path = health_path.filter(|_| input.has_default_health_check()).map(|(path, reason)| {
        decisions.push(Decision { subject: "health check", value: path.clone(), reason });
        path
    });
    if input.tree.has_file("dockerfile") && input.language().is_none() {
        notes.push("the file `dockerfile` is not used; rename it to `Dockerfile`".to_owned());
    }
    Ok(DetectedProject {
        language,
        summary,
        decisions,
        dockerfile,
        health_path,
        concurrency,
        excludes,
        notes,
    })
}

/// Returns the packages that the top-level manifests declare, in any language. Skips unreadable manifests.
pub(crate) fn package_names(tree: &Tree) -> BTreeSet<String> {
    let readers = [
        node::package_names,
        python::package_names,
        ruby::package_names,
        php::package_names,
        go::package_names,
        rust::package_names,
    ];
    readers.into_iter().flat_map(|read| read(tree)).collect()
}

pub(crate) fn is_known_project(tree: &Tree) -> bool {
    SERVER_MARKERS.iter().chain(&OTHER_MARKERS).any(|(_, name)| tree.has_file(name))
        || site::is_generated_site(tree)
}

/// Detects the project's language. Returns an error if the markers of several server languages are present.
fn detect_language(input: DetectInput<'_>, report: &mut Report) -> Result<Language, ProjectError> {
    let tree = input.tree;
    if input.steps().member.as_ref().is_some_and(|member| tree.has_file(&format!("{member}/package.json"))) {
        report.decide("builder", Language::Node.name(), "`member` in [build]");
        return Ok(Language::Node);
    }
    if !input.has_commands() && site::is_generated_site(tree) {
        return Ok(Language::Static);
    }
    let is_present = |(_, name): &(Language, &str)| tree.has_file(name);
    let mut markers: Vec<_> = SERVER_MARKERS.into_iter().filter(is_present).collect();
    markers.dedup_by_key(|(language, _)| *language);
    let starts_node = starts_node_server(tree);
    let (language, marker) = match markers[..] {
        [] if starts_node => (Language::Node, "package.json"),
        [] if tree.has_file("index.html")
            && !["package.json", "Procfile", "manage.py", "app.py", "main.py"]
                .iter()
                .any(|name| tree.has_file(name)) =>
        {
            (Language::Static, "index.html")
        }
        [] => {
            let configured = input.steps().output.as_ref().map(|_| (Language::Static, "`output` in [build]"));
            let generated =
                site::has_generator(tree).then_some((Language::Static, "a generator's configuration"));
            OTHER_MARKERS
                .into_iter()
                .find(is_present)
                .or(configured)
                .or(generated)
                .ok_or_else(unknown_project_error)?
        }
        [marker] => marker,
        _ => {
            let names: Vec<String> =
                markers.iter().map(|(language, _)| format!("\"{}\"", language.name())).collect();
            let message = format!("the directory matches several project types: {}", names.join(", "));
            let help =
                format!("set `builder = {}` under [build] in temps.toml, or add a Dockerfile", names[0]);
            return Err(ProjectError::new(message).help(help));
        }
    };
    if starts_node && language != Language::Node {
        report.warn(format!(
            "this is built as a {} project because of {marker}; if package.json describes the application, set `builder = \"node\"` in [build]",
            language.name()
        ));
    }
    report.decide("builder", language.name(), marker);
    Ok(language)
}

/// Returns whether `package.json` starts the server, rather than only building a frontend for an application
/// in another language. This check runs before the language is known, so it cannot use the per-language lists
/// of frameworks.
fn starts_node_server(tree: &Tree) -> bool {
    let is_python = |line: &str| ["gunicorn", "uvicorn", "python"].iter().any(|name| line.contains(name));
    let is_node =
        |line: &str| ["node ", "npm ", "yarn ", "pnpm ", "bun "].iter().any(|name| line.starts_with(name));
    tree.has_file("package.json")
        && (tree.text("package.json").contains("\"start\"")
            || tree.has_file("server.js")
            || procfile::web_command(tree).is_some_and(is_node))
        && !tree.text("manage.py").contains("django")
        && !procfile::web_command(tree).is_some_and(is_python)
}

fn unsupported_member_error(language: Language) -> ProjectError {
    let help = match language {
        Language::Go | Language::Rust | Language::Java => {
            "name the program or module with `output` in [build] instead"
        }
        Language::Static | Language::Node | Language::Python | Language::Ruby | Language::Php => {
            "remove `member`, and deploy the application's own directory or set `command` in [processes.web]"
        }
    };
    let message = format!(
        "`member` in [build] is for JavaScript workspaces, but this is a {} project",
        language.name()
    );
    ProjectError::new(message).help(help)
}

fn unknown_project_error() -> ProjectError {
    let describe = |language: &Language| {
        let markers = SERVER_MARKERS.iter().chain(&OTHER_MARKERS).filter(|(owner, _)| owner == language);
        format!("{} ({})", Vec::from_iter(markers.map(|(_, name)| *name)).join(" or "), language.name())
    };
    let descriptions: Vec<String> = Language::ALL.iter().map(describe).collect();
    ProjectError::new("there is no Dockerfile, and the project type could not be detected")
        .help(format!("looked for: Dockerfile, {}", descriptions.join(", ")))
        .help("if the application is in a subdirectory, deploy that; if it lacks such a file, add one")
        .help("or add a Dockerfile, or point to an existing one with `dockerfile = \"path\"` under [build] in temps.toml")
        .help("to run the files directly as local processes, set `builder = \"bundle\"` in [build]")
}

/// Builds the error for a project whose start command cannot be determined.
fn no_start_command_error(language: Language, candidates: &str) -> ProjectError {
    ProjectError::new(format!("cannot determine the start command of this {} project", language.name()))
        .help(format!("looked for: {candidates}"))
        .help("set the command in temps.toml:")
        .help("  [processes.web]")
        .help("  command = \"…\"        # listens on $PORT")
}
