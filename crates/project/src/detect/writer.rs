//! A Dockerfile writer with the instructions that all languages share.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;

use temps_core::containers::public_variables::SCRIPT_ARGUMENT;
use temps_core::names::{is_secret_name, is_variable_name};

use super::{DetectInput, PORT};

/// The unprivileged user ID for images that define no user. No common base image uses this ID.
pub(super) const USER_ID: u32 = 10_001;

/// Makes apt work in images of Debian 11 and earlier, whose packages have moved to Debian's archive. The
/// archive lacks Debian 11's security updates. Older images need theirs, because they have some installed.
const USE_DEBIAN_ARCHIVE: &str = "! grep -qsE ' (stretch|buster|bullseye) ' /etc/apt/sources.list \
     || sed -i '/bullseye-security/d; /-updates/d; s,//\\(deb\\|security\\)\\.,//archive.,' /etc/apt/sources.list";
/// File name of the entry point script. It must contain `entrypoint`, or nodes would bypass the script when
/// they run a process's command.
const ENTRYPOINT: &str = "temps-entrypoint";
/// First words of a command line that only a shell understands.
const SHELL_WORDS: [&str; 8] = ["exec", "cd", "export", "if", "for", "while", "source", "."];

/// Builds a Dockerfile one instruction at a time.
pub(super) struct DockerfileWriter {
    text: String,
    /// Argument names from `[build] args`. The values are passed to the container engine and never appear in
    /// the Dockerfile.
    args: Vec<String>,
    /// Secret names from `[build] secrets`.
    secrets: Vec<String>,
    /// Debian packages from `[build] packages`.
    packages: Vec<String>,
    /// The mount points of the volumes.
    volumes: Vec<String>,
    /// Whether the current stage already has the `ARG` instructions for `args`.
    args_declared: bool,
    /// Whether build steps run as [`USER_ID`]. If so, that user must own the mounted secrets.
    is_unprivileged: bool,
    /// Whether the steps of the current stage export the public variables.
    has_public_variables: bool,
}

impl DockerfileWriter {
    /// Starts a Dockerfile with a header comment that lists the detected files.
    pub(super) fn new(summary: &str, input: DetectInput<'_>) -> Self {
        let options = &input.file.build.options;
        Self {
            text: format!(
                "# Written by temps ({summary}).\n# Save it as Dockerfile to change it; then that one is used.\n"
            ),
            args: options
                .args
                .keys()
                .chain(temps_core::derived::build_argument_names(&input.file.spec))
                .filter(|name| is_variable_name(name))
                .cloned()
                .collect(),
            secrets: options.secrets.iter().filter(|name| is_secret_name(name)).cloned().collect(),
            packages: input.steps().packages.clone(),
            volumes: input.file.spec.volumes.values().filter(|path| is_safe_path(path)).cloned().collect(),
            args_declared: false,
            is_unprivileged: false,
            has_public_variables: false,
        }
    }

    pub(super) fn line(&mut self, instruction: impl AsRef<str>) -> &mut Self {
        self.text.push_str(instruction.as_ref());
        self.text.push('\n');
        self
    }

    /// Starts a new stage, optionally named.
    pub(super) fn from(&mut self, image: &str, name: Option<&str>) -> &mut Self {
        self.text.push('\n');
        (self.args_declared, self.is_unprivileged, self.has_public_variables) = (false, false, false);
        match name {
            Some(name) => self.line(format!("FROM {image} AS {name}")),
            None => self.line(format!("FROM {image}")),
        }
    }

    /// Adds an `ENV` instruction, unless `pairs` is empty. Values are not quoted.
    pub(super) fn env(&mut self, pairs: &[(&str, &str)]) -> &mut Self {
        if pairs.is_empty() {
            return self;
        }
        let assignments: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        self.line(format!("ENV {}", assignments.join(" ")))
    }

    /// Installs these Debian packages and those of `[build] packages`. Each stage that builds or runs the
    /// application calls this once.
    pub(super) fn install_packages(&mut self, packages: &[&str]) -> &mut Self {
        let packages: BTreeSet<&str> =
            packages.iter().copied().chain(self.packages.iter().map(String::as_str)).collect();
        if packages.is_empty() {
            return self;
        }
        self.line(format!(
            "RUN {USE_DEBIAN_ARCHIVE}; apt-get update && DEBIAN_FRONTEND=noninteractive apt-get install -y --no-install-recommends {} \
             && rm -rf /var/lib/apt/lists/*",
            Vec::from_iter(packages).join(" ")
        ))
    }

