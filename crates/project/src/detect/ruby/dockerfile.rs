//! Writes the Dockerfile of a Ruby project.

use super::frameworks::{Framework, SYSTEM_LIBRARIES};
use super::gems::{Gems, release_line};
use super::launch::Launch;
use super::rails;
use crate::detect::node::Frontend;
use crate::detect::sign::{Manifest, evidence};
use crate::detect::site::BuiltSite;
use crate::detect::version::parse_exact_version;
use crate::detect::writer::{DockerfileWriter, prefix_with_exec};
use crate::detect::{DetectInput, PORT, ProjectError, Report};

const GEM_CACHE: &str = "/root/.bundle/cache";
const INSTALL_INPUTS: [&str; 5] = ["Gemfile", "Gemfile.lock", ".ruby-version", ".tool-versions", "mise.toml"];
/// Adds the builder's platform to a lock file that lacks it, and keeps the locked versions.
const ADD_PLATFORM: &str = "{ grep -v musl Gemfile.lock | grep -q \"^  $(uname -m)-linux\" || BUNDLE_DEPLOYMENT=false bundle lock --add-platform \"$(uname -m)-linux\"; }";
/// Bun's image has no npm.
const ADD_YARN: &str = "command -v yarn || ! command -v npm || npm install -g --force yarn";
/// Makes scripts that were committed on Windows executable.
const REPAIR_SCRIPTS: &str = r"RUN [ ! -d bin ] || find bin -maxdepth 1 -type f -exec grep -Iq '^#!' {} \; -exec sed -i 's/\r$//' {} \; -exec chmod +x {} \;";

pub(super) struct Plan<'a> {
    pub(super) input: DetectInput<'a>,
    pub(super) gems: &'a Gems<'a>,
    pub(super) framework: &'a Framework,
    pub(super) version: &'a str,
    pub(super) launch: &'a Launch,
}

