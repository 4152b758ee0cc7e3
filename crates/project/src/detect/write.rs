//! The instructions that several kinds of Dockerfiles have in common.

use std::fmt::Write as _;

use temps_core::model::BuildOptions;
use temps_core::names::{is_secret, is_variable};

use super::PORT;

/// The user of images that bring none: without a name in common images, and without rights.
pub(super) const USER: u32 = 10_001;

/// A Dockerfile that grows by instructions.
pub(super) struct Script {
    text: String,
    /// Names of `[build] args`. Their values go to the engine and never appear in the Dockerfile.
    args: Vec<String>,
    /// Names of `[build] secrets`.
    secrets: Vec<String>,
    /// Whether the current stage has declared `args`.
    has_args: bool,
    /// Whether steps run as [`USER`], who must then own the mounted secrets.
    is_unprivileged: bool,
}

impl Script {
    /// Starts a Dockerfile with a comment that names the detected files.
    pub(super) fn new(seen: &str, options: &BuildOptions) -> Self {
        Self {
            text: format!(
                "# Written by temps ({seen}).\n# Save it as Dockerfile to change it; then that one is used.\n"
            ),
            args: options.args.keys().filter(|name| is_variable(name)).cloned().collect(),
            secrets: options.secrets.iter().filter(|name| is_secret(name)).cloned().collect(),
            has_args: false,
            is_unprivileged: false,
        }
    }

    pub(super) fn line(&mut self, instruction: impl AsRef<str>) -> &mut Self {
        self.text.push_str(instruction.as_ref());
        self.text.push('\n');
        self
    }

    /// A stage; a comment says what it is for where there is one.
    pub(super) fn from(&mut self, image: &str, name: Option<&str>) -> &mut Self {
        self.text.push('\n');
        (self.has_args, self.is_unprivileged) = (false, false);
        match name {
            Some(name) => self.line(format!("FROM {image} AS {name}")),
            None => self.line(format!("FROM {image}")),
        }
    }

    /// `ENV` with plain values.
    pub(super) fn env(&mut self, pairs: &[(&str, &str)]) -> &mut Self {
        let pairs: Vec<String> = pairs.iter().map(|(name, value)| format!("{name}={value}")).collect();
        self.line(format!("ENV {}", pairs.join(" ")))
    }

    /// `COPY` of names from the context, quoted where they need it.
    pub(super) fn copy(&mut self, names: &[&str], to: &str) -> &mut Self {
        self.line(format!("COPY {} {to}", names.join(" ")))
    }

    /// An install or build step, which gets the build arguments and secrets as environment variables.
    pub(super) fn step(&mut self, command: impl AsRef<str>) -> &mut Self {
        self.cached(&[], command)
    }

    /// A [`step`](Self::step) with cache mounts, which later builds reuse and the image does not keep.
    pub(super) fn cached(&mut self, caches: &[&str], command: impl AsRef<str>) -> &mut Self {
        if !std::mem::replace(&mut self.has_args, true) {
            self.text.extend(self.args.iter().map(|name| format!("ARG {name}\n")));
        }
        let owner = if self.is_unprivileged { format!(",uid={USER}") } else { String::new() };
        let caches = caches.iter().map(|path| format!("--mount=type=cache,target={path} "));
        let secrets = self.secrets.iter().map(|name| format!("--mount=type=secret,id={name}{owner} "));
        // The `env` option of secret mounts needs Dockerfile syntax 1.10, which older engines lack.
        let exports = self.secrets.iter().filter(|name| is_variable(name)).map(|name| {
            format!("[ ! -f /run/secrets/{name} ] || export {name}=\"$(cat /run/secrets/{name})\"; ")
        });
        let prefix: String = caches.chain(secrets).chain(exports).collect();
        self.line(format!("RUN {prefix}{}", command.as_ref()))
    }

    /// A [`step`](Self::step) with one more secret, which the cluster may or may not provide.
    pub(super) fn step_with_secret(&mut self, secret: &str, command: &str) -> &mut Self {
        if self.secrets.iter().any(|name| name == secret) {
            return self.step(command);
        }
        self.secrets.push(secret.to_owned());
        self.step(command).secrets.pop();
        self
    }

    /// Whether steps get a build argument or secret of this name.
    pub(super) fn has_input(&self, name: &str) -> bool {
        self.args.iter().chain(&self.secrets).any(|input| input == name)
    }

    /// Runs the rest of the stage as the user that [`user`](Self::user) created.
    pub(super) fn switch_user(&mut self) -> &mut Self {
        self.is_unprivileged = true;
        self.line("USER app")
    }

