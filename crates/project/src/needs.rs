//! Finds an application's needs: things that it requires to work, such as a database or a secret key.
//!
//! [`project`] collects facts, and the [`rules`] evaluate them. The application is never run, so a need can
//! be wrong. Each need therefore names its evidence, can be dismissed, and never blocks a deployment. Do not
//! add more rules: if they miss a need, the deployment fails and reports the cause.

mod code;
mod platforms;
mod project;
mod rules;
mod scripts;
#[cfg(test)]
mod tests;
mod variables;
pub mod waiting;

use std::collections::BTreeSet;

use temps_core::model::DatabaseEngine;
use toml::Value;

use self::project::Project;
use crate::detect::{self, Tree};
use crate::file::ProjectFile;
use crate::{Directory, build_plan::BuildPlan, pattern};

/// Maximum total bytes that the rules' searches may scan. This suffices for the largest accepted project.
const MAX_SEARCHED_BYTES: u64 = 2 << 30;
/// The message for a project that has exceeded the search budget.
pub const NOT_EXAMINED: &str = "the application's needs were not examined, because that would take too long";

/// A requirement of the application that is not yet satisfied, such as a database or a secret key.
#[derive(Clone, Debug, PartialEq)]
pub struct Need {
    /// The name to use in `[needs] ignore`: a word such as `database`, or the name of a variable.
    pub name: String,
    pub summary: String,
    /// The package, file or setting from which the requirement was inferred.
    pub evidence: String,
    /// The steps that together satisfy the requirement.
    pub remedies: Vec<Remedy>,
}

#[derive(Clone, Debug, PartialEq)]
pub enum Remedy {
    /// A line of `temps.toml`.
    Setting(Setting),
    /// A managed database, whose URL goes into `variable`.
    Database {
        engine: DatabaseEngine,
        variable: String,
        extensions: Vec<&'static str>,
    },
    RandomKey {
        variable: String,
        format: KeyFormat,
    },
    /// A value that only the user can provide.
    Value {
        variable: String,
    },
    /// A change that the user has to make.
    Advice(String),
}

#[derive(Clone, Debug, PartialEq)]
pub struct Setting {
    /// The TOML section, such as `processes.web`.
    pub section: String,
    pub key: String,
    pub value: Value,
    pub certainty: Certainty,
}

/// Decides whether `temps init` writes a setting as an active line or commented out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Certainty {
    Certain,
    /// Commented out until `temps init --provision` has run and the named variable, if any, has a value.
    /// Enabling the setting earlier could make the cluster reject a deployment that would work without it.
    Waiting(Option<String>),
}

/// A variable that the project mentions, and that Temps does not set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NamedVariable {
    pub name: String,
    pub file: String,
    /// The value to show in `temps.toml`. Booleans from another platform's file are copied. Other example
    /// values may be secret, so they become `""`. `None` if only the source code mentions the variable.
    pub stated_value: Option<String>,
}

/// The encoding of a generated key. Every format except `ShortHex` encodes 32 random bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum KeyFormat {
    Hex,
    /// 32 hexadecimal characters, which encode 16 random bytes.
    ShortHex,
    Base64,
    /// URL-safe Base64.
    Fernet,
    /// Base64 after the prefix `base64:`.
    Laravel,
}

#[derive(Clone, Copy, Debug)]
pub struct NeedsInput<'a> {
    pub file: &'a ProjectFile,
    pub plan: &'a BuildPlan,
    /// The build context.
    pub context: &'a Directory,
    /// The names of the variables and secrets that are set in the cluster.
    pub cluster_variables: &'a BTreeSet<String>,
}

#[derive(Clone, Debug, Default)]
pub struct Report {
    /// The requirements that are neither satisfied nor listed in `[needs] ignore`.
    pub needs: Vec<Need>,
    /// Hints for the initial setup that do not justify a warning at each deployment.
    pub notes: Vec<String>,
    pub variables: Vec<NamedVariable>,
    /// Whether the rules exceeded their search budget, so that the report has no needs.
    pub is_abandoned: bool,
    /// Whether the start command migrates or builds before the server listens.
    pub starts_slowly: bool,
    /// Whether instances that start together would race to migrate the same tables, so that all but one fail.
    pub(crate) migrates_concurrently: bool,
}