impl Plan<'_> {
    pub(super) fn write(&self, summary: &str, report: &mut Report) -> Result<String, ProjectError> {
        let input = self.input;
        let build = report.choose_step("build", input.steps().command.as_deref(), self.build_command());
        let needs_node = Frontend::is_used_by_steps(input) || (build.is_some() && self.builds_javascript());
        let frontend = if needs_node { Frontend::detect(input, "", report)? } else { None };
        let mut packages: Vec<&str> =
            self.libraries().flat_map(|(_, to_build, _)| to_build.iter().copied()).collect();
        if frontend.is_some() {
            packages.retain(|package| *package != "nodejs");
        } else if Frontend::is_used_by_steps(input) {
            packages.extend(["nodejs", "npm"]);
        }
        let mut out = DockerfileWriter::new(summary, input);
        out.from(&format!("ruby:{}", self.version), Some("build"));
        out.install_packages(&packages);
        out.line("WORKDIR /app")
            .env(&[&self.variables()[..], &[("BUNDLE_GLOBAL_GEM_CACHE", "true")]].concat());
        if let Some(frontend) = &frontend {
            frontend.add_tools(&mut out);
            if !input.tree.is_uploaded("yarn.lock") && rails::needs_yarn(self.gems) {
                out.step(ADD_YARN);
            }
        }
        self.add_install(&mut out, report);
        if input.tree.has_directory("bin") {
            out.line(REPAIR_SCRIPTS);
        }
        if let Some(frontend) = frontend.as_ref().filter(|_| !self.installs_javascript_itself()) {
            frontend.add_install(&mut out);
        }
        if frontend.is_some() {
            out.use_public_variables();
        }
        let add_build = |out: &mut DockerfileWriter| {
            if let Some(command) = &build {
                out.step(command);
            }
        };
        match self.launch {
            Launch::Site(directory) => {
                let site = BuiltSite::new(directory, input);
                report.decide("start", format!("nginx serves {}", site.directory), "the build's output");
                site.add_build_and_serve(&mut out, "", input, report, add_build);
            }
            Launch::Server { command, .. } => {
                add_build(&mut out);
                // Servers write their process IDs and logs here, and the upload leaves these directories out.
                let cleanup = if frontend.is_some() { " && rm -rf node_modules" } else { "" };
                out.line(format!("RUN mkdir -p log tmp/pids{cleanup}"));
                self.add_runtime_stage(&mut out, command.as_deref(), report);
            }
        }
        Ok(out.finish())
    }

    /// Returns the command that builds the application, and the reason for it.
    fn build_command(&self) -> Option<(String, String)> {
        let Framework { build, build_signs, .. } = self.framework;
        if self.framework.is_rails() {
            return rails::build_command(self.gems);
        }
        evidence(build_signs, self.gems).filter(|_| !build.is_empty())?;
        let destination = self.input.steps().output.as_deref().unwrap_or("_site");
        let mut command = build.replace("_site", destination);
        if self.gems.has_package("github-pages") {
            // In production, this gem fails without the name of a repository, which it would ask Git for.
            command.insert_str(0, "PAGES_REPO_NWO=\"${PAGES_REPO_NWO:-site/site}\" ");
        }
        Some((command, "the framework's default".to_owned()))
    }

    /// Returns whether the build may use `package.json`. One that only lists linters is not installed.
    fn builds_javascript(&self) -> bool {
        let tree = self.input.tree;
        if self.framework.is_rails() {
            return rails::uses_node(self.gems)
                || tree.code("config/initializers/assets.rb").contains("node_modules")
                    && tree.text("package.json").contains("\"dependencies\"");
        }
        ["\"dependencies\"", "esbuild", "webpack"].iter().any(|text| tree.text("package.json").contains(text))
            || Frontend::has_build_script(self.input, "")
    }

    fn installs_javascript_itself(&self) -> bool {
        let install = self.input.steps().install.as_deref();
        install.is_some_and(|command| {
            command.split_whitespace().any(|word| matches!(word, "npm" | "yarn" | "pnpm" | "bun"))
        })
    }

    fn libraries(
        &self,
    ) -> impl Iterator<Item = (&'static str, &'static [&'static str], &'static [&'static str])> {
        let has_own_engine = |gem: &str| gem == "execjs" && self.gems.is_installed("mini_racer");
        SYSTEM_LIBRARIES
            .into_iter()
            .filter(move |(gem, ..)| self.gems.is_installed(gem) && !has_own_engine(gem))
    }

    fn is_older_than(&self, line: (u32, u32)) -> bool {
        release_line(self.version).is_some_and(|version| version < line)
    }

    fn variables(&self) -> Vec<(&'static str, &'static str)> {
        let mut variables = vec![("BUNDLE_PATH", "/usr/local/bundle")];
        // A generator and its plugins are often in the development group.
        let is_server = matches!(self.launch, Launch::Server { .. });
        variables.push(("BUNDLE_WITHOUT", if is_server { "development:test" } else { "test" }));
        variables.extend(self.gems.has_lock_file.then_some(("BUNDLE_DEPLOYMENT", "1")));
        variables.push(("RACK_ENV", "production"));
        variables.extend(self.framework.variables);
        variables
    }

    fn add_install(&self, out: &mut DockerfileWriter, report: &mut Report) {
        let bundler = self.gems.lock_section("BUNDLED WITH").next().and_then(parse_exact_version);
        // These images have Bundler 1, which cannot read the lock files of Bundler 2.
        if let Some(version) =
            bundler.filter(|version| version.starts_with("2.") && self.is_older_than((2, 7)))
        {
            out.step_with_caches(&[GEM_CACHE], format!("gem install bundler -v {version}"));
        }
        let configured = self.input.steps().install.as_deref();
        let needs_all = configured.is_some() || self.gems.needs_project_files();
        let inputs = if needs_all { vec!["."] } else { self.input.tree.uploaded_files(&INSTALL_INPUTS) };
        out.copy(&inputs, "./");
        let tree = self.input.tree;
        if !needs_all && tree.paths_with_prefix("vendor/cache/").any(|path| tree.is_uploaded(path)) {
            out.line("COPY vendor/cache vendor/cache");
        }
        let edits = self.gemfile_edits(report);
        if !edits.is_empty() {
            out.step_with_caches(&[GEM_CACHE], edits.join(" && "));
        }
        let manifest = if self.gems.has_lock_file { "Gemfile.lock" } else { "Gemfile" };
        if let Some(command) = report.choose_step(
            "install",
            configured,
            Some(("bundle install".to_owned(), manifest.to_owned())),
        ) {
            out.step_with_caches(&[GEM_CACHE], command);
        }
        match (needs_all, edits.is_empty()) {
            (true, _) => out,
            (false, true) => out.line("COPY . ."),
            (false, false) => out
                .line("RUN cp Gemfile Gemfile.lock /tmp/")
                .line("COPY . .")
                .line("RUN mv /tmp/Gemfile /tmp/Gemfile.lock ./"),
        };
    }

    /// Returns the commands that add what the Gemfile and its lock file lack to run here.
    fn gemfile_edits(&self, report: &mut Report) -> Vec<String> {
        let platforms: Vec<&str> = self.gems.lock_section("PLATFORMS").collect();
        let has = |prefix| {
            platforms.iter().any(|platform| platform.starts_with(prefix) && !platform.ends_with("musl"))
        };
        let mut edits = Vec::new();
        let is_portable =
            platforms.is_empty() || has("ruby") || (has("x86_64-linux") && has("aarch64-linux"));
        if self.gems.has_lock_file && !is_portable {
            if !has("x86_64-linux") && !has("aarch64-linux") {
                report.decide(
                    "platform",
                    "Linux is added to the lock file",
                    "Gemfile.lock lists only other platforms",
                );
            }
            edits.push(ADD_PLATFORM.to_owned());
        }
        if let Launch::Server { missing_gems, .. } = self.launch
            && !missing_gems.is_empty()
        {
            // The development group may already have the gem, and Bundler refuses duplicates.
            edits.extend(missing_gems.iter().map(|gem| {
                format!(
                    "sed -i -e '/^ *gem .{gem}[^a-z_-]/d' Gemfile && printf '\\ngem \"{gem}\"\\n' >> Gemfile"
                )
            }));
            edits.push("BUNDLE_DEPLOYMENT=false bundle lock".to_owned());
        }
        edits
    }

    fn add_runtime_stage(&self, out: &mut DockerfileWriter, command: Option<&str>, report: &mut Report) {
        let mut packages = Vec::new();
        for (gem, _, to_run) in self.libraries().filter(|(.., to_run)| !to_run.is_empty()) {
            report.decide("libraries", to_run.join(" "), format!("package {gem}"));
            packages.extend(to_run);
        }
        out.from(&format!("ruby:{}-slim", self.version), None);
        out.install_packages(&packages);
        out.env(&[&self.variables()[..], &[("PORT", &PORT.to_string())]].concat())
            .create_user()
            .line("WORKDIR /app")
            .line("COPY --from=build /usr/local/bundle /usr/local/bundle");
        if self.input.commands().any(|line| self.lacks_bundler(line)) {
            // The colon keeps Ruby's own gems on the path.
            out.line("RUN ln -s /usr/local/bundle/ruby/\"$(ruby -e 'print RbConfig::CONFIG[\"ruby_version\"]')\" /opt/gems")
                .env(&[("GEM_PATH", "/opt/gems:"), ("PATH", "$PATH:/opt/gems/bin")]);
        }
        out.line("COPY --from=build --chown=app:app /app ./").line("USER app").expose_port();
        match command {
            Some(line) if self.lacks_bundler(line) => {
                out.command(&["bundle", "exec", "sh", "-c", &prefix_with_exec(line)])
            }
            Some(line) => out.shell_command(line),
            None => out,
        };
    }

    /// Returns whether a command line runs a program that would not find the project's gems.
    fn lacks_bundler(&self, line: &str) -> bool {
        let mut programs = line
            .split(['&', ';'])
            .filter_map(|command| command.split_whitespace().find(|word| !word.contains('=')));
        !self.gems.is_empty()
            && programs
                .any(|program| program != "bundle" && !program.trim_start_matches("./").starts_with("bin/"))
    }
}