    /// Adds a `COPY` from the build context, unless `names` is empty. File names are not quoted.
    pub(super) fn copy(&mut self, names: &[&str], destination: &str) -> &mut Self {
        if names.is_empty() {
            return self;
        }
        self.line(format!("COPY {} {destination}", names.join(" ")))
    }

    /// Gives the stage's remaining steps the variables that JavaScript tools write into pages. Call it after the
    /// installation of packages, so that a changed value does not repeat that.
    pub(super) fn use_public_variables(&mut self) -> &mut Self {
        self.has_public_variables = true;
        self.line(format!("ARG {SCRIPT_ARGUMENT}"))
    }

    /// Adds an install or build step, which receives the build arguments and secrets as environment
    /// variables.
    pub(super) fn step(&mut self, command: impl AsRef<str>) -> &mut Self {
        self.step_with_caches(&[], command)
    }

    /// Adds a [`step`](Self::step) with cache mounts, which persist across builds but are not part of the
    /// image. Each is a path, which mount options such as `,sharing=locked` may follow.
    pub(super) fn step_with_caches(&mut self, caches: &[&str], command: impl AsRef<str>) -> &mut Self {
        if !std::mem::replace(&mut self.args_declared, true) {
            self.text.extend(self.args.iter().map(|name| format!("ARG {name}\n")));
        }
        let uid_option = if self.is_unprivileged { format!(",uid={USER_ID}") } else { String::new() };
        let cache_mounts = caches.iter().map(|path| format!("--mount=type=cache,target={path} "));
        let secrets = self.secrets.iter().map(|name| format!("--mount=type=secret,id={name}{uid_option} "));
        let exports =
            self.secrets.iter().filter(|name| is_variable_name(name)).map(|name| export_secret(name));
        let mounts: String = cache_mounts.chain(secrets).collect();
        let command = command.as_ref();
        let public = self.has_public_variables.then(|| format!("eval \"${SCRIPT_ARGUMENT}\"; "));
        let script = format!("{}{command}", public.into_iter().chain(exports).collect::<String>());
        // The Dockerfile parser would take these for the end of the instruction, a here-document or an option.
        if command.contains(char::is_control)
            || command.contains("<<")
            || command.ends_with('\\')
            || command.starts_with('-')
        {
            return self.line(format!("RUN {mounts}[\"sh\", \"-ec\", {}]", json_quote(&script)));
        }
        self.line(format!("RUN {mounts}{script}"))
    }

    /// Adds a [step](Self::step_with_caches) that also mounts `secret`, if the cluster provides that secret.
    pub(super) fn step_with_secret(&mut self, secret: &str, caches: &[&str], command: &str) -> &mut Self {
        if self.secrets.iter().any(|name| name == secret) {
            return self.step_with_caches(caches, command);
        }
        self.secrets.push(secret.to_owned());
        self.step_with_caches(caches, command).secrets.pop();
        self
    }

    /// Returns whether steps receive a build argument or secret with this name.
    pub(super) fn has_arg_or_secret(&self, name: &str) -> bool {
        self.args.iter().chain(&self.secrets).any(|input| input == name)
    }

    /// Runs the rest of the stage as the user created by [`create_user`](Self::create_user).
    pub(super) fn switch_to_app_user(&mut self) -> &mut Self {
        self.is_unprivileged = true;
        self.line("USER app")
    }

    /// Creates a user with ID [`USER_ID`] and makes it the owner of `/app` and the volume mount points.
    pub(super) fn create_user(&mut self) -> &mut Self {
        self.line(format!("RUN useradd --uid {USER_ID} --home-dir /app --no-create-home app"))
            .create_dirs("app", "/app")
    }

