//! Builds the JavaScript and CSS of a project in another language, inside that project's build stage.

use super::manager::PackageManager;
use super::package::Package;
use super::{runtime, scripts};
use crate::ProjectError;
use crate::detect::writer::DockerfileWriter;
use crate::detect::{DetectInput, Report};

const NODE_PROGRAMS: [&str; 6] = ["node", "npm", "npx", "yarn", "pnpm", "bun"];

pub(in crate::detect) struct Frontend {
    package: Package,
    /// The workspace root, if the package's dependencies are installed from there.
    workspace: Option<Package>,
    manager: PackageManager,
    version: String,
}

impl Frontend {
    /// Reads the `package.json` in `directory`, which is empty for the root and needs no quotes. Returns
    /// `None` if there is no such file. Call this only for a frontend that will be built, because it reports
    /// its decisions.
    pub(in crate::detect) fn detect(
        input: DetectInput<'_>,
        directory: &str,
        report: &mut Report,
    ) -> Result<Option<Self>, ProjectError> {
        if !input.tree.is_uploaded(format!("{directory}/package.json").trim_start_matches('/')) {
            return Ok(None);
        }
        let package = Package::read(input.tree, directory)?;
        let workspace = Package::read(input.tree, "").ok().filter(|root| root.lists_member(directory));
        let installed = workspace.as_ref().unwrap_or(&package);
        let manager = PackageManager::detect(installed, report);
        let version = runtime::choose_version(installed, &manager, report);
        Ok(Some(Self { package, workspace, manager, version }))
    }

    fn installed_package(&self) -> &Package {
        self.workspace.as_ref().unwrap_or(&self.package)
    }

    /// Returns whether the `package.json` in `directory` has a build script.
    pub(in crate::detect) fn has_build_script(input: DetectInput<'_>, directory: &str) -> bool {
        Package::read(input.tree, directory).is_ok_and(|package| package.build_script_name().is_some())
    }

    /// Returns whether a command in `[build]` runs Node or a package manager.
    pub(in crate::detect) fn is_used_by_steps(input: DetectInput<'_>) -> bool {
        let commands = [&input.steps().install, &input.steps().command].into_iter().flatten();
        commands.flat_map(|command| scripts::words(command)).any(|word| NODE_PROGRAMS.contains(&word))
    }

    /// Adds Node and the package manager to the current stage, whose image must be based on Debian.
    pub(in crate::detect) fn add_tools(&self, out: &mut DockerfileWriter) {
        let (image, _) = self.manager.image(&self.version);
        out.line(format!("COPY --from={image}-slim /usr/local /opt/node")).env(
            &[vec![("PATH", "/opt/node/bin:$PATH")], self.manager.variables(self.installed_package())]
                .concat(),
        );
        if self.manager.is_bun() {
            // `bunx` is a link to this path.
            out.line("RUN ln -sf /opt/node/bin/bun /usr/local/bin/bun");
        }
        self.manager.add_setup(out);
    }

    /// Installs the packages. The stage must already have the project's files.
    pub(in crate::detect) fn add_install(&self, out: &mut DockerfileWriter) {
        let package = self.installed_package();
        self.manager.add_install(out, package, &self.manager.install_command(package).0);
    }

    /// Returns the command that runs the build script from the project's root, if there is such a script.
    pub(in crate::detect) fn build_command(&self) -> Option<String> {
        let options = runtime::legacy_openssl(&self.package).map_or(String::new(), |text| format!("{text} "));
        let command = format!("{options}{} run {}", self.manager.name(), self.package.build_script_name()?);
        Some(if self.package.directory.is_empty() {
            command
        } else {
            format!("({})", self.package.in_directory(&command))
        })
    }
}
