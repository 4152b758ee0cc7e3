//! A `temps.toml` under construction, shared by all importers.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use temps_core::names::{is_secret_name, is_valid_name, is_variable_name};
use toml::{Table, Value};

use super::node::{Node, Tag};
use super::placeholder::{self, Part};
use super::secrets::Secrets;
use super::values::join_path;
use crate::names::{self, slugify};

/// An allowlist that matches no client.
pub(super) const NOBODY: &str = "0.0.0.0/32";

#[derive(Debug, Default)]
pub(super) struct Draft {
    /// The contents of the file to generate.
    pub(super) table: Table,
    /// The directory of the generated `temps.toml`, relative to the application's directory. Empty for the
    /// application itself.
    pub(super) directory: String,
    /// Files to copy into `directory`, keyed by destination name.
    pub(super) files_to_copy: BTreeMap<String, PathBuf>,
    /// Notes on the settings that were not converted.
    pub(super) notes: Vec<String>,
    pub(super) secrets: Secrets,
    /// The secrets without which the project must not be deployed.
    pub(super) required_secrets: BTreeSet<String>,
    /// The variables that the user has to set.
    pub(super) missing_variables: BTreeSet<String>,
    /// For each variable that the user has to set, the other variables that its value came from.
    pub(super) origins: Vec<String>,
    /// Whether visitors are locked out.
    pub(super) is_closed: bool,
    /// Whether the imported file omits the application in its directory and defines only backing services.
    pub(super) lacks_application: bool,
    /// Every variable with its value in the imported file.
    variables: BTreeMap<String, Option<String>>,
    /// The contents of `notes` as a set, used to skip duplicates.
    seen_notes: BTreeSet<String>,
}

/// Returns the section of a process.
pub(super) fn process_section(name: &str) -> String {
    format!("processes.{name}")
}

/// Names the other variables in the value of `name`. The text around them may be secret, and is left out.
fn origin(name: &str, value: &str) -> Option<String> {
    let sources = placeholder::parts(value).filter_map(|part| match part {
        Part::Text(_) => None,
        Part::Missing(source) | Part::Secret(source) => Some(source),
    });
    // Other names are more likely the rest of a password with a `$`.
    let sources =
        sources.filter(|name| !name.contains(char::is_lowercase) && !name.starts_with("RUBY_IN_LINE_"));
    let sources = Vec::from_iter(sources.collect::<BTreeSet<_>>()).join(", ");
    let verb = if placeholder::parts(value).count() > 1 { "contains" } else { "is" };
    (!sources.is_empty() && (sources != name || verb != "is")).then(|| format!("{name} {verb} {sources}"))
}

impl Draft {
    pub(super) fn in_directory(directory: String) -> Self {
        Self { directory, ..Self::default() }
    }

    pub(super) fn add_note(&mut self, message: impl Into<String>) {
        let message = message.into();
        if self.seen_notes.insert(message.clone()) {
            self.notes.push(message);
        }
    }

    /// Returns a section such as `processes.web`, creating it if needed.
    pub(super) fn section(&mut self, path: &str) -> &mut Table {
        path.split('.').fold(&mut self.table, |table, key| {
            let section = table.entry(key).or_insert_with(|| Table::new().into());
            section.as_table_mut().expect("no setting has the name of a section")
        })
    }

    pub(super) fn get(&self, section: &str, key: &str) -> Option<&Value> {
        section.split('.').try_fold(&self.table, |table, key| table.get(key)?.as_table())?.get(key)
    }

