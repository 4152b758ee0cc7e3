//! Reads the keys of `[build]` that change a generated Dockerfile.

use super::Builder;
use super::entry::Entry;

/// Changes to the generated Dockerfile. An empty command removes its step.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct BuildSteps {
    /// The command that installs dependencies.
    pub install: Option<String>,
    /// The command that builds the application.
    pub command: Option<String>,
    /// The directory of the workspace member to build and serve. It is safe to use unquoted in a shell.
    pub member: Option<String>,
    /// The path of the built static site or compiled program. It is safe to use unquoted in a shell.
    pub output: Option<String>,
    /// Debian packages for both building and running.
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

pub(super) fn parse(section: Entry<'_>, builder: Option<Builder>) -> BuildSteps {
    let steps = BuildSteps {
        install: section.get("install").map(parse_command),
        command: section.get("command").map(parse_command),
        member: section.get("member").map(|path| parse_path("member", "\"apps/web\"", path)),
        output: section.get("output").map(|path| parse_path("output", "\"dist\" or \"bin/server\"", path)),
        packages: section.at("packages").items().map(parse_package).collect(),
    };
    let other_builder =
        section.get("builder").filter(|_| matches!(builder, Some(Builder::Dockerfile | Builder::Bundle)));
    if let Some(key) = steps.first_key()
        && let Some(conflict) = section.get("image").or(section.get("dockerfile")).or(other_builder)
    {
        let message = format!(
            "`{key}` has no effect with this setting, because it changes only a generated Dockerfile"
        );
        conflict.report_with_help(message, format!("remove either this line or `{key}`"));
    }
    steps
}

fn parse_command(command: Entry<'_>) -> String {
    if command.text().trim().is_empty() {
        return String::new();
    }
    command.command("the command").trim().replace("\r\n", "\n")
}

/// Validates a path and removes `./` and extra slashes. The project's directory itself is `.`.
fn parse_path(key: &str, examples: &str, value: Entry<'_>) -> String {
    let path = value.text();
    let parts: Vec<&str> = path.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let normalized = if parts.is_empty() { ".".to_owned() } else { parts.join("/") };
    if path.is_empty()
        || path.starts_with('/')
        || parts.contains(&"..")
        || !crate::detect::is_safe_path(&normalized)
    {
        value.report_with_help(
            format!(
                "`{key}` must be a path inside the project directory, made of letters, digits and - _ . /"
            ),
            format!("use a path such as {examples}"),
        );
    }
    normalized
}

fn parse_package(value: Entry<'_>) -> String {
    let name = value.text();
    let is_name_char = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '+' | '-' | '.');
    // To apt, a final `-` means that the package is to be removed.
    if !name.starts_with(|c: char| c.is_ascii_alphanumeric())
        || name.ends_with('-')
        || !name.chars().all(is_name_char)
    {
        value.report_with_help(
            format!("\"{name}\" is not the name of a Debian package"),
            "list one name in each entry, such as `packages = [\"ffmpeg\", \"libvips-dev\"]`",
        );
    }
    name.to_owned()
}
