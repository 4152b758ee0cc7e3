//! Writes the Dockerfile of a PHP project.

use super::apache::{self, Launch, PROJECT_DIR};
use super::composer::Composer;
use super::extensions::Extensions;
use super::frameworks::{Framework, InstallScript};
use crate::detect::layers::{APPLICATION_DIR, Dependencies};
use crate::detect::node::{Frontend, LEGACY_OPENSSL};
use crate::detect::sign::evidence;
use crate::detect::site::BuiltSite;
use crate::detect::writer::DockerfileWriter;
use crate::detect::{DetectInput, PORT, ProjectError, Report};

const COMPOSER_CACHE: &str = "/root/.composer/cache";
const INSTALL_INPUTS: [&str; 4] = ["composer.json", "composer.lock", "symfony.lock", "auth.json"];
/// The scripts and the autoloader follow separately, because they need all of the project's files.
const INSTALL: &str = "composer install --no-dev --no-interaction --no-scripts --no-autoloader";

pub(super) struct Plan<'a> {
    pub(super) input: DetectInput<'a>,
    pub(super) composer: &'a Composer<'a>,
    pub(super) framework: &'a Framework,
    pub(super) version: &'a str,
    pub(super) extensions: &'a Extensions,
    pub(super) launch: &'a Launch<'a>,
}

