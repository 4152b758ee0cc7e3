//! Reads the keys of `[build]` that change a generated Dockerfile.

use serde::Serialize;
use toml::Spanned;

use super::validate::Problems;
use super::{Builder, raw};

/// Changes to the generated Dockerfile. An empty command removes its step.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct BuildSteps {
    /// The command that installs dependencies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub install: Option<String>,
    /// The command that builds the application.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub command: Option<String>,
    /// The directory of the workspace member to build and serve. It is safe to use unquoted in a shell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub member: Option<String>,
    /// The path of the built static site or compiled program. It is safe to use unquoted in a shell.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub output: Option<String>,
    /// Debian packages for both building and running.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub packages: Vec<String>,
}

impl BuildSteps {
    /// Returns the first key that is set.
    pub(crate) fn first_key(&self) -> Option<&'static str> {
        let keys = [
            ("install", self.install.is_some()),
            ("command", self.command.is_some()),
            ("member", self.member.is_some()),
            ("output", self.output.is_some()),
            ("packages", !self.packages.is_empty()),
        ];
        keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
    }
}

pub(super) fn parse(raw: &raw::Build, builder: Option<Builder>, problems: &mut Problems) -> BuildSteps {
    let steps = BuildSteps {
        install: raw.install.as_ref().map(|command| parse_command(command, problems)),
        command: raw.command.as_ref().map(|command| parse_command(command, problems)),
        member: raw.member.as_ref().map(|path| parse_path("member", "\"apps/web\"", path, problems)),
        output: raw
            .output
            .as_ref()
            .map(|path| parse_path("output", "\"dist\" or \"bin/server\"", path, problems)),
        packages: raw.packages.iter().flatten().map(|name| parse_package(name, problems)).collect(),
    };
    let other_builder =
        raw.builder.as_ref().filter(|_| matches!(builder, Some(Builder::Dockerfile | Builder::Bundle)));
    if let Some(key) = steps.first_key()
        && let Some(conflict) = raw.image.as_ref().or(raw.dockerfile.as_ref()).or(other_builder)
    {
        let message = format!(
            "`{key}` has no effect with this setting, because it changes only a generated Dockerfile"
        );
        problems.report_with_help(conflict.span(), message, format!("remove either this line or `{key}`"));
    }
    steps
}

fn parse_command(command: &Spanned<String>, problems: &mut Problems) -> String {
    if command.get_ref().trim().is_empty() {
        return String::new();
    }
    problems.check_command("the command", command).trim().replace("\r\n", "\n")
}

/// Validates a path and removes `./` and extra slashes. The project's directory itself is `.`.
fn parse_path(key: &str, examples: &str, value: &Spanned<String>, problems: &mut Problems) -> String {
    let path = value.get_ref();
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let normalized = if parts.is_empty() { ".".to_owned() } else { parts.join("/") };
    if path.is_empty()
        || path.starts_with('/')
        || parts.contains(&"..")
        || !crate::detect::is_safe_path(&normalized)
    {
        problems.report_with_help(
            value.span(),
            format!(
                "`{key}` must be a path inside the project directory, made of letters, digits and - _ . /"
            ),
            format!("use a path such as {examples}"),
        );
    }
    normalized
}

fn parse_package(value: &Spanned<String>, problems: &mut Problems) -> String {
    let name = value.get_ref();
    let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '+' | '-' | '.');
    // To apt, a final `-` means that the package is to be removed.
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || name.ends_with('-')
        || !name.chars().all(is_name_char)
    {
        problems.report_with_help(
            value.span(),
            format!("\"{name}\" is not the name of a Debian package"),
            "list one name in each entry, such as `packages = [\"ffmpeg\", \"libvips-dev\"]`",
        );
    }
    name.clone()
}
