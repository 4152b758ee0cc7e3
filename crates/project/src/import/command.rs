//! Writes the commands of `temps.toml`. Secrets and variables without a value become references that the shell
//! expands in the container.

use std::path::{Path, PathBuf};

use temps_core::names::is_variable_name;

use super::draft::Draft;
use super::files::read_small_file;
use super::limits::Budget;
use super::placeholder::{self, Part};
use super::values::join_path;
use crate::dockerfile::{Dockerfile, Stage};
use crate::file::DOCKERFILE;

/// Official images whose entry point, if any, only runs the command that follows it.
const PLAIN_IMAGES: [&str; 12] = [
    "scratch", "alpine", "busybox", "debian", "ubuntu", "golang", "node", "nginx", "php", "python", "ruby",
    "rust",
];
/// Maximum size of a Dockerfile to search for an entry point. It is read for each service.
const MAX_DOCKERFILE_BYTES: usize = 128 << 10;

impl Draft {
    /// Returns the command line that runs exactly `words`.
    pub(super) fn command_from_words(&mut self, words: &[String]) -> String {
        words.iter().for_each(|word| self.note_unusual_space(word));
        let mut line = Vec::new();
        for word in self.secrets.hide_in_words(words) {
            let quote_part = |part| match part {
                Part::Text(text) => quote(text),
                Part::Missing(_) | Part::Secret(_) => format!("\"${}\"", self.reference(part)),
            };
            let quoted: String = placeholder::parts(&word).map(quote_part).collect();
            line.push(if quoted.is_empty() { "''".to_owned() } else { quoted });
        }
        line.join(" ")
    }

    /// Returns a shell command without its secrets.
    pub(super) fn command_from_line(&mut self, line: &str) -> String {
        self.note_unusual_space(line);
        let (mut result, mut open_quote, mut is_escaped) = (String::new(), None, false);
        for part in placeholder::parts(&self.secrets.hide(line.trim())) {
            let Part::Text(text) = part else {
                let name = self.reference(part);
                result.push_str(&match open_quote {
                    Some('"') => format!("${{{name}}}"),
                    Some(_) => format!("'\"${name}\"'"),
                    None => format!("\"${name}\""),
                });
                continue;
            };
            for c in text.chars() {
                match (open_quote, c) {
                    _ if is_escaped => is_escaped = false,
                    (None | Some('"'), '\\') => is_escaped = true,
                    (None, '"' | '\'') => open_quote = Some(c),
                    (Some(quote), c) if quote == c => open_quote = None,
                    _ => {}
                }
            }
            result.push_str(text);
        }
        result
    }

    fn note_unusual_space(&mut self, text: &str) {
        if let Some(space) = text.chars().find(|c| c.is_whitespace() && !c.is_ascii()) {
            self.add_note(format!(
                "A command contains an unusual space (U+{:04X}), which separates no words.",
                u32::from(space)
            ));
        }
    }

    /// Returns the variable that stands for a placeholder, and asks the user to set it.
    fn reference(&mut self, part: Part<'_>) -> String {
        let name = match part {
            Part::Secret(name) => self.secrets.variable_for(name),
            Part::Missing(name) | Part::Text(name) => name,
        };
        let name = if is_variable_name(name) { name.to_owned() } else { "SECRET".to_owned() };
        if matches!(part, Part::Secret(_)) {
            self.require_secret(&name);
        } else if self.get("env", &name).is_none() {
            self.missing_variables.insert(name.clone());
        }
        self.add_note(format!("A command reads {name} when it starts, which needs /bin/sh in the image."));
        name
    }

    /// Sets a process's `entrypoint` and `command` with Docker's meaning: `command` is appended to the entry
    /// point, and a new entry point discards the image's command.
    pub(super) fn set_invocation(
        &mut self,
        section: &str,
        entrypoint: Option<&[String]>,
        command: &[String],
        root: &Path,
    ) {
        let Some(entrypoint) = entrypoint else {
            let line = self.command_from_words(command);
            return self.set_appended_command(section, line, root);
        };
        let words = [entrypoint, command].concat();
        let is_short = |word: &String| word.len() < 200 && placeholder::first(word).is_none();
        // Only `command` can refer to variables, or hold a long script.
        if !entrypoint.is_empty() && self.secrets.hide_in_words(&words).iter().all(is_short) {
            self.set(section, "entrypoint", entrypoint.to_vec());
            let line = self.command_from_words(command);
            self.set_appended_command(section, line, root);
        } else {
            self.set(section, "entrypoint", Vec::<String>::new());
            let line = self.command_from_words(&words);
            self.set_some(section, "command", Some(line).filter(|line| !line.is_empty()));
        }
    }

    /// Sets a command that is appended to the entry point. `[build]` must be complete.
    pub(super) fn set_appended_command(&mut self, section: &str, line: String, root: &Path) {
        if line.is_empty() {
            return;
        }
        self.set(section, "command", line);
        if self.get(section, "entrypoint").is_some() || self.may_have_entrypoint(root) {
            self.set(section, "keep_entrypoint", true);
        }
    }

    pub(super) fn build_context(&self, root: &Path) -> PathBuf {
        let context = self.get("build", "context").and_then(toml::Value::as_str);
        root.join(join_path(&self.directory, context.unwrap_or(".")))
    }

    /// Returns the settings of the image that the project's Dockerfile builds.
    pub(super) fn read_image(&self, root: &Path) -> Option<Stage> {
        let setting = |key| self.get("build", key).and_then(toml::Value::as_str);
        let path = self.build_context(root).join(setting("dockerfile").unwrap_or(DOCKERFILE));
        let text = read_small_file(&path, MAX_DOCKERFILE_BYTES, &mut Budget::default())?;
        let arguments = self.get("build", "args").and_then(|table| table.clone().try_into().ok());
        let target = setting("target").map(str::to_lowercase);
        Some(Dockerfile::parse_with_arguments(&text, target.as_deref(), &arguments.unwrap_or_default()).image)
    }

    /// Returns `false` if the image is known to run any command as it is. `root` is the application's directory.
    pub(super) fn may_have_entrypoint(&self, root: &Path) -> bool {
        let setting = |key| self.get("build", key).and_then(toml::Value::as_str);
        if setting("image").is_some() {
            return true;
        }
        let Some(image) = self.read_image(root) else {
            // Without a Dockerfile, one is generated.
            return setting("dockerfile").is_some() || self.build_context(root).join(DOCKERFILE).exists();
        };
        let base = image.base.trim_start_matches("docker.io/").trim_start_matches("library/");
        !image.entrypoint.is_empty() || !PLAIN_IMAGES.contains(&base.split([':', '@']).next().unwrap_or(base))
    }
}

fn quote(text: &str) -> String {
    if text.bytes().all(|b| b.is_ascii_alphanumeric() || b"+,-./:=@_%".contains(&b)) {
        text.to_owned()
    } else {
        format!("'{}'", text.replace('\'', r"'\''"))
    }
}