    /// The user [`USER`], to whom `/app` and the places of volumes belong.
    pub(super) fn user(&mut self, volumes: &[String]) -> &mut Self {
        self.line(format!("RUN useradd --uid {USER} --home-dir /app --no-create-home app"))
            .own("app", "/app", volumes)
    }

    /// A new volume takes its owner from the directory in the image.
    pub(super) fn own(&mut self, user: &str, first: &str, volumes: &[String]) -> &mut Self {
        let paths: Vec<&str> =
            std::iter::once(first).filter(|path| !path.is_empty()).chain(plain(volumes)).collect();
        if paths.is_empty() {
            return self;
        }
        self.line(format!("RUN install -d -o {user} -g {user} {}", paths.join(" ")))
    }

    /// The same in an image without a shell: an empty directory of another stage is copied there.
    pub(super) fn own_by_copy(&mut self, user: u32, volumes: &[String]) -> &mut Self {
        for path in std::iter::once("/tmp").chain(plain(volumes).filter(|path| *path != "/tmp")) {
            self.line(format!("COPY --from=build --chown={user}:{user} /out/empty {path}"));
        }
        self
    }

    /// The command, as a list: without a shell, it gets the signals itself.
    pub(super) fn command(&mut self, words: &[&str]) -> &mut Self {
        let words: Vec<String> = words.iter().map(|word| quoted(word)).collect();
        self.line(format!("CMD [{}]", words.join(", ")))
    }

    /// A command line of a shell.
    pub(super) fn shell(&mut self, line: &str) -> &mut Self {
        self.command(&["sh", "-c", &replaced(line)])
    }

    pub(super) fn expose(&mut self) -> &mut Self {
        self.line(format!("EXPOSE {PORT}"))
    }

    pub(super) fn text(self) -> String {
        self.text
    }
}

/// The places of volumes that neither a shell nor Docker reads as something else.
fn plain(volumes: &[String]) -> impl Iterator<Item = &str> {
    let plain = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'/' | b'-' | b'_' | b'.');
    volumes.iter().map(String::as_str).filter(move |path| path.bytes().all(plain))
}

/// A text as JSON, as the lists of Dockerfiles are written.
fn quoted(text: &str) -> String {
    let mut out = String::from("\"");
    for c in text.chars() {
        match c {
            '"' | '\\' => {
                out.push('\\');
                out.push(c);
            }
            c if c.is_control() => write!(out, "\\u{:04x}", u32::from(c)).expect("a string takes everything"),
            c => out.push(c),
        }
    }
    out.push('"');
    out
}

/// A command line whose program takes the place of the shell, so that it gets the signals. A line of several
/// commands stays as it is.
pub(super) fn replaced(line: &str) -> String {
    let line = line.trim();
    let several = has_operators(line);
    let first = line.split_whitespace().next().unwrap_or_default();
    if several || matches!(first, "exec" | "cd" | "export" | "if" | "for" | "while" | "source" | "." | "") {
        line.to_owned()
    } else if first.contains('=') {
        format!("exec env {line}")
    } else {
        format!("exec {line}")
    }
}

/// Whether a shell would do more than run one program; what is in quotes is for the program.
fn has_operators(line: &str) -> bool {
    let mut quote = None;
    let mut escaped = false;
    for c in line.chars() {
        match (quote, c) {
            _ if escaped => escaped = false,
            (Some('"') | None, '\\') => escaped = true,
            (Some(open), c) if open == c => quote = None,
            (Some(_), _) => {}
            (None, '\'' | '"') => quote = Some(c),
            (None, ';' | '&' | '|' | '\n' | '(' | '`' | '<' | '>') => return true,
            (None, _) => {}
        }
    }
    false
}

/// The words of a command line that needs no shell.
pub(super) fn words(line: &str) -> Option<Vec<&str>> {
    let plain = |c: char| {
        c.is_ascii_alphanumeric() || matches!(c, ' ' | '-' | '_' | '.' | '/' | ':' | '@' | ',' | '+' | '=')
    };
    let words: Vec<&str> = line.split_whitespace().collect();
    (line.chars().all(plain) && words.first().is_some_and(|first| !first.contains('='))).then_some(words)
}

#[cfg(test)]
mod tests {
    use super::{quoted, replaced, words};

    #[test]
    fn the_program_takes_the_place_of_the_shell_where_there_is_one() {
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
            assert_eq!(replaced(line), expected);
        }
    }

    #[test]
    fn words_and_quotes() {
        assert_eq!(words("node server.js --port=1"), Some(vec!["node", "server.js", "--port=1"]));
        for line in ["A=1 node x", "node $X", "a && b", "node 'x'", "", "node *"] {
            assert_eq!(words(line), None, "{line}");
        }
        assert_eq!(quoted("a\"b\\c\n$"), "\"a\\\"b\\\\c\\u000a$\"");
    }
}
