//! Reads `[build]` and `[release]`: how the project is built, and the command that runs once before a release
//! starts.

use std::collections::BTreeMap;

use temps_core::model::{BuildOptions, Millis, ReleaseCommand};

use super::entry::Entry;
use super::{BuildSteps, build_steps, container, symlinks};

pub const DOCKERFILE: &str = "Dockerfile";
const DEFAULT_BUILD_TIMEOUT: Millis = 30 * 60_000;
const DEFAULT_RELEASE_TIMEOUT: Millis = 10 * 60_000;

/// The resolved `[build]` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BuildRules {
    /// The build context, relative to the directory containing `temps.toml`. Defaults to that directory.
    pub context: Option<String>,
    /// The Dockerfile's path within the build context, if set.
    pub dockerfile: Option<String>,
    pub builder: Option<Builder>,
    pub timeout: Millis,
    pub options: BuildOptions,
    pub steps: BuildSteps,
    /// Symbolic links to create in the image: each path, and its target.
    pub symlinks: BTreeMap<String, String>,
    /// A prebuilt image to deploy instead of building one.
    pub image: Option<String>,
}

impl Default for BuildRules {
    fn default() -> Self {
        Self {
            context: None,
            dockerfile: None,
            builder: None,
            timeout: DEFAULT_BUILD_TIMEOUT,
            options: BuildOptions::default(),
            steps: BuildSteps::default(),
            symlinks: BTreeMap::new(),
            image: None,
        }
    }
}

/// How a directory is turned into a runnable artifact.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Builder {
    /// Build an image from the project's Dockerfile.
    Dockerfile,
    /// Build an image from a Dockerfile generated for this language.
    Detected(Language),
    /// Skip the build and run the files directly as local processes.
    Bundle,
}

/// Project types for which a Dockerfile can be generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Language {
    Static,
    /// A JavaScript or TypeScript server, or a static site with a build step.
    Node,
    Python,
    Go,
    Rust,
    Ruby,
    Php,
    /// Java and other JVM languages.
    Java,
}

impl Language {
    /// All languages, in the order the documentation lists them.
    pub const ALL: [Language; 8] = [
        Language::Static,
        Language::Node,
        Language::Python,
        Language::Go,
        Language::Rust,
        Language::Ruby,
        Language::Php,
        Language::Java,
    ];

    /// Returns the name used in `temps.toml`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Language::Static => "static",
            Language::Node => "node",
            Language::Python => "python",
            Language::Go => "go",
            Language::Rust => "rust",
            Language::Ruby => "ruby",
            Language::Php => "php",
            Language::Java => "java",
        }
    }
}

impl Builder {
    /// Returns the name used in `temps.toml`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Builder::Dockerfile => "dockerfile",
            Builder::Detected(language) => language.name(),
            Builder::Bundle => "bundle",
        }
    }

    #[must_use]
    pub fn from_name(name: &str) -> Option<Builder> {
        Self::variants().into_iter().find(|builder| builder.name() == name)
    }

    #[must_use]
    pub fn variants() -> Vec<Builder> {
        let mut builders = vec![Builder::Dockerfile];
        builders.extend(Language::ALL.map(Builder::Detected));
        builders.push(Builder::Bundle);
        builders
    }
}

pub(super) fn parse_build_rules(section: Entry<'_>) -> BuildRules {
    let builder = section.get("builder").and_then(parse_builder);
    if let (Some(path), Some(builder)) = (section.get("dockerfile"), builder)
        && builder != Builder::Dockerfile
    {
        let message = format!("`dockerfile` has no effect with `builder = \"{}\"`", builder.name());
        path.report_with_help(message, "remove either `dockerfile` or `builder`");
    }
    if let Some(image) = section.get("image") {
        if let Some(setting) =
            ["dockerfile", "builder", "context", "target"].iter().find_map(|key| section.get(key))
        {
            let help = "remove either `image` or the build settings";
            setting.report_with_help("build settings have no effect when `image` is set", help);
        }
        if image.text().trim().is_empty() {
            image.report("`image` must be an image name, such as \"postgres:17\"");
        }
    }
    BuildRules {
        image: section.at("image").read(),
        options: container::parse_build_options(section),
        steps: build_steps::parse(section, builder),
        symlinks: symlinks::parse(section),
        context: section.get("context").map(parse_context),
        dockerfile: section.get("dockerfile").map(parse_dockerfile),
        builder,
        timeout: section.at("timeout").positive_duration("timeout").unwrap_or(DEFAULT_BUILD_TIMEOUT),
    }
}

fn parse_builder(entry: Entry<'_>) -> Option<Builder> {
    let builder = Builder::from_name(entry.text());
    if builder.is_none() {
        let names: Vec<String> =
            Builder::variants().iter().map(|builder| format!("\"{}\"", builder.name())).collect();
        let message = format!("unknown builder \"{}\"", entry.text());
        entry.report_with_help(message, format!("known: {}", names.join(", ")));
    }
    builder
}

/// Validates the build context path, which must be relative so that it works on every machine. Does not check
/// that the path exists.
fn parse_context(entry: Entry<'_>) -> String {
    let path = entry.text();
    if path.is_empty() || path.starts_with('/') || path.contains(char::is_control) {
        let message = "`context` must be the directory to upload, as a path relative to temps.toml";
        entry.report_with_help(message, "for example, use \"../..\" in apps/web/temps.toml");
    }
    path.to_owned()
}

/// Validates the Dockerfile path and removes `./` and repeated slashes.
fn parse_dockerfile(entry: Entry<'_>) -> String {
    let path = entry.text();
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    if path.starts_with('/') || parts.is_empty() || parts.contains(&"..") || path.ends_with('/') {
        let message = "`dockerfile` must be the path of a file inside the project directory";
        entry.report_with_help(message, "use a path such as \"Dockerfile\" or \"deploy/Dockerfile\"");
    }
    if path.contains(char::is_control) {
        entry.report("the `dockerfile` path contains a control character");
    }
    parts.join("/")
}

pub(super) fn parse_release_command(section: Entry<'_>) -> Option<ReleaseCommand> {
    if section.get("command").is_none() {
        let help = "add a line such as `command = \"./migrate up\"`, or remove [release]";
        section.report_with_help("[release] has no command", help);
    }
    Some(ReleaseCommand {
        timeout: section.at("timeout").positive_duration("timeout").unwrap_or(DEFAULT_RELEASE_TIMEOUT),
        command: section.get("command")?.command("the release command"),
        keep_entrypoint: section.at("keep_entrypoint").is_on(),
        rehearse: section.at("rehearse").is_on(),
        max_blocking: section.at("max_blocking").duration(),
    })
}
