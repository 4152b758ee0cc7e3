//! Reads `[push]`: which branches and tags `git push` deploys, and to which environments.

mod paths;

use std::collections::BTreeMap;

use temps_core::pushed_refs::DEFAULT_BRANCHES;

use super::entry::Entry;
use crate::glob::matches_name;

pub use paths::PathFilter;

/// Default environment for the `main` and `master` branches.
const DEFAULT_ENVIRONMENT: &str = "production";

/// The resolved `[push]` section.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushRules {
    /// Maps branch patterns to environments. `*` matches any characters.
    pub branches: BTreeMap<String, String>,
    /// Maps tag patterns to environments.
    pub tags: BTreeMap<String, String>,
    /// If not empty, a push deploys only if it changes a file that these patterns match; see [`PathFilter`].
    pub paths: Vec<String>,
    /// Whether to deploy a connected repository's commit even if its submodules or Git LFS files cannot be
    /// fetched.
    pub allow_missing_files: Option<bool>,
    /// Whether `branches` holds the default mapping because `temps.toml` lists no branches.
    pub uses_default_branches: bool,
}

impl Default for PushRules {
    fn default() -> Self {
        let branches = DEFAULT_BRANCHES.map(|name| (name.to_owned(), DEFAULT_ENVIRONMENT.to_owned()));
        Self {
            branches: branches.into(),
            tags: BTreeMap::new(),
            paths: Vec::new(),
            allow_missing_files: None,
            uses_default_branches: true,
        }
    }
}

impl PushRules {
    /// Returns the environment for a full ref name such as `refs/heads/main`.
    #[must_use]
    pub fn environment_for(&self, reference: &str) -> Option<&str> {
        let (rules, name) = match reference.strip_prefix("refs/heads/") {
            Some(branch) => (&self.branches, branch),
            None => (&self.tags, reference.strip_prefix("refs/tags/")?),
        };
        // An exact name takes precedence over a pattern.
        let environment = rules.get(name).or_else(|| {
            rules.iter().find(|(rule, _)| matches_name(rule, name)).map(|(_, environment)| environment)
        });
        environment.map(String::as_str)
    }

    /// Describes the rules for the user, as in `branch main to production`.
    #[must_use]
    pub fn describe(&self) -> String {
        let describe_rule =
            |kind: &str, (name, environment): (&String, &String)| format!("{kind} {name} to {environment}");
        let branches = self.branches.iter().map(|rule| describe_rule("branch", rule));
        branches.chain(self.tags.iter().map(|rule| describe_rule("tag", rule))).collect::<Vec<_>>().join(", ")
    }
}

pub(super) fn parse_rules(section: Entry<'_>) -> PushRules {
    let parse_mapping = |table: Entry<'_>| {
        table
            .entries()
            .map(|(name, environment)| (name.text().to_owned(), environment.name("environment")))
            .collect()
    };
    PushRules {
        branches: section.get("branches").map_or(PushRules::default().branches, parse_mapping),
        tags: parse_mapping(section.at("tags")),
        paths: section.at("paths").read().unwrap_or_default(),
        allow_missing_files: section.at("allow_missing_files").read(),
        uses_default_branches: section.get("branches").is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::{PushRules, matches_name};

    #[test]
    fn maps_branches_and_tags_to_environments() {
        let to_map = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, environment)| ((*name).to_owned(), (*environment).to_owned())).collect()
        };
        let rules = PushRules {
            branches: to_map(&[("main", "staging"), ("release/*", "production")]),
            tags: to_map(&[("v*", "production")]),
            paths: Vec::new(),
            allow_missing_files: None,
            uses_default_branches: false,
        };
        for (reference, environment) in [
            ("refs/heads/main", Some("staging")),
            ("refs/heads/release/1.2", Some("production")),
            ("refs/heads/mainline", None),
            ("refs/tags/v1", Some("production")),
            ("refs/tags/main", None),
            ("refs/tags/refs/heads/main", None),
            ("refs/notes/x", None),
        ] {
            assert_eq!(rules.environment_for(reference), environment, "{reference}");
        }
        assert_eq!(PushRules::default().environment_for("refs/heads/master"), Some("production"));
    }

    #[test]
    fn wildcard_matches_any_characters() {
        for (pattern, name, expected) in [
            ("*", "", true),
            ("v*.*", "v1.2", true),
            ("v*.*", "v12", false),
            ("a*b*c", "abc", true),
            ("a*b*c", "acb", false),
            ("*-rc", "v1-rc", true),
            ("main", "main2", false),
            ("ab*ba", "aba", false),
            ("*ab*ab*", "ab", false),
            ("a**b", "ab", true),
        ] {
            assert_eq!(matches_name(pattern, name), expected, "{pattern} {name}");
        }
    }
}
