//! Matches changed files against `paths` in `[push]`.

use std::path::Path;

use crate::bundle::DockerIgnore;

/// Maximum number of patterns that the braces of one pattern expand to.
const MAX_ALTERNATIVES: usize = 256;

/// A list of patterns in the syntax of `.dockerignore`, plus `{a,b}`. Each pattern also matches literally,
/// because names such as `app/[id]` are common.
#[derive(Debug)]
pub struct PathFilter {
    matcher: DockerIgnore,
    /// The patterns that select files, without braces.
    selections: Vec<String>,
}

impl PathFilter {
    #[must_use]
    pub fn new(patterns: &[String]) -> Self {
        let has_only_exclusions = patterns.iter().all(|pattern| pattern.starts_with('!'));
        let mut lines = String::from(if has_only_exclusions { "**\n" } else { "" });
        let mut selections = Vec::new();
        for pattern in patterns {
            let (sign, pattern) =
                pattern.strip_prefix('!').map_or(("", pattern.as_str()), |rest| ("!", rest));
            let literal = pattern.replace('\\', "\\\\").replace('[', "\\[");
            for alternative in expand_braces(pattern).into_iter().chain([literal]) {
                let line = to_dockerignore(&alternative);
                lines.push_str(&format!("{sign}/{line}\n"));
                selections.extend(sign.is_empty().then_some(line));
            }
        }
        Self { matcher: DockerIgnore::parse(lines.as_bytes()), selections }
    }

    /// Returns whether the patterns select `file`, which is relative to the repository root.
    #[must_use]
    pub fn matches(&self, file: &str) -> bool {
        self.matcher.matches(Path::new(file))
    }

    /// Returns whether a pattern might select a file below `directory`, such as a submodule.
    #[must_use]
    pub fn may_match_below(&self, directory: &str) -> bool {
        let directory = format!("{directory}/");
        self.selections.iter().any(|pattern| match pattern.split_once(['*', '?', '[', '\\']) {
            Some((start, _)) => start.starts_with(&directory) || directory.starts_with(start),
            None => pattern.starts_with(&directory),
        })
    }
}

/// Rewrites `.` and `**.js`, which match nothing in a `.dockerignore`.
fn to_dockerignore(pattern: &str) -> String {
    let rewrite = |part: &str| match part.strip_prefix("**") {
        Some(rest) if !rest.is_empty() => format!("**/*{rest}"),
        _ => part.to_owned(),
    };
    let parts: Vec<_> = pattern.split('/').filter(|part| !matches!(*part, "" | ".")).map(rewrite).collect();
    if parts.is_empty() { "**".to_owned() } else { parts.join("/") }
}

fn expand_braces(pattern: &str) -> Vec<String> {
    let (mut starts, mut rest) = (vec![String::new()], pattern);
    while let Some((before, after)) = rest.split_once('{')
        && let Some((choices, after)) = after.split_once('}')
        && starts.len() * choices.split(',').count() <= MAX_ALTERNATIVES
    {
        let longer =
            starts.iter().flat_map(|start| choices.split(',').map(move |c| format!("{start}{before}{c}")));
        (starts, rest) = (longer.collect(), after);
    }
    starts.into_iter().map(|start| start + rest).collect()
}

#[cfg(test)]
mod tests {
    use super::PathFilter;

    #[test]
    fn sees_patterns_that_reach_into_a_submodule() {
        let reaches = |pattern: &str| PathFilter::new(&[pattern.to_owned()]).may_match_below("vendor/lib");
        assert!(
            ["vendor/lib/src", "./vendor/{lib,x}/*.js", "vendor/*/src", "**/*.js"].into_iter().all(reaches)
        );
        assert!(!["app", "app/**", "vendor/library/src", "!vendor/lib/docs"].into_iter().any(reaches));
    }

    #[test]
    fn matches_the_patterns_that_people_write() {
        let matches = |patterns: &str, file| {
            PathFilter::new(&patterns.split(' ').map(str::to_owned).collect::<Vec<_>>()).matches(file)
        };
        let file = "apps/shop/[id]/page.js";
        for patterns in [
            "apps/shop",
            "/apps/shop/",
            "./apps/shop",
            "apps/shop/**",
            "apps/shop/**/*",
            "apps/*",
            "apps/*/*/*.js",
            ".",
            "./",
            "/",
            "**",
            "**.js",
            "**/*.{ts,js}",
            "apps/{blog,shop}",
            "apps/shop/[id]",
            "apps/[r-t]ho?",
            "!docs",
            "apps !**/*.md",
            "apps !apps/shop **/page.js",
        ] {
            assert!(matches(patterns, file), "{patterns}");
        }
        for patterns in ["apps/sho", "shop", "*.js", "apps/{blog,wiki}", "apps !**/*.js", "!apps", "apps/["] {
            assert!(!matches(patterns, file), "{patterns}");
        }
    }
}
