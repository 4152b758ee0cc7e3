//! Writes the Dockerfile of a Node project.

use super::launch::{Launch, Start};
use super::manager::PackageManager;
use super::package::Package;
use super::{cache, output, runtime, scripts};
use crate::detect::compiled::join;
use crate::detect::layers::{APPLICATION_DIR, Dependencies};
use crate::detect::next::NextInputs;
use crate::detect::sign::Manifest;
use crate::detect::site::BuiltSite;
use crate::detect::writer::{DockerfileWriter, split_args};
use crate::detect::{DetectInput, PORT, Report};

/// Packages, and the Debian packages that they need at run time.
const SYSTEM_LIBRARIES: [(&str, &[&str]); 7] = [
    ("@prisma/client", &["openssl"]),
    ("prisma", &["openssl"]),
    ("puppeteer", &["chromium"]),
    ("pg-native", &["libpq5"]),
    ("fluent-ffmpeg", &["ffmpeg"]),
    ("gm", &["graphicsmagick"]),
    ("simple-git", &["git", "ca-certificates"]),
];
const PLAYWRIGHT_BROWSERS: (&str, &str) = ("PLAYWRIGHT_BROWSERS_PATH", "/opt/browsers");

pub(super) struct Plan<'a> {
    pub(super) root: &'a Package,
    /// The package that is served: `root`, or a member of its workspace.
    pub(super) app: &'a Package,
    pub(super) manager: &'a PackageManager,
    pub(super) version: &'a str,
    pub(super) launch: &'a Launch,
}