    pub(super) fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        self.section(section).insert(key.to_owned(), value.into());
    }

    pub(super) fn set_some(&mut self, section: &str, key: &str, value: Option<impl Into<Value>>) {
        if let Some(value) = value {
            self.set(section, key, value);
        }
    }

    /// Appends the values that a list does not have yet.
    pub(super) fn extend(
        &mut self,
        section: &str,
        key: &str,
        values: impl IntoIterator<Item = impl Into<Value>>,
    ) {
        let mut list = self.get(section, key).and_then(Value::as_array).cloned().unwrap_or_default();
        let mut seen: BTreeSet<_> = list.iter().map(Value::to_string).collect();
        list.extend(values.into_iter().map(Into::into).filter(|value| seen.insert(value.to_string())));
        self.set_some(section, key, Some(list).filter(|list| !list.is_empty()));
    }

    /// Locks all visitors out, because the imported site has a protection that the result would lack.
    pub(super) fn close(&mut self, reason: &str) {
        self.is_closed = true;
        self.add_note(format!("Visitors get 403 until you change `allow` in [routes], because {reason}."));
    }

    /// Adds environment variables from a map. The user must set secrets and variables without a value in the
    /// cluster instead.
    pub(super) fn add_variables<'a>(&mut self, variables: impl IntoIterator<Item = (&'a str, &'a Node)>) {
        let variables: Vec<_> =
            variables.into_iter().filter(|(_, node)| node.is_null() || node.peek().is_some()).collect();
        for (name, node) in &variables {
            self.secrets.learn(name, node.peek());
        }
        for (name, node) in variables {
            node.mark_used();
            self.add_variable(name, node.peek());
            if node.tag == Tag::UnusualNumber && self.get("env", name).is_some() {
                self.add_note(format!("{name} keeps its spelling, although YAML reads it as a number."));
            }
        }
    }

    fn add_variable(&mut self, name: &str, value: Option<&str>) {
        if !is_variable_name(name) {
            // What follows a space or a colon is often a value that lacks its `=`.
            let name = name.split([' ', ':']).next().unwrap_or_default();
            return self.add_note(format!(
                "The variable \"{name}\" was skipped: names may contain only letters, digits and underscores."
            ));
        }
        if let Some(previous) = self.variables.get(name) {
            if previous.as_deref() != value {
                self.add_note(format!(
                    "The variable {name} has several values, but all processes share one: the first is used."
                ));
            }
            return;
        }
        self.variables.insert(name.to_owned(), value.map(str::to_owned));
        let known_value = value.filter(|value| placeholder::first(value).is_none());
        if self.secrets.is_in_variable(name, value) {
            self.require_secret(name);
            self.origins.extend(value.and_then(|value| origin(name, value)));
        } else if let Some(value) = known_value {
            self.set("env", name, value);
        } else if let Some(value) = value.filter(|value| placeholder::parts(value).count() > 1) {
            self.add_note(format!("{name} has no value: the imported file sets it to `{value}`. Set it with `temps env set {name}=…`."));
        } else {
            self.missing_variables.insert(name.to_owned());
            self.origins.extend(value.and_then(|value| origin(name, value)));
        }
    }

    /// Notes the variables that only some of `owners` had, because all processes of a project share them.
    pub(super) fn note_shared_variables(&mut self, owners: &[(&str, BTreeSet<&str>)]) {
        for (owner, names) in owners {
            let is_new = |name: &&str| owners.iter().any(|(_, others)| !others.contains(name));
            let names: Vec<_> = names.iter().copied().filter(is_new).collect();
            if !names.is_empty() {
                self.add_note(format!("All processes get these variables of {owner}: {}.", names.join(", ")));
            }
        }
    }

    pub(super) fn require_secret(&mut self, name: &str) {
        if is_secret_name(name) {
            self.required_secrets.insert(name.to_owned());
        } else {
            self.add_note(format!(
                "The secret \"{name}\" was skipped: names may contain only letters, digits, dots, dashes and underscores."
            ));
        }
    }

    pub(super) fn add_build_arguments(&mut self, arguments: &Node) {
        for (name, node) in arguments.entries() {
            if !is_variable_name(name) {
                node.skip("names may contain only letters, digits and underscores");
            } else if self.secrets.is_in_variable(name, node.peek()) {
                self.add_note(format!(
                    "The build argument {name} was skipped: it looks like a secret. List it under `secrets` in [build], and mount it in the Dockerfile."
                ));
                node.mark_used();
            } else if node.is_null() {
                node.mark_used();
                self.add_note(format!(
                    "The build argument {name} has no value. Set it under `args` in [build]."
                ));
            } else {
                self.set_some("build.args", name, node.text());
            }
        }
    }

    /// Uses a value that the project cannot do without. A variable without a value stays in it as `${NAME}`, so
    /// that the deployment fails instead of using something else.
    pub(super) fn set_essential(&mut self, key: &str, value: &str) {
        if let Some(name) = placeholder::first(value) {
            self.add_note(format!(
                "Before you deploy, replace ${{{name}}} in `{key}` of [build]: it has no value."
            ));
        }
        self.set("build", key, placeholder::display(value));
    }

    /// Adds a volume mounted at `path`. Without a name, it is named after the path.
    pub(super) fn add_volume(&mut self, name: &str, path: &str) {
        let path = join_path("/", path.trim_start_matches('/'));
        let volumes = self.section("volumes");
        if volumes.values().any(|other| other.as_str() == Some(&path)) {
            return;
        }
        let mut name =
            [slugify(name), slugify(&path)].into_iter().find(|name| !name.is_empty()).unwrap_or_default();
        if volumes.contains_key(&name) {
            let other = std::mem::replace(&mut name, format!("volume-{}", volumes.len() + 1));
            self.add_note(format!(
                "The volume {other} can have only one path, so {path} is a separate volume."
            ));
        }
        self.set("volumes", &name, path);
    }

    /// Keeps two releases from using the volumes at once, or notes that they will. This is for tools that stop
    /// an instance before they start its replacement.
    pub(super) fn protect_volumes(&mut self, is_database: bool) {
        if self.section("volumes").is_empty() {
            return;
        }
        let processes = self.section("processes");
        let is_single = processes.len() == 1;
        let Some((name, process)) = processes.iter().next() else { return };
        let http = process.get("http").and_then(Value::as_bool).unwrap_or(name == "web");
        let has_replicas = process.get("instances").is_some_and(|count| count.as_integer() != Some(1));
        if is_single && !has_replicas && (!http || is_database) {
            let section = process_section(name);
            self.set(&section, "exclusive", true);
        } else {
            self.add_note("During a deployment, the old and the new instance use the volumes at once. If they must not, set `exclusive = true`.");
        }
    }

    /// Notes that instances now share the volumes of which each machine had its own.
    pub(super) fn note_merged_volumes(&mut self) {
        if !self.section("volumes").is_empty() {
            self.add_note("Each machine had its own volumes. Now all processes and instances share them, and run on one node.");
        }
    }

    /// Notes that plain HTTP is no longer served, unless `https` says that it is.
    pub(super) fn note_https_redirect(&mut self) {
        if self.get("routes", "https").is_none() {
            self.add_note("Plain HTTP is now redirected to HTTPS. To serve both, set `https = \"optional\"` in [routes].");
        }
    }

    /// Sets and returns the project name: `name` if it is usable, or else that of the directory.
    pub(super) fn set_project_name(&mut self, name: Option<&str>, directory: &Path) -> String {
        let usable_name = name.map(slugify).filter(|name| is_valid_name(name));
        if name.is_some_and(|name| !name.is_ascii()) {
            self.add_note("Check `name` in [project]: it can contain only ASCII letters, digits and dashes.");
        }
        let name = usable_name.unwrap_or_else(|| names::for_directory(directory));
        self.set("project", "name", name.as_str());
        name
    }

    /// Returns an unused, valid process name that resembles `name`.
    pub(super) fn add_process(&mut self, name: &str) -> String {
        let processes = self.section("processes");
        let is_free =
            |name: &String| is_valid_name(name) && name != "release" && !processes.contains_key(name);
        let numbered = (processes.len() + 1..).map(|number| format!("process-{number}"));
        let name = std::iter::once(slugify(name)).chain(numbered).find(is_free).unwrap_or_default();
        processes.insert(name.clone(), Table::new().into());
        name
    }

    /// Sets whether a process serves HTTP, unless that is its default.
    pub(super) fn set_http(&mut self, process: &str, http: bool) {
        self.set_some(
            &process_section(process),
            "http",
            Some(http).filter(|http| *http != (process == "web")),
        );
    }
}
