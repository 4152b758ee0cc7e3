//! Writes the steps that install a Node project's packages and build it.

use std::collections::BTreeSet;

use temps_core::names::is_variable_name;

use super::dockerfile::{Plan, TURBO_PASSES_VARIABLES};
use super::package::Package;
use super::{cache, output, runtime, scripts};
use crate::detect::compiled::join;
use crate::detect::next::NextInputs;
use crate::detect::sign::Manifest;
use crate::detect::writer::DockerfileWriter;
use crate::detect::{DetectInput, Report, is_safe_path};

impl Plan<'_> {
    pub(super) fn add_install(
        &self,
        out: &mut DockerfileWriter,
        input: DetectInput<'_>,
        report: &mut Report,
    ) {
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
            // Set placeholders for the variables that Prisma's configuration requires, because an install
            // hook often runs `prisma generate`.
            let packages = self.workspace.members.iter().chain([self.root]);
            let hooked = packages.filter(|_| configured.is_none() && inputs.is_none());
            let variables = placeholders(hooked.flat_map(prisma_variables));
            self.manager.add_install(out, self.root, &format!("{variables}{command}"));
        }
        if inputs.is_some() {
            out.line("COPY . .");
        }
        let packages = self.packages();
        let env_files =
            BTreeSet::from_iter(packages.iter().copied().chain([self.root]).flat_map(missing_env_files));
        if !env_files.is_empty() {
            out.line(format!("RUN touch {}", Vec::from_iter(env_files).join(" ")));
        }
        for package in packages
            .into_iter()
            .filter(|package| input.steps().command.is_none() && has_prisma_schema(package))
        {
            let variables =
                placeholders(prisma_variables(package).into_iter().chain(["DATABASE_URL".to_owned()]));
            let start = input.web_command().or(self.launch.command()).unwrap_or_default();
            if package.tree.code("prisma/schema").contains("typedSql") && !start.contains("--sql") {
                report.warn("Prisma generates TypedSQL queries from the database, which the build cannot reach; run `prisma generate --sql` in the start command, before the server");
            }
            report.decide("generate", package.in_directory("prisma generate"), "package @prisma/client");
            out.step(package.in_directory(&(variables + &self.run_program("prisma generate"))));
        }
        if let Some(name) = catalog_script(self.app).filter(|_| input.steps().command.is_none()) {
            let command = self.app.in_directory(&format!("{} run {name}", self.manager.name()));
            report.decide("generate", &command, "Lingui's message catalogs");
            out.step(command);
        }
    }

    /// Returns the command that builds the application, and the reason for it.
    pub(super) fn build_command(&self, input: DetectInput<'_>) -> Option<(String, String)> {
        let row = self.launch.row();
        let default = row.map(|row| output::fill(row.build, self.app)).filter(|command| !command.is_empty());
        // Prefer the workspace root's build script, because it also builds the application's workspace
        // dependencies. Skip it if `temps.toml` names the member to build.
        let is_member_named = input.steps().member.is_some();
        let mut candidates = (!is_member_named).then_some(self.root).into_iter().chain([self.app]);
        let with_script = candidates.find_map(|package| Some((package, package.build_script_name()?)));
        let (package, command, reason) = match with_script {
            Some((package, name)) if output::replaces_base(package) => {
                let separator = if self.manager.name() == "npm" { " --" } else { "" };
                let reason = format!("the `{name}` script; the base in vite.config is on GitHub Pages");
                (package, format!("{} run {name}{separator} --base=/", self.manager.name()), reason)
            }
            // Build through Turborepo, so that prerequisite tasks such as code generation run too.
            Some((_, "build")) if is_member_named && self.uses_turborepo() => {
                let command = format!("turbo run build '--filter={{./{}}}...'", self.app.directory);
                (self.root, self.run_program(&command), "turbo.json".to_owned())
            }
            Some((package, name)) => {
                (package, format!("{} run {name}", self.manager.name()), format!("the `{name}` script"))
            }
            // Use the framework's default build command only if the framework's own server is started. A
            // custom start command may run the build itself, or use output that is committed to Git.
            None if self.launch.is_framework_default || self.starts_framework_server(input) => {
                (self.app, self.run_program(&default?), "the framework's default".to_owned())
            }
            None => {
                let builds = self.dependency_builds();
                return (!builds.is_empty())
                    .then(|| (builds.join(" && "), "the members that it depends on".to_owned()));
            }
        };
        let legacy_openssl = runtime::legacy_openssl(self.app);
        let variables = row.map(|row| row.build_variables).filter(|text| !text.is_empty());
        let words: Vec<&str> =
            variables.into_iter().chain(legacy_openssl).chain([command.as_str()]).collect();
        let mut commands = if package.directory.is_empty() { Vec::new() } else { self.dependency_builds() };
        commands.push(package.in_directory(&words.join(" ")));
        Some((commands.join(" && "), reason))
    }

    /// Returns the commands that build the workspace members that the application depends on.
    fn dependency_builds(&self) -> Vec<String> {
        let mut packages = self.packages();
        packages
            .retain(|package| package.directory != self.app.directory && package.script("build").is_some());
        let build = format!("{} run build", self.manager.name());
        packages.iter().map(|package| format!("({})", package.in_directory(&build))).collect()
    }

    pub(super) fn uses_turborepo(&self) -> bool {
        self.root.has_package("turbo") && self.root.tree.code("turbo.json").contains("\"build\"")
    }

    fn starts_framework_server(&self, input: DetectInput<'_>) -> bool {
        let mut lines = self.launch.command().into_iter().chain(input.web_command());
        self.launch.row().is_some_and(|row| lines.any(|line| row.is_started_by(line)))
    }

    /// Returns the command line that runs a program of an installed package.
    fn run_program(&self, command: &str) -> String {
        format!("{} {command}", if self.manager.is_bun() { "bun run" } else { "npx --no-install" })
    }

    pub(super) fn add_build(&self, out: &mut DockerfileWriter, command: &str) -> Option<NextInputs> {
        // Look for Next.js in all members if the application is the workspace root, which may run any member.
        let members = self.workspace.members.iter().filter(|_| self.app.directory.is_empty());
        let packages = members.chain([self.app]);
        let next_inputs = packages
            .filter_map(|package| NextInputs::detect(&package.tree, &package.json))
            .reduce(NextInputs::common);
        out.env(self.uses_turborepo().then_some(TURBO_PASSES_VARIABLES).as_slice());
        let paths = self.launch.row().map_or(&[][..], |row| row.caches);
        let paths = Vec::from_iter(paths.iter().map(|path| join(&self.app.directory, path)));
        let mount = (!paths.is_empty()).then(cache::mount);
        let command = if mount.is_some() { &cache::wrap(command, &paths) } else { command };
        out.use_public_variables();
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
}

