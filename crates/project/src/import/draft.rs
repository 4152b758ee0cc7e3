//! A `temps.toml` under construction, shared by all importers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::Value;
use temps_core::model::NetworkRules;
use temps_core::names::{is_valid_name, is_variable_name};

use super::values::{expand_defaults, looks_like_secret};
use crate::file::Problem;
use crate::names::{self, slugify};

/// The sections of the file to generate.
#[derive(Debug, Default, Serialize)]
pub(super) struct Draft {
    pub(super) project: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) build: BTreeMap<&'static str, Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) processes: BTreeMap<String, BTreeMap<&'static str, Value>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) health: BTreeMap<&'static str, Value>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) release: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) deploy: BTreeMap<&'static str, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) routes: BTreeMap<&'static str, Vec<String>>,
    #[serde(skip_serializing_if = "NetworkRules::is_none")]
    pub(super) network: NetworkRules,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) volumes: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) files: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) secrets: BTreeMap<&'static str, BTreeSet<String>>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(super) env: BTreeMap<String, String>,
    /// The directory of the generated `temps.toml`, relative to the application's directory. Empty for the
    /// application itself.
    #[serde(skip)]
    pub(super) directory: String,
    /// Files to copy into `directory`, keyed by destination name.
    #[serde(skip)]
    pub(super) files_to_copy: BTreeMap<String, PathBuf>,
    /// Notes on the settings that were not converted.
    #[serde(skip)]
    pub(super) notes: Vec<String>,
    /// The contents of `notes` as a set, used to skip duplicates.
    #[serde(skip)]
    pub(super) seen_notes: BTreeSet<String>,
}

impl Draft {
    pub(super) fn add_note(&mut self, message: impl Into<String>) {
        let message = message.into();
        if self.seen_notes.insert(message.clone()) {
            self.notes.push(message);
        }
    }

    /// Sets a key in a process's section, creating the section if needed. A `None` value leaves the key
    /// unset.
    pub(super) fn set_process_key(&mut self, name: &str, key: &'static str, value: impl Into<Option<Value>>) {
        let process = self.processes.entry(name.to_owned()).or_default();
        if let Some(value) = value.into() {
            process.insert(key, value);
        }
    }

    /// Adds an environment variable. If the variable is a secret or has no value, the user must set it in the
    /// cluster instead.
    pub(super) fn add_variable(&mut self, name: &str, value: Option<&str>) {
        if !is_variable_name(name) {
            self.add_note(format!(
                "The variable {name:?} was skipped: names may contain only letters, digits and underscores."
            ));
            return;
        }
        let (text, missing_variables) = expand_defaults(value.unwrap_or_default());
        if looks_like_secret(name, &text) {
            self.secrets.entry("required").or_default().insert(name.to_owned());
            self.env.remove(name);
        } else if value.is_none() || !missing_variables.is_empty() {
            self.add_note(format!(
                "{name} has no value in the imported file. Set the variable with `temps env set {name}=…`."
            ));
        } else if let Some(previous) = self.env.insert(name.to_owned(), text.clone())
            && previous != text
        {
            self.add_note(format!("The variable {name} has several values; all processes get the last one."));
        }
    }

    /// Adds a volume mounted at `path`.
    pub(super) fn add_volume(&mut self, name: &str, path: &str) {
        let name = slugify(name);
        let name = if name.is_empty() { slugify(path) } else { name };
        if let Some(previous) = self.volumes.insert(name.clone(), path.trim_end_matches('/').to_owned())
            && previous != path.trim_end_matches('/')
        {
            self.add_note(format!(
                "The volume {name} has several mount paths; all processes mount it at {path}."
            ));
        }
    }

    /// Adds a note that asks the user to set the secrets, because their values are never written to the file.
    pub(super) fn add_secrets_note(&mut self) {
        let Some(names) = self.secrets.get("required") else { return };
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let first_name = names.first().copied().unwrap_or_default();
        self.add_note(format!(
            "Before you deploy, set these secrets: {}. For example, run `temps secrets set {first_name}`.",
            names.join(", ")
        ));
    }

    /// Sets and returns the project name, taken from the imported file or else from the directory.
    pub(super) fn resolve_project_name(&mut self, directory: &Path) -> String {
        let configured_name = self.project.get("name").map(|name| slugify(name));
        let name = configured_name
            .filter(|name| is_valid_name(name))
            .unwrap_or_else(|| names::for_directory(directory));
        self.project.insert("name", name.clone());
        name
    }

    pub(super) fn to_toml(&self) -> String {
        toml::to_string(self).unwrap_or_default()
    }

    /// Returns `text` without the line that caused `problem`, and adds a note about the dropped line.
    pub(super) fn drop_invalid_line(&mut self, text: &str, problem: &Problem) -> Option<String> {
        let offset = problem.span.as_ref()?.start;
        let start = text.get(..offset)?.rfind('\n').map_or(0, |end| end + 1);
        let end = text.get(offset..)?.find('\n').map_or(text.len(), |end| offset + end + 1);
        let line = text.get(start..end)?.trim();
        if line.is_empty() || line.starts_with('[') {
            return None;
        }
        self.add_note(format!("`{line}` was skipped: {}.", problem.message));
        Some(format!("{}{}", &text[..start], &text[end..]))
    }
}