impl Plan<'_> {
    pub(super) fn write(&self, summary: &str, report: &mut Report) -> Result<String, ProjectError> {
        let input = self.input;
        let has_script = Frontend::has_build_script(input, "") || self.mix_command().is_some();
        let needs_node =
            Frontend::is_used_by_steps(input) || (has_script && input.steps().command.as_deref() != Some(""));
        let frontend = if needs_node { Frontend::detect(input, "", report)? } else { None };
        let mut out = DockerfileWriter::new(summary, input);
        self.add_base_stage(&mut out, frontend.is_none() && Frontend::is_used_by_steps(input));
        // JavaScript is built next to PHP, because it may import from `vendor` or run the framework's console.
        let directory = if matches!(self.launch, Launch::Site) { "/app" } else { PROJECT_DIR };
        out.from("base", Some("build")).line(format!("WORKDIR {directory}"));
        if self.composer.is_used() {
            // As root, Composer would skip its plugins.
            out.env(&[("COMPOSER_ALLOW_SUPERUSER", "1"), ("COMPOSER_CACHE_DIR", COMPOSER_CACHE)]);
        }
        if let Some(frontend) = &frontend {
            frontend.add_tools(&mut out);
        }
        self.add_install(&mut out, report);
        if let Some(frontend) = &frontend {
            frontend.add_install(&mut out);
            out.use_public_variables();
        }
        let build = report.choose_step(
            "build",
            input.steps().command.as_deref(),
            self.build_command(frontend.as_ref()),
        );
        let add_build = |out: &mut DockerfileWriter| {
            if let Some(command) = &build {
                out.step(command);
            }
        };
        let Launch::Server(server) = self.launch else {
            let site = BuiltSite::new(".", input);
            report.decide("start", format!("nginx serves {}", site.directory), "[build] in temps.toml");
            site.add_build_and_serve(&mut out, "", input, report, add_build);
            return Ok(out.finish());
        };
        add_build(&mut out);
        if frontend.is_some() {
            out.line("RUN rm -rf node_modules");
        }
        if self.composer.is_used() {
            Dependencies::COMPOSER.add_separation(&mut out, PROJECT_DIR);
        }
        out.from("base", None).line(format!("WORKDIR {PROJECT_DIR}"));
        server.add_config(&mut out);
        out.line(format!("COPY --from=build --chown=www-data:www-data {PROJECT_DIR} ./"));
        if self.composer.is_used() {
            out.line(format!("COPY --from=build --chown=www-data:www-data {APPLICATION_DIR} ./"));
        }
        out.env(&[("PORT", &PORT.to_string())])
            .create_dirs("www-data", "")
            .line("USER www-data")
            .expose_port();
        match &server.command {
            Some(line) => out.shell_command(line),
            None => out.command(&[apache::START]),
        };
        Ok(out.finish())
    }

    /// Adds the stage on which both the build and the application run.
    fn add_base_stage(&self, out: &mut DockerfileWriter, needs_debian_node: bool) {
        let mut packages: Vec<&str> = self.extensions.debian_packages().collect();
        if self.composer.is_used() {
            packages.extend(["git", "unzip"]);
        }
        if needs_debian_node {
            packages.extend(["nodejs", "npm"]);
        }
        out.from(&format!("php:{}-apache", self.version), Some("base"));
        out.install_packages(&packages);
        self.extensions.add_install(out, self.version);
        if self.composer.is_used() {
            out.line("COPY --from=composer:2 /usr/bin/composer /usr/bin/composer");
        }
        out.env(self.framework.variables);
    }

    fn add_install(&self, out: &mut DockerfileWriter, report: &mut Report) {
        let (tree, configured) = (self.input.tree, self.input.steps().install.as_deref());
        let manifest = if tree.is_uploaded("composer.lock") { "composer.lock" } else { "composer.json" };
        let detected = self.composer.is_used().then(|| (INSTALL.to_owned(), manifest.to_owned()));
        let mut install = report.choose_step("install", configured, detected);
        if configured.is_none()
            && !self.composer.needs_project_files()
            && let Some(command) = install.take()
        {
            out.copy(&tree.uploaded_files(&INSTALL_INPUTS), "./")
                .step_with_caches(&[COMPOSER_CACHE], command);
        }
        out.line("COPY . .");
        if !self.framework.directories.is_empty() {
            out.line(format!("RUN mkdir -p {}", self.framework.directories));
        }
        if let Some(command) = self.framework.prepare {
            out.line(format!("RUN {command}"));
        }
        if let Some(command) = install {
            out.step_with_caches(&[COMPOSER_CACHE], command);
        }
        if configured.is_some() || !self.composer.is_used() {
            return;
        }
        out.step("composer dump-autoload --no-dev --optimize");
        if self.composer.has_script("post-install-cmd") {
            let run = "composer run-script --no-dev --no-interaction post-install-cmd";
            match self.framework.install_script {
                InstallScript::Required => _ = out.step(run),
                InstallScript::Optional => _ = out.step(format!("{run} || echo 'Warning: post-install-cmd failed. The build continues without it.'")),
                InstallScript::Skipped => report.warn(
                    "`post-install-cmd` in composer.json is not run, because the build has no variables; if it is needed, set `install = \"composer install --no-dev\"` in [build]",
                ),
            }
        }
    }

    /// Returns the command that builds the assets, and the reason for it.
    fn build_command(&self, frontend: Option<&Frontend>) -> Option<(String, String)> {
        let script = frontend.and_then(|frontend| frontend.build_command().or_else(|| self.mix_command()));
        let steps =
            self.framework.build.iter().filter_map(|(signs, command)| {
                Some(((*command).to_owned(), evidence(signs, self.composer)?))
            });
        let (commands, reasons): (Vec<_>, Vec<_>) =
            script.map(|command| (command, "package.json".to_owned())).into_iter().chain(steps).unzip();
        (!commands.is_empty()).then(|| (commands.join(" && "), reasons.join(", ")))
    }

    /// Returns the command that runs Laravel Mix, if a view needs its output and the project lacks that.
    fn mix_command(&self) -> Option<String> {
        let tree = self.input.tree;
        // Every new application had `webpack.mix.js`, and many never ran it.
        let names_output = |path: &str| {
            ["mix(", "js/app.js", "css/app.css"].iter().any(|text| tree.text(path).contains(text))
        };
        let is_needed = tree.has_file("webpack.mix.js")
            && !tree.is_uploaded("public/mix-manifest.json")
            && tree.paths_with_prefix("resources/views/").any(names_output);
        let package: serde_json::Value =
            serde_json::from_str(tree.text("package.json")).ok().filter(|_| is_needed)?;
        let script = ["production", "prod"].into_iter().find(|name| package["scripts"][name].is_string())?;
        Some(format!("{LEGACY_OPENSSL} npm run {script}"))
    }
}