    /// Creates `app_dir` (unless empty) and the mount points, owned by `user`. A new volume inherits its
    /// owner from the directory in the image.
    pub(super) fn create_dirs(&mut self, user: &str, app_dir: &str) -> &mut Self {
        let mut paths = Vec::new();
        for path in std::iter::once(app_dir).chain(self.volumes.iter().map(String::as_str)) {
            // List the intermediate directories too. Otherwise `install` would create them owned by root.
            let parents = path.match_indices('/').map(|(index, _)| &path[..index]);
            paths.extend(parents.filter(|parent| Path::new(parent).starts_with("/app")).chain([path]));
        }
        let mut seen = BTreeSet::new();
        paths.retain(|path| !path.is_empty() && seen.insert(*path));
        if paths.is_empty() {
            return self;
        }
        self.line(format!("RUN install -d -o {user} -g {user} {}", paths.join(" ")))
    }

    /// Creates `/tmp` and the mount points in an image without a shell, by copying an empty directory from
    /// the build stage.
    pub(super) fn create_dirs_by_copy(&mut self, user: u32) -> &mut Self {
        let paths: BTreeSet<String> = self.volumes.iter().cloned().chain(["/tmp".to_owned()]).collect();
        for path in paths {
            self.line(format!("COPY --from=build --chown={user}:{user} /out/empty {path}"));
        }
        self
    }

    /// Installs a shell script as the program `name`. The stage must still run as root.
    pub(super) fn program(&mut self, name: &str, script: &str) -> &mut Self {
        let path = format!("/usr/local/bin/{name}");
        let script = script.replace('\'', "'\\''");
        self.line(format!("RUN printf '%s\\n' '#!/bin/sh' '{script}' > {path} && chmod +x {path}"))
    }

    /// Makes `script` run before any command, including those from `temps.toml`, which replace `CMD`.
    pub(super) fn entrypoint(&mut self, script: &str) -> &mut Self {
        self.program(ENTRYPOINT, &format!("{script}; exec \"$@\""))
            .line(format!("ENTRYPOINT [\"/usr/local/bin/{ENTRYPOINT}\"]"))
    }

    /// Adds an [entry point](Self::entrypoint) that gives these variables the value of `PORT`, unless they are set.
    pub(super) fn export_port_as(&mut self, names: &[&str]) -> &mut Self {
        let assignments = Vec::from_iter(names.iter().map(|name| format!("{name}=\"${{{name}:-$PORT}}\"")));
        self.entrypoint(&format!("export {}", assignments.join(" ")))
    }

    /// Adds an exec-form `CMD`, so the program receives signals directly.
    pub(super) fn command(&mut self, words: &[&str]) -> &mut Self {
        let words: Vec<String> = words.iter().map(|word| json_quote(word)).collect();
        self.line(format!("CMD [{}]", words.join(", ")))
    }

    /// Adds a `CMD` that runs a shell command line.
    pub(super) fn shell_command(&mut self, line: &str) -> &mut Self {
        self.command(&["sh", "-c", &prefix_with_exec(line)])
    }

    pub(super) fn expose_port(&mut self) -> &mut Self {
        self.line(format!("EXPOSE {PORT}"))
    }

    pub(super) fn finish(self) -> String {
        self.text
    }
}

/// Returns whether a path can be written into a Dockerfile or a shell command without quotes.
pub(crate) fn is_safe_path(path: &str) -> bool {
    let is_safe = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'/' | b'-' | b'_' | b'.');
    !path.is_empty() && !path.starts_with('-') && path.bytes().all(is_safe)
}