impl Plan<'_> {
    pub(super) fn write(&self, summary: &str, input: DetectInput<'_>, report: &mut Report) -> String {
        let mut out = DockerfileWriter::new(summary, input);
        out.from(&self.manager.image(self.version).0, Some("build"))
            .install_packages(&[])
            .line("WORKDIR /app");
        self.add_install(&mut out, input, report);
        let build = report.choose_step("build", input.steps().command.as_deref(), self.build_command());
        if let Start::Site(directory) = &self.launch.start {
            let site = BuiltSite {
                directory,
                is_certain: input.steps().output.is_some(),
                base_path: output::base_path(self.app, input.steps().command.is_some(), report),
                hash_detection: output::hash_detection(self.app),
            };
            site.add_build_and_serve(&mut out, &self.app.directory, input, report, |out| {
                if let Some(command) = &build {
                    self.add_build(out, command);
                }
            });
            return out.finish();
        }
        let next_inputs = build.and_then(|command| self.add_build(&mut out, &command));
        let start = if let Start::Command(line) = &self.launch.start { Some(line.as_str()) } else { None };
        let commands: Vec<&str> = start.into_iter().chain(input.commands()).collect();
        let commands = scripts::expand(self.app, &commands.join(";"));
        self.add_cleanup(&mut out, input, report);
        Dependencies::NODE.add_separation(&mut out, "/app");
        self.add_runtime_stage(&mut out, &commands, input);
        if let Some(next_inputs) = next_inputs {
            next_inputs.add_runtime_env(&mut out);
        }
        let port = start.map_or(PORT, |line| runtime::listen_port(self.app, line, report));
        out.line(format!("USER {}", self.manager.image(self.version).1)).line(format!("EXPOSE {port}"));
        match start.map(|line| split_args(line).ok_or(line)) {
            Some(Ok(words)) => out.command(&words),
            Some(Err(line)) => out.shell_command(line),
            None => &mut out,
        };
        out.finish()
    }

    fn add_install(&self, out: &mut DockerfileWriter, input: DetectInput<'_>, report: &mut Report) {
        out.env(&self.manager.variables(self.root));
        self.manager.add_setup(out);
        if self.lacks_bun(&scripts::start_and_build(self.app)) {
            out.step("npm install -g bun");
        }
        let configured = input.steps().install.as_deref();
        let inputs = self.manager.install_inputs(self.root).filter(|_| configured.is_none());
        out.copy(inputs.as_deref().unwrap_or(&["."]), "./");
        if let Some(command) =
            report.choose_step("install", configured, Some(self.manager.install_command(self.root)))
        {
            self.manager.add_install(out, self.root, &command);
        }
        if inputs.is_some() {
            out.line("COPY . .");
        }
        // Prisma finds only these schemas by itself.
        let has_schema = || {
            let mut paths = ["schema.prisma", "prisma/schema", "prisma.config."].into_iter();
            paths.any(|prefix| self.app.tree.paths_with_prefix(prefix).next().is_some())
                || self.app.json["prisma"].get("schema").is_some()
        };
        if self.app.has_package("@prisma/client")
            && self.app.has_package("prisma")
            && has_schema()
            && input.steps().command.is_none()
        {
            // Prisma's configuration may require the variable, although generating uses no database.
            let generate = format!(
                "DATABASE_URL=\"${{DATABASE_URL:-file:unused}}\" {}",
                self.run_program("prisma generate")
            );
            report.decide("generate", "prisma generate", "package @prisma/client");
            out.step(self.app.in_directory(&generate));
        }
    }

    /// Returns the command that builds the application, and the reason for it.
    fn build_command(&self) -> Option<(String, String)> {
        let row = self.launch.row();
        let default = row.map(|row| output::fill(row.build, self.app)).filter(|command| !command.is_empty());
        // A workspace's own build script also builds the members that the application depends on.
        let with_script = [self.root, self.app].into_iter().find_map(|p| Some((p, p.build_script_name()?)));
        let (package, command, reason) = match with_script {
            Some((package, name)) if output::replaces_base(package) => {
                let separator = if self.manager.name() == "npm" { " --" } else { "" };
                let reason = format!("the `{name}` script; the base in vite.config is on GitHub Pages");
                (package, format!("{} run {name}{separator} --base=/", self.manager.name()), reason)
            }
            Some((package, name)) => {
                (package, format!("{} run {name}", self.manager.name()), format!("the `{name}` script"))
            }
            // A project with its own start command may build there, or have its output committed.
            None if self.launch.is_framework_default || self.starts_framework_server() => {
                (self.app, self.run_program(&default?), "the framework's default".to_owned())
            }
            None => return None,
        };
        let legacy_openssl = runtime::legacy_openssl(self.app);
        let variables = row.map(|row| row.build_variables).filter(|text| !text.is_empty());
        let words: Vec<&str> =
            variables.into_iter().chain(legacy_openssl).chain([command.as_str()]).collect();
        Some((package.in_directory(&words.join(" ")), reason))
    }

    fn starts_framework_server(&self) -> bool {
        matches!((&self.launch.start, self.launch.row()), (Start::Command(line), Some(row)) if row.is_started_by(line))
    }

    /// Returns the command line that runs a program of an installed package.
    fn run_program(&self, command: &str) -> String {
        format!("{} {command}", if self.manager.is_bun() { "bun run" } else { "npx --no-install" })
    }

    fn add_build(&self, out: &mut DockerfileWriter, command: &str) -> Option<NextInputs> {
        let next_inputs = NextInputs::detect(&self.app.tree, &self.app.json);
        let paths = self.launch.row().map_or(&[][..], |row| row.caches);
        let paths = Vec::from_iter(paths.iter().map(|path| join(&self.app.directory, path)));
        let mount = (!paths.is_empty()).then(cache::mount);
        let command = if mount.is_some() { &cache::wrap(command, &paths) } else { command };
        match next_inputs {
            Some(next_inputs) => next_inputs.add_build_step(out, mount.as_deref().as_slice(), command),
            None => _ = out.step_with_caches(mount.as_deref().as_slice(), command),
        }
        if let Some(command) =
            self.launch.row().map(|row| row.after_build).filter(|command| !command.is_empty())
        {
            out.line(format!("RUN {}", self.app.in_directory(&format!("{{ {command}; }}"))));
        }
        next_inputs
    }

    /// Removes what the running application does not need. Dev dependencies stay, because many servers and release
    /// commands load one.
    fn add_cleanup(&self, out: &mut DockerfileWriter, input: DetectInput<'_>, report: &mut Report) {
        let is_self_contained = self.launch.is_framework_default
            && self.launch.row().is_some_and(|row| row.is_self_contained)
            && input.commands().next().is_none();
        if is_self_contained {
            out.line("RUN rm -rf node_modules");
        }
        let has_credentials = |file: &&str| {
            let is_literal =
                |line: &str| ["_auth", "_password", "npmAuth"].iter().any(|key| line.contains(key));
            self.root.tree.text(file).lines().any(is_literal)
        };
        for file in
            self.root.tree.uploaded_files(&[".npmrc", ".yarnrc.yml"]).into_iter().filter(has_credentials)
        {
            out.line(format!("RUN sed -i -E '/_auth|_password|npmAuth/d' {file}"));
        }
        if self.app.tree.is_uploaded(".env.production") {
            report.warn(".env.production is part of the image; keep secrets out of it, and set them with `temps secrets set`");
        }
    }

    fn add_runtime_stage(&self, out: &mut DockerfileWriter, commands: &str, input: DetectInput<'_>) {
        let (image, user) = self.manager.image(self.version);
        let has = |name| self.app.has_runtime_package(name);
        let libraries = SYSTEM_LIBRARIES.iter().filter(|(name, _)| has(name)).flat_map(|(_, names)| *names);
        let directory = format!("/app/{}", self.app.directory).trim_end_matches('/').to_owned();
        let member_bin = (directory != "/app").then(|| format!("{directory}/node_modules/.bin:"));
        let (port, path) =
            (PORT.to_string(), format!("{}/app/node_modules/.bin:$PATH", member_bin.unwrap_or_default()));
        let mut variables = vec![("NODE_ENV", "production"), ("PORT", &port), ("PATH", &path)];
        variables.extend(self.launch.row().map_or(&[][..], |row| row.variables));
        variables.extend(self.manager.variables(self.root));
        variables.extend(has("puppeteer").then_some(("PUPPETEER_EXECUTABLE_PATH", "/usr/bin/chromium")));
        variables.extend(has("playwright").then_some(PLAYWRIGHT_BROWSERS));
        out.from(&format!("{image}-slim"), None)
            .install_packages(&Vec::from_iter(libraries.copied()))
            .env(&variables);
        if input.has_commands() || scripts::words(commands).any(|word| word == self.manager.name()) {
            self.manager.add_setup(out);
        }
        if self.lacks_bun(commands) {
            out.step("npm install -g bun");
        }
        out.create_dirs(user, "/app")
            .line(format!("WORKDIR {directory}"))
            .line(format!("COPY --from=build --chown={user}:{user} /app /app"));
        if has("playwright") {
            out.line("RUN playwright install --with-deps chromium");
        }
        out.line(format!("COPY --from=build --chown={user}:{user} {APPLICATION_DIR} /app"));
    }

    /// Returns whether `commands` run Bun although neither the image nor a dependency provides it.
    fn lacks_bun(&self, commands: &str) -> bool {
        scripts::runs_bun(commands) && !self.manager.is_bun() && !self.app.has_package("bun")
    }
}