/// Returns whether the package uses Prisma and has a schema in a default location.
fn has_prisma_schema(package: &Package) -> bool {
    let mut paths = ["schema.prisma", "prisma/schema", "prisma.config."].into_iter();
    package.has_package("@prisma/client")
        && package.has_package("prisma")
        && (paths.any(|prefix| package.tree.paths_with_prefix(prefix).next().is_some())
            || package.json["prisma"].get("schema").is_some())
}

/// Returns the environment variables that Prisma's configuration file reads. `prisma generate` does not
/// connect to a database, but it cannot load that file unless the variables are set.
fn prisma_variables(package: &Package) -> Vec<String> {
    let config = package.tree.code("prisma.config.").replace("env<Env>(", "env(");
    let names = config.split("env(").skip(1).filter_map(|call| call.split(['"', '\'']).nth(1));
    names.filter(|name| is_variable_name(name)).map(str::to_owned).collect()
}

/// Returns shell assignments that set each unset variable to a placeholder. Each assignment ends with a space.
fn placeholders(names: impl IntoIterator<Item = String>) -> String {
    let assign = |name| format!("{name}=\"${{{name}:-file:unused}}\" ");
    Vec::from_iter(BTreeSet::from_iter(names).into_iter().map(assign)).concat()
}

/// Returns the files that scripts pass to `--env-file` but that are not uploaded. Node fails to start if such
/// a file is missing.
fn missing_env_files(package: &Package) -> Vec<String> {
    let lines =
        package.json["scripts"].as_object().into_iter().flatten().filter_map(|(_, line)| line.as_str());
    let arguments = lines.flat_map(|line| line.split("--env-file").skip(1));
    let paths = arguments.filter_map(|rest| scripts::words(rest.strip_prefix(['=', ' '])?).next());
    let is_missing = |path: &&str| {
        let name = path.trim_start_matches("./").trim_start_matches("../");
        is_safe_path(path)
            && name.starts_with(".env")
            && !name.contains('/')
            && !package.tree.is_uploaded(path)
    };
    paths.filter(is_missing).map(|path| join(&package.directory, path)).collect()
}

/// Returns the name of the script that compiles Lingui's catalogs, unless the build script does that.
fn catalog_script(package: &Package) -> Option<&str> {
    const COMPILE: &str = "lingui compile";
    let scripts =
        package.json["scripts"].as_object().filter(|_| !package.build_script().contains(COMPILE))?;
    let compiles =
        |line: &str| line.starts_with(COMPILE) && !line.contains("--watch") && !line.contains("--strict");
    scripts
        .keys()
        .map(String::as_str)
        .find(|name| name.split(':').all(is_safe_path) && package.script(name).is_some_and(compiles))
}
