//! Reads `go.mod` and `go.work`, and finds the programs of their modules.

use std::collections::BTreeSet;

use crate::ProjectError;
use crate::detect::compiled::{self, Program, join, split_path};
use crate::detect::version::numbers;
use crate::detect::version::{self, parse_exact_version};
use crate::detect::{Report, Tree, is_safe_path};

/// The Go version to use if the project specifies none.
const DEFAULT_VERSION: &str = "1.27";
/// The first version with an image for the Debian release.
const FIRST_DEBIAN_VERSION: &str = "1.19";

pub(super) struct Modules<'a> {
    tree: &'a Tree,
    /// `go.mod`, or `go.work` if the root is not a module.
    pub(super) manifest: &'static str,
    /// The directories of the root module and of the workspace's members.
    directories: BTreeSet<&'a str>,
}

impl<'a> Modules<'a> {
    pub(super) fn read(tree: &'a Tree) -> Result<Self, ProjectError> {
        let Some(manifest) = ["go.mod", "go.work"].into_iter().find(|name| tree.has_file(name)) else {
            return Err(ProjectError::new("a Go project needs a go.mod in its root directory"));
        };
        compiled::require_uploaded(tree, manifest)?;
        let members =
            words(tree.text("go.work")).map(|word| word.trim_start_matches("./").trim_end_matches('/'));
        let directories = members.chain([""]).filter(|path| tree.has_file(&join(path, "go.mod"))).collect();
        Ok(Self { tree, manifest, directories })
    }

    /// Returns the last component of the root module's path, without a major version.
    pub(super) fn name(&self) -> &str {
        let path = self.directive("go.mod", "module").unwrap_or_default();
        let is_version =
            |part: &str| part.strip_prefix('v').is_some_and(|number| number.parse::<u8>().is_ok());
        path.rsplit('/').find(|part| !is_version(part)).filter(|name| is_safe_path(name)).unwrap_or("app")
    }

    fn directive(&self, file: &str, key: &str) -> Option<&'a str> {
        self.tree.text(file).lines().find_map(|line| {
            let mut words = words(line);
            (words.next() == Some(key)).then(|| words.next())?
        })
    }

    fn words(&self) -> impl Iterator<Item = &str> {
        self.directories.iter().flat_map(|directory| words(self.tree.text(&join(directory, "go.mod"))))
    }

    pub(super) fn direct_dependencies(&self) -> impl Iterator<Item = &str> {
        let lines =
            self.directories.iter().flat_map(|directory| self.tree.text(&join(directory, "go.mod")).lines());
        lines.filter(|line| !line.contains("// indirect")).filter_map(|line| {
            match Vec::from_iter(words(line))[..] {
                ["require", module, _] | [module, _] if module.contains('/') => Some(module),
                _ => None,
            }
        })
    }

    pub(super) fn requires(&self, module: &str) -> bool {
        // Module paths for major version 2 and later have a suffix such as `/v2`.
        self.words()
            .filter_map(|word| word.strip_prefix(module))
            .any(|rest| rest.is_empty() || rest.starts_with('/'))
    }

    pub(super) fn required_version(&self, module: &str) -> Option<&str> {
        parse_exact_version(self.words().skip_while(|word| *word != module).nth(1)?)
    }

    /// Returns whether dependencies can be downloaded without the source tree.
    pub(super) fn can_download_first(&self) -> bool {
        !self.tree.text("go.mod").contains("=> .")
            && !self.tree.has_file("vendor/modules.txt")
            && !self.tree.has_file("go.work")
    }

    /// Chooses the newest version that any file asks for, because the compiler must satisfy them all.
    /// The result has no patch number, so that its image is the newest release of that version.
    pub(super) fn choose_version(&self, needs_debian: bool, report: &mut Report) -> String {
        let pinned = version::declared(self.tree, &[".go-version"], &["go", "golang"]);
        let directives = ["go.mod", "go.work"].into_iter().flat_map(|file| {
            ["go", "toolchain"].into_iter().filter_map(move |key| Some((self.directive(file, key)?, file)))
        });
        let found = directives
            .chain(pinned.as_ref().map(|(version, file)| (version.as_str(), *file)))
            .filter_map(|(text, file)| Some((parse_exact_version(text.trim_start_matches("go"))?, file)))
            .max_by_key(|(version, _)| numbers(version))
            .map(|(version, file)| match needs_debian && numbers(version) < numbers(FIRST_DEBIAN_VERSION) {
                true => {
                    (Some(FIRST_DEBIAN_VERSION.to_owned()), "the oldest version with a current Debian image")
                }
                false => (Some(version::truncate(version, 2)), file),
            });
        version::choose("Go", found, DEFAULT_VERSION, report)
    }

    /// Returns the main packages. Those outside the root and `cmd` count only if there are no others.
    pub(super) fn programs(&self, sources: &[&str]) -> Vec<Program> {
        let is_in_cmd = |directory: &str| split_path(split_path(directory).0).1 == "cmd";
        let is_main = |path: &&&str| {
            let mut header = self.tree.text(path).lines().map(|line| line.trim_start_matches("//go:build "));
            let clause = header
                .find(|line| line.starts_with("package ") || matches!(*line, "ignore" | "tools" | "mage"));
            clause.is_some_and(|line| words(line).nth(1) == Some("main"))
        };
        let is_in_module = |directory: &&str| {
            let mut parents = std::iter::successors(Some(*directory), |path| {
                (!path.is_empty()).then(|| split_path(path).0)
            });
            parents
                .find(|path| self.tree.has_file(&join(path, "go.mod")))
                .is_some_and(|path| self.directories.contains(path))
        };
        let mut directories: BTreeSet<&str> =
            sources.iter().filter(is_main).map(|path| split_path(path).0).collect();
        directories.retain(|path| (path.is_empty() || is_safe_path(path)) && is_in_module(path));
        let is_conventional = |path: &&str| self.directories.contains(path) || is_in_cmd(path);
        if directories.iter().any(is_conventional) {
            directories.retain(is_conventional);
        }
        let program = |directory: &str| Program {
            name: if directory.is_empty() { self.name() } else { split_path(directory).1 }.to_owned(),
            package: package_path(directory),
            directory: directory.to_owned(),
        };
        directories.into_iter().map(program).collect()
    }
}

pub(super) fn package_path(directory: &str) -> String {
    if directory.is_empty() { ".".to_owned() } else { format!("./{directory}") }
}

/// Returns the words outside comments.
fn words(text: &str) -> impl Iterator<Item = &str> {
    text.lines().filter_map(|line| line.split("//").next()).flat_map(str::split_whitespace)
}
