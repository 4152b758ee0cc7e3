//! Reads `composer.json` and `composer.lock`.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use crate::ProjectError;
use crate::detect::Tree;
use crate::detect::sign::Manifest;

pub(super) struct Composer<'a> {
    tree: &'a Tree,
    /// `Null` if the project has no `composer.json`.
    pub(super) json: Value,
    /// The locked packages, without those for development.
    locked: Vec<LockedPackage>,
}

/// The parts of `composer.lock` that matter. A whole parsed document takes many times the size of its text.
#[derive(Deserialize)]
struct Lock {
    packages: Vec<LockedPackage>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct LockedPackage {
    name: String,
    require: BTreeMap<String, String>,
    provide: BTreeMap<String, String>,
    replace: BTreeMap<String, String>,
}

impl<'a> Composer<'a> {
    pub(super) fn read(tree: &'a Tree) -> Result<Self, ProjectError> {
        let json = match tree.text("composer.json") {
            text if text.is_empty() || !tree.is_uploaded("composer.json") => Value::Null,
            text => serde_json::from_str(text)
                .map_err(|error| ProjectError::new(format!("composer.json cannot be read: {error}")))?,
        };
        // Composer itself reports a broken lock file. PHP writes an empty object as an array.
        let lock = serde_json::from_str::<Lock>(&tree.text("composer.lock").replace("\": []", "\": {}")).ok();
        let locked = lock.filter(|_| tree.is_uploaded("composer.lock")).map(|lock| lock.packages);
        Ok(Self { tree, json, locked: locked.unwrap_or_default() })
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

    /// Returns the entries of `require`, `provide` or `replace` in the project and its locked packages: who lists
    /// it, the name, and the constraint.
    pub(super) fn entries(&self, section: &'static str) -> impl Iterator<Item = (&str, &str, &str)> {
        let own = self.json[section].as_object().into_iter().flatten();
        let own = own
            .map(|(name, constraint)| ("composer.json", name.as_str(), constraint.as_str().unwrap_or("*")));
        own.chain(self.locked.iter().flat_map(move |package| {
            let entries = match section {
                "provide" => &package.provide,
                "replace" => &package.replace,
                _ => &package.require,
            };
            entries
                .iter()
                .map(|(name, constraint)| (package.name.as_str(), name.as_str(), constraint.as_str()))
        }))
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
        self.json["require"].get(name).is_some() || self.locked.iter().any(|package| package.name == name)
    }
}