/// Quotes text as a JSON string, for exec-form instructions.
fn json_quote(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => {
                out.push('\\');
                out.push(c);
            }
            c if c.is_control() => {
                write!(out, "\\u{:04x}", u32::from(c)).expect("writing to a String cannot fail")
            }
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// Prefixes a command with `exec`, so the program replaces the shell and receives signals. Compound commands
/// are left unchanged.
pub(super) fn prefix_with_exec(line: &str) -> String {
    let line = line.trim();
    let is_compound = has_shell_operators(line);
    let first_word = line.split_whitespace().next().unwrap_or_default();
    if is_compound || first_word.is_empty() || SHELL_WORDS.contains(&first_word) {
        line.to_owned()
    } else if first_word.contains('=') {
        format!("exec env {line}")
    } else {
        format!("exec {line}")
    }
}

/// Returns whether the line contains shell operators outside of quotes.
fn has_shell_operators(line: &str) -> bool {
    let mut quote = None;
    let mut escaped = false;
    for c in line.chars() {
        match (quote, c) {
            _ if escaped => escaped = false,
            (Some('"') | None, '\\') => escaped = true,
            (Some(open_quote), c) if open_quote == c => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(c),
            (None, ';' | '&' | '|' | '\n' | '(' | '`' | '<' | '>') => return true,
            (None, _) => {}
        }
    }
    false
}

/// Splits a command line into arguments, or returns `None` if it needs a shell.
pub(super) fn split_args(line: &str) -> Option<Vec<&str>> {
    let is_safe = |c: char| {
        c.is_ascii_alphanumeric() || matches!(c, ' ' | '-' | '_' | '.' | '/' | ':' | '@' | ',' | '+' | '=')
    };
    let words: Vec<&str> = line.split_whitespace().collect();
    let is_program = |word: &&str| !word.contains('=') && !SHELL_WORDS.contains(word);
    (line.chars().all(is_safe) && words.first().is_some_and(is_program)).then_some(words)
}

/// Returns shell code that exports a mounted secret. The `env` mount option would need Dockerfile syntax 1.10,
/// which older engines lack. The dot keeps the shell from removing the value's final newlines.
fn export_secret(name: &str) -> String {
    let path = format!("/run/secrets/{name}");
    format!("[ ! -f {path} ] || {{ {name}=\"$(cat {path} && echo .)\"; export {name}=\"${{{name}%.}}\"; }}; ")
}

#[cfg(test)]
mod tests {
    use super::{USE_DEBIAN_ARCHIVE, json_quote, prefix_with_exec, split_args};

    #[test]
    #[cfg(unix)]
    fn a_step_reads_a_secret_unchanged() {
        let directory = tempfile::tempdir().unwrap();
        let script = super::export_secret("KEY").replace("/run/secrets/", "") + "printenv KEY";
        for value in ["one\ntwo\n\n", "", " a.", "$HOME `id` \"'\\n *"] {
            std::fs::write(directory.path().join("KEY"), value).unwrap();
            let output =
                std::process::Command::new("sh").args(["-ec", &script]).current_dir(&directory).output();
            assert_eq!(String::from_utf8(output.unwrap().stdout).unwrap(), format!("{value}\n"));
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn old_debian_uses_the_archive() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("sources.list");
        for (before, after) in [
            ("//deb.x buster main\n//deb.x buster-updates main\n", "//archive.x buster main\n"),
            (
                "//deb.x buster main\n//security.x buster/updates\n",
                "//archive.x buster main\n//archive.x buster/updates\n",
            ),
            ("//deb.x bullseye main\n//deb.x bullseye-security main\n", "//archive.x bullseye main\n"),
            ("//deb.x bookworm main\n", "//deb.x bookworm main\n"),
        ] {
            std::fs::write(&path, before).unwrap();
            let script = USE_DEBIAN_ARCHIVE.replace("/etc/apt/", "");
            std::process::Command::new("sh").args(["-c", &script]).current_dir(&directory).status().unwrap();
            assert_eq!(std::fs::read_to_string(&path).unwrap(), after);
        }
    }

    #[test]
    fn adds_exec_to_simple_commands() {
        for (line, expected) in [
            ("gunicorn app:app --bind 0.0.0.0:$PORT", "exec gunicorn app:app --bind 0.0.0.0:$PORT"),
            ("A=1 node x", "exec env A=1 node x"),
            ("./migrate && ./server", "./migrate && ./server"),
            ("exec x", "exec x"),
            ("gunicorn 'app:create_app()'", "exec gunicorn 'app:create_app()'"),
            ("x \"a;b\" \\; y", "exec x \"a;b\" \\; y"),
            ("x 'a' ; y", "x 'a' ; y"),
            ("cd x", "cd x"),
        ] {
            assert_eq!(prefix_with_exec(line), expected);
        }
    }

    #[test]
    fn splits_and_quotes_arguments() {
        assert_eq!(split_args("node server.js --port=1"), Some(vec!["node", "server.js", "--port=1"]));
        for line in ["A=1 node x", "node $X", "a && b", "node 'x'", "", "node *", "exec node x", ". ./run"] {
            assert_eq!(split_args(line), None, "{line}");
        }
        assert_eq!(json_quote("a\"b\\c\n$"), "\"a\\\"b\\\\c\\u000a$\"");
    }
}
