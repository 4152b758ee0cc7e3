//! Reads `[preview]`, which selects the branches that get a preview environment and configures the lifecycle
//! of those environments.

use temps_core::model::PreviewRules;
use temps_core::previews::{DEFAULT_MAX_PREVIEWS, DEFAULT_REMOVE_AFTER, DEFAULT_SLEEP_AFTER};

use super::entry::Entry;
use crate::glob::matches_name;

/// The resolved `[preview]` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PreviewSettings {
    /// Patterns for the branches that get a preview environment. `*` matches any characters, and an empty
    /// list disables previews. A branch that `[push]` maps to an environment gets no preview.
    pub branches: Vec<String>,
    /// Rules shared by all previews; the branch is left unset.
    pub rules: PreviewRules,
}

impl Default for PreviewSettings {
    fn default() -> Self {
        let rules = PreviewRules {
            sleep_after: DEFAULT_SLEEP_AFTER,
            remove_after: DEFAULT_REMOVE_AFTER,
            limit: DEFAULT_MAX_PREVIEWS,
            ..PreviewRules::default()
        };
        Self { branches: vec!["*".to_owned()], rules }
    }
}

impl PreviewSettings {
    /// Returns whether a branch gets a preview environment.
    #[must_use]
    pub fn matches_branch(&self, branch: &str) -> bool {
        self.branches.iter().any(|rule| matches_name(rule, branch))
    }

    #[must_use]
    pub fn rules_for(&self, branch: &str, pull_request: Option<u64>) -> PreviewRules {
        PreviewRules { branch: branch.to_owned(), pull_request, ..self.rules.clone() }
    }
}

pub(super) fn parse_settings(section: Entry<'_>) -> PreviewSettings {
    let PreviewSettings { branches, rules } = PreviewSettings::default();
    PreviewSettings {
        branches: section.at("branches").read().unwrap_or(branches),
        rules: PreviewRules {
            public: section.at("public").is_on(),
            sleep_after: section.at("sleep_after").duration().unwrap_or(rules.sleep_after),
            remove_after: section.at("remove_after").duration().unwrap_or(rules.remove_after),
            limit: section.at("limit").read().unwrap_or(rules.limit),
            create_command: section.get("create").map(|command| command.command("the `create` command")),
            delete_command: section.get("delete").map(|command| command.command("the `delete` command")),
            ..rules
        },
    }
}
