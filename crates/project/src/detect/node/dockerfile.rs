//! Writes the Dockerfile of a Node project.

use super::frameworks::Framework;
use super::launch::{Launch, Start};
use super::manager::PackageManager;
use super::package::Package;
use super::{output, runtime, scripts};
use crate::detect::next::NextInputs;
use crate::detect::sign::{Manifest, Sign};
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
/// Programs whose name differs from that of their package.
const PROGRAMS: [(&str, &str); 11] = [
    ("tsc", "typescript"),
    ("ts-node", "typescript"),
    ("nest", "@nestjs/cli"),
    ("ng", "@angular/cli"),
    ("remix-serve", "@remix-run/serve"),
    ("react-router-serve", "@react-router/serve"),
    ("babel-node", "@babel/node"),
    ("dotenvx", "@dotenvx/dotenvx"),
    ("run-s", "npm-run-all"),
    ("run-p", "npm-run-all"),
    ("mikro-orm", "@mikro-orm/cli"),
];
/// Configuration files that a server loads when it starts.
const RUNTIME_CONFIGS: [&str; 2] = ["next.config.", "nuxt.config."];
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
                base_path: output::base_path(self.app, report),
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
        self.add_cleanup(&mut out, &commands, input, report);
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
        if self.lacks_bun(&(scripts::expand(self.app, "npm start") + "\n" + self.app.build_script())) {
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
        let has_schema = || self.app.tree.paths().any(|path| path.ends_with(".prisma"));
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
        match next_inputs {
            Some(next_inputs) => next_inputs.add_build_step(out, command),
            None => _ = out.step(command),
        }
        if let Some(command) =
            self.launch.row().map(|row| row.after_build).filter(|command| !command.is_empty())
        {
            out.line(format!("RUN {}", self.app.in_directory(&format!("{{ {command}; }}"))));
        }
        next_inputs
    }

    /// Removes what the running application does not need.
    fn add_cleanup(
        &self,
        out: &mut DockerfileWriter,
        commands: &str,
        input: DetectInput<'_>,
        report: &mut Report,
    ) {
        let is_self_contained = self.launch.is_framework_default
            && self.launch.row().is_some_and(|row| row.is_self_contained)
            && input.commands().next().is_none();
        if is_self_contained {
            out.line("RUN rm -rf node_modules");
        } else if let Some(reason) = self.dev_package_in_use(commands, input) {
            report.decide("dev dependencies", "kept", reason);
        } else if let Some(command) = self.manager.prune_command(self.root) {
            out.step(command);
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

    /// Returns the reason why the image needs dev dependencies, if there is one.
    fn dev_package_in_use(&self, commands: &str, input: DetectInput<'_>) -> Option<String> {
        if input.steps().install.is_some() || matches!(self.launch.start, Start::None) {
            return Some("the commands in temps.toml may need them".to_owned());
        }
        let is_dev =
            |name: &str| self.app.dev_packages().chain(self.root.dev_packages()).any(|dev| dev == name);
        let programs: Vec<&str> = scripts::words(commands).flat_map(|word| word.split(['/', '='])).collect();
        if programs.iter().any(|word| matches!(*word, "npm" | "npx" | "yarn" | "pnpm" | "turbo" | "lerna")) {
            return Some("a script that a package manager runs may need them".to_owned());
        }
        let provides_program = |package: &&str| {
            let name = package.rsplit('/').next().unwrap_or(package).trim_end_matches("-cli");
            let is_renamed =
                PROGRAMS.iter().any(|(program, owner)| owner == package && programs.contains(program));
            !package.starts_with("@types/") && (is_renamed || programs.contains(&name))
        };
        if let Some(package) = self.app.dev_packages().chain(self.root.dev_packages()).find(provides_program)
        {
            return Some(format!("a command uses {package}"));
        }
        let row = self.launch.row().filter(|row| !row.is_self_contained || !self.launch.is_framework_default);
        let is_framework = |sign: &Sign| matches!(sign, Sign::Package(name) if is_dev(name));
        if row.is_some_and(|row: &Framework| row.signs.iter().any(is_framework)) || is_dev("@astrojs/node") {
            return Some("the framework is one of them".to_owned());
        }
        let loads_config = programs.windows(2).any(|pair| matches!(pair, ["next" | "nuxt", "start"]));
        RUNTIME_CONFIGS.iter().filter(|_| loads_config).find_map(|prefix| {
            let (path, code) = (self.app.tree.paths_with_prefix(prefix).next()?, self.app.tree.code(prefix));
            let mut names = code.split(['"', '\'']);
            let imports =
                names.any(|name| is_dev(name) || name.rsplit_once('/').is_some_and(|(name, _)| is_dev(name)));
            (imports || path.ends_with("ts")).then(|| format!("the server loads {path}"))
        })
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
    }

    /// Returns whether `commands` run Bun although neither the image nor a dependency provides it.
    fn lacks_bun(&self, commands: &str) -> bool {
        let runs_bun = scripts::words(commands).any(|word| matches!(word, "bun" | "bunx"));
        runs_bun && !self.manager.is_bun() && !self.app.has_package("bun")
    }
}
