//! Writes the Dockerfile of a Node project.

use super::launch::{Launch, Start};
use super::manager::PackageManager;
use super::package::Package;
use super::workspace::Workspace;
use super::{output, runtime, scripts};
use crate::detect::layers::{APPLICATION_DIR, Dependencies};
use crate::detect::sign::Manifest;
use crate::detect::site::BuiltSite;
use crate::detect::writer::{DockerfileWriter, prefix_with_exec, split_args};
use crate::detect::{DetectInput, PORT, Report, is_safe_path};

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
/// Auth.js packages, which reject every request behind a proxy unless `AUTH_TRUST_HOST` is set. Trusting the
/// forwarded host is safe, because the edge proxy sets that header.
const AUTH_JS_PACKAGES: [&str; 4] = ["next-auth", "@auth/core", "@auth/sveltekit", "@auth/express"];
/// Programs that Bun's image lacks, and their replacements.
const BUN_REPLACEMENTS: [(&str, &str); 2] = [("npm", "exec bun \"$@\""), ("npx", "exec bun x \"$@\"")];
/// Makes Turborepo pass all variables to its tasks. By default, it passes only those that `turbo.json` lists.
pub(super) const TURBO_PASSES_VARIABLES: (&str, &str) = ("TURBO_ENV_MODE", "loose");
const PLAYWRIGHT_BROWSERS: (&str, &str) = ("PLAYWRIGHT_BROWSERS_PATH", "/opt/browsers");

