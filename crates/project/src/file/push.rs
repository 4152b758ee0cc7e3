//! `[push]`: which branches and tags `git push` deploys, and to which environment.

use std::collections::BTreeMap;

use super::found::Found;
use super::raw;

/// The environment of `main` and `master` unless the file says otherwise.
const PRODUCTION: &str = "production";

/// Which pushes deploy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PushRules {
    /// Environments by branch. `*` in a name stands for any characters.
    pub branches: BTreeMap<String, String>,
    /// Environments by tag, likewise.
    pub tags: BTreeMap<String, String>,
    /// Files and directories, from the top of the repository; without a change in one of them, nothing is deployed. All where empty.
    pub paths: Vec<String>,
    /// The file names no branches, so `branches` has the defaults.
    pub implicit: bool,
}

impl Default for PushRules {
    fn default() -> Self {
        let branches = ["main", "master"].map(|name| (name.to_owned(), PRODUCTION.to_owned()));
        Self { branches: branches.into(), tags: BTreeMap::new(), paths: Vec::new(), implicit: true }
    }
}

impl PushRules {
    /// The environment to which a branch or tag is deployed, which has its full name, such as `refs/heads/main`.
    #[must_use]
    pub fn environment(&self, reference: &str) -> Option<&str> {
        let (rules, name) = match reference.strip_prefix("refs/heads/") {
            Some(branch) => (&self.branches, branch),
            None => (&self.tags, reference.strip_prefix("refs/tags/")?),
        };
        // An exact name goes before a pattern.
        let found =
            rules.get(name).or_else(|| rules.iter().find(|(rule, _)| matches(rule, name)).map(|(_, to)| to));
        found.map(String::as_str)
    }

    /// What deploys, for a person: `branch main to production`.
    #[must_use]
    pub fn told(&self) -> String {
        let told =
            |kind: &str, (name, environment): (&String, &String)| format!("{kind} {name} to {environment}");
        let branches = self.branches.iter().map(|rule| told("branch", rule));
        branches.chain(self.tags.iter().map(|rule| told("tag", rule))).collect::<Vec<_>>().join(", ")
    }

    /// Whether a change of one of these files, named from the top of the repository, is to be deployed.
    #[must_use]
    pub fn concern<'a>(&self, mut changed: impl Iterator<Item = &'a str>) -> bool {
        let is_in = |file: &str, path: &String| {
            file.strip_prefix(path.trim_matches('/'))
                .is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.paths.is_empty() || changed.any(|file| self.paths.iter().any(|path| is_in(file, path)))
    }
}

/// Whether a name fits a pattern, in which `*` stands for any characters.
pub(super) fn matches(pattern: &str, name: &str) -> bool {
    let Some((first, rest)) = pattern.split_once('*') else { return pattern == name };
    let Some(mut left) = name.strip_prefix(first) else { return false };
    let parts: Vec<&str> = rest.split('*').collect();
    let (last, inner) = parts.split_last().unwrap_or((&"", &[]));
    for part in inner {
        let Some((_, behind)) = left.split_once(part) else { return false };
        left = behind;
    }
    left.ends_with(last)
}

pub(super) fn rules(raw: &raw::Push, found: &mut Found) -> PushRules {
    let mut environments = |written: &Option<raw::Texts>, otherwise: BTreeMap<String, String>| match written {
        None => otherwise,
        Some(written) => {
            let rule = |(name, environment): (&toml::Spanned<String>, &toml::Spanned<String>)| {
                found.name("environment", environment);
                (name.get_ref().clone(), environment.get_ref().clone())
            };
            written.iter().map(rule).collect()
        }
    };
    let usual = PushRules::default();
    let paths = raw.paths.iter().flatten().map(|path| path.get_ref().clone());
    PushRules {
        branches: environments(&raw.branches, usual.branches),
        tags: environments(&raw.tags, usual.tags),
        paths: paths.collect(),
        implicit: raw.branches.is_none(),
    }
}

#[cfg(test)]
mod tests {
    use super::{PushRules, matches};

    #[test]
    fn a_branch_goes_to_its_environment_and_a_tag_to_its_own() {
        let of = |pairs: &[(&str, &str)]| {
            pairs.iter().map(|(name, to)| ((*name).to_owned(), (*to).to_owned())).collect()
        };
        let rules = PushRules {
            branches: of(&[("main", "staging"), ("release/*", "production")]),
            tags: of(&[("v*", "production")]),
            paths: vec!["apps/shop/".to_owned(), "Cargo.lock".to_owned()],
            implicit: false,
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
            assert_eq!(rules.environment(reference), environment, "{reference}");
        }
        assert_eq!(PushRules::default().environment("refs/heads/master"), Some("production"));
        assert!(rules.concern(["README.md", "apps/shop/app.py"].into_iter()));
        assert!(rules.concern(["Cargo.lock"].into_iter()));
        assert!(!rules.concern(["apps/shopping/app.py", "README.md"].into_iter()));
        assert!(PushRules::default().concern(std::iter::empty()));
    }

    #[test]
    fn a_star_stands_for_any_characters() {
        for (pattern, name, fits) in [
            ("*", "", true),
            ("v*.*", "v1.2", true),
            ("v*.*", "v12", false),
            ("a*b*c", "abc", true),
            ("a*b*c", "acb", false),
            ("*-rc", "v1-rc", true),
            ("main", "main2", false),
        ] {
            assert_eq!(matches(pattern, name), fits, "{pattern} {name}");
        }
    }
}