/// Examines the application in `directory`, which is the directory of its `temps.toml`.
#[must_use]
pub fn find(directory: &Directory, input: NeedsInput<'_>) -> Report {
    if input.file.ignored_needs.contains("*") {
        return Report::default();
    }
    if let BuildPlan::Image { inputs, .. } = input.plan
        && let Some(tree) = &inputs.tree
        && input.context.path() == directory.path()
    {
        return find_in_tree(tree, input);
    }
    find_in_tree(&detect::scan(directory), input)
}

pub(crate) fn find_in_tree(tree: &Tree, input: NeedsInput<'_>) -> Report {
    find_within_budget(tree, input, MAX_SEARCHED_BYTES)
}

fn find_within_budget(tree: &Tree, input: NeedsInput<'_>, bytes: u64) -> Report {
    pattern::within_budget(bytes, || rules::apply(&Project::read(tree, input))).unwrap_or_else(|| Report {
        notes: vec![NOT_EXAMINED.to_owned()],
        is_abandoned: true,
        ..Report::default()
    })
}

impl Need {
    /// Reported for problems that only a different image can fix.
    pub(crate) const IMAGE: &str = "image";
    /// Reported when `temps.toml` lacks a start command, but a package script or another platform has one.
    pub(crate) const COMMAND: &str = "command";
    /// Reported when commented-out lines in `temps.toml` wait for a variable that is now set.
    pub const PROVISION: &str = "provision";

    fn new(name: impl Into<String>, summary: impl Into<String>, evidence: impl Into<String>) -> Self {
        Self { name: name.into(), summary: summary.into(), evidence: evidence.into(), remedies: Vec::new() }
    }

    fn with(mut self, remedies: impl IntoIterator<Item = Remedy>) -> Self {
        self.remedies.extend(remedies);
        self
    }

    fn advise(self, advice: impl Into<String>) -> Self {
        self.with([Remedy::Advice(advice.into())])
    }

    /// Returns whether this need concerns data on a local disk. Such a need does not always propose a volume.
    pub(crate) fn is_for_local_data(&self) -> bool {
        ["volumes", "data", "sqlite", "uploads"].contains(&&*self.name)
    }

    pub(crate) fn settings(&self) -> impl Iterator<Item = &Setting> {
        self.remedies
            .iter()
            .filter_map(|remedy| if let Remedy::Setting(line) = remedy { Some(line) } else { None })
    }
}

impl Remedy {
    fn set(section: &str, key: &str, value: impl Into<Value>) -> Self {
        Remedy::Setting(Setting::new(section, key, value))
    }

    fn waiting_for(self, variable: Option<&str>) -> Self {
        let Remedy::Setting(line) = self else { return self };
        Remedy::Setting(Setting { certainty: Certainty::Waiting(variable.map(str::to_owned)), ..line })
    }

    /// Returns whether this remedy creates a database or a random key.
    #[must_use]
    pub fn creates_value(&self) -> bool {
        matches!(self, Remedy::Database { .. } | Remedy::RandomKey { .. })
    }

    /// Returns the name of the variable that this remedy sets, if any.
    #[must_use]
    pub fn variable(&self) -> Option<&str> {
        match self {
            Remedy::Setting(Setting { section, key, .. }) => section.ends_with("env").then_some(key),
            Remedy::Database { variable, .. }
            | Remedy::RandomKey { variable, .. }
            | Remedy::Value { variable } => Some(variable),
            Remedy::Advice(_) => None,
        }
    }
}

impl Setting {
    pub(crate) fn new(section: &str, key: &str, value: impl Into<Value>) -> Self {
        Self {
            section: section.to_owned(),
            key: key.to_owned(),
            value: value.into(),
            certainty: Certainty::Certain,
        }
    }

    pub(crate) fn is_certain(&self) -> bool {
        self.certainty == Certainty::Certain
    }

    /// Returns `key = value` in TOML.
    #[must_use]
    pub fn line(&self) -> String {
        toml::Table::from_iter([(self.key.clone(), self.value.clone())]).to_string().trim_end().to_owned()
    }
}
