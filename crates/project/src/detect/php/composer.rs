//! Reads `composer.json` and `composer.lock`.

use serde_json::Value;

use crate::ProjectError;
use crate::detect::Tree;
use crate::detect::sign::Manifest;

pub(super) struct Composer<'a> {
    tree: &'a Tree,
    /// `Null` if the project has no `composer.json`.
    pub(super) json: Value,
    /// The locked packages, without those for development.
    locked: Vec<Value>,
}

impl<'a> Composer<'a> {
    pub(super) fn read(tree: &'a Tree) -> Result<Self, ProjectError> {
        let json = match tree.text("composer.json") {
            text if text.is_empty() || !tree.is_uploaded("composer.json") => Value::Null,
            text => serde_json::from_str(text)
                .map_err(|error| ProjectError::new(format!("composer.json cannot be read: {error}")))?,
        };
        // Composer itself reports a broken lock file.
        let mut lock: Value = serde_json::from_str(tree.text("composer.lock")).unwrap_or_default();
        let packages = lock
            .get_mut("packages")
            .and_then(Value::as_array_mut)
            .filter(|_| tree.is_uploaded("composer.lock"));
        Ok(Self { tree, json, locked: packages.map(std::mem::take).unwrap_or_default() })
    }

    pub(super) fn is_used(&self) -> bool {
        !self.json.is_null()
    }

    pub(super) fn has_dependencies(&self) -> bool {
        ["require", "require-dev"]
            .iter()
            .filter_map(|key| self.json[key].as_object())
            .any(|names| names.keys().any(|name| name.contains('/')))
    }

    /// Returns the entries of a section such as `require` in the project and its locked packages: who lists
    /// it, the name, and the constraint.
    pub(super) fn entries(&self, section: &'static str) -> impl Iterator<Item = (&str, &str, &str)> {
        let packages =
            self.locked.iter().map(|package| (package["name"].as_str().unwrap_or("composer.lock"), package));
        [("composer.json", &self.json)].into_iter().chain(packages).flat_map(move |(owner, package)| {
            let entries = package[section].as_object().into_iter().flatten();
            entries.map(move |(name, constraint)| (owner, name.as_str(), constraint.as_str().unwrap_or("*")))
        })
    }

    /// Returns the version that `config.platform` makes Composer assume for PHP or an extension.
    pub(super) fn platform(&self, name: &str) -> Option<&str> {
        self.json["config"]["platform"][name].as_str()
    }

    pub(super) fn has_script(&self, name: &str) -> bool {
        let script = &self.json["scripts"][name];
        script.is_string() || script.as_array().is_some_and(|commands| !commands.is_empty())
    }

    /// Returns whether installing reads more of the project than Composer's own files.
    pub(super) fn needs_project_files(&self) -> bool {
        let repositories = self.json["repositories"].to_string();
        ["\"path\"", "\"artifact\""].iter().any(|kind| repositories.contains(kind))
            || ["patches", "patches-file", "merge-plugin", "installer-paths", "drupal-scaffold"].iter().any(|key| self.json["extra"].get(key).is_some())
            // Without its lock file, Flex applies recipes, which must see the files that already exist.
            || (self.has_package("symfony/flex") && !self.tree.is_uploaded("symfony.lock"))
    }
}

impl Manifest for Composer<'_> {
    fn tree(&self) -> &Tree {
        self.tree
    }

    fn has_package(&self, name: &str) -> bool {
        self.json["require"].get(name).is_some() || self.locked.iter().any(|package| package["name"] == name)
    }
}
