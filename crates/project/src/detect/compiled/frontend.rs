//! Builds the JavaScript frontend that a compiled program embeds or serves.

use super::{is_production, join, split_path};
use crate::ProjectError;
use crate::bundle::PathKind;
use crate::detect::node::Frontend;
use crate::detect::writer::{DockerfileWriter, is_safe_path};
use crate::detect::{DetectInput, Report};

/// The directories that bundlers write.
const OUTPUT_NAMES: [&str; 3] = ["dist", "build", "out"];
/// Maximum number of `package.json` files that are examined.
const MAX_PACKAGES: usize = 20;

pub(in crate::detect) struct FrontendBuild {
    frontend: Frontend,
    /// `None` if the commands in `[build]` build the frontend.
    command: Option<String>,
}

impl FrontendBuild {
    /// The files that a project need not upload if its frontend is built.
    pub(in crate::detect) const EXCLUDE: &str = "**/node_modules";

    /// Finds the frontend whose output `sources` name although it is not committed, or that `[build]` builds.
    pub(in crate::detect) fn detect(
        input: DetectInput<'_>,
        sources: &[&str],
        report: &mut Report,
    ) -> Result<Option<Self>, ProjectError> {
        let manifests = input.tree.paths().filter(|path| is_safe_path(path) && is_production(path));
        let packages = manifests.map(split_path).filter(|(_, name)| *name == "package.json");
        let mut directories: Vec<&str> =
            packages.map(|(directory, _)| directory).take(MAX_PACKAGES).collect();
        directories.sort_by_key(|directory| directory.len());
        let is_configured = Frontend::is_used_by_steps(input);
        let with_script = directories.iter().filter(|directory| Frontend::has_build_script(input, directory));
        let needed = with_script.clone().find_map(|path| Some((*path, output_user(input, path, sources)?)));
        let directory = match needed {
            Some((directory, _)) => directory,
            None if is_configured => with_script.chain(&directories).next().ok_or_else(|| {
                ProjectError::new("a command in [build] needs Node, but the project has no package.json")
                    .help("add a package.json that lists the tools that the command runs")
            })?,
            None => return Ok(None),
        };
        let Some(frontend) = Frontend::detect(input, directory, report)? else { return Ok(None) };
        let command = frontend.build_command().filter(|_| !is_configured);
        if let (Some(command), Some((_, source))) = (&command, needed) {
            report.decide("frontend", command, format!("{source} names its output"));
        }
        Ok(Some(Self { frontend, command }))
    }

    /// Adds the steps to a stage that has the project's files.
    pub(in crate::detect) fn add_steps(&self, out: &mut DockerfileWriter) {
        self.frontend.add_tools(out);
        self.frontend.add_install(out);
        out.use_public_variables();
        if let Some(command) = &self.command {
            out.step(command);
        }
    }
}

/// Returns the source file that names the output of the package in `directory`, if Git ignores that output.
pub(in crate::detect) fn output_user<'a>(
    input: DetectInput<'_>,
    directory: &str,
    sources: &[&'a str],
) -> Option<&'a str> {
    let tree = input.tree;
    let is_ignored = |output: &String| tree.matches_gitignore(output, PathKind::Directory);
    let outputs: Vec<String> =
        OUTPUT_NAMES.iter().map(|name| join(directory, name)).filter(is_ignored).collect();
    sources.iter().copied().filter(|_| !outputs.is_empty()).find(|source| {
        // Embedded paths are relative to the source file.
        let parent = join(split_path(source).0, "");
        let embeddable: Vec<&str> =
            outputs.iter().filter_map(|output| output.strip_prefix(&parent)).collect();
        tree.text(source).lines().any(|line| {
            let embedded = line.strip_prefix("//go:embed ").unwrap_or_default().split_whitespace();
            let mut embedded = embedded.map(|path| path.trim_start_matches("all:"));
            // A single word in quotes is rarely a path.
            let literals = line.split('"').skip(1).step_by(2).filter(|text| text.contains('/'));
            let mut literals = literals
                .map(|text| text.trim_start_matches("$CARGO_MANIFEST_DIR").trim_start_matches(['.', '/']));
            embedded.any(|path| embeddable.iter().any(|output| is_within(path, output)))
                || literals.any(|path| outputs.iter().any(|output| is_within(path, output)))
        })
    })
}

fn is_within(path: &str, directory: &str) -> bool {
    path.strip_prefix(directory).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
}
