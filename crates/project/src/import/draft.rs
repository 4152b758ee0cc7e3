//! A `temps.toml` in the making, whatever it comes from.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use serde::Serialize;
use serde_json::Value;
use temps_core::model::NetworkRules;
use temps_core::names::{is_name, is_variable};

use super::values::{defaults, is_secret};
use crate::file::Problem;

/// What is written, section by section.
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
    /// The directory of its file, from that of the application; empty for the application itself.
    #[serde(skip)]
    pub(super) place: String,
    /// Files that have to be copied there, by their names.
    #[serde(skip)]
    pub(super) copies: BTreeMap<String, PathBuf>,
    /// What is missing, as sentences.
    #[serde(skip)]
    pub(super) left_out: Vec<String>,
    /// The same sentences, to find duplicates.
    #[serde(skip)]
    pub(super) noted: BTreeSet<String>,
}

impl Draft {
    pub(super) fn note(&mut self, sentence: impl Into<String>) {
        let sentence = sentence.into();
        if self.noted.insert(sentence.clone()) {
            self.left_out.push(sentence);
        }
    }

    /// Sets something of a process, unless there is nothing to set.
    pub(super) fn process(&mut self, name: &str, key: &'static str, value: impl Into<Option<Value>>) {
        let process = self.processes.entry(name.to_owned()).or_default();
        if let Some(value) = value.into() {
            process.insert(key, value);
        }
    }

    /// A variable of the application. What is secret, or only known where the other tool runs, is set in the cluster.
    pub(super) fn variable(&mut self, name: &str, value: Option<&str>) {
        if !is_variable(name) {
            self.note(format!(
                "The variable {name:?} is left out, as names have letters, digits and _ only."
            ));
            return;
        }
        let (text, missing) = defaults(value.unwrap_or_default());
        if is_secret(name, &text) {
            self.secrets.entry("required").or_default().insert(name.to_owned());
            self.env.remove(name);
        } else if value.is_none() || !missing.is_empty() {
            self.note(format!("{name} has no value in the file. Set it with `temps env set {name}=…`."));
        } else if let Some(other) = self.env.insert(name.to_owned(), text.clone())
            && other != text
        {
            self.note(format!("{name} has several values, and all processes get the last one."));
        }
    }

    /// A volume, by its path in containers.
    pub(super) fn volume(&mut self, name: &str, path: &str) {
        let name = plain(name);
        let name = if name.is_empty() { plain(path) } else { name };
        if let Some(other) = self.volumes.insert(name.clone(), path.trim_end_matches('/').to_owned())
            && other != path.trim_end_matches('/')
        {
            self.note(format!("The volume {name} has several paths, and all processes have it at {path}."));
        }
    }

    /// Values of secrets are never written, so somebody has to set them.
    pub(super) fn tell_secrets(&mut self) {
        let Some(names) = self.secrets.get("required") else { return };
        let names: Vec<_> = names.iter().map(String::as_str).collect();
        let first = names.first().copied().unwrap_or_default();
        self.note(format!(
            "Set the secrets {} before you deploy, each as with `temps secrets set {first}`.",
            names.join(", ")
        ));
    }

    /// The name of the project: that of the file, or of the directory.
    pub(super) fn name(&mut self, directory: &Path) -> String {
        let full = directory.canonicalize().unwrap_or_else(|_| directory.to_owned());
        let of_directory = full.file_name().unwrap_or_default().to_string_lossy().into_owned();
        let given = self.project.get("name").map(|name| plain(name));
        let names = [given.unwrap_or_default(), plain(&of_directory), "my-app".to_owned()];
        let name = names.into_iter().find(|name| is_name(name)).unwrap_or_default();
        self.project.insert("name", name.clone());
        name
    }

    pub(super) fn text(&self) -> String {
        toml::to_string(self).unwrap_or_default()
    }

    /// The text without the line of a problem, which is told instead.
    pub(super) fn drop_at(&mut self, text: &str, problem: &Problem) -> Option<String> {
        let at = problem.span.as_ref()?.start;
        let begin = text.get(..at)?.rfind('\n').map_or(0, |end| end + 1);
        let end = text.get(at..)?.find('\n').map_or(text.len(), |end| at + end + 1);
        let line = text.get(begin..end)?.trim();
        if line.is_empty() || line.starts_with('[') {
            return None;
        }
        self.note(format!("`{line}` is left out: {}.", problem.message));
        Some(format!("{}{}", &text[..begin], &text[end..]))
    }
}

/// A text as a name here: `my-app` of `My_App`.
pub(super) fn plain(text: &str) -> String {
    let mut name = String::new();
    for c in text.chars().map(|c| c.to_ascii_lowercase()) {
        if c.is_ascii_alphanumeric() {
            name.push(c);
        } else if !name.ends_with('-') && !name.is_empty() {
            name.push('-');
        }
    }
    name.chars().take(40).collect::<String>().trim_matches('-').to_owned()
}
