//! Reads the modules of a Maven or Gradle build, and finds the one that is the application.

use std::collections::BTreeMap;

use super::frameworks::{self, Framework};
use crate::ProjectError;
use crate::detect::compiled::{self, join, split_path};
use crate::detect::{Report, Tree, is_safe_path};

/// The files that identify a build, in order of preference.
const MANIFESTS: [&str; 5] =
    ["pom.xml", "build.gradle.kts", "build.gradle", "settings.gradle.kts", "settings.gradle"];
/// Maximum number of modules that are examined.
const MAX_MODULES: usize = 300;
/// Texts in a module's build file that show an application and not a library, the most reliable first.
const APPLICATION_SIGNS: [&[&str]; 3] = [
    &[
        "spring-boot-maven-plugin",
        "quarkus-maven-plugin",
        "bootJar.enabled = true",
        "mainClass",
        "Main-Class",
    ],
    &["springframework.boot'", "springframework.boot\")", "io.quarkus'", "io.quarkus\")", "application"],
    &["starter-web", "quarkus-rest", "ktor-server", "http-server"],
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Tool {
    Maven,
    Gradle,
}

impl Tool {
    pub(super) fn name(self) -> &'static str {
        if self == Self::Maven { "Maven" } else { "Gradle" }
    }

    pub(super) fn output_dir(self) -> &'static str {
        if self == Self::Maven { "target" } else { "build" }
    }
}

pub(super) struct Project<'a> {
    pub(super) tree: &'a Tree,
    pub(super) tool: Tool,
    pub(super) manifest: &'static str,
    /// The build file of each module by directory, without comments.
    modules: BTreeMap<&'a str, String>,
}

impl<'a> Project<'a> {
    pub(super) fn read(tree: &'a Tree) -> Result<Self, ProjectError> {
        let Some(manifest) = MANIFESTS.into_iter().find(|name| tree.has_file(name)) else {
            return Err(ProjectError::new(
                "a Java project needs a pom.xml or build.gradle in its root directory",
            ));
        };
        compiled::require_uploaded(tree, manifest)?;
        let (tool, names) = match manifest {
            "pom.xml" => (Tool::Maven, &MANIFESTS[..1]),
            _ => (Tool::Gradle, &MANIFESTS[1..3]),
        };
        let modules = tree
            .paths()
            .filter(|path| names.contains(&split_path(path).1) && is_safe_path(path) && path.contains('/'))
            .take(MAX_MODULES)
            .chain([manifest])
            .map(|path| (split_path(path).0, without_comments(tree.text(path))))
            .collect();
        Ok(Self { tree, tool, manifest, modules })
    }

    pub(super) fn build_file(&self, module: &str) -> &str {
        self.modules.get(module).map_or("", String::as_str)
    }

    /// Returns the patterns of the output directories. Sources can have directories with the same names.
    pub(super) fn excludes(&self) -> Vec<String> {
        let outputs = self.modules.keys().map(|module| join(module, self.tool.output_dir()));
        outputs.chain(["**/.gradle".to_owned()]).collect()
    }

    /// Returns the application's directory and framework. `named_path` is a module, or a path in its output.
    pub(super) fn select_module(
        &self,
        named_path: Option<&String>,
        report: &mut Report,
    ) -> Result<(&'a str, Option<&'static Framework>), ProjectError> {
        let root_framework = frameworks::find(self.tool, self.build_file(""));
        let framework =
            |module: &str| frameworks::find(self.tool, self.build_file(module)).or(root_framework);
        let (module, reason) = match named_path {
            Some(path) => (self.module_of(path)?, format!("the path {path}")),
            None => (
                self.find_application(|module| framework(module).is_some())?,
                "the only application".to_owned(),
            ),
        };
        if !module.is_empty() {
            report.decide("module", module, reason);
        }
        let framework = framework(module);
        if let Some(row) = framework {
            report.decide("framework", row.name, format!("the {} build file", self.tool.name()));
        }
        Ok((module, framework))
    }

    fn module_of(&self, path: &str) -> Result<&'a str, ProjectError> {
        let is_file_or_output = path.ends_with('/') || path.ends_with(".jar") || path.ends_with(".war");
        let contains = |module: &&str| module.is_empty() || path.starts_with(&format!("{module}/"));
        let mut modules = self.modules.keys().copied();
        let found = modules.rfind(|module| *module == path || (is_file_or_output && contains(module)));
        found.ok_or_else(|| {
            ProjectError::new(format!("`output` in [build] names neither an archive nor a module: {path}"))
                .help("set it to the .jar file that the build writes, or to a module's directory")
        })
    }

    fn find_application(&self, has_framework: impl Fn(&str) -> bool) -> Result<&'a str, ProjectError> {
        let has_code = match self.tool {
            Tool::Maven => {
                !["<packaging>pom<", "<modules>"].iter().any(|text| self.build_file("").contains(text))
            }
            Tool::Gradle => self.tree.has_directory("src/main"),
        };
        if has_code && has_framework("") {
            return Ok("");
        }
        let is_candidate = |module: &&str| {
            !module.is_empty()
                && compiled::is_production(module)
                && !module.starts_with("build-logic")
                && has_framework(module)
        };
        let mut candidates: Vec<&str> = self.modules.keys().copied().filter(is_candidate).collect();
        for signs in APPLICATION_SIGNS {
            let matches = |module: &&str| signs.iter().any(|sign| self.build_file(module).contains(sign));
            if candidates.iter().any(matches) {
                candidates.retain(matches);
            }
        }
        match candidates[..] {
            [] => Ok(""),
            [module] => Ok(module),
            [first, ..] => Err(ProjectError::new(format!(
                "this build has several applications: {}",
                candidates.join(", ")
            ))
            .help(format!("choose one with `output = \"{first}\"` under [build] in temps.toml"))),
        }
    }
}

fn without_comments(text: &str) -> String {
    let mut parts = text.split("<!--");
    let first = parts.next().unwrap_or_default();
    let text: String =
        std::iter::once(first).chain(parts.filter_map(|part| Some(part.split_once("-->")?.1))).collect();
    let is_comment = |line: &&str| ["//", "/*", "*"].iter().any(|start| line.trim_start().starts_with(start));
    text.lines().filter(|line| !is_comment(line)).collect::<Vec<_>>().join("\n")
}