pub(super) struct Plan<'a> {
    pub(super) root: &'a Package,
    pub(super) workspace: &'a Workspace<'a>,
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
        let build = report.choose_step("build", input.steps().command.as_deref(), self.build_command(input));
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
        let start = self.launch.command();
        let commands: Vec<&str> = start.into_iter().chain(input.commands()).collect();
        let commands =
            [self.app, self.root].map(|package| scripts::expand(package, &commands.join(";"))).join("\n");
        self.add_volume_links(&mut out, input);
        self.add_cleanup(&mut out, input, report);
        Dependencies::NODE.add_separation(&mut out, "/app");
        self.add_runtime_stage(&mut out, &commands, input);
        if let Some(next_inputs) = next_inputs {
            next_inputs.add_runtime_env(&mut out);
        }
        let port =
            start.or(input.web_command()).map_or(PORT, |line| runtime::listen_port(self.app, line, report));
        out.line(format!("USER {}", self.manager.image(self.version).1)).line(format!("EXPOSE {port}"));
        let is_elsewhere = self.working_package(input).directory != self.app.directory;
        let in_member =
            start.filter(|_| is_elsewhere).map(|line| self.app.in_directory(&prefix_with_exec(line)));
        match in_member.as_deref().or(start).map(|line| split_args(line).ok_or(line)) {
            Some(Ok(words)) => out.command(&words),
            Some(Err(line)) => out.shell_command(line),
            None => &mut out,
        };
        out.finish()
    }

    /// Returns the packages that make up the application, in the order in which they are built.
    pub(super) fn packages(&self) -> Vec<&Package> {
        self.workspace.build_order(self.app)
    }

    /// Returns the package in whose directory the commands from `temps.toml` run. This is the served
    /// workspace member if Temps detected both the member and its start command. It is the workspace root if
    /// either was configured, or if a command needs a script or directory that only the root has.
    fn working_package(&self, input: DetectInput<'_>) -> &Package {
        let needs_root = |line: &str| {
            let runs_script_of = |package| scripts::expand(package, line) != line;
            let directory = line.strip_prefix("cd ").and_then(|rest| scripts::words(rest).next());
            match directory {
                Some(path) => self.root.tree.has_directory(path) && !self.app.tree.has_directory(path),
                None => runs_script_of(self.root) && !runs_script_of(self.app),
            }
        };
        let is_root = input.steps().member.is_some()
            || input.has_commands()
            || self.root.delegated_start().is_some()
            || input.commands().any(needs_root);
        if is_root { self.root } else { self.app }
    }

    /// Symlinks the volumes into the build output if the server runs from there, so that a relative path such
    /// as `data/app.db` names the same file for the server and for other commands. Never replaces a directory
    /// that contains compiled code.
    fn add_volume_links(&self, out: &mut DockerfileWriter, input: DetectInput<'_>) {
        let Some(file) = self.launch.row().map(|row| row.output_root_file) else { return };
        let Some((output, _)) = file.rsplit_once('/') else { return };
        let prefix = format!("{}/", path_in_image(self.app));
        let volumes = input
            .file
            .spec
            .volumes
            .values()
            .filter_map(|path| path.trim_end_matches('/').strip_prefix(&prefix));
        let volumes =
            Vec::from_iter(volumes.filter(|path| is_safe_path(path) && !path.starts_with(['.', '/'])));
        let is_output_mounted =
            input.file.spec.volumes.values().any(|path| path.starts_with(&format!("{prefix}{output}")));
        if volumes.is_empty() || is_output_mounted {
            return;
        }
        out.line(format!(
            "RUN [ ! -f {prefix}{file} ] || {{ cd \"$(dirname \"$(realpath {prefix}{file})\")\" && for d in {}; do \
             mkdir -p $d {prefix}$d; [ $d -ef {prefix}$d ] || find $d -name '*.js' | grep -q . \
             || {{ rm -rf $d && ln -s {prefix}$d $d; }}; done; }}",
            volumes.join(" ")
        ));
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
        let mut packages = self.packages();
        // Include all members if the application is the workspace root, which may start any member.
        packages.extend(self.workspace.members.iter().filter(|_| self.app.directory.is_empty()));
        let has = |name| self.app.has_runtime_package(name);
        // Count `prisma` even as a dev dependency, because migrations run it in production.
        let is_used = |name| {
            packages.iter().any(|package| {
                package.has_runtime_package(name) || (name == "prisma" && package.has_package(name))
            })
        };
        let libraries =
            SYSTEM_LIBRARIES.iter().filter(|(name, _)| is_used(name)).flat_map(|(_, names)| *names);
        let directory = path_in_image(self.app);
        let member_bin = (directory != "/app").then(|| format!("{directory}/node_modules/.bin:"));
        let (port, path) =
            (PORT.to_string(), format!("{}/app/node_modules/.bin:$PATH", member_bin.unwrap_or_default()));
        let mut variables = vec![("NODE_ENV", "production"), ("PORT", &port), ("PATH", &path)];
        variables.extend(self.launch.row().map_or(&[][..], |row| row.variables));
        variables.extend(self.manager.variables(self.root));
        variables.extend(is_used("puppeteer").then_some(("PUPPETEER_EXECUTABLE_PATH", "/usr/bin/chromium")));
        variables.extend(has("playwright").then_some(PLAYWRIGHT_BROWSERS));
        variables.extend(AUTH_JS_PACKAGES.into_iter().any(is_used).then_some(("AUTH_TRUST_HOST", "true")));
        variables.extend(self.uses_turborepo().then_some(TURBO_PASSES_VARIABLES));
        // Disable pnpm 11's dependency check before each script. The image has no pnpm store, so the check
        // would reinstall the packages.
        variables.extend(
            (self.manager.name() == "pnpm").then_some(("pnpm_config_verify_deps_before_run", "false")),
        );
        out.from(&format!("{image}-slim"), None)
            .install_packages(&Vec::from_iter(libraries.copied()))
            .env(&variables);
        let runs = |program: &str| scripts::words(commands).any(|word| word == program);
        for (program, script) in BUN_REPLACEMENTS {
            if self.manager.is_bun() && runs(program) {
                out.program(program, script);
            }
        }
        if input.commands().next().is_some()
            || [self.manager.name(), "turbo", "nx", "lerna"].into_iter().any(runs)
        {
            self.manager.add_setup(out);
        }
        if self.lacks_bun(commands) {
            out.step("npm install -g bun");
        }
        out.create_dirs(user, &directory)
            .line(format!("WORKDIR {}", path_in_image(self.working_package(input))))
            .line(format!("COPY --from=build --chown={user}:{user} /app /app"));
        if has("playwright") {
            out.line("RUN playwright install --with-deps chromium");
        }
        out.line(format!("COPY --from=build --chown={user}:{user} {APPLICATION_DIR} /app"));
    }

    /// Returns whether `commands` run Bun although neither the image nor a dependency provides it.
    pub(super) fn lacks_bun(&self, commands: &str) -> bool {
        scripts::runs_bun(commands) && !self.manager.is_bun() && !self.app.has_package("bun")
    }
}

fn path_in_image(package: &Package) -> String {
    format!("/app/{}", package.directory).trim_end_matches('/').to_owned()
}
